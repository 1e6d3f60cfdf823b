//! Tests of learning, of the columns that follow, and of contracts.

use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Arc, Mutex};

use futures::FutureExt as _;
use tidegate_proto::document::{self, Dictionary, Part};
use tidegate_proto::v1::{ChangeBatch, Observation, Operation, Schema, SchemaVersion};
use tidegate_proto::{BatchBuilder, Codec, Draft, Sequence, Stamp};
use tonic::async_trait;

use super::projection::{Projection, Row};
use super::*;
use crate::error::Result;
use crate::kit::parse;

fn contract(text: &str) -> Result<Contract> {
    let contract: Contract = parse("[schema]", toml::from_str(text).unwrap())?;
    contract.validate().map(|()| contract)
}

fn builder(documents: &[&str]) -> BatchBuilder {
    let mut out = BatchBuilder::default();
    for json in documents {
        let encoded = document::encode(&document::parse_json(json.as_bytes()).unwrap()).unwrap();
        out.push(&Draft {
            operation: Operation::Upsert,
            collection: "items",
            key: b"k",
            document: Some((&encoded.dictionary, &encoded.value)),
            before: None,
            committed_ms: 0,
        });
    }
    out
}

fn decoded(out: &BatchBuilder) -> ChangeBatch {
    out.encode(Stamp { first: Sequence(1), ..Stamp::default() }, Codec::None).decode().unwrap()
}

fn learn_from(schemas: &Schemas, documents: &[&str]) -> Arc<Collection> {
    schemas.of(&decoded(&builder(documents))).now_or_never().unwrap().unwrap().remove(0)
}

/// The schema of one batch of `items`, under this `[schema]` table.
pub(crate) fn learned(settings: &str, documents: &[&str]) -> Arc<Collection> {
    learn_from(&Schemas::local(contract(settings).unwrap()), documents)
}

fn shown(columns: &[Column]) -> String {
    Vec::from_iter(columns.iter().map(|it| format!("{} {}", it.name, it.kind))).join(", ")
}

/// Keeps one schema.
#[derive(Debug, Default)]
struct Shared {
    schema: Mutex<Schema>,
    records: AtomicU32,
    waits: AtomicU32,
    is_closed: AtomicBool,
}

#[async_trait]
impl Registry for Shared {
    fn is_open(&self) -> bool {
        !self.is_closed.load(Ordering::Relaxed)
    }

    async fn get(&self, collection: &str, version: u32) -> Result<Schema> {
        if self.schema.lock().unwrap().version() < version {
            self.waits.fetch_add(1, Ordering::Relaxed);
            std::future::pending::<()>().await;
        }
        Ok(Schema { collection: collection.to_owned(), ..self.schema.lock().unwrap().clone() })
    }

    async fn record(&self, _: &str, seen: Observation) -> Result<Option<u32>> {
        self.records.fetch_add(1, Ordering::Relaxed);
        let mut schema = self.schema.lock().unwrap();
        schema.absorb(&seen, SchemaVersion::default());
        Ok(Some(schema.version()))
    }
}

async fn captured(schemas: &Schemas, documents: &[&str]) -> ChangeBatch {
    let mut out = builder(documents);
    schemas.learn(&mut out).await.unwrap();
    decoded(&out)
}

