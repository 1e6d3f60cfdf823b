//! `tidegate sink sql`.

use clap::{Args, ValueEnum};
use serde::Serialize;
use tidegate_proto::v1::Table;

use crate::cluster::Cluster;
use crate::commands::window;
use crate::failure::{Failure, Result};
use crate::output::{self, Format};

pub(super) const EXAMPLE: &str = "Examples:
  tidegate sink sql orders
  tidegate sink sql orders --engine duckdb > views.sql
  tidegate sink sql orders --at 2027-03-24         # all tables as of that midnight, UTC

For a bucket, give the engine its own credentials, region and endpoint.";

#[derive(Debug, Args)]
pub(crate) struct SqlArgs {
    /// Name of the export
    export: String,
    /// Only for this engine, so that it can run the output as it is
    #[arg(long, value_enum)]
    engine: Option<Engine>,
    /// Only the tables of this sink
    #[arg(long)]
    sink: Option<String>,
    /// Open all tables at the last window that was cut by then: now, a date, a time such as
    /// "2027-03-24 09:00" (UTC unless it has an offset), or the number of a window
    #[arg(long, value_name = "TIME", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    at: Option<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Engine {
    Duckdb,
    /// Spark SQL
    Spark,
    Polars,
    /// The package deltalake
    Python,
}

#[derive(Debug, Serialize)]
struct TablesView {
    tables: Vec<TableView>,
}

#[derive(Debug, Serialize)]
struct TableView {
    sink: String,
    name: String,
    location: String,
    published: bool,
    deletion_vectors: bool,
    /// With `--at`: the version that is opened, its window, and the time of the cut.
    version: Option<u64>,
    window: Option<u64>,
    window_ms: Option<i64>,
    duckdb: String,
    spark: String,
    polars: String,
    python: String,
}

pub(super) async fn run(args: SqlArgs, mut cluster: Cluster, format: Format) -> Result<()> {
    let SqlArgs { export, engine, sink, at } = args;
    let known = cluster.export(&export).await?.sinks;
    let is_wanted = |name: &String| sink.as_ref().is_none_or(|only| only == name);
    if !known.iter().any(|it| it.kind == "delta" && is_wanted(&it.name)) {
        return Err(Failure::refused(format!(
            "export \"{export}\" has no such sink with kind = \"delta\"; only those have tables to open"
        )));
    }
    let mut tables = cluster.tables(&export, at.as_deref().unwrap_or_default()).await?;
    tables.retain(|table| is_wanted(&table.sink));
    if tables.is_empty() {
        output::note("there are no tables yet: the first changes are written within `delay-ms`");
    }
    for tables in tables.chunk_by(|a, b| a.sink == b.sink).filter(|_| at.is_some()) {
        let Table { sink, window, window_ms, .. } = &tables[0];
        output::note(&format!(
            "sink {sink}: window {window}, cut at {} UTC",
            window::moment(*window_ms)
        ));
    }
    for table in tables.iter().filter(|table| !table.published) {
        output::note(&format!("{} appears when the snapshot is complete", table.location));
    }
    let tables = names(&tables).iter().zip(&tables).map(|(name, it)| view(name, it)).collect();
    output::show(format, &TablesView { tables }, |it| script(&it.tables, engine))
}

/// For each table an identifier that no other has, even if case is ignored.
fn names(tables: &[Table]) -> Vec<String> {
    let has_several = tables.iter().any(|table| table.sink != tables[0].sink);
    let mut taken: Vec<String> = Vec::new();
    for table in tables {
        let name =
            if has_several { format!("{}_{}", table.sink, table.name) } else { table.name.clone() };
        let mut name = name.replace(|it: char| !it.is_ascii_alphanumeric(), "_");
        while taken.iter().any(|other| other.eq_ignore_ascii_case(&name)) {
            name.push('_');
        }
        taken.push(name);
    }
    taken
}

