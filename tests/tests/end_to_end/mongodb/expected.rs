//! What sinks must have, derived from the samples' extended JSON and the table in `deploy/sources.md`.

use std::collections::{BTreeMap, HashMap};

use base64::prelude::{BASE64_STANDARD, Engine as _};
use futures::TryStreamExt as _;
use mongodb::bson::{DateTime, RawDocumentBuf, Uuid, doc};
use serde_json::{Value, json};
use tidegate_proto::Decimal;
use tidegate_tests::bson_samples::Sample;
use tidegate_tests::mongodb_server::Mongodb;

/// Documents by their collection and their key, as JSON.
pub(super) type State = BTreeMap<(String, String), Value>;

/// All documents as canonical extended JSON.
pub(super) async fn canonical(server: &Mongodb) -> State {
    let samples: HashMap<_, _> =
        Sample::all().into_iter().map(|it| (it.bytes(), it.canonical)).collect();
    let mut all = State::new();
    for name in server.client.database("shop").list_collection_names().await.unwrap() {
        let collection = server.collection(&name).clone_with_type::<RawDocumentBuf>();
        let mut cursor = collection.find(doc! {}).await.unwrap();
        while let Some(found) = cursor.try_next().await.unwrap() {
            let id = match (found.get_i32("_id"), found.get_object_id("_id")) {
                (Ok(number), _) => json!({ "$numberInt": number.to_string() }),
                (_, Ok(id)) => json!({ "$oid": id.to_hex() }),
                _ => json!(found.get_str("_id").unwrap()),
            };
            let n = json!({ "$numberLong": found.get_i64("n").unwrap().to_string() });
            let mut document = json!({ "_id": id, "n": n });
            if let Ok(sample) = found.get_document("sample") {
                document["sample"] = samples[sample.as_bytes()].parse().unwrap();
            }
            all.insert((name.clone(), own(&id).to_string()), document);
        }
    }
    all
}

/// Our own JSON of canonical extended JSON.
pub(super) fn own(json: &Value) -> Value {
    let Some(fields) = json.as_object() else {
        return json.as_array().map_or_else(|| json.clone(), |it| it.iter().map(own).collect());
    };
    let Some((name, value)) = fields.iter().next() else { return json!({}) };
    let text = value.as_str().unwrap_or_default();
    let bare = name.trim_start_matches('$');
    let is_tag =
        bare != name && (bare.starts_with("bson:") || ["number", "double"].contains(&bare));
    match name.as_str() {
        "$oid" => value.clone(),
        "$numberDecimal" if Decimal::parse(text).is_some_and(|it| it.to_fixed().is_none()) => {
            json!({ "$number": Decimal::parse(text).unwrap().to_string() })
        }
        "$numberInt" | "$numberLong" | "$numberDouble" | "$numberDecimal" => {
            text.parse().unwrap_or_else(|_| json!({ "$double": text }))
        }
        "$date" => date(own(value).as_i64().unwrap()),
        "$binary" => binary(value["subType"].as_str().unwrap(), value["base64"].as_str().unwrap()),
        "$regularExpression" => json!({ "$bson:regex": value }),
        "$timestamp" => json!({ "$bson:timestamp": value }),
        "$code" => json!({ "$bson:code": { "code": text, "scope": own(&json["$scope"]) } }),
        "$symbol" => json!({ "$bson:symbol": { "text": text } }),
        "$dbPointer" => {
            json!({ "$bson:pointer": { "collection": value["$ref"], "id": own(&value["$id"]) } })
        }
        "$minKey" => json!({ "$bson:min-key": {} }),
        "$maxKey" => json!({ "$bson:max-key": {} }),
        "$undefined" => json!({ "$bson:undefined": {} }),
        _ if is_tag && fields.len() == 1 => json!({ format!("${name}"): own(value) }),
        _ => fields.iter().map(|(name, value)| (name.clone(), own(value))).collect(),
    }
}

fn date(ms: i64) -> Value {
    let Some(micros) = ms.checked_mul(1000) else { return json!({ "$bson:date": { "ms": ms } }) };
    match DateTime::from_millis(ms).try_to_rfc3339_string() {
        Ok(text) if ms < 253_402_300_800_000 => {
            json!({ "$timestamp": format!("{}.{:06}Z", &text[..19], micros.rem_euclid(1_000_000)) })
        }
        _ => json!({ "$timestamp": micros }),
    }
}

fn binary(subtype: &str, base64: &str) -> Value {
    let bytes = json!({ "$binary": base64 });
    let uuid = || Uuid::from_bytes(BASE64_STANDARD.decode(base64).unwrap().try_into().unwrap());
    match u8::from_str_radix(subtype, 16).unwrap() {
        0 => bytes,
        4 => json!(uuid().to_string()),
        subtype => json!({ "$bson:binary": { "subtype": subtype, "bytes": bytes } }),
    }
}
