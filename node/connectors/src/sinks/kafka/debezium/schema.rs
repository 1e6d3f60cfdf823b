//! What Kafka Connect writes before a key or a value with `schemas.enable=true`.

use std::sync::LazyLock;

const STRING: &str = r#""type":"string","optional":false"#;
const INT32: &str = r#""type":"int32","optional":false"#;
const INT64: &str = r#""type":"int64","optional":false"#;
const OPTIONAL_STRING: &str = r#""type":"string","optional":true"#;
const OPTIONAL_INT64: &str = r#""type":"int64","optional":true"#;
const SNAPSHOT_VALUES: &str =
    "true,first,first_in_data_collection,last_in_data_collection,last,false,incremental";

pub(super) fn begin_key(topic: &str, out: &mut Vec<u8>) {
    static KEY: LazyLock<String> = LazyLock::new(|| record(&[("id", STRING)], false));
    begin(&KEY, topic, ".Key", out);
}

pub(super) fn begin_value(topic: &str, out: &mut Vec<u8>) {
    static ENVELOPE: LazyLock<String> = LazyLock::new(envelope);
    begin(&ENVELOPE, topic, ".Envelope", out);
}

/// The name of a topic needs no escapes.
fn begin(schema: &str, topic: &str, suffix: &str, out: &mut Vec<u8>) {
    for part in [r#"{"schema":{"#, schema, r#","name":""#, topic, suffix, r#""},"payload":"#] {
        out.extend_from_slice(part.as_bytes());
    }
}

fn envelope() -> String {
    let prefix = "io.debezium.connector.mongodb.changestream";
    let json = &named(OPTIONAL_STRING, "io.debezium.data.Json");
    let list = |items: &str| format!(r#""type":"array","items":{{{items}}},"optional":true"#);
    let truncated = record(&[("field", STRING), ("size", INT32)], false);
    let truncated = &list(&named(&truncated, &format!("{prefix}.truncatedarray")));
    let update = record(
        &[
            ("removedFields", &list(STRING)),
            ("updatedFields", json),
            ("truncatedArrays", truncated),
        ],
        true,
    );
    let block = [("id", STRING), ("total_order", INT64), ("data_collection_order", INT64)];
    let fields: &[(_, &str)] = &[
        ("before", json),
        ("after", json),
        ("updateDescription", &named(&update, &format!("{prefix}.updatedescription"))),
        ("source", &named(&source(), "io.debezium.connector.mongo.Source")),
        ("op", OPTIONAL_STRING),
        ("ts_ms", OPTIONAL_INT64),
        ("transaction", &named(&record(&block, true), "event.block")),
    ];
    record(fields, false)
}

fn source() -> String {
    let snapshot = named(OPTIONAL_STRING, "io.debezium.data.Enum")
        + &format!(r#","parameters":{{"allowed":"{SNAPSHOT_VALUES}"}},"default":"false""#);
    let fields = [
        ("version", STRING),
        ("connector", STRING),
        ("name", STRING),
        ("ts_ms", INT64),
        ("snapshot", &snapshot),
        ("db", STRING),
        ("sequence", OPTIONAL_STRING),
        ("ts_us", OPTIONAL_INT64),
        ("ts_ns", OPTIONAL_INT64),
        ("collection", STRING),
        ("ord", INT32),
        ("lsid", OPTIONAL_STRING),
        ("txnNumber", OPTIONAL_INT64),
        ("wallTime", OPTIONAL_INT64),
    ];
    record(&fields, false)
}

fn record(fields: &[(&str, &str)], is_optional: bool) -> String {
    let fields = fields.iter().map(|(name, schema)| format!(r#"{{{schema},"field":"{name}"}}"#));
    let fields = Vec::from_iter(fields).join(",");
    format!(r#""type":"struct","fields":[{fields}],"optional":{is_optional}"#)
}

fn named(schema: &str, name: &str) -> String {
    format!(r#"{schema},"name":"{name}","version":1"#)
}
