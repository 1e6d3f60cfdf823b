use std::collections::BTreeMap;

use proptest::prelude::*;
use serde_json::{Value as Json, json};
use tidegate_proto::document::{self, parse_json};
use tidegate_proto::v1::{ChangeBatch, Operation};
use tidegate_proto::{BatchBuilder, Codec, Draft, Key, Sequence, Stamp};

use super::*;

const SECRET: &str = "secret = 'sixteen characters or more'";
const ORDER: &str = r#"{"total": 10.5, "count": 3, "customer": {"email": "ann@example.com", "age": 40},
    "items": [{"sku": "a", "price": 1}, {"sku": "b"}, 7], "customer.email": "flat"}"#;

/// Operation, key, document, and the document before.
type Written<'a> = (Operation, &'a str, Option<String>, Option<String>);

fn open(tables: &str) -> Result<Transforms> {
    let file: toml::Table = format!("[[transform]]\n{tables}").parse().unwrap();
    Transforms::open(&file["transform"].clone().try_into::<Vec<_>>().unwrap())
}

fn transformer(tables: &str) -> Transformer {
    Transformer::new(open(tables).unwrap().into(), SourceShape::default())
}

fn decoded(batch: &BatchBuilder) -> ChangeBatch {
    batch.encode(Stamp { first: Sequence(1), ..Stamp::default() }, Codec::None).decode().unwrap()
}

