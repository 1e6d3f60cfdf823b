"""Reads the accounts of a bank at every window, by the manifests alone.

    windows.py lake|delta FOLDER

FOLDER is the export's. Prints JSON: by window, the `[key, balance, transfer]` of each row that a reader
sees then. For a Delta table it also fails unless each of its versions is in a window or only merges files.
"""

import glob
import json
import os
import sys

ROWS = "SELECT _key, _sequence, balance, transfer FROM t ORDER BY _sequence"


def manifests(folder):
    for path in sorted(glob.glob(os.path.join(folder, "*.json"))):
        with open(path, encoding="utf-8") as file:
            yield json.load(file)


def lake(folder):
    """The hybrid clock orders the changes of a key, through moves and splits."""
    import duckdb

    accounts = {}
    for manifest in manifests(os.path.join(folder, "windows")):
        files = [os.path.join(folder, "..", file["path"]) for file in manifest["content"]["files"]]
        sql = f"SELECT key, document FROM read_parquet({files}, hive_partitioning = false) ORDER BY clock"
        for key, document in duckdb.sql(sql).fetchall() if files else []:
            accounts[json.loads(key)] = document and [int(document["balance"]), int(document["transfer"])]
        yield manifest["window"]["number"], [[key, *account] for key, account in accounts.items() if account]


def delta(folder):
    import pyarrow
    from deltalake import DeltaTable, QueryBuilder

    table, version = DeltaTable(os.path.join(folder, "accounts"), version=0), -1
    operations = {commit["version"]: commit["operation"] for commit in DeltaTable(table.table_uri).history()}
    for manifest in manifests(os.path.join(folder, "_tidegate", "windows")):
        number, before = manifest["window"]["number"], version
        version = manifest["content"]["tables"]["accounts"]["version"]
        commits = [operations[it] for it in range(before + 1, version + 1) if operations[it] != "OPTIMIZE"]
        assert commits in ([], [f"WINDOW {number}"]), (number, commits)
        table.load_as_version(version)
        rows = pyarrow.table(QueryBuilder().register("t", table).execute(ROWS).read_all()).to_pylist()
        # In a history, a delete ends the earlier rows of its key, which are in the same shard.
        deleted = {row["_key"]: row["_sequence"] for row in rows if row["balance"] is None}
        rows = [row for row in rows if row["_sequence"] > deleted.get(row["_key"], 0)]
        yield number, [[row["_key"], row["balance"], row["transfer"]] for row in rows]


if __name__ == "__main__":
    print(json.dumps(dict(globals()[sys.argv[1]](sys.argv[2]))), flush=True)
    # Some engines' threads abort during a normal exit.
    os._exit(0)