fn view(name: &str, table: &Table) -> TableView {
    let location = &table.location;
    let (hadoop, azure) = match location.strip_prefix("az://").and_then(|it| it.split_once('/')) {
        Some((host, path)) => {
            let suffix = if host.contains('.') { "" } else { ".dfs.core.windows.net" };
            let url = format!("abfss://{}{suffix}/{path}", host.replace(".blob.", ".dfs."));
            (url.clone(), Some(url))
        }
        None => (location.replacen("s3://", "s3a://", 1), None),
    };
    let url = azure.as_ref().unwrap_or(location);
    // JSON's strings are Python's too.
    let (sql, python) = (url.replace('\'', "''"), serde_json::Value::from(url.as_str()));
    let hadoop = hadoop.replace('`', "``");
    let at = |before: &str| table.version.map(|it| format!("{before}{it}")).unwrap_or_default();
    let (named, of_duckdb, of_spark) =
        (at(", version="), at(", version := "), at(" VERSION AS OF "));
    TableView {
        version: table.version,
        window: table.version.map(|_| table.window),
        window_ms: table.version.map(|_| table.window_ms),
        sink: table.sink.clone(),
        name: table.name.clone(),
        location: location.clone(),
        published: table.published,
        deletion_vectors: table.deletion_vectors,
        duckdb: format!(
            "CREATE OR REPLACE VIEW \"{name}\" AS FROM delta_scan('{sql}'{of_duckdb});"
        ),
        spark: format!(
            "CREATE OR REPLACE TEMP VIEW `{name}` AS SELECT * FROM delta.`{hadoop}`{of_spark};"
        ),
        polars: format!("tables[\"{name}\"] = pl.scan_delta({python}{named})"),
        python: format!("tables.register(\"{name}\", DeltaTable({python}{named}))"),
    }
}

fn script(tables: &[TableView], only: Option<Engine>) -> String {
    let part = |engine: &Engine| {
        let (head, line): (_, fn(&TableView) -> &str) = match engine {
            Engine::Duckdb => ("-- DuckDB", |it| &it.duckdb),
            Engine::Spark => ("-- Spark SQL, with the Delta extension", |it| &it.spark),
            Engine::Polars => ("# Polars\nimport polars as pl\ntables = {}", |it| &it.polars),
            Engine::Python => (
                "# Python; query with tables.execute(SQL).read_all()\n\
                 from deltalake import DeltaTable, QueryBuilder\ntables = QueryBuilder()",
                |it| &it.python,
            ),
        };
        let lines = tables.iter().filter(|table| table.published).map(line);
        [head].into_iter().chain(lines).collect::<Vec<_>>().join("\n")
    };
    let engines = Engine::value_variants().iter().filter(|it| only.is_none_or(|only| only == **it));
    engines.map(part).collect::<Vec<_>>().join("\n\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn table(name: &str, location: &str) -> Table {
        Table { name: name.to_owned(), location: location.to_owned(), ..Table::default() }
    }

    #[test]
    fn a_location_stays_text_in_every_language() {
        let shown = view("t", &table("t", r#"/it's "a`b"/t"#));
        assert!(shown.duckdb.ends_with(r#"delta_scan('/it''s "a`b"/t');"#), "{shown:?}");
        assert!(shown.spark.ends_with(r#"delta.`/it's "a``b"/t`;"#), "{shown:?}");
        assert!(shown.polars.ends_with(r#"scan_delta("/it's \"a`b\"/t")"#), "{shown:?}");
    }

    #[test]
    fn each_engine_gets_the_scheme_that_it_knows() {
        let s3 = view("t", &table("t", "s3://b/t"));
        assert!(s3.spark.contains("`s3a://b/t`") && s3.duckdb.contains("'s3://b/t'"), "{s3:?}");
        let azure = view("t", &table("t", "az://c@acme/t"));
        assert!(azure.python.contains("abfss://c@acme.dfs.core.windows.net/t"), "{azure:?}");
    }

    #[test]
    fn no_view_replaces_another() {
        let tables = ["a.b", "a-b", "A_b"].map(|name| table(name, ""));
        assert_eq!(names(&tables), ["a_b", "a_b_", "A_b__"]);
    }
}
