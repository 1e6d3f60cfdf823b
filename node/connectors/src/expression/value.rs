//! The values of expressions. Texts and objects of a row are read in place.

use std::borrow::Cow;
use std::sync::Arc;

use bytes::Bytes;
use tidegate_proto::document::{Node, Part, tags};
use tidegate_proto::{DocumentError, Key, KeyPart, Value};

use super::Fault;
use super::number::Number;

/// The most steps for one row. A step is a term, a member, or [`STEP_BYTES`] of a text, so this bounds
/// both time and memory.
const STEPS_MAX: usize = 1_000_000;
const STEP_BYTES: usize = 32;

pub(super) type Fields<'a> = Vec<(Cow<'a, str>, Val<'a>)>;

#[derive(Clone, Debug)]
pub(super) enum Val<'a> {
    Null,
    Bool(bool),
    Number(Number),
    Text(Cow<'a, str>),
    Bytes(Cow<'a, [u8]>),
    /// Both in microseconds.
    Time(i64),
    Duration(i64),
    List(Arc<Vec<Val<'a>>>),
    /// One that the expression has made, sorted by name.
    Map(Arc<Fields<'a>>),
    /// One of the row. Boxed, since it is rare and would make every value twice as large.
    Object(Box<Part<'a>>),
}

/// The steps that were taken.
#[derive(Debug, Default)]
pub(super) struct Steps(usize);

impl Steps {
    #[inline]
    pub(super) fn take(&mut self, count: usize) -> Result<(), Fault> {
        self.0 = self.0.saturating_add(count);
        if self.0 > STEPS_MAX { Err(too_many_steps()) } else { Ok(()) }
    }

    pub(super) fn take_bytes(&mut self, bytes: usize) -> Result<(), Fault> {
        self.take(bytes / STEP_BYTES)
    }
}

#[cold]
fn too_many_steps() -> Fault {
    format!("it takes more than {STEPS_MAX} steps")
}

#[expect(clippy::needless_pass_by_value, reason = "for `map_err`")]
pub(super) fn damaged(error: DocumentError) -> Fault {
    error.to_string()
}

impl<'a> Val<'a> {
    pub(super) fn of(part: Part<'a>, steps: &mut Steps) -> Result<Self, Fault> {
        let value = match part.open().map_err(damaged)?.1 {
            Node::Null => Self::Null,
            Node::Bool(truth) => Self::Bool(truth),
            Node::Int(whole) => Self::Number(Number::whole(whole)),
            Node::Decimal { unscaled, scale } => {
                Self::Number(Number::Exact { unscaled, scale: scale.into() })
            }
            Node::Float(number) => Self::Number(Number::Double(number.into())),
            Node::Double(number) => Self::Number(Number::Double(number)),
            Node::String(text) => Self::Text(text.into()),
            Node::Binary(bytes) => Self::Bytes(bytes.into()),
            Node::TimestampMicros(micros) => Self::Time(micros),
            Node::Array(_) | Node::Object(_) => return Self::of_members(part, steps),
        };
        steps.take_bytes(value.bytes())?;
        Ok(value)
    }

    fn of_members(part: Part<'a>, steps: &mut Steps) -> Result<Self, Fault> {
        let (mut reader, node) = part.open().map_err(damaged)?;
        match node {
            Node::Array(members) => {
                steps.take(members.count)?;
                let member = |index| {
                    Self::of(
                        part.inner(reader.member(&members, index).map_err(damaged)?.bytes),
                        steps,
                    )
                };
                Ok(Self::List(Arc::new((0..members.count).map(member).collect::<Result<_, _>>()?)))
            }
            Node::Object(members) if members.count == 1 => {
                let name = reader.name(&members, 0).map_err(damaged)?;
                let inner = part.inner(reader.member(&members, 0).map_err(damaged)?.bytes);
                Ok(Self::tagged(name, inner, steps)?.unwrap_or_else(|| Self::Object(part.into())))
            }
            _ => Ok(Self::Object(part.into())),
        }
    }

    /// A large number or a set, if an object with only this field is one.
    fn tagged(name: &str, inner: Part<'a>, steps: &mut Steps) -> Result<Option<Self>, Fault> {
        if ![tags::NUMBER, tags::SET_STRING, tags::SET_NUMBER, tags::SET_BINARY].contains(&name) {
            return Ok(None);
        }
        Ok(Some(match Self::of(inner, steps)? {
            Self::Text(text) => Self::Number(Number::parse(&text)?),
            members => members,
        }))
    }

    /// The only part of a key, or a list of them.
    pub(super) fn of_key(key: &[u8]) -> Result<Self, Fault> {
        let parts =
            Key::from_bytes(Bytes::copy_from_slice(key)).parts().map_err(|it| it.to_string())?;
        let part = |part| match part {
            KeyPart::Null => Self::Null,
            KeyPart::Bool(truth) => Self::Bool(truth),
            KeyPart::Number { unscaled, scale } => Self::Number(Number::Exact { unscaled, scale }),
            KeyPart::Bytes(bytes) => Self::Bytes(bytes.into()),
            KeyPart::String(text) => Self::Text(text.into()),
        };
        let mut parts: Vec<_> = parts.into_iter().map(part).collect();
        Ok(if parts.len() == 1 { parts.remove(0) } else { Self::List(parts.into()) })
    }

    /// The name of its type in CEL.
    pub(super) fn kind(&self) -> &'static str {
        match self {
            Self::Null => "null_type",
            Self::Bool(_) => "bool",
            Self::Number(number @ Number::Exact { .. }) if number.integer().is_some() => "int",
            Self::Number(_) => "double",
            Self::Text(_) => "string",
            Self::Bytes(_) => "bytes",
            Self::Time(_) => "timestamp",
            Self::Duration(_) => "duration",
            Self::List(_) => "list",
            Self::Map(_) | Self::Object(_) => "map",
        }
    }

    /// The length of a text or of bytes; otherwise 0.
    pub(super) fn bytes(&self) -> usize {
        match self {
            Self::Text(text) => text.len(),
            Self::Bytes(bytes) => bytes.len(),
            _ => 0,
        }
    }

    /// `None` if a map has no such field. Fails for other types.
    pub(super) fn field(&self, name: &str, steps: &mut Steps) -> Result<Option<Self>, Fault> {
        match self {
            Self::Object(part) => {
                part.field(name).map_err(damaged)?.map(|it| Self::of(it, steps)).transpose()
            }
            Self::Map(fields) => Ok(fields
                .binary_search_by(|(it, _)| (**it).cmp(name))
                .ok()
                .map(|at| fields[at].1.clone())),
            other => Err(format!("{} has no fields", other.kind())),
        }
    }

    /// Those of a map, by name; `None` for other types.
    pub(super) fn fields(&self, steps: &mut Steps) -> Result<Option<Arc<Fields<'a>>>, Fault> {
        let part = match self {
            Self::Map(fields) => {
                return steps.take(fields.len()).map(|()| Some(Arc::clone(fields)));
            }
            Self::Object(part) => **part,
            _ => return Ok(None),
        };
        let (mut reader, Node::Object(members)) = part.open().map_err(damaged)? else {
            return Ok(None);
        };
        let mut fields = Vec::new();
        for index in 0..members.count {
            let name = reader.name(&members, index).map_err(damaged)?;
            steps.take(1 + name.len() / STEP_BYTES)?;
            let inner = part.inner(reader.member(&members, index).map_err(damaged)?.bytes);
            fields.push((name.into(), Self::of(inner, steps)?));
        }
        Ok(Some(fields.into()))
    }

    /// A duration becomes its number of seconds.
    pub(super) fn to_value(&self, steps: &mut Steps) -> Result<Value, Fault> {
        steps.take(1 + self.bytes() / STEP_BYTES)?;
        Ok(match self {
            Self::Null => Value::Null,
            Self::Bool(truth) => Value::Bool(*truth),
            Self::Number(number) => number.to_value(),
            Self::Text(text) => Value::String(text.to_string()),
            Self::Bytes(bytes) => Value::Binary(bytes.to_vec()),
            Self::Time(micros) => Value::TimestampMicros(*micros),
            Self::Duration(micros) => {
                Number::Exact { unscaled: (*micros).into(), scale: 6 }.to_value()
            }
            Self::List(members) => {
                Value::Array(members.iter().map(|it| it.to_value(steps)).collect::<Result<_, _>>()?)
            }
            Self::Object(part) => {
                steps.take(part.bytes().len() / 4)?;
                part.decode().map_err(damaged)?
            }
            Self::Map(fields) => object(fields, steps)?,
        })
    }
}

fn object(fields: &Fields<'_>, steps: &mut Steps) -> Result<Value, Fault> {
    let mut all = Vec::new();
    for (name, value) in fields {
        steps.take_bytes(name.len())?;
        let name = if fields.len() == 1 { tags::escape(name) } else { Cow::Borrowed(&**name) };
        all.push((name.into_owned(), value.to_value(steps)?));
    }
    Ok(Value::Object(all))
}
