"""Opens Delta tables with an engine, by what `tidegate sink sql` prints for it.

    delta.py ENGINE < REQUEST

REQUEST is JSON: `script`, the output for that engine; `locations`, by name, for ClickHouse; and
`queries`. Prints, as JSON, each query's column `types` and `rows`. Values other than booleans and
nulls are text that is the same for every engine. Spark and Python also take OPTIMIZE, and then write
a checkpoint.
"""

import datetime
import decimal
import glob
import json
import os
import sys

UTC = datetime.timezone.utc


def duckdb_engine(request):
    import duckdb
    import duckdb_extensions

    duckdb_extensions.import_extension("delta")
    database = duckdb.connect(config={"autoinstall_known_extensions": False})
    database.execute(request["script"])
    return lambda sql: arrow(database.execute(sql).to_arrow_table())


def spark_engine(request):
    from pyspark.sql import SparkSession

    os.environ.update(SPARK_LOCAL_IP="127.0.0.1", PYSPARK_PYTHON=sys.executable)
    jars = glob.glob(os.path.join(sys.prefix, "..", "servers", "delta-spark=*", "*.jar"))
    jars = [jar for jar in jars if os.path.basename(jar).startswith(("delta-", "unitycatalog-"))]
    settings = {
        "spark.jars": ",".join(jars),
        "spark.master": "local[2]",
        "spark.driver.host": "127.0.0.1",
        "spark.driver.bindAddress": "127.0.0.1",
        "spark.driver.memory": "3g",
        "spark.ui.enabled": "false",
        "spark.sql.session.timeZone": "UTC",
        "spark.sql.ansi.doubleQuotedIdentifiers": "true",
        "spark.sql.shuffle.partitions": "2",
        "spark.databricks.delta.snapshotPartitions": "1",
        "spark.sql.extensions": "io.delta.sql.DeltaSparkSessionExtension",
        "spark.sql.catalog.spark_catalog": "org.apache.spark.sql.delta.catalog.DeltaCatalog",
    }
    spark = SparkSession.builder.config(map=settings).getOrCreate()
    for line in request["script"].splitlines()[1:]:
        spark.sql(line)

    def query(sql):
        if not sql.startswith("OPTIMIZE"):
            return arrow(spark.sql(sql).toArrow())
        assert spark.sql(sql).first().metrics.numFilesRemoved > 1
        spark._jvm.org.apache.spark.sql.delta.DeltaLog.forTable(spark._jsparkSession, sql.split("`")[1]).checkpoint()
        return {"types": {}, "rows": []}

    return query


def clickhouse_engine(request):
    from chdb import session

    database = session.Session()
    for name, location in request["locations"].items():
        database.query(f"CREATE VIEW `{name}` AS SELECT * FROM deltaLakeLocal('{location}')")
    return lambda sql: arrow(database.query(sql, "ArrowTable"))


def polars_engine(request):
    import polars

    scope = {}
    exec(request["script"], scope)
    context = polars.SQLContext(scope["tables"])
    return lambda sql: arrow(context.execute(sql).collect().to_arrow())


def python_engine(request):
    import pyarrow

    scope = {}
    exec(request["script"], scope)

    def query(sql):
        if not sql.startswith("OPTIMIZE"):
            return arrow(pyarrow.table(scope["tables"].execute(sql).read_all()))
        table = scope["DeltaTable"](sql.split("`")[1])
        assert table.optimize.compact()["numFilesRemoved"] > 1
        table.create_checkpoint()
        return {"types": {}, "rows": []}

    return query


def arrow(table):
    rows = [{name: text(value) for name, value in row.items()} for row in table.to_pylist()]
    return {"types": {field.name: kind(field.type) for field in table.schema}, "rows": rows}


def kind(arrow_type):
    """Without what only says how an engine holds it in memory."""
    name = str(arrow_type).removeprefix("large_").removesuffix("_view")
    return "timestamp" if name.startswith("timestamp[us, tz=") else name


def text(value):
    if value is None or isinstance(value, (bool, str)):
        return value
    if isinstance(value, decimal.Decimal):
        return format(value.normalize(decimal.Context(prec=80)), "f")
    if isinstance(value, datetime.datetime):
        return value.astimezone(UTC).replace(tzinfo=None).isoformat() + "Z"
    if isinstance(value, (dict, list)):
        return json.dumps(value, separators=(",", ":"), default=text)
    return value.hex() if isinstance(value, bytes) else str(value)


if __name__ == "__main__":
    asked = json.load(sys.stdin)
    query = globals()[f"{sys.argv[1]}_engine"](asked)
    print(json.dumps([query(sql) for sql in asked["queries"]]), flush=True)
    # Some engines' threads abort during a normal exit.
    os._exit(0)
