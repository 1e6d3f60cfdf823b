//! Reads certificates and keys from files as people and their tools save them.
//!
//! Usually these are PEM files; Windows also writes them with a byte-order mark, in UTF-16, or as
//! DER.

use std::path::Path;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};

use crate::error::{Error, Result};
use crate::text::as_utf8;

/// No chain of certificates is anywhere near this size.
const FILE_BYTES_MAX: u64 = 4 << 20;
/// Every certificate and key in DER begins with a sequence. As text, this is the digit 0.
const DER_SEQUENCE: u8 = 0x30;
/// The label of a certificate.
pub(crate) const CERTIFICATE: &str = "CERTIFICATE";

/// Reads a file, whose content is for [`certificates`] or [`key`].
pub(crate) fn read(path: &Path) -> Result<Vec<u8>> {
    let fail =
        |error: std::io::Error| Error::new(format!("read {}", path.display())).because(error);
    let size = std::fs::metadata(path).map_err(fail)?.len();
    if size > FILE_BYTES_MAX {
        let why = format!("{} has {size} bytes, too many for certificates", path.display());
        return Err(Error::new(why));
    }
    std::fs::read(path).map_err(fail)
}

/// All certificates in a file, in its order. `path` is for errors.
pub(crate) fn certificates(path: &Path, content: &[u8]) -> Result<Vec<CertificateDer<'static>>> {
    if is_der(content) {
        return Ok(vec![CertificateDer::from(content.to_vec())]);
    }
    let text = text(content);
    let found: std::result::Result<Vec<_>, _> = CertificateDer::pem_slice_iter(&text).collect();
    let found = found.map_err(|error| damaged(path, &error))?;
    if found.is_empty() {
        return Err(without(path, &text, "certificate"));
    }
    Ok(found)
}

/// The first private key in a file. `path` is for errors.
pub(crate) fn key(path: &Path, content: &[u8]) -> Result<PrivateKeyDer<'static>> {
    if is_der(content) {
        let key = PrivateKeyDer::try_from(content.to_vec());
        return key.map_err(|why| Error::new(format!("{}: {why}", path.display())));
    }
    let text = text(content);
    if contains(&text, b"ENCRYPTED") {
        let file = path.display();
        return Err(Error::new(format!(
            "the key in {file} has a passphrase; write it without one: openssl pkey -in {file} \
             -out NEW-FILE"
        )));
    }
    match PrivateKeyDer::from_pem_slice(&text) {
        Ok(key) => Ok(key),
        Err(rustls::pki_types::pem::Error::NoItemsFound) => {
            Err(without(path, &text, "private key"))
        }
        Err(error) => Err(damaged(path, &error)),
    }
}

/// DER as PEM.
pub(crate) fn armored(label: &str, der: &[u8]) -> String {
    let text = STANDARD.encode(der);
    let lines = text.as_bytes().chunks(64).map(String::from_utf8_lossy);
    let lines = lines.collect::<Vec<_>>().join("\n");
    format!("-----BEGIN {label}-----\n{lines}\n-----END {label}-----\n")
}

fn is_der(content: &[u8]) -> bool {
    content.first() == Some(&DER_SEQUENCE) && !contains(content, b"-----BEGIN ")
}

fn damaged(path: &Path, error: &rustls::pki_types::pem::Error) -> Error {
    let is_cut = matches!(error, rustls::pki_types::pem::Error::MissingSectionEnd { .. });
    // The error itself might quote lines of the file.
    let why = if is_cut { "it is cut short" } else { "it is not valid PEM" };
    Error::new(format!("{} is damaged: {why}", path.display()))
}

/// Says what the file has instead of `wanted`.
fn without(path: &Path, text: &[u8], wanted: &str) -> Error {
    let text = String::from_utf8_lossy(text);
    let labels = text.lines().filter_map(|line| {
        line.strip_prefix("-----BEGIN ")?.strip_suffix("-----").map(str::to_lowercase)
    });
    let mut labels: Vec<String> = labels.collect();
    labels.dedup();
    let has = if labels.is_empty() { "no PEM section".to_owned() } else { labels.join(", ") };
    Error::new(format!("{} has no {wanted}, only: {has}", path.display()))
}

/// The text as UTF-8 without a byte-order mark, and without spaces around lines.
fn text(content: &[u8]) -> Vec<u8> {
    let text = as_utf8(content);
    let lines = text.split(|byte| matches!(byte, b'\n' | b'\r'));
    lines.map(<[u8]>::trim_ascii).filter(|line| !line.is_empty()).collect::<Vec<_>>().join(&b'\n')
}

fn contains(text: &[u8], word: &[u8]) -> bool {
    text.windows(word.len()).any(|part| part == word)
}
