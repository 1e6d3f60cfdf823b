//! Converts BSON to Variant, and notes the [layout](super::layout) that restores it.

use std::borrow::Cow;

use tidegate_proto::document::{BUILT_BYTES_MAX, Builder, Plain, TIMESTAMP_MICROS, tags};
use tidegate_proto::{DocumentError, Value, hex};

use super::layout::{END, RAW, VERBATIM};
use super::read::{Bson, Document, Element, Malformed, UUID, write_head};
use super::{decimal, key};
use crate::error::{Error, ErrorKind, Result};

/// Converts one document after the other, in the same buffers.
#[derive(Debug, Default)]
pub(crate) struct Converter {
    builder: Builder,
    layout: Vec<u8>,
}

enum Failure {
    Malformed,
    /// Too large or too deep for a Variant.
    Beyond,
}

impl From<Malformed> for Failure {
    fn from(_: Malformed) -> Self {
        Self::Malformed
    }
}

impl From<DocumentError> for Failure {
    fn from(_: DocumentError) -> Self {
        Self::Beyond
    }
}

impl Converter {
    /// A document beyond the limits of Variant becomes an object with its BSON in the field [`RAW`].
    pub(crate) fn convert(&mut self, document: Document<'_>) -> Result<()> {
        match self.by_fields(document) {
            Ok(()) => Ok(()),
            Err(Failure::Malformed) => Err(Malformed.into()),
            Err(Failure::Beyond) => {
                self.raw(document).map_err(|why| Error::new(ErrorKind::Config, why.to_string()))
            }
        }
    }

    /// Metadata and value of the last document.
    pub(crate) fn variant(&self) -> (&[u8], &[u8]) {
        let encoded = self.builder.encoded();
        (&encoded.dictionary, &encoded.value)
    }

    pub(crate) fn layout(&self) -> &[u8] {
        &self.layout
    }

    /// Of Variant and layout: at most twice [`BUILT_BYTES_MAX`].
    pub(crate) fn bytes(&self) -> usize {
        let (dictionary, value) = self.variant();
        dictionary.len() + value.len() + self.layout.len()
    }

    fn by_fields(&mut self, document: Document<'_>) -> Result<(), Failure> {
        self.builder.clear();
        self.layout.clear();
        self.object("", document)?;
        self.builder.finish()?;
        if self.builder.has_repeated_names() {
            self.layout.clear();
            document.elements().flatten().for_each(|element| self.keep(&element));
            self.layout.push(END);
        }
        if self.layout.len() > BUILT_BYTES_MAX { Err(Failure::Beyond) } else { Ok(()) }
    }

    fn raw(&mut self, document: Document<'_>) -> Result<(), DocumentError> {
        self.layout = vec![VERBATIM];
        self.builder.clear();
        self.builder.open_object("")?;
        self.builder.plain(RAW, Plain::Binary(document.bytes()))?;
        self.builder.close();
        self.builder.finish()
    }

    fn object(&mut self, name: &str, document: Document<'_>) -> Result<(), Failure> {
        self.builder.open_object(name)?;
        for element in document.elements() {
            let element = element?;
            self.element(&field_name(&element, document), &element)?;
        }
        self.close();
        Ok(())
    }

    fn array(&mut self, name: &str, array: Document<'_>) -> Result<(), Failure> {
        self.builder.open_array(name)?;
        for element in array.elements() {
            self.element("", &Element { name: &[], ..element? })?;
        }
        self.close();
        Ok(())
    }

    fn close(&mut self) {
        self.builder.close();
        self.layout.push(END);
    }

    fn element(&mut self, name: &str, element: &Element<'_>) -> Result<(), Failure> {
        let start = self.layout.len();
        write_head(element.kind, element.name, &mut self.layout);
        if !self.value(name, element.value)? || name.as_bytes() != element.name {
            self.layout.truncate(start);
            self.keep(element);
        }
        Ok(())
    }

    fn keep(&mut self, element: &Element<'_>) {
        self.layout.push(VERBATIM);
        element.write(&mut self.layout);
    }

