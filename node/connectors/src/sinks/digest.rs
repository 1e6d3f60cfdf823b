//! Digests of JSON that is read back from targets.
//!
//! Equal values have the same digest, whatever the order of their fields and the spelling of their
//! strings and numbers: PostgreSQL changes all three. `serde_json` would refuse the deepest documents
//! once they are inside a line.

use std::borrow::Cow;

use tidegate_proto::document::parse_json;
use tidegate_proto::{Decimal, Key, KeyPart, Value};
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// Above that of any document in any envelope.
const DEPTH_MAX: u32 = 512;

/// Seeds, which keep the kinds of values apart.
const INVALID: u64 = 1;
const STRING: u64 = 2;
const WORD: u64 = 3;
const ARRAY: u64 = 4;
const OBJECT: u64 = 5;

/// A field of an object, or an element of an array.
#[derive(Clone, Copy, Debug)]
pub(super) struct Member<'a> {
    /// As written, with its quotes; empty in an array.
    name: &'a [u8],
    pub(super) text: &'a [u8],
    pub(super) digest: u64,
}

/// The members of one object or array.
#[derive(Debug)]
pub(super) struct Members<'a>(Vec<Member<'a>>);

/// Text that is not JSON has a digest too, which no value has.
pub(super) fn of(text: &[u8]) -> u64 {
    let mut scanner = Scanner(text);
    let digest = scanner.value(0).filter(|_| scanner.peek().is_none());
    digest.unwrap_or_else(|| xxh3_64_with_seed(text, INVALID))
}

/// The key that is written as this JSON.
pub(super) fn key_of(text: &[u8]) -> Option<Key> {
    let part = |text: &[u8]| {
        Some(match text.first()? {
            b'"' => KeyPart::String(string(text)?.into_owned()),
            b'n' => KeyPart::Null,
            b't' | b'f' => KeyPart::Bool(text == b"true"),
            b'{' => {
                let Value::Binary(bytes) = parse_json(text).ok()? else { return None };
                KeyPart::Bytes(bytes)
            }
            _ => KeyPart::number(str::from_utf8(text).ok()?).ok()?,
        })
    };
    let parts: Option<Vec<_>> = match text.first()? {
        b'[' => Members::of(text)?.0.iter().map(|it| part(it.text)).collect(),
        _ => part(text).map(|only| vec![only]),
    };
    let key = Key::encode(&parts?).ok()?;
    // Another spelling is another key to the target.
    (key.to_string().as_bytes() == text).then_some(key)
}

/// The keys that a person may mean by `name`: that text, and what it is as JSON.
#[must_use]
pub fn keys_named(name: &str) -> Vec<Key> {
    Key::string(name).ok().into_iter().chain(key_of(name.as_bytes())).collect()
}

/// The text of a JSON string.
pub(super) fn string(json: &[u8]) -> Option<Cow<'_, str>> {
    let inner = json.strip_prefix(b"\"")?.strip_suffix(b"\"")?;
    match inner.contains(&b'\\') {
        true => serde_json::from_slice::<String>(json).ok().map(Cow::Owned),
        false => str::from_utf8(inner).ok().map(Cow::Borrowed),
    }
}

impl<'a> Members<'a> {
    /// `None` unless `text` is one object or array.
    pub(super) fn of(text: &'a [u8]) -> Option<Self> {
        let (mut scanner, mut members) = (Scanner(text), Vec::with_capacity(16));
        scanner.members(0, Some(&mut members))?;
        scanner.peek().is_none().then_some(Self(members))
    }

    /// The field with this name, unless that is null.
    pub(super) fn get(&self, name: &str) -> Option<Member<'a>> {
        let is_named = |it: &&Member<'_>| {
            it.name.len() == name.len() + 2 && it.name[1..].starts_with(name.as_bytes())
        };
        self.0.iter().rfind(is_named).copied().filter(|it| it.text != b"null")
    }

    /// The name of each field, and its text.
    pub(super) fn fields(&self) -> impl Iterator<Item = (Option<Cow<'a, str>>, &'a [u8])> {
        self.0.iter().map(|it| (string(it.name), it.text))
    }

    pub(super) fn string(&self, name: &str) -> Option<Cow<'a, str>> {
        string(self.get(name)?.text)
    }
}

/// What is left of a text.
struct Scanner<'a>(&'a [u8]);

impl<'a> Scanner<'a> {
    fn peek(&mut self) -> Option<u8> {
        self.0 = self.0.trim_ascii_start();
        self.0.first().copied()
    }

