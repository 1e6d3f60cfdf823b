//! An `_id` as a key. Different ones have different keys, also as JSON; whole numbers that MongoDB takes
//! for the same have the same. Stored data depends on this mapping.

use tidegate_proto::{Key, KeyPart, hex};

use super::json::{Dialect, write_json};
use super::read::{Bson, Malformed, UUID};

/// The second part of a key whose first alone would be ambiguous.
const AS_STRING: &str = "string";
const AS_UUID: &str = "uuid";
const AS_JSON: &str = "json";
const AS_HASH: &str = "blake3";

pub(crate) fn of(id: Bson<'_>) -> Result<Key, Malformed> {
    let json = || {
        let mut out = Vec::new();
        write_json(id, Dialect::Key, &mut out)?;
        String::from_utf8(out).map_err(|_| Malformed)
    };
    let typed = |text, kind: &str| Key::encode(&[text, kind.to_owned()].map(KeyPart::String));
    let key = match (id, id.text(), id.whole()) {
        (Bson::ObjectId(bytes), ..) => Key::string(&hex::encode(bytes)),
        (_, Some(text), _) if object_id(text).is_some() => typed(text.to_owned(), AS_STRING),
        (_, Some(text), _) => Key::string(text),
        (.., Some(whole)) => Key::encode(&[KeyPart::Number { unscaled: whole.into(), scale: 0 }]),
        (Bson::Binary { subtype: UUID, bytes }, ..) if bytes.len() == 16 => {
            typed(uuid(bytes), AS_UUID)
        }
        _ => typed(json()?, AS_JSON),
    };
    key.or_else(|_too_long| {
        typed(blake3::hash(json()?.as_bytes()).to_string(), AS_HASH).map_err(|_| Malformed)
    })
}

/// Appends the `_id` of `key` in [`Dialect::Key`]; the key itself if that has only its hash.
pub(crate) fn write_id(key: &Key, out: &mut Vec<u8>) -> Result<(), Malformed> {
    let parts = key.parts().map_err(|_| Malformed)?;
    let (text, kind) = match parts.as_slice() {
        [KeyPart::String(text)] => (text, ""),
        [KeyPart::String(text), KeyPart::String(kind)] if kind != AS_HASH => (text, kind.as_str()),
        _ => return key.write_json(out).map_err(|_| Malformed),
    };
    match (kind, object_id(text)) {
        ("", Some(id)) => write_json(Bson::ObjectId(&id), Dialect::Key, out),
        (AS_UUID, _) => {
            let bytes = &hex::decode(&text.replace('-', "")).ok_or(Malformed)?;
            write_json(Bson::Binary { subtype: UUID, bytes }, Dialect::Key, out)
        }
        (AS_JSON, _) => {
            out.extend_from_slice(text.as_bytes());
            Ok(())
        }
        _ => write_json(Bson::String(text.as_bytes()), Dialect::Key, out),
    }
}

/// The usual text of these 16 bytes.
pub(crate) fn uuid(bytes: &[u8]) -> String {
    [0..4, 4..6, 6..8, 8..10, 10..16].map(|group| hex::encode(&bytes[group])).join("-")
}

/// The one that is written as `text`.
fn object_id(text: &str) -> Option<[u8; 12]> {
    let fits = text.len() == 24 && !text.bytes().any(|byte| byte.is_ascii_uppercase());
    fits.then(|| hex::decode(text))??.try_into().ok()
}