    /// Returns whether Variant and type are enough to restore it.
    fn value(&mut self, name: &str, value: Bson<'_>) -> Result<bool, Failure> {
        let out = &mut self.builder;
        match value {
            Bson::String(bytes) => {
                out.plain(name, str::from_utf8(bytes).map_or(Plain::Binary(bytes), Plain::String))?;
            }
            Bson::Document(document) => self.object(name, document)?,
            Bson::Array(array) => self.array(name, array)?,
            Bson::Binary { subtype: 0, bytes } => out.plain(name, Plain::Binary(bytes))?,
            Bson::ObjectId(id) => out.plain(name, Plain::String(&hex::encode(id)))?,
            Bson::Date(ms) if TIMESTAMP_MICROS.contains(&ms.saturating_mul(1000)) => {
                out.plain(name, Plain::TimestampMicros(ms * 1000))?;
            }
            Bson::Int32(number) => out.plain(name, Plain::Int(number.into()))?,
            Bson::Int64(number) => out.plain(name, Plain::Int(number))?,
            Bson::Double(number) if !number.is_nan() => out.value(name, &Value::Double(number))?,
            Bson::Bool(truth) => out.value(name, &Value::Bool(truth))?,
            Bson::Null => out.value(name, &Value::Null)?,
            _ => return self.rare(name, value).map(|()| false),
        }
        Ok(true)
    }

    fn rare(&mut self, name: &str, value: Bson<'_>) -> Result<(), Failure> {
        use Bson::String as Text;
        let (tag, fields): (_, &[(_, Bson<'_>)]) = match value {
            Bson::Double(number) => return Ok(self.builder.value(name, &Value::Double(number))?),
            Bson::Decimal(bytes) => return Ok(self.builder.value(name, &decimal::value(bytes))?),
            Bson::Binary { subtype: UUID, bytes } if bytes.len() == 16 => {
                return Ok(self.builder.plain(name, Plain::String(&key::uuid(bytes)))?);
            }
            Bson::Binary { subtype, bytes } => {
                let bytes = Bson::Binary { subtype: 0, bytes };
                ("binary", &[("subtype", Bson::Int32(subtype.into())), ("bytes", bytes)])
            }
            Bson::Date(ms) => ("date", &[("ms", Bson::Int64(ms))]),
            Bson::Regex { pattern, options } => {
                ("regex", &[("pattern", Text(pattern)), ("options", Text(options))])
            }
            Bson::Pointer { collection, id } => {
                ("pointer", &[("collection", Text(collection)), ("id", Bson::ObjectId(id))])
            }
            Bson::Code { code, scope } => {
                let scope = scope.map_or(Bson::Null, Bson::Document);
                ("code", &[("code", Text(code)), ("scope", scope)])
            }
            Bson::Symbol(text) => ("symbol", &[("text", Text(text))]),
            Bson::Timestamp(time) => {
                let half = |bits: u64| Bson::Int64((bits & 0xffff_ffff).cast_signed());
                ("timestamp", &[("t", half(time >> 32)), ("i", half(time))])
            }
            Bson::MinKey => ("min-key", &[]),
            Bson::MaxKey => ("max-key", &[]),
            Bson::Undefined => ("undefined", &[]),
            _ => unreachable!("the other types have a Variant of their own"),
        };
        self.builder.open_object(name)?;
        self.builder.open_object(&format!("$bson:{tag}"))?;
        for (name, field) in fields {
            self.value(name, *field)?;
        }
        self.builder.close();
        self.builder.close();
        Ok(())
    }
}

/// With another `$` if its object would look like a tagged one.
fn field_name<'a>(element: &Element<'a>, object: Document<'_>) -> Cow<'a, str> {
    let name = element.readable_name();
    // A length, a type and two zeros are all that such an object has besides.
    let is_alone = object.bytes().len() == element.name.len() + element.bytes.len() + 7;
    if !is_alone || !name.starts_with('$') {
        name
    } else if name.trim_start_matches('$').starts_with("bson:") {
        format!("${name}").into()
    } else {
        tags::escape(&name).into_owned().into()
    }
}
