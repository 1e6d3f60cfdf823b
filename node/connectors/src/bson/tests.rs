#[path = "../../../../tests/src/bson_samples.rs"]
#[allow(unreachable_pub, reason = "shared with the tests of whole clusters")]
mod samples;

use mongodb::bson::oid::ObjectId;
use mongodb::bson::{DateTime, Decimal128, RawDocumentBuf, Uuid, bson, doc, rawdoc};

use self::samples::{Sample, normalized};
use super::*;

const ID: &str = "6512f0aa31c4d7e9b0123456";

/// Our own JSON of a document, which must come back to the byte.
fn converted(bytes: &[u8]) -> String {
    let (mut converter, mut json) = (Converter::default(), Vec::new());
    converter.convert(Document::new(bytes).unwrap()).unwrap();
    let (dictionary, value) = converter.variant();
    let part = Part::new(Dictionary::parse(dictionary).unwrap(), value);
    assert!(restore(part, converter.layout()).unwrap() == bytes);
    part.write_json(&mut json).unwrap();
    String::from_utf8(json).unwrap()
}

fn extended(bytes: &[u8], dialect: Dialect) -> String {
    let mut json = Vec::new();
    write_json(Bson::Document(Document::new(bytes).unwrap()), dialect, &mut json).unwrap();
    String::from_utf8(json).unwrap()
}

/// With the byte `ff`, which UTF-8 does not have, for each `~`.
pub(crate) fn garbled(document: RawDocumentBuf) -> RawDocumentBuf {
    let bytes = document.into_bytes().into_iter().map(|it| if it == b'~' { 0xff } else { it });
    RawDocumentBuf::from_bytes(bytes.collect()).unwrap()
}

#[test]
fn every_type_comes_back_and_has_its_extended_json() {
    let parse = |json: &str| normalized(serde_json::from_str(json).unwrap());
    for sample in Sample::all() {
        let (bytes, case) = (sample.bytes(), &sample.case);
        converted(&bytes);
        assert_eq!(
            parse(&extended(&bytes, Dialect::Canonical)),
            parse(&sample.canonical),
            "{case}"
        );
        if let Some(relaxed) = &sample.relaxed {
            assert_eq!(parse(&extended(&bytes, Dialect::Relaxed)), parse(relaxed), "{case}");
        }
    }
}

#[test]
fn relaxed_json_has_plain_numbers_and_dates_since_1970() {
    let [old, new] = [-1, 1500].map(DateTime::from_millis);
    let document = rawdoc! { "b": [1, 2_i64, 3.0], "a": [old, new] };
    let dates = r#"[{"$date":{"$numberLong":"-1"}},{"$date":"1970-01-01T00:00:01.500Z"}]"#;
    let json = extended(document.as_bytes(), Dialect::Relaxed);
    assert_eq!(json, format!(r#"{{"b":[1,2,3.0],"a":{dates}}}"#));
}

#[test]
fn the_layout_is_fixed() {
    let document = rawdoc! { "b": [1_i64], "a": mongodb::bson::RawBson::MinKey };
    let mut converter = Converter::default();
    converter.convert(Document::new(document.as_bytes()).unwrap()).unwrap();
    assert_eq!(converter.layout(), b"\x04b\0\x12\0\0\xf0\xffa\0\0");
}

#[test]
fn what_variant_cannot_express_is_kept() {
    assert_eq!(converted(rawdoc! { "o": { "a": 1, "a": "x" } }.as_bytes()), r#"{"o":{"a":"x"}}"#);
    let invalid = garbled(rawdoc! { "a": "~", "~": 1 });
    assert_eq!(converted(invalid.as_bytes()), r#"{"\\xff":1,"a":{"$binary":"/w=="}}"#);

    let nested = |levels| (0..levels).fold(rawdoc! {}, |inner, _| rawdoc! { "a": inner });
    assert!(converted(nested(126).as_bytes()).starts_with(r#"{"a":"#));
    let grows = doc! { "ids": vec![ObjectId::new(); 700_000] }.to_vec().unwrap();
    for beyond in [nested(127).into_bytes(), grows] {
        assert!(converted(&beyond).starts_with(r#"{"$bson:raw":{"$binary":"#));
    }
}

#[test]
fn keys_are_fixed_and_give_their_ids_back() {
    let uuid = "00000000-0000-4000-8000-000000000001";
    let binary = r#"{"$binary":{"base64":"AAAAAAAAQACAAAAAAAAAAQ==","subType":"04"}}"#;
    let decimal: Decimal128 = "10.0".parse().unwrap();
    let of = |id| {
        let document = doc! { "_id": id }.to_vec().unwrap();
        key::of(Document::new(&document).unwrap().get("_id")).unwrap()
    };
    for (id, expected, json) in [
        (bson!(ObjectId::parse_str(ID).unwrap()), r#""ID""#, r#"{"$oid":"ID"}"#),
        (bson!(ID), r#"["ID","string"]"#, r#""ID""#),
        (bson!("10"), r#""10""#, r#""10""#),
        (bson!(10), "10", "10"),
        (bson!(10.0), "10", "10"),
        (bson!(decimal), "10", "10"),
        (bson!(2_f64.powi(63)), r#"["9.223372036854776E18","json"]"#, "9.223372036854776E18"),
        (bson!({ "b": 1.0, "a": 0.5 }), r#"["{\"b\":1,\"a\":0.5}","json"]"#, r#"{"b":1,"a":0.5}"#),
        (bson!(Uuid::parse_str(uuid).unwrap()), &format!(r#"["{uuid}","uuid"]"#), binary),
    ] {
        let (key, mut back) = (of(id), Vec::new());
        key::write_id(&key, &mut back).unwrap();
        let found = [key.to_string(), String::from_utf8(back).unwrap()];
        assert_eq!(found, [expected, json].map(|it| it.replace("ID", ID)));
    }
    let [long, longer] = [9000, 9001].map(|bytes| of(bson!("x".repeat(bytes))).to_string());
    assert!(long != longer && long.ends_with(r#"","blake3"]"#), "{long}");
}
