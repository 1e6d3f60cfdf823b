//! `tidegate schema`.

use clap::Subcommand;
use serde::Serialize;
use tidegate_proto::schema::path_text;
use tidegate_proto::v1::{FieldType, Schema, SchemaField, SchemaReport, ValueKind};

use crate::cluster::Cluster;
use crate::failure::{Failure, Result};
use crate::output::{self, Format};
use crate::table::{self, Rows};
use crate::{human, time};

#[derive(Debug, Subcommand)]
pub(crate) enum SchemaCommand {
    /// List the collections of exports, with the versions of their schemas
    #[command(after_help = "Examples:\n  tidegate schema list\n  tidegate schema list shop")]
    List {
        /// Only those of this export
        export: Option<String>,
    },
    /// Show the fields of a collection: their types, how often they occur, and their columns
    #[command(
        after_help = "Examples:\n  tidegate schema show shop orders\n  tidegate schema show shop orders --at 3"
    )]
    Show {
        /// Name of the export
        export: String,
        /// Needed if the export has several
        collection: Option<String>,
        /// Only what this version had; counts and columns are always the current ones
        #[arg(long, value_name = "VERSION")]
        at: Option<u32>,
    },
    /// Show what has changed between two versions
    #[command(
        after_help = "Examples:\n  tidegate schema diff shop orders\n  tidegate schema diff shop orders --from 1 --to 4"
    )]
    Diff {
        /// Name of the export
        export: String,
        /// Needed if the export has several
        collection: Option<String>,
        /// The older version [default: the one before --to]
        #[arg(long, value_name = "VERSION")]
        from: Option<u32>,
        /// The newer version [default: the newest]
        #[arg(long, value_name = "VERSION")]
        to: Option<u32>,
    },
}

#[derive(Debug, Serialize)]
struct ListView {
    schemas: Vec<Summary>,
}

#[derive(Debug, Serialize)]
struct Summary {
    export: String,
    collection: String,
    version: u32,
    changed_ms: i64,
    documents: u64,
    field_count: u32,
    full: bool,
    breaks: Vec<BreakView>,
}

#[derive(Debug, Serialize)]
struct BreakView {
    version: u32,
    what: String,
    accepted: bool,
}

#[derive(Debug, Serialize)]
struct SchemaView {
    #[serde(flatten)]
    summary: Summary,
    fields: Vec<FieldView>,
}

#[derive(Debug, Serialize)]
struct FieldView {
    path: Vec<String>,
    since: u32,
    types: Vec<TypeView>,
    /// The type that it gets in a new table.
    column: Option<String>,
    declared: bool,
}

#[derive(Debug, Serialize)]
struct TypeView {
    kind: &'static str,
    count: u64,
}

#[derive(Debug, Serialize)]
struct DiffView {
    from: u32,
    to: u32,
    changes: Vec<ChangeView>,
    breaks: Vec<BreakView>,
}

#[derive(Debug, Serialize)]
struct ChangeView {
    version: u32,
    path: Vec<String>,
    /// `added`, `type` or `optional`.
    change: &'static str,
    r#type: Option<String>,
}

/// Runs a `tidegate schema` command.
pub(crate) async fn run(
    command: SchemaCommand,
    mut cluster: Cluster,
    format: Format,
) -> Result<()> {
    match command {
        SchemaCommand::List { export } => {
            let reports = cluster.schemas(export.as_deref().unwrap_or_default(), None).await?;
            let schemas = reports.iter().map(|it| summary(it, schema(it).version())).collect();
            output::show(format, &ListView { schemas }, |it| list(&it.schemas))
        }
        SchemaCommand::Show { export, collection, at } => {
            let report = find(&mut cluster, &export, collection).await?;
            output::show(format, &view(&report, version(&report, at)?), show)
        }
        SchemaCommand::Diff { export, collection, from, to } => {
            let report = find(&mut cluster, &export, collection).await?;
            let to = version(&report, to)?;
            let from = from.unwrap_or(to - 1);
            if from >= to {
                return Err(Failure::usage(format!("--from must be a version before {to}")));
            }
            output::show(format, &diff(&report, from, to), show_diff)
        }
    }
}

async fn find(
    cluster: &mut Cluster,
    export: &str,
    collection: Option<String>,
) -> Result<SchemaReport> {
    let all = cluster.schemas(export, None).await?;
    let only = || (all.len() == 1).then(|| schema(&all[0]).collection.clone());
    let found = match collection.or_else(only) {
        Some(name) => cluster.schemas(export, Some(&name)).await?.pop(),
        None => None,
    };
    found.ok_or_else(|| {
        Failure::refused(match all.is_empty() {
            true => format!("export \"{export}\" has {NONE}"),
            false => format!("name one of the collections in: tidegate schema list {export}"),
        })
    })
}

const NONE: &str = "no schemas yet: they are learned from documents as these are captured, and \
                    after an upgrade only once `tidegate cluster finish-upgrade` was run";

fn schema(report: &SchemaReport) -> &Schema {
    static EMPTY: std::sync::LazyLock<Schema> = std::sync::LazyLock::new(Schema::default);
    report.schema.as_ref().unwrap_or(&EMPTY)
}

fn version(report: &SchemaReport, wanted: Option<u32>) -> Result<u32> {
    let newest = schema(report).version();
    let version = Some(wanted.unwrap_or(newest)).filter(|it| (1..=newest).contains(it));
    version.ok_or_else(|| Failure::refused(format!("the versions are 1 to {newest}")))
}

