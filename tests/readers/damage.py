"""Damages the rows of some keys, as another program would.

    damage.py lake|delta FOLDER deleted=KEY doubled=KEY changed=KEY [columns=KEY]

`changed` gets the document of another row, and `columns` its `total`. In a lake, FOLDER has the data
files of a collection, which are replaced. A Delta table gets a commit that replaces all its files by one.
"""

import json
import os
import sys
from pathlib import Path

import pyarrow
import pyarrow.parquet
from deltalake import DeltaTable, QueryBuilder


def damaged(table, keys, wanted, columns):
    """`keys` has the key of each row; `columns` names the column that each kind of damage alters."""
    rows = [row for row, key in enumerate(keys) if key != wanted["deleted"]]
    rows += [row for row, key in enumerate(keys) if key == wanted["doubled"]]
    result = table.take(rows)
    for kind, name in columns.items():
        others = [(row + 1) % len(keys) if keys[row] == wanted[kind] else row for row in rows]
        index = table.schema.get_field_index(name)
        result = result.set_column(index, table.schema.field(name), table[name].take(others))
    return result


def lake(folder, wanted):
    for path in folder.glob("*.parquet"):
        table = pyarrow.parquet.read_table(path)
        keys = [json.loads(key) for key in table["key"].to_pylist()]
        if set(keys) & set(wanted.values()):
            pyarrow.parquet.write_table(damaged(table, keys, wanted, {"changed": "document"}), path)


def delta(folder, wanted):
    entries = sorted((folder / "_delta_log").glob("*.json"))
    live = {}
    for entry in entries:
        actions = [json.loads(line) for line in entry.read_text().splitlines()]
        for action in actions:
            live.pop(action.get("remove", {}).get("path"), None)
        live |= {action["add"]["path"]: action["add"] for action in actions if "add" in action}
    query = QueryBuilder().register("t", DeltaTable(folder)).execute("SELECT * FROM t ORDER BY _key, _sequence")
    table = pyarrow.table(query.read_all())
    plain = {pyarrow.string_view(): pyarrow.string(), pyarrow.binary_view(): pyarrow.binary()}
    table = table.cast(pyarrow.schema([(it.name, plain.get(it.type, it.type)) for it in table.schema]))
    table = damaged(table, table["_key"].to_pylist(), wanted, {"changed": "_document", "columns": "total"})
    path = folder / "foreign.parquet"
    pyarrow.parquet.write_table(table, path)
    add = {"path": path.name, "size": path.stat().st_size, "partitionValues": {}, "modificationTime": 0}
    actions = [{"add": add | {"dataChange": True}}]
    for file in live.values():
        kept = {name: file[name] for name in ("path", "deletionVector") if name in file}
        actions.append({"remove": kept | {"dataChange": True}})
    with open(entries[-1].with_name(f"{int(entries[-1].stem) + 1:020}.json"), "x") as entry:
        entry.write("".join(json.dumps(action) + "\n" for action in actions))


if __name__ == "__main__":
    kind, folder, *wanted = sys.argv[1:]
    {"lake": lake, "delta": delta}[kind](Path(folder), dict(it.split("=") for it in wanted))
    # Some engines' threads abort during a normal exit.
    os._exit(0)
