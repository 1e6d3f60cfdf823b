//! Fields that are hard to make columns of: each is right in every engine, or named as a problem.

use super::*;

const DIGITS: &str = "12345678901234567890123456789012345678";
const WIDE: usize = 3_000;
const CONTRACT: &str = "[schema]\ncolumns = [\n\
    { collection = 'dates', name = 'at', type = 'timestamp' },\n\
    { collection = 'dates', name = 'day', type = 'date' },\n\
    { collection = 'odd', name = 'city', type = 'text', path = 'address.city' }]";

/// A time as it is written, and in its column; or the problem.
const TIMES: [(&str, Result<&str, &str>); 10] = [
    ("2026-01-31T12:00:00Z", Ok("2026-01-31T12:00:00Z")),
    ("2026-01-31 17:30:00.25 +0530", Ok("2026-01-31T12:00:00.250000Z")),
    ("20260131T040000-08", Ok("2026-01-31T12:00:00Z")),
    ("2026-01-31T13:00+01:00[Europe/Paris]", Ok("2026-01-31T12:00:00Z")),
    ("1969-12-31t23:59:59,5z", Ok("1969-12-31T23:59:59.500000Z")),
    ("2026-01-31 12:00:00", Err("names no time zone")),
    ("01/02/2026", Err("is of another type")),
    ("Sat, 31 Jan 2026 12:00:00 GMT", Err("is of another type")),
    ("2026-02-30T00:00:00Z", Err("is of another type")),
    ("+012026-01-31T12:00:00Z", Err("is out of range")),
];

async fn write(store: &Documents, collection: &str, documents: &[(&str, &str)]) {
    let owned = documents.iter().map(|(key, json)| ((*key).to_owned(), (*json).to_owned()));
    store.write(collection, owned).await.unwrap();
}

async fn fill(store: &Documents) {
    let odd = format!(
        r#"{{"id":1,"ID":2,"a.b":3,"a b":4,"名前":"ユキ","größe":5,"_key":"own","whole":{DIGITS},
            "fraction":-0.{DIGITS},"n":7,"gone":true,"address":{{"city":"Oslo"}},"real":{{"$double":"Infinity"}},
            "raw":{{"$binary":"QUJD"}},"at":{{"$timestamp":"2026-01-31T12:00:00.000001Z"}}}}"#
    );
    write(store, "odd", &[("first", &odd)]).await;
    let times = TIMES.iter().enumerate().map(|(key, (text, _))| {
        (key.to_string(), json!({ "at": text, "day": "2026-01-31" }).to_string())
    });
    store.write("dates", times).await.unwrap();
    let wide = |range: std::ops::Range<usize>| {
        Value::from_iter(range.map(|it| (format!("f{it}"), it))).to_string()
    };
    write(store, "wide", &[("a", &wide(0..WIDE / 2)), ("b", &wide(WIDE / 2..WIDE))]).await;
}

fn assert_odd(engine: &str, answer: &tidegate_tests::delta::Answer) {
    let first = json!({
        "_key": "first", "ID": "2", "id_2": "1", "a_b": "4", "a_b_2": "3", "名前": "ユキ", "größe": "5",
        "_key_2": "own", "whole": DIGITS, "fraction": format!("-0.{DIGITS}"), "n": "7", "gone": true,
        "address": r#"{"city":"Oslo"}"#, "city": "Oslo", "real": "inf", "at": "2026-01-31T12:00:00.000001Z",
        // ClickHouse has one type for text and bytes.
        "raw": if engine == "clickhouse" { "ABC" } else { "414243" }, "late": null, "_problems": null,
    });
    let second = json!({
        "_key": "second", "n": null, "gone": null, "whole": null, "late": "x",
        "_problems": "n: is of another type; whole: would be rounded",
        "_document": r#"{"late":"x","n":"seven","whole":0.5}"#,
    });
    for (row, wanted) in answer.rows.iter().zip([first, second]) {
        for (name, value) in wanted.as_object().unwrap() {
            assert_eq!(row.get(name), Some(value), "{name} in {engine}: {row}");
        }
    }
    let types = ["whole", "fraction", "real", "at", "_committed_at"]
        .map(|name| answer.types[name].as_str().unwrap());
    assert_eq!(
        types,
        ["decimal128(38, 0)", "decimal128(38, 38)", "double", "timestamp", "timestamp"],
        "{engine}"
    );
    assert_eq!(answer.rows.len(), 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn every_field_is_right_or_named() {
    let _lock = cluster_lock().await;
    let (store, cluster) = tokio::join!(Documents::start(), Cluster::start(1));
    fill(&store).await;
    cluster.apply(&spec(&store, cluster.folder(), &SINKS[..1], CONTRACT));
    settle(&cluster, &store, "first").await;
    write(&store, "odd", &[("second", r#"{"n":"seven","whole":0.5,"late":"x"}"#)]).await;
    settle(&cluster, &store, "second").await;
    crate::verify::assert_equal(&cluster, EXPORT);
    let queries =
        ["odd", "dates", "wide"].map(|table| format!("SELECT * FROM {table} ORDER BY _key"));
    for engine in engines() {
        let answers = query(&cluster, EXPORT, &engine, &queries.each_ref().map(String::as_str));
        assert_odd(&engine, &answers[0]);
        let found =
            answers[1].rows.iter().map(|row| json!([row["at"], row["day"], row["_problems"]]));
        let wanted = TIMES.map(|(_, it)| {
            json!([it.ok(), "2026-01-31", it.err().map(|why| format!("at: {why}"))])
        });
        assert_eq!(found.collect::<Vec<_>>(), wanted, "{engine}");
        for field in 0..WIDE {
            let values = answers[2]
                .rows
                .iter()
                .map(|row| &row[format!("f{field}")])
                .filter(|it| !it.is_null());
            assert!(values.eq([&json!(field.to_string())]), "f{field} in {engine}");
        }
    }
}