fn summary(report: &SchemaReport, version: u32) -> Summary {
    let schema = schema(report);
    let breaks = report.breaks.iter().filter(|it| it.version <= version);
    Summary {
        export: report.export.clone(),
        collection: schema.collection.clone(),
        version,
        changed_ms: schema
            .versions
            .iter()
            .take(version as usize)
            .next_back()
            .map_or(0, |it| it.at_ms),
        documents: schema.documents,
        field_count: report.fields,
        full: schema.full,
        breaks: breaks
            .map(|it| BreakView {
                version: it.version,
                what: it.what.clone(),
                accepted: it.accepted,
            })
            .collect(),
    }
}

fn view(report: &SchemaReport, version: u32) -> SchemaView {
    let field = |field: &SchemaField| {
        let mut types: Vec<TypeView> = Vec::new();
        for seen in field.types.iter().filter(|it| it.since <= version) {
            match types.iter_mut().find(|it| it.kind == seen.kind().word()) {
                Some(known) => known.count += seen.count,
                None => types.push(TypeView { kind: seen.kind().word(), count: seen.count }),
            }
        }
        types.sort_by_key(|it| u64::MAX - it.count);
        let since = field.types.first().map(|it| it.since).filter(|since| *since <= version)?;
        let column = report.columns.iter().find(|it| it.path == field.path);
        let declared = column.is_some_and(|it| it.declared);
        let column = column.map(|it| it.r#type.clone());
        Some(FieldView { path: field.path.clone(), since, types, column, declared })
    };
    let mut fields: Vec<_> = schema(report).fields.iter().filter_map(field).collect();
    fields.sort_by(|a, b| a.path.cmp(&b.path));
    SchemaView { summary: summary(report, version), fields }
}

fn diff(report: &SchemaReport, from: u32, to: u32) -> DiffView {
    let mut changes = Vec::new();
    for field in &schema(report).fields {
        let change = |version, change, r#type| ChangeView {
            version,
            path: field.path.clone(),
            change,
            r#type,
        };
        let first = field.types.first().map_or(0, |it| it.since);
        changes.extend(field.types.iter().map(|it| {
            change(it.since, if it.since == first { "added" } else { "type" }, Some(type_text(it)))
        }));
        if field.optional_since > first {
            changes.push(change(field.optional_since, "optional", None));
        }
    }
    changes.retain(|it| from < it.version && it.version <= to);
    changes.sort_by(|a, b| (a.version, &a.path).cmp(&(b.version, &b.path)));
    let mut breaks = summary(report, to).breaks;
    breaks.retain(|it| from < it.version);
    DiffView { from, to, changes, breaks }
}

fn type_text(seen: &FieldType) -> String {
    match seen.kind() == ValueKind::Decimal {
        true => format!("decimal({},{})", seen.digits + seen.scale, seen.scale),
        false => seen.kind().word().to_owned(),
    }
}

fn list(schemas: &[Summary]) -> String {
    let heads = ["EXPORT", "COLLECTION", ">VERSION", "CHANGED", ">FIELDS", ">DOCUMENTS", ">BREAKS"];
    let (mut rows, now_ms) = (Rows::new(&heads), time::now_ms());
    for schema in schemas {
        rows.row([
            schema.export.clone(),
            schema.collection.clone(),
            schema.version.to_string(),
            time::age(schema.changed_ms, now_ms),
            human::count(schema.field_count.into()),
            human::count(schema.documents),
            schema.breaks.iter().filter(|it| !it.accepted).count().to_string(),
        ]);
    }
    rows.or(NONE)
}

fn show(SchemaView { summary, fields }: &SchemaView) -> String {
    let full = "reached; further fields get no columns, and are only in the documents";
    let facts = table::facts(&[
        ("collection", format!("{} of {}", summary.collection, summary.export)),
        (
            "version",
            format!("{}, {}", summary.version, time::age(summary.changed_ms, time::now_ms())),
        ),
        ("documents", format!("about {}", human::count(summary.documents))),
        ("limit of fields", if summary.full { full.to_owned() } else { String::new() }),
    ]);
    let mut rows = Rows::new(&["FIELD", "COLUMN", ">SINCE", "SEEN AS"]);
    for field in fields {
        let share = |it: &TypeView| match it.count as f64 / summary.documents.max(1) as f64 {
            share if share < 0.01 => format!("{} {}×", it.kind, human::count(it.count)),
            share => format!("{} {}", it.kind, human::percent(share)),
        };
        let column = field.column.as_deref().unwrap_or("-");
        rows.row([
            path_text(&field.path),
            format!("{column}{}", if field.declared { ", declared" } else { "" }),
            field.since.to_string(),
            field.types.iter().map(share).collect::<Vec<_>>().join(", "),
        ]);
    }
    format!("{facts}\n\n{}{}", rows.or("its documents have no fields"), breaks(&summary.breaks))
}

fn show_diff(diff: &DiffView) -> String {
    let mut rows = Rows::new(&[">VERSION", "FIELD", "CHANGE"]);
    for ChangeView { version, path, change, r#type } in &diff.changes {
        let what = match (*change, r#type) {
            ("added", Some(kind)) => format!("added as {kind}"),
            (_, Some(kind)) => format!("may also be {kind}"),
            (_, None) => "may be missing".to_owned(),
        };
        rows.row([version.to_string(), path_text(path), what]);
    }
    rows.or("no field has changed") + &breaks(&diff.breaks)
}

/// A table after an empty line; nothing if there are none.
fn breaks(breaks: &[BreakView]) -> String {
    let mut rows = Rows::new(&[">VERSION", "BREAK"]);
    for BreakView { version, what, accepted } in breaks {
        rows.row([
            version.to_string(),
            format!("{what}{}", if *accepted { " (accepted)" } else { "" }),
        ]);
    }
    if breaks.is_empty() { String::new() } else { format!("\n\n{}", rows.or("")) }
}
