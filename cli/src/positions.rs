//! The text form of positions.

use crate::hex;

/// The prefix of hexadecimal digits.
const HEX: &str = "hex:";

/// The position itself if it is printable ASCII without spaces, else its hexadecimal digits.
pub(crate) fn text(position: &[u8]) -> String {
    match std::str::from_utf8(position) {
        Ok(text) if text.bytes().all(|byte| byte.is_ascii_graphic()) => text.to_owned(),
        Ok(_) | Err(_) => format!("{HEX}{}", hex::encode(position)),
    }
}

/// What [`text`] has returned, for a table: the middle of a long one is left out.
pub(crate) fn short(text: &str) -> String {
    const END_BYTES: usize = 20;
    match text.len().checked_sub(END_BYTES).filter(|tail| *tail > END_BYTES + 1) {
        Some(tail) => format!("{}…{}", &text[..END_BYTES], &text[tail..]),
        None if text.is_empty() => "-".to_owned(),
        None => text.to_owned(),
    }
}

/// Parses what [`text`] writes. Never returns an empty position.
pub(crate) fn parse(text: &str) -> Result<Vec<u8>, String> {
    if text.is_empty() {
        return Err("a position must not be empty".to_owned());
    }
    let Some(digits) = text.strip_prefix(HEX) else { return Ok(text.as_bytes().to_vec()) };
    let why = "an even number of hexadecimal digits must follow hex:";
    hex::decode(digits).ok_or_else(|| why.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_positions_that_are_not_printable_are_hexadecimal() {
        assert_eq!(text(b"8f2a:1730:0"), "8f2a:1730:0");
        assert_eq!(text(&[0, 255]), "hex:00ff");
        assert_eq!(text(b"two words"), "hex:74776f20776f726473");
    }

    #[test]
    fn a_position_can_be_parsed_from_its_text() {
        for position in [&b"8f2a:1730:0"[..], &[0, 255], &[7; 100], b"two words", &[0xab]] {
            assert_eq!(parse(&text(position)).unwrap(), position);
        }
        assert_eq!(parse("hex:AB").unwrap(), [0xab]);
        for wrong in ["", "hex:", "hex:0", "hex:0g", "hex:+1", "hex:\u{664}1"] {
            assert!(parse(wrong).is_err(), "{wrong}");
        }
    }
}
