//! A place in a change stream.

use prost::Message;

use crate::bson::{Document, Malformed};
use crate::error::{Error, ErrorKind, Result};

const FORMAT: u32 = 1;

#[derive(Clone, PartialEq, Message)]
pub(super) struct Position {
    #[prost(uint32, tag = "1")]
    format: u32,
    /// The BSON of a resume token.
    #[prost(bytes = "vec", tag = "2")]
    pub(super) token: Vec<u8>,
    /// No event before the token has a later cluster time, and none after it an earlier one. The
    /// deployment has had this time, unlike that in the token of an anchor.
    #[prost(fixed64, tag = "3")]
    pub(super) reached: u64,
    /// The fingerprint of the selection that was read up to here.
    #[prost(fixed32, tag = "4")]
    pub(super) selection: u32,
}

impl Position {
    /// From the token of a new stream, which names the time after the last write. `None` if it is not
    /// MongoDB's kind of token.
    pub(super) fn anchor(token: Vec<u8>, selection: u32) -> Option<Self> {
        let reached = time_of(&token).ok()?.checked_sub(1)?;
        Some(Self { format: FORMAT, token, reached, selection })
    }

    pub(super) fn parse(bytes: &[u8]) -> Result<Self> {
        let known = |it: &Self| it.format == FORMAT && time_of(&it.token).is_ok();
        let damaged = || Error::new(ErrorKind::Corrupt, "a mongodb position does not decode");
        Self::decode(bytes).ok().filter(known).ok_or_else(damaged)
    }

    /// Moves to `token`, unless that is not ahead.
    pub(super) fn advance(&mut self, token: &[u8]) -> Result<(), Malformed> {
        if self.is_before(token)? {
            self.reached = time_of(token)?;
            token.clone_into(&mut self.token);
        }
        Ok(())
    }

    pub(super) fn is_before(&self, token: &[u8]) -> Result<bool, Malformed> {
        Ok(digits_of(&self.token)? < digits_of(token)?)
    }
}

/// The cluster time that a token begins with, after the byte that names this type.
pub(super) fn time_of(token: &[u8]) -> Result<u64, Malformed> {
    let digits = digits_of(token)?.strip_prefix("82").and_then(|rest| rest.get(..16));
    digits.and_then(|digits| u64::from_str_radix(digits, 16).ok()).ok_or(Malformed)
}

/// Hexadecimal; they sort as the events do.
fn digits_of(token: &[u8]) -> Result<&str, Malformed> {
    Document::new(token)?.get("_data").text().ok_or(Malformed)
}
