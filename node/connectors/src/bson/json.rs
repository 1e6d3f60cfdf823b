//! BSON as MongoDB's extended JSON: compact, with the fields in their order.

use std::io::Write as _;

use tidegate_proto::document::{write_base64, write_string, write_time};
use tidegate_proto::hex;

use super::decimal;
use super::read::{Bson, Document, Malformed};

/// MongoDB stores 180 levels.
const DEPTH_MAX: usize = 256;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Dialect {
    /// Of version 2 of the specification, as the next.
    Canonical,
    Relaxed,
    /// As the Java driver writes the relaxed form.
    JavaRelaxed,
    /// As it writes the strict mode of version 1. Not JSON if a double is not finite.
    JavaStrict,
    /// [`Dialect::JavaRelaxed`], but all whole numbers are integers. Keys contain it: it must not change.
    Key,
}

/// Text that is not UTF-8 is written as binary data; such a name, with `\xNN`.
pub(crate) fn write_json(
    value: Bson<'_>,
    dialect: Dialect,
    out: &mut Vec<u8>,
) -> Result<(), Malformed> {
    Writer { dialect, out }.value(value, 0)
}

struct Writer<'a> {
    dialect: Dialect,
    out: &'a mut Vec<u8>,
}

impl Writer<'_> {
    fn value(&mut self, value: Bson<'_>, depth: usize) -> Result<(), Malformed> {
        use Dialect::{Canonical, JavaStrict, Key, Relaxed};
        let whole = (self.dialect == Key).then(|| value.whole()).flatten();
        match (whole.map_or(value, Bson::Int64), self.dialect) {
            (Bson::Document(document), _) => self.put("{").members(document, true, depth)?.put("}"),
            (Bson::Array(array), _) => self.put("[").members(array, false, depth)?.put("]"),
            (Bson::String(text), _) => self.text(text),
            (Bson::Int32(it), Canonical) => self.put(r#"{"$numberInt":""#).int(it).put("\"}"),
            (Bson::Int64(number), Canonical | JavaStrict) => self.long(number),
            (Bson::Int32(number), _) => self.int(number),
            (Bson::Int64(number), _) => self.int(number),
            (Bson::Double(number), JavaStrict) => self.double(number),
            (Bson::Double(it), dialect) if dialect != Canonical && it.is_finite() => {
                self.double(it)
            }
            (Bson::Double(it), _) => self.put(r#"{"$numberDouble":""#).double(it).put("\"}"),
            (Bson::Decimal(bytes), _) => {
                self.put(r#"{"$numberDecimal":""#).put(&decimal::text(bytes)).put("\"}")
            }
            (Bson::Binary { subtype, bytes }, _) => self.binary(subtype, bytes),
            (Bson::ObjectId(id), _) => self.object_id(id),
            (Bson::Bool(truth), _) => self.put(if truth { "true" } else { "false" }),
            (Bson::Date(ms), _) => self.put(r#"{"$date":"#).date(ms).put("}"),
            (Bson::Null, _) => self.put("null"),
            (Bson::Regex { pattern, options }, _) => self.regex(pattern, options),
            (Bson::Pointer { collection, id }, Canonical | Relaxed) => {
                self.put(r#"{"$dbPointer":"#).reference(collection, id).put("}")
            }
            (Bson::Pointer { collection, id }, _) => self.reference(collection, id),
            (Bson::Code { code, scope }, _) => {
                self.put(r#"{"$code":"#).text(code);
                if let Some(scope) = scope {
                    self.put(r#","$scope":"#).value(Bson::Document(scope), depth)?;
                }
                self.put("}")
            }
            (Bson::Symbol(text), _) => self.put(r#"{"$symbol":"#).text(text).put("}"),
            (Bson::Timestamp(time), _) => {
                self.put(r#"{"$timestamp":{"t":"#).int(time >> 32);
                self.put(r#","i":"#).int(time & 0xffff_ffff).put("}}")
            }
            (Bson::Undefined, _) => self.put(r#"{"$undefined":true}"#),
            (Bson::MinKey, _) => self.put(r#"{"$minKey":1}"#),
            (Bson::MaxKey, _) => self.put(r#"{"$maxKey":1}"#),
        };
        Ok(())
    }

    fn members(
        &mut self,
        document: Document<'_>,
        with_names: bool,
        depth: usize,
    ) -> Result<&mut Self, Malformed> {
        if depth == DEPTH_MAX {
            return Err(Malformed);
        }
        for (index, element) in document.elements().enumerate() {
            let element = element?;
            self.out.extend((index > 0).then_some(b','));
            if with_names {
                write_string(&element.readable_name(), self.out);
                self.out.push(b':');
            }
            self.value(element.value, depth + 1)?;
        }
        Ok(self)
    }

    fn put(&mut self, json: &str) -> &mut Self {
        self.out.extend_from_slice(json.as_bytes());
        self
    }

    fn text(&mut self, bytes: &[u8]) -> &mut Self {
        let Ok(text) = str::from_utf8(bytes) else { return self.binary(0, bytes) };
        write_string(text, self.out);
        self
    }

    fn int(&mut self, number: impl itoa::Integer) -> &mut Self {
        self.put(itoa::Buffer::new().format(number))
    }

    fn long(&mut self, number: i64) -> &mut Self {
        self.put(r#"{"$numberLong":""#).int(number).put("\"}")
    }

    /// The fewest digits that give the same double, in the notation of Java: always with a point.
    fn double(&mut self, number: f64) -> &mut Self {
        if number.is_infinite() {
            return self.put(if number > 0.0 { "Infinity" } else { "-Infinity" });
        }
        if number == 0.0 || (1e-3..1e7).contains(&number.abs()) {
            // Writing to memory cannot fail.
            drop(write!(self.out, "{number:?}"));
            return self;
        }
        let text = format!("{number:E}");
        self.put(&if text.contains('.') { text } else { text.replace('E', ".0E") })
    }

    fn date(&mut self, ms: i64) -> &mut Self {
        if self.dialect == Dialect::JavaStrict {
            return self.int(ms);
        }
        let mut text = Vec::new();
        let is_number = self.dialect == Dialect::Canonical || ms < 0;
        if is_number || !write_time(ms.saturating_mul(1000), &mut text) {
            return self.long(ms);
        }
        let unused = match ms % 1000 {
            0 => ".000000Z",
            _ if self.dialect == Dialect::Relaxed || ms % 10 != 0 => "000Z",
            _ if ms % 100 != 0 => "0000Z",
            _ => "00000Z",
        };
        text.splice(text.len() - unused.len().., *b"Z");
        self.text(&text)
    }

    fn binary(&mut self, subtype: u8, bytes: &[u8]) -> &mut Self {
        let [start, middle, end] = match self.dialect {
            Dialect::JavaStrict => [r#"{"$binary":""#, r#"","$type":""#, "\"}"],
            _ => [r#"{"$binary":{"base64":""#, r#"","subType":""#, "\"}}"],
        };
        write_base64(bytes, self.put(start).out);
        self.put(middle).put(&format!("{subtype:02X}")).put(end)
    }

    fn regex(&mut self, pattern: &[u8], options: &[u8]) -> &mut Self {
        let [start, middle, end] = match self.dialect {
            Dialect::JavaStrict => [r#"{"$regex":"#, r#","$options":"#, "}"],
            _ => [r#"{"$regularExpression":{"pattern":"#, r#","options":"#, "}}"],
        };
        let mut options = options.to_vec();
        options.sort_unstable();
        self.put(start).text(pattern).put(middle).text(&options).put(end)
    }

    fn object_id(&mut self, id: &[u8]) -> &mut Self {
        self.put(r#"{"$oid":""#).put(&hex::encode(id)).put("\"}")
    }

    fn reference(&mut self, collection: &[u8], id: &[u8]) -> &mut Self {
        self.put(r#"{"$ref":"#).text(collection).put(r#","$id":"#).object_id(id).put("}")
    }
}
