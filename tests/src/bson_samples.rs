//! Documents of every BSON type, each with its extended JSON as another implementation writes it.
//!
//! `BSON_CORPUS` may name a file with more in the same form, such as MongoDB's own corpus.

use serde::Deserialize;
use serde_json::Value;

const OWN: &str = include_str!("../samples/bson.jsonl");

/// One document.
#[derive(Clone, Debug, Deserialize)]
pub struct Sample {
    /// What is special about it.
    pub case: String,
    /// Hexadecimal.
    bson: String,
    /// Its canonical extended JSON.
    pub canonical: String,
    /// Its relaxed one, if that is known.
    pub relaxed: Option<String>,
}

impl Sample {
    /// Ours, and those of the corpus.
    ///
    /// # Panics
    ///
    /// If that cannot be read; the next likewise.
    #[must_use]
    #[expect(clippy::disallowed_methods, reason = "tests have no other settings")]
    pub fn all() -> Vec<Self> {
        let read = |file| std::fs::read_to_string(file).expect("BSON_CORPUS names a file");
        let more = std::env::var("BSON_CORPUS").map(read).unwrap_or_default();
        let lines = OWN.lines().chain(more.lines());
        lines.map(|line| serde_json::from_str(line).expect("a line is a sample")).collect()
    }

    /// Its BSON.
    #[must_use]
    pub fn bytes(&self) -> Vec<u8> {
        tidegate_proto::hex::decode(&self.bson).expect("it is hexadecimal")
    }
}

/// `json` with one notation for each number, as implementations differ in that.
#[must_use]
pub fn normalized(mut json: Value) -> Value {
    if let Some(double) = json["$numberDouble"].as_str().and_then(|it| it.parse::<f64>().ok()) {
        json["$numberDouble"] = format!("{double:e}").into();
    }
    match json {
        Value::Array(members) => members.into_iter().map(normalized).collect(),
        Value::Object(fields) => {
            fields.into_iter().map(|(name, it)| (name, normalized(it))).collect()
        }
        Value::Number(number) => {
            let exact = tidegate_proto::Decimal::parse(number.as_str());
            Value::Number(exact.and_then(|it| it.to_string().parse().ok()).unwrap_or(number))
        }
        Value::Null | Value::Bool(_) | Value::String(_) => json,
    }
}
