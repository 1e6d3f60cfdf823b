//! Columns, and the type that holds all values of a field.

use std::fmt;
use std::str::FromStr;

use serde::Deserialize;
use tidegate_proto::v1::{FieldType, ValueKind};

/// The most digits of a decimal column.
const PRECISION_MAX: u8 = 38;
/// Digits of the largest integer.
const INTEGER_DIGITS: u32 = 19;
/// Places of an inferred decimal column. There are more than needed so far: a column never changes.
const SCALES: [u32; 2] = [9, 18];

/// A part of each document, as a typed column.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Column {
    /// As declared, or that of its field. A sink may have to alter it.
    pub name: String,
    /// One name for each level of objects.
    pub path: Vec<String>,
    /// What does not fit is null.
    pub kind: ColumnType,
    /// A document without a value breaks the contract.
    pub required: bool,
    /// The index of its field in the schema; `None` for a declared column.
    pub field: Option<usize>,
}

/// The type of a column.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(try_from = "String")]
pub enum ColumnType {
    /// True or false.
    Boolean,
    /// A whole number of 64 bits.
    Bigint,
    /// An exact number.
    Decimal {
        /// All digits.
        precision: u8,
        /// Those after the point.
        scale: u8,
    },
    /// A binary floating-point number.
    Double,
    /// Text.
    Text,
    /// Bytes.
    Binary,
    /// A point in time, in microseconds.
    Timestamp,
    /// A day, without a time zone.
    Date,
    /// Any value, as JSON text.
    Json,
}

impl ColumnType {
    /// The type for values of `types`, of which none is null; `None` if there are none.
    pub(crate) fn holding<'a>(types: impl Iterator<Item = &'a FieldType> + Clone) -> Option<Self> {
        use ValueKind::{Binary, Boolean, Decimal, Double, Integer, Text, Timestamp};
        let all = |kinds: &[ValueKind]| types.clone().all(|it| kinds.contains(&it.kind()));
        types.clone().next()?;
        Some(match () {
            () if all(&[Boolean]) => Self::Boolean,
            () if all(&[Integer]) => Self::Bigint,
            () if all(&[Integer, Decimal]) => Self::decimal(types),
            () if all(&[Integer, Decimal, Double]) => Self::Double,
            () if all(&[Text]) => Self::Text,
            () if all(&[Binary]) => Self::Binary,
            () if all(&[Timestamp]) => Self::Timestamp,
            () => Self::Json,
        })
    }

    /// JSON if no decimal holds them all.
    fn decimal<'a>(types: impl Iterator<Item = &'a FieldType>) -> Self {
        let (digits, needed) = types.fold((0, 0), |(digits, scale), it| {
            let is_integer = it.kind() == ValueKind::Integer;
            (
                it.digits.max(if is_integer { INTEGER_DIGITS } else { 0 }).max(digits),
                it.scale.max(scale),
            )
        });
        let room = u32::from(PRECISION_MAX).saturating_sub(digits);
        let scale = SCALES.into_iter().find(|it| *it >= needed).unwrap_or(needed).min(room);
        match u8::try_from(scale) {
            Ok(places) if scale >= needed => {
                Self::Decimal { precision: PRECISION_MAX, scale: places }
            }
            _ => Self::Json,
        }
    }

    /// Whether values of this kind can fit; some still may not.
    pub(super) fn takes(self, kind: ValueKind) -> bool {
        use ValueKind::{Binary, Boolean, Decimal, Double, Integer, Text, Timestamp};
        match self {
            Self::Boolean => kind == Boolean,
            Self::Bigint => matches!(kind, Integer | Double),
            Self::Decimal { .. } | Self::Double => matches!(kind, Integer | Decimal | Double),
            Self::Text => kind == Text,
            Self::Binary => kind == Binary,
            Self::Timestamp | Self::Date => matches!(kind, Timestamp | Text),
            Self::Json => true,
        }
    }
}

/// As an export file names it. Tables store this text, so it must not change.
impl fmt::Display for ColumnType {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Decimal { precision, scale } => return write!(f, "decimal({precision},{scale})"),
            Self::Boolean => "boolean",
            Self::Bigint => "bigint",
            Self::Double => "double",
            Self::Text => "text",
            Self::Binary => "binary",
            Self::Timestamp => "timestamp",
            Self::Date => "date",
            Self::Json => "json",
        })
    }
}

/// Also takes the names of other SQL dialects.
impl FromStr for ColumnType {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let name = text.to_lowercase().replace(' ', "");
        let (name, size) = name.split_once('(').map_or((&name[..], None), |(a, b)| (a, Some(b)));
        let known = match (name, size) {
            ("boolean" | "bool", None) => Some(Self::Boolean),
            ("bigint" | "long" | "integer" | "int", None) => Some(Self::Bigint),
            ("decimal" | "numeric", size) => decimal(size.unwrap_or("38,9)")),
            ("double", None) => Some(Self::Double),
            ("text" | "string", None) => Some(Self::Text),
            ("binary" | "bytea", None) => Some(Self::Binary),
            ("timestamp" | "timestamptz", None) => Some(Self::Timestamp),
            ("date", None) => Some(Self::Date),
            ("json" | "jsonb", None) => Some(Self::Json),
            _ => None,
        };
        known.ok_or_else(|| {
            format!(
                "there is no type \"{text}\"; use boolean, bigint, decimal(DIGITS,PLACES) with up \
                 to 38 digits, double, text, binary, timestamp, date or json"
            )
        })
    }
}

impl TryFrom<String> for ColumnType {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        text.parse()
    }
}

/// Parses what follows the opening parenthesis.
fn decimal(size: &str) -> Option<ColumnType> {
    let size = size.strip_suffix(')')?;
    let (precision, scale) = size.split_once(',').unwrap_or((size, "0"));
    let (precision, scale) = (precision.parse().ok()?, scale.parse().ok()?);
    let is_valid = (1..=PRECISION_MAX).contains(&precision) && scale <= precision;
    is_valid.then_some(ColumnType::Decimal { precision, scale })
}
