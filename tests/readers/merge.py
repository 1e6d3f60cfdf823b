"""The `deltalake` package, as the other side of the benchmarks of Delta tables. Prints a number.

    merge.py load TABLE FILE...    creates a table with the rows of Parquet files; prints how many
    merge.py merge TABLE FILE...   merges their rows into it by key; prints the seconds
    merge.py open TABLE            prints the seconds that listing the newest version's files takes
    merge.py sum TABLE             prints the sum of the column `number`
"""

import os
import statistics
import sys
import time

import pyarrow
import pyarrow.dataset
from deltalake import DeltaTable, QueryBuilder, write_deltalake

OPENS = 41


def timed(work):
    start = time.perf_counter()
    work()
    return time.perf_counter() - start


def load(table, files):
    rows = pyarrow.dataset.dataset(files)
    write_deltalake(table, rows.scanner().to_reader())
    return rows.count_rows()


def merge(table, files):
    rows, target = pyarrow.dataset.dataset(files).to_table(), DeltaTable(table)
    merger = target.merge(rows, "old._key = new._key", source_alias="new", target_alias="old")
    return timed(merger.when_matched_update_all().when_not_matched_insert_all().execute)


def open_(table, _):
    return statistics.median(timed(lambda: DeltaTable(table).file_uris()) for _ in range(OPENS))


def sum_(table, _):
    answer = QueryBuilder().register("t", DeltaTable(table)).execute("SELECT sum(number) FROM t")
    return pyarrow.table(answer.read_all())[0][0].as_py()


if __name__ == "__main__":
    command = {"load": load, "merge": merge, "open": open_, "sum": sum_}[sys.argv[1]]
    print(command(sys.argv[2], sys.argv[3:]), flush=True)
    # Its threads sometimes abort during a normal exit.
    os._exit(0)