#[tokio::test]
async fn only_what_no_node_has_seen_is_recorded() {
    let shared = Arc::new(Shared::default());
    let node = || Schemas::new(Contract::default(), Arc::clone(&shared) as _);
    let (one, other, writer) = (node(), node(), node());
    assert_eq!(captured(&one, &[r#"{"a":1}"#, r#"{"a":2,"b":{"c":"x"}}"#]).await.schemas, [1]);
    assert_eq!(captured(&one, &[r#"{"a":3}"#]).await.schemas, [1]);
    assert_eq!(captured(&other, &[r#"{"a":4,"b":{"c":"y"}}"#]).await.schemas, [1]);
    assert_eq!(shared.records.load(Ordering::Relaxed), 1);
    let batch = captured(&other, &[r#"{"a":5,"b":{"c":true}}"#]).await;
    assert_eq!(batch.schemas, [2]);
    assert_eq!(shown(&writer.of(&batch).await.unwrap()[0].columns()), "a bigint, b json");
    assert_eq!(
        shared.records.load(Ordering::Relaxed),
        2,
        "a writer learns nothing from such a batch"
    );
    for node in [&one, &other, &one] {
        node.record_counts().await.unwrap();
    }
    let schema = shared.schema.lock().unwrap().clone();
    let counts: Vec<_> = schema.fields.iter().map(|it| (it.path.join("."), it.values())).collect();
    assert_eq!(counts, [("a".to_owned(), 5), ("b".to_owned(), 3), ("b.c".to_owned(), 3)]);
    assert_eq!((schema.version(), schema.documents), (2, 5));
}

#[tokio::test]
async fn what_a_sink_has_learned_before_an_upgrade_is_recorded_after_it() {
    let shared = Arc::new(Shared { is_closed: true.into(), ..Shared::default() });
    let schemas = Schemas::new(Contract::default(), Arc::clone(&shared) as _);
    let batch = captured(&schemas, &[r#"{"a":1}"#]).await;
    assert!(batch.schemas.is_empty());
    assert_eq!(shown(&schemas.of(&batch).await.unwrap()[0].columns()), "a bigint");
    shared.is_closed.store(false, Ordering::Relaxed);
    assert_eq!(captured(&schemas, &[r#"{"a":2}"#]).await.schemas, [1]);
    assert_eq!(shared.schema.lock().unwrap().fields.len(), 1);
}

#[tokio::test]
async fn a_version_that_the_cluster_has_lost_is_waited_for_once_and_learned_again() {
    let restored = Arc::new(Shared::default());
    let before = Schemas::new(Contract::default(), Arc::new(Shared::default()));
    let after = Schemas::new(Contract::default(), Arc::clone(&restored) as _);
    captured(&before, &[r#"{"a":1}"#]).await;
    let batch = captured(&before, &[r#"{"a":1,"b":true}"#]).await;
    assert_eq!(batch.schemas, [2]);
    for _ in 0..2 {
        assert_eq!(shown(&after.of(&batch).await.unwrap()[0].columns()), "a bigint, b boolean");
        assert_eq!(restored.waits.load(Ordering::Relaxed), 1);
    }
}

#[test]
fn a_column_holds_all_values_so_far() {
    let large = r#"{"$number":"1e400"}"#;
    for (values, kind) in [
        (&["1", "null"][..], "bigint"),
        (&["1", "1.5"], "decimal(38,9)"),
        (&["0.0000000001"], "decimal(38,18)"),
        (&["1", "12345678901234567890123456789012345678"], "decimal(38,0)"),
        (&["0.12345678901234567890123456789012345678"], "decimal(38,38)"),
        (&["0.5", "12345678901234567890123456789012345678"], "json"),
        (&["1", r#"{"$double":"NaN"}"#], "double"),
        (&["1", large], "json"),
        (&["1", r#""1""#], "json"),
        (&[r#"{"$timestamp":"2026-01-31T12:00:00Z"}"#], "timestamp"),
        (&[r#""2026-01-31T12:00:00Z""#], "text"),
    ] {
        let documents: Vec<_> =
            values.iter().map(|it| format!(r#"{{"f":{it},"n":null}}"#)).collect();
        let found = learned("", &documents.iter().map(String::as_str).collect::<Vec<_>>());
        assert_eq!(shown(&found.columns()), format!("f {kind}"), "{values:?}");
    }
}

#[test]
fn stable_columns_are_only_appended_to() {
    let schemas = Schemas::default();
    learn_from(&schemas, &[r#"{"a":null,"z":1}"#]);
    let later = learn_from(&schemas, &[r#"{"a":true,"z":"x"}"#]);
    assert_eq!(shown(&later.stable_columns()), "z bigint, a boolean");
    assert_eq!(shown(&later.columns()), "z json, a boolean");
}

#[test]
fn only_evolve_adds_to_declared_columns() {
    let declared = "columns = [{ name = 'sum', type = 'Numeric(10, 2)', path = 'total' },\n\
                    { collection = 'other', name = 'x', type = 'date' }]";
    for (on_break, wanted) in
        [("evolve", "sum decimal(10,2), id text"), ("null", "sum decimal(10,2)")]
    {
        let found =
            learned(&format!("on-break = '{on_break}'\n{declared}"), &[r#"{"id":"a","total":1}"#]);
        assert_eq!(shown(&found.columns()), wanted);
    }
}

#[test]
fn each_compatibility_mode_forbids_its_own_changes() {
    let schemas = Schemas::default();
    let mut last = learn_from(&schemas, &[r#"{"gone":1,"kind":1,"narrow":0.5,"wide":1}"#]);
    for next in
        [r#""new":1,"gone":1,"kind":1,"narrow":1,"wide":1"#, r#""kind":"x","narrow":1,"wide":0.5"#]
    {
        last = learn_from(&schemas, &[&format!("{{{next}}}")]);
    }
    let breaks = |mode: &str| {
        let breaks = contract(&format!("compatibility = '{mode}'")).unwrap().breaks(&last.schema);
        Vec::from_iter(breaks.into_iter().map(|it| format!("{}: {}", it.version, it.what)))
    };
    let all = [
        "3: gone was in every document, and is missing",
        "3: kind was integer, and is also text",
        "3: wide was bigint, and needs decimal(38,9)",
    ];
    assert!(breaks("none").is_empty());
    assert_eq!(breaks("backward"), all[1..2]);
    assert_eq!(breaks("forward"), all);
    assert_eq!(breaks("full"), all);
}

#[tokio::test]
async fn a_pause_names_the_field_and_how_to_go_on() {
    let shared = Arc::new(Shared::default());
    let paused = async |settings: &str, document: &str| {
        let contract = contract(&format!("on-break = 'pause'\n{settings}")).unwrap();
        let schemas = Schemas::new(contract, Arc::clone(&shared) as _);
        let batch = captured(&schemas, &[r#"{"n":1}"#, document]).await;
        let found = schemas.of(&batch).await.unwrap();
        schemas.enforce(&batch, &found, Sequence(7)).err().map(|error| error.to_string())
    };
    let declared = "columns = [{ name = 'n', type = 'decimal(2,0)', required = true }]";
    assert_eq!(paused(declared, r#"{"n":99}"#).await, None);
    let error = paused(declared, r#"{"n":100}"#).await.unwrap();
    assert!(error.contains("change 8") && error.contains("n: is out of range"), "{error}");
    assert!(paused(declared, r#"{"n":null}"#).await.unwrap().contains("n: is missing"));
    let error = paused("compatibility = 'backward'", r#"{"n":"x"}"#).await.unwrap();
    assert!(error.contains(r#"accepted = { "items" = 3 }"#), "{error}");
    let accepted = "compatibility = 'backward'\naccepted = { items = 3 }";
    assert_eq!(paused(accepted, r#"{"n":"x"}"#).await, None);
}

#[test]
fn a_value_fits_exactly_or_not_at_all() {
    for (kind, value, wanted) in [
        ("bigint", "1.5", "f: is not a whole number"),
        ("bigint", "9223372036854775808", "f: is out of range"),
        ("bigint", r#""1""#, "f: is of another type"),
        ("decimal(4,2)", "-99.9", "Decimal(-9990, 2)"),
        ("decimal(4,2)", "100", "f: is out of range"),
        ("decimal(4,2)", "0.001", "f: would be rounded"),
        ("decimal(38,38)", "2", "f: is out of range"),
        ("decimal", r#"{"$double":"NaN"}"#, "f: is out of range"),
        ("double", "0.1", "Double(0.1)"),
        ("double", "9007199254740992", "Double(9007199254740992.0)"),
        ("double", "9007199254740993", "f: would be rounded"),
        ("timestamp", r#""1970-01-01 01:00:01+01""#, "Timestamp(1000000)"),
        ("timestamp", r#""1970-01-01 00:00""#, "f: names no time zone"),
        ("timestamp", r#""01/02/2026""#, "f: is of another type"),
        ("timestamp", r#""0000-12-31T23:59:59Z""#, "f: is out of range"),
        ("date", r#""0001-01-01""#, "Date(-719162)"),
        ("date", r#""99991231""#, "Date(2932896)"),
        ("date", r#"{"$timestamp":"1969-12-31T00:00:00Z"}"#, "Date(-1)"),
        ("date", r#""1970-01-02T00:00:00+01:00""#, "f: has a time of day"),
    ] {
        let declared = contract(&format!("columns = [{{ name = 'f', type = '{kind}' }}]")).unwrap();
        let json = format!(r#"{{"f":{value}}}"#);
        let encoded = document::encode(&document::parse_json(json.as_bytes()).unwrap()).unwrap();
        let part = Part::new(Dictionary::parse(&encoded.dictionary).unwrap(), &encoded.value);
        let mut row = Row::default();
        Projection::new(declared.declared("items")).apply(part, &mut row).unwrap();
        assert_eq!(row.is_partial, row.cells.is_empty());
        let found = row.cells.first().map_or(row.problems, |(_, cell)| format!("{cell:?}"));
        assert_eq!(found, wanted, "{value} as {kind}");
    }
}

#[test]
fn a_contract_that_makes_no_sense_is_refused() {
    for (text, words) in [
        ("columns = [{ name = 'a', type = 'decimal(39,2)' }]", "up to 38 digits"),
        ("columns = [{ name = 'a', type = 'text', path = [] }]", "not empty"),
        (
            "columns = [{ name = 'a', type = 'text' }, { name = 'A', type = 'text' }]",
            "\"A\" has the name",
        ),
        ("learn = false\ncompatibility = 'full'", "needs versions"),
        ("on-brake = 'pause'", "did you mean `on-break`"),
    ] {
        let error = contract(text).unwrap_err().to_string();
        assert!(error.contains(words), "{error}");
    }
}
