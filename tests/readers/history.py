"""Prints the rows of a Delta table of changes as JSON, in order: `[key, document]` for each.

    history.py TABLE
"""

import json
import os
import sys

import pyarrow
from deltalake import DeltaTable, QueryBuilder

ROWS = "SELECT _key, _document FROM t WHERE _operation <> 'erased' ORDER BY _shard, _sequence"

if __name__ == "__main__":
    rows = pyarrow.table(QueryBuilder().register("t", DeltaTable(sys.argv[1])).execute(ROWS).read_all())
    print(json.dumps([[row["_key"], json.loads(row["_document"] or "null")] for row in rows.to_pylist()]), flush=True)
    # Some engines' threads abort during a normal exit.
    os._exit(0)
