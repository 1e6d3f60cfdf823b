//! Hashes and tokens. Delivered data depends on them, and `deploy/transforms.md` tells others how to
//! compute them: they must never change.

use std::fmt;

use aes_siv::KeyInit as _;
use aes_siv::siv::Aes256Siv;
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;
use ring::{digest, hmac};
use tidegate_proto::document::{self, parse_json};
use tidegate_proto::{Decimal, DocumentError, Key, KeyPart, Value, hex};

use super::refuse;
use super::table::Hide;
use crate::error::{Error, ErrorKind, Result};
use crate::kit::{self, Secret};

/// Less could be guessed from one known value and its hash.
const SECRET_BYTES_MIN: usize = 16;

const TOKEN: &str = "tok_";
const SEALED: &str = "sealed_";

/// Begins no text, so that the text `1` and the number have different hashes.
const NOT_TEXT: u8 = 0xff;

pub(super) struct Keys {
    hmac: hmac::Key,
    siv: digest::Digest,
}

impl fmt::Debug for Keys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("***")
    }
}

impl Keys {
    pub(super) fn new(secret: &Secret) -> Result<Self> {
        let secret = kit::resolve(&secret.0)?;
        if secret.len() < SECRET_BYTES_MIN {
            return Err(refuse(format!(
                "[[transform]]: the secret needs {SECRET_BYTES_MIN} characters or more; `openssl rand -hex 32` makes one"
            )));
        }
        let (hmac, siv) = (
            hmac::Key::new(hmac::HMAC_SHA256, secret.as_bytes()),
            digest::digest(&digest::SHA512, secret.as_bytes()),
        );
        Ok(Self { hmac, siv })
    }

    /// Tells secrets apart.
    pub(super) fn fingerprint(&self) -> String {
        hex::encode(hmac::sign(&self.hmac, &[NOT_TEXT]).as_ref())
    }

    /// The token of a value, or otherwise its hash.
    pub(super) fn hide(&self, how: Hide, value: &Value) -> Result<String, DocumentError> {
        let hash = |bytes: &[u8]| hex::encode(hmac::sign(&self.hmac, bytes).as_ref());
        if let (Value::String(text), false) = (value, how == Hide::Tokenise) {
            return Ok(hash(text.as_bytes()));
        }
        let (encoded, mut json) = (document::encode(value)?, vec![NOT_TEXT]);
        document::write_json(&encoded.dictionary, &encoded.value, &mut json)?;
        Ok(if how == Hide::Tokenise { self.encrypt(TOKEN, &json[1..]) } else { hash(&json) })
    }

    /// Each part is hidden as a field with its value would be. A key too long for tokens is hashed.
    pub(super) fn hide_key(&self, how: Hide, key: &[u8]) -> Result<Key> {
        let parts = parts_of(key)?;
        let hidden = |how| {
            let each = parts.iter().map(|part| self.hide(how, part).map(KeyPart::String).ok());
            Key::encode(&each.collect::<Option<Vec<_>>>()?).ok()
        };
        hidden(how)
            .or_else(|| hidden(Hide::Hash))
            .ok_or_else(|| refuse("a key has too many parts to be hidden"))
    }

    /// Undoes [`Keys::hide_key`] for tokens of text and of bytes.
    pub(super) fn reveal_key(&self, key: &[u8]) -> Result<Key> {
        let part = |token: Value| {
            let Value::String(token) = token else { return None };
            let value = parse_json(&self.decrypt(token.strip_prefix(TOKEN)?.as_bytes())?).ok()?;
            if let Value::String(text) = value {
                return Some(KeyPart::String(text));
            }
            if let Value::Binary(bytes) = value { Some(KeyPart::Bytes(bytes)) } else { None }
        };
        let parts = parts_of(key)?.into_iter().map(part).collect::<Option<Vec<_>>>();
        parts.and_then(|parts| Key::encode(&parts).ok()).ok_or_else(other_secret)
    }

    pub(super) fn seal(&self, position: &[u8]) -> String {
        self.encrypt(SEALED, position)
    }

    /// `None` if it is not sealed.
    pub(super) fn unseal(&self, position: &[u8]) -> Result<Option<Vec<u8>>> {
        position
            .strip_prefix(SEALED.as_bytes())
            .map(|it| self.decrypt(it).ok_or_else(other_secret))
            .transpose()
    }

    fn cipher(&self) -> Aes256Siv {
        Aes256Siv::new_from_slice(self.siv.as_ref()).expect("both have 64 bytes")
    }

    fn encrypt(&self, prefix: &str, plain: &[u8]) -> String {
        let encrypted = self.cipher().encrypt::<_, &[u8]>([], plain).expect("there are no headers");
        format!("{prefix}{}", URL_SAFE_NO_PAD.encode(encrypted))
    }

    fn decrypt(&self, text: &[u8]) -> Option<Vec<u8>> {
        self.cipher().decrypt::<_, &[u8]>([], &URL_SAFE_NO_PAD.decode(text).ok()?).ok()
    }
}

fn other_secret() -> Error {
    refuse(
        "[[transform]]: this node has another secret than the export was begun with; give it that one",
    )
}

/// The parts of a key as values of a document.
pub(super) fn parts_of(key: &[u8]) -> Result<Vec<Value>> {
    let parts = Key::from_bytes(Bytes::copy_from_slice(key)).parts();
    let parts = parts
        .map_err(|error| Error::new(ErrorKind::Corrupt, "a key does not decode").because(error))?;
    let value = |part| match part {
        KeyPart::Null => Value::Null,
        KeyPart::Bool(truth) => Value::Bool(truth),
        KeyPart::Number { unscaled, scale } => {
            Value::number(&Decimal::from_parts(unscaled, scale).to_string()).unwrap_or(Value::Null)
        }
        KeyPart::Bytes(bytes) => Value::Binary(bytes),
        KeyPart::String(text) => Value::String(text),
    };
    Ok(parts.into_iter().map(value).collect())
}