fn run(tables: &str, changes: &[Written<'_>], earlier: Earlier<'_>) -> BatchBuilder {
    let mut batch = BatchBuilder::default();
    for (operation, key, after, before) in changes {
        let key = Key::string(key).unwrap();
        let encoded = [after, before].map(|it| {
            it.as_ref().map(|it| document::encode(&parse_json(it.as_bytes()).unwrap()).unwrap())
        });
        let [document, before] =
            encoded.each_ref().map(|it| it.as_ref().map(|it| (&it.dictionary[..], &it.value[..])));
        batch.push(&Draft {
            document,
            before,
            ..Draft::bare(*operation, "orders", key.as_bytes())
        });
    }
    transformer(tables).apply(&mut batch, earlier).unwrap();
    batch
}

fn json_of(variant: Option<(&[u8], &[u8])>) -> Json {
    let Some((dictionary, value)) = variant else { return Json::Null };
    let mut json = Vec::new();
    document::write_json(dictionary, value, &mut json).unwrap();
    serde_json::from_slice(&json).unwrap()
}

fn insert(tables: &str, document: &str) -> BatchBuilder {
    run(tables, &[(Operation::Insert, "k", Some(document.to_owned()), None)], Earlier::Unknown)
}

/// What becomes of one document, or why it is parked.
fn made(tables: &str, document: &str) -> Result<Json, String> {
    let batch = insert(tables, document);
    match decoded(&batch).changes[0].failure() {
        Some(failure) => Err(failure.error.clone()),
        None => Ok(json_of(batch.drafts().next().unwrap().0.document)),
    }
}

#[test]
fn paths_lead_through_objects_arrays_and_names_with_dots() {
    let kept = made(
        "keep = ['items.sku', 'customer']\ndrop = ['customer.age']\nmask = ['customer.email']",
        ORDER,
    );
    let expected = json!({ "items": [{ "sku": "a" }, { "sku": "b" }], "customer": { "email": "***" }, "customer.email": "***" });
    assert_eq!(kept, Ok(expected));
    let masked = made("keep = ['customer', 'total']\nmask = ['customer', 'total']", ORDER);
    assert_eq!(masked, Ok(json!({ "customer": null, "total": null })));
}

#[test]
fn every_step_refers_to_the_row_of_the_source() {
    let tables = "keep = ['count']\nrename = { total = 'count', 'customer.age' = 'age', 'items.sku' = 'items.id' }\n\
                  [[transform]]\ncollection = 'ord*'\nderive.each = 'total / count'\n\
                  [[transform]]\ncollection = 'others'\ndrop = ['total']";
    let expected = json!({ "count": 10.5, "age": 40, "customer": {}, "items": [{ "id": "a" }, { "id": "b" }], "each": 3.5 });
    assert_eq!(made(tables, ORDER), Ok(expected));
}

/// The values are those of Python's `hmac`, and of `AESSIV` in its package `cryptography`.
#[test]
fn hashes_and_tokens_are_those_of_other_programs() {
    let tables = format!("hash = ['a', 'none']\ntokenise = ['b']\n{SECRET}");
    let hidden =
        made(&tables, r#"{"a": "ann@example.com", "b": "ann@example.com", "none": null}"#).unwrap();
    assert_eq!(hidden["a"], "37061b12df643368aed1924893ee338463b0100b084c1c2df63b940b6ced6504");
    assert_eq!(hidden["b"], "tok_29jbyjFnYim2s_ZE3vmLmEzjs6aMGy69TfJqR-CM3rxN");
    assert_eq!(hidden["none"], Json::Null);
}

#[test]
fn times_and_ids_get_one_form() {
    let time = Ok(json!({ "at": { "$timestamp": "2027-03-24T09:05:00.500000Z" } }));
    for (unit, value) in [
        ("text", r#""2027-03-24T11:05:00.5+02:00""#),
        ("utc", r#""2027-03-24 09:05:00.500""#),
        ("s", "1805879100.5"),
        ("ms", r#""1805879100500""#),
        ("us", "1805879100500000"),
    ] {
        assert_eq!(
            made(&format!("times.at = '{unit}'"), &format!(r#"{{"at": {value}}}"#)),
            time,
            "{value}"
        );
    }
    for value in ["1805879100", r#""2027-03-24 09:05:00""#, r#""03/04/2027""#] {
        assert!(
            made("times = ['at']", &format!(r#"{{"at": {value}}}"#))
                .unwrap_err()
                .contains("at is not a time")
        );
    }
    let ids = made(
        "ids = ['ids']",
        r#"{"ids": [7, "Order-1", "{67E55044-10B1-426F-9247-BB680E5FE0C8}", "507F1F77BCF86CD799439011"]}"#,
    );
    let expected =
        ["7", "Order-1", "67e55044-10b1-426f-9247-bb680e5fe0c8", "507f1f77bcf86cd799439011"];
    assert_eq!(ids, Ok(json!({ "ids": expected })));
}

#[test]
fn a_failure_keeps_the_row_without_what_is_hidden_and_a_later_version_mends_it() {
    let hiding = format!("keep = ['total', 'customer']\nhash = ['customer.email']\n{SECRET}");
    let batch = decoded(&insert(&format!("where = 'totl > 1'\n{hiding}"), ORDER));
    let (change, mend) = (&batch.changes[0], |more| {
        transformer(&format!("{more}\n{hiding}")).mend("orders", &batch.changes[0])
    });
    assert_eq!(change.operation(), Operation::Untransformed);
    assert!(!format!("{change:?}").contains("ann@"));
    let first = |batch: BatchBuilder| {
        batch.drafts().map(|(it, _)| (it.operation, json_of(it.document))).next()
    };
    assert_eq!(
        first(mend("where = 'total > 1'").unwrap()),
        Some((Operation::Insert, made(&hiding, ORDER).unwrap()))
    );
    assert_eq!(first(mend("where = 'total < 1'").unwrap()), Some((Operation::Delete, Json::Null)));
    for gone in ["where = 'customer.email != \"\"'", "derive.n = 'count'"] {
        assert!(mend(gone).unwrap_err().contains("hidden or left out"), "{gone}");
    }
}

#[test]
fn the_version_follows_the_meaning() {
    let version = |tables: &str| open(tables).unwrap().version().to_owned();
    assert_eq!(
        version("mask = ['a']\ndrop = ['b']"),
        version("drop = [\"b\"] # why\nmask = ['a']")
    );
    assert_ne!(version("mask = ['a']"), version("mask = ['b']"));
    assert_ne!(version(SECRET), version(&SECRET.replace("more", "less")));
    assert_eq!(decoded(&insert("mask = ['a']", ORDER)).transform, version("mask = ['a']"));
}

#[test]
fn mistakes_are_named() {
    for (tables, words) in [
        ("masks = ['a']", "masks"),
        ("hash = ['a']", "need a secret"),
        ("secret = 'short'", "16 characters"),
        ("keep = []", "names no field"),
        ("mask = ['items[0].price']", "not a path"),
        ("rename = { 'a.b' = 'c.d' }", "stays in its object"),
        ("route = [{ to = 'a' }, { to = 'b' }]", "only the last route"),
        ("where = 'a >'", "[[transform]] 1, where"),
    ] {
        let error = open(tables).unwrap_err().to_string();
        assert!(error.contains(words), "{tables}: {error}");
    }
}

proptest! {
    /// Each batch is one list of writes; a total of 0 is a delete.
    #[test]
    fn targets_have_the_rows_that_pass_whatever_is_known_of_earlier_ones(
        batches in prop::collection::vec(prop::collection::vec((0..3_usize, 0..4_u8), 1..6), 1..8),
        has_before: bool,
        has_index: bool,
    ) {
        let tables = "where = 'total > 1'\nroute = [{ to = 'large', when = 'total > 2' }]";
        let (mut source, mut sink) = (BTreeMap::new(), BTreeMap::<(String, Vec<u8>), Json>::new());
        let text = |total: u8| json!({ "total": total }).to_string();
        for writes in batches {
            let changes = Vec::from_iter(writes.into_iter().map(|(key, total)| {
                let key = ["a", "b", "c"][key];
                let before = if total == 0 { source.remove(key) } else { source.insert(key, total) };
                let operation = [Operation::Insert, Operation::Update][usize::from(before.is_some())];
                let after = (total > 0).then(|| text(total));
                (if total == 0 { Operation::Delete } else { operation }, key, after, before.filter(|_| has_before).map(text))
            }));
            let had = |collection: &str, key: &[u8]| Ok(sink.contains_key(&(collection.to_owned(), key.to_vec())));
            let batch = run(tables, &changes, if has_index { Earlier::Index(&had) } else { Earlier::Unknown });
            for (change, _) in batch.drafts() {
                let place = (change.collection.to_owned(), change.key.to_vec());
                let was = if change.document.is_some() { sink.insert(place, json_of(change.document)) } else { sink.remove(&place) };
                prop_assert!(change.operation != Operation::Insert || was.is_none());
                prop_assert!(change.operation != Operation::Update || was.is_some());
                prop_assert!(change.before.is_none() || was == Some(json_of(change.before)));
            }
            let passing = source.iter().filter(|(_, total)| **total > 1).map(|(key, total)| {
                let collection = if *total > 2 { "large" } else { "orders" };
                ((collection.to_owned(), Key::string(key).unwrap().as_bytes().to_vec()), json!({ "total": total }))
            });
            prop_assert_eq!(&sink, &passing.collect());
        }
    }
}