    fn take(&mut self, length: usize) -> Option<&'a [u8]> {
        self.0.split_off(..length)
    }

    fn skip(&mut self, byte: u8) -> Option<()> {
        (self.peek()? == byte).then(|| self.0 = &self.0[1..])
    }

    fn value(&mut self, depth: u32) -> Option<u64> {
        match self.peek()? {
            b'{' | b'[' => self.members(depth + 1, None),
            b'"' => self.string().map(|(_, digest)| digest),
            _ => self.word(),
        }
    }

    fn members(&mut self, depth: u32, mut all: Option<&mut Vec<Member<'a>>>) -> Option<u64> {
        let is_object = self.skip(b'{').is_some();
        if depth > DEPTH_MAX || (!is_object && self.skip(b'[').is_none()) {
            return None;
        }
        let (end, mut sum) = if is_object { (b'}', OBJECT) } else { (b']', ARRAY) };
        let mut goes_on = self.peek()? != end;
        while goes_on {
            let (name, place) = match is_object {
                true => self.string().filter(|_| self.skip(b':').is_some())?,
                false => (&[][..], sum),
            };
            let rest = self.peek().map(|_| self.0)?;
            let digest = self.value(depth)?;
            if let Some(all) = &mut all {
                all.push(Member { name, text: &rest[..rest.len() - self.0.len()], digest });
            }
            sum = sum.wrapping_add(xxh3_64_with_seed(&digest.to_le_bytes(), place));
            goes_on = self.skip(b',').is_some();
        }
        self.skip(end).map(|()| sum)
    }

    /// As written, and its digest.
    fn string(&mut self) -> Option<(&'a [u8], u64)> {
        self.peek().filter(|it| *it == b'"')?;
        let (mut end, mut has_escapes) = (1, false);
        loop {
            end += self.0.get(end..)?.iter().position(|it| matches!(it, b'"' | b'\\'))?;
            if self.0[end] == b'"' {
                break;
            }
            (end, has_escapes) = (end + 2, true);
        }
        let json = self.take(end + 1)?;
        let digest = match has_escapes {
            true => xxh3_64_with_seed(string(json)?.as_bytes(), STRING),
            false => xxh3_64_with_seed(&json[1..end], STRING),
        };
        Some((json, digest))
    }

    /// A number, `true`, `false` or `null`; in Debezium's documents also `NaN` and `Infinity`.
    fn word(&mut self) -> Option<u64> {
        let is_part = |it: &&u8| it.is_ascii_alphanumeric() || b"+-.".contains(it);
        let word = self.take(self.0.iter().take_while(is_part).count());
        let word = word.filter(|it| !it.is_empty())?;
        let is_plain = word.len() < 20 && word.iter().all(u8::is_ascii_digit);
        let number = str::from_utf8(word).ok().filter(|_| !is_plain).and_then(Decimal::parse);
        let number = number.map(|it| it.to_string());
        Some(xxh3_64_with_seed(number.as_ref().map_or(word, String::as_bytes), WORD))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use super::*;

    #[test]
    fn spelling_and_the_order_of_fields_do_not_matter() {
        let expanded = format!("1{}", "0".repeat(300));
        for (one, two) in [
            (r#"{"a":1,"b":[true,null]}"#, " { \"b\" : [ true , null ] ,\r\n \"a\" : 1 } "),
            (r#""ä/\n\"""#, r#""\u00e4\/\u000a\"""#),
            (r#"{"ä":0}"#, r#"{"\u00e4":-0.0}"#),
            ("[1200,-5,0.5]", "[1.2e3,-5.00,5E-1]"),
            ("1e300", &expanded),
            ("[NaN,-Infinity]", "[NaN, -Infinity]"),
        ] {
            assert_eq!(of(one.as_bytes()), of(two.as_bytes()), "{one}");
        }
    }

    #[test]
    fn other_values_have_other_digests() {
        let all = r#"1 "1" 10 -1 1.1 [1] [[1]] [1,2] [2,1] [1,1] [] {} "" null "null" true [null]
            {"a":1} {"a":2} {"b":1} {"a":1,"b":2} {"a":2,"b":1} {"a":null} {"a":{}} {"a":[]}
            {"a":{"b":1}} {"b":{"a":1}} 9007199254740993 9007199254740992
            {"a":1 [1,] {"a"} "a 1x [1]] {"a":1,} {1:1} "\"#;
        let all: Vec<_> = all.split_whitespace().chain([""]).collect();
        let digests: HashSet<_> = all.iter().map(|it| of(it.as_bytes())).collect();
        assert_eq!(digests.len(), all.len());
    }

    #[test]
    fn depth_is_bounded() {
        let nested = |depth: usize| format!("{}{}", "[".repeat(depth), "]".repeat(depth));
        assert!(Members::of(nested(300).as_bytes()).is_some());
        assert!(Members::of(nested(1_000_000).as_bytes()).is_none());
    }

    #[test]
    fn keys_come_back_from_their_json() {
        let (text, number) = (KeyPart::String("a\"\0ä".to_owned()), KeyPart::number("-1.5e120"));
        for parts in [
            vec![text.clone()],
            vec![number.unwrap(), KeyPart::Bytes(vec![0, 255])],
            vec![KeyPart::Null, KeyPart::Bool(false), text],
        ] {
            let key = Key::encode(&parts).unwrap();
            assert_eq!(key_of(key.to_string().as_bytes()), Some(key));
        }
        for foreign in ["k7", "nothing", "1.0", r#"["a"]"#, r#"{"a":1}"#, ""] {
            assert_eq!(key_of(foreign.as_bytes()), None, "{foreign}");
        }
    }
}
