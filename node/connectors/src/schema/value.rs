//! Converts values of documents to the types of their columns, or says why they do not fit. Nothing
//! is rounded, except times to microseconds.

use std::ops::RangeInclusive;

use tidegate_proto::Decimal;
use tidegate_proto::document::{Node, Part};

use super::column::ColumnType;
use super::time;

/// Reasons why a value is not in its column. They never contain the value.
pub(crate) const TYPE: &str = "is of another type";
pub(crate) const RANGE: &str = "is out of range";
pub(crate) const WHOLE: &str = "is not a whole number";
/// A local time without a zone is not a point in time.
pub(crate) const ZONE: &str = "names no time zone";
pub(super) const MISSING: &str = "is missing";
const ROUNDED: &str = "would be rounded";
const TIME_OF_DAY: &str = "has a time of day";

const DAY_MICROS: i64 = 86_400_000_000;
/// The years 1 to 9999, in days since 1970: many readers fail on others.
const DAYS: RangeInclusive<i64> = -719_162..=2_932_896;

/// A value in the type of its column; never null.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Cell<'a> {
    Boolean(bool),
    Bigint(i64),
    /// With the scale of the column.
    Decimal(i128, u8),
    Double(f64),
    Text(&'a str),
    Binary(&'a [u8]),
    /// Microseconds since 1970.
    Timestamp(i64),
    /// Days since 1970.
    Date(i32),
    Json(Part<'a>),
}

/// `node` is the opened `value`, and not null.
pub(super) fn convert<'a>(
    kind: ColumnType,
    node: Node<'a>,
    value: Part<'a>,
) -> Result<Cell<'a>, &'static str> {
    Ok(match (kind, node) {
        (ColumnType::Json, _) => Cell::Json(value),
        (ColumnType::Boolean, Node::Bool(truth)) => Cell::Boolean(truth),
        (ColumnType::Bigint, Node::Int(whole)) => Cell::Bigint(whole),
        (ColumnType::Bigint, _) => {
            let whole = scaled(&node, 0).map_err(|why| if why == ROUNDED { WHOLE } else { why })?;
            Cell::Bigint(whole.try_into().map_err(|_| RANGE)?)
        }
        (ColumnType::Decimal { precision, scale }, _) => {
            let unscaled = scaled(&node, scale)?;
            let fits = unscaled.unsigned_abs() < 10_u128.pow(precision.into());
            Cell::Decimal(fits.then_some(unscaled).ok_or(RANGE)?, scale)
        }
        (ColumnType::Double, _) => Cell::Double(double(&node)?),
        (ColumnType::Text, Node::String(text)) => Cell::Text(text),
        (ColumnType::Binary, Node::Binary(bytes)) => Cell::Binary(bytes),
        (ColumnType::Timestamp, Node::TimestampMicros(micros)) => timestamp(micros)?,
        (ColumnType::Timestamp, Node::String(text)) => timestamp(time::parse(text)?)?,
        (ColumnType::Date, Node::TimestampMicros(micros)) => midnight(micros)?,
        (ColumnType::Date, Node::String(text)) => match time::parse_date(text) {
            Some(days) => date(days)?,
            None => midnight(time::parse(text)?)?,
        },
        _ => return Err(TYPE),
    })
}

/// The exact number; for a double, that of its shortest text. `None` for NaN, infinities and other
/// types.
pub(crate) fn exact(node: &Node<'_>) -> Option<Decimal> {
    if let Node::Int(whole) = node {
        return Some(Decimal::from_parts((*whole).into(), 0));
    }
    if let Node::Decimal { unscaled, scale } = node {
        return Some(Decimal::from_parts(*unscaled, (*scale).into()));
    }
    Decimal::parse(&format!("{:e}", floating(node)?))
}

pub(crate) fn floating(node: &Node<'_>) -> Option<f64> {
    if let Node::Float(number) = node {
        return Some(f64::from(*number));
    }
    let Node::Double(number) = node else { return None };
    Some(*number)
}

/// The number times 10 to the power of `places`.
fn scaled(node: &Node<'_>, places: u8) -> Result<i128, &'static str> {
    let (unscaled, scale) = if let Node::Int(whole) = node {
        ((*whole).into(), 0)
    } else if let Node::Decimal { unscaled, scale } = node {
        (*unscaled, (*scale).into())
    } else {
        floating(node).ok_or(TYPE)?;
        exact(node).and_then(|number| number.to_parts()).ok_or(RANGE)?
    };
    let shift = i32::from(places) - i32::from(scale);
    let power = 10_i128.checked_pow(shift.unsigned_abs());
    if shift >= 0 {
        return power.and_then(|power| unscaled.checked_mul(power)).ok_or(RANGE);
    }
    power.filter(|power| unscaled % power == 0).map(|power| unscaled / power).ok_or(ROUNDED)
}

/// An exact number fits if the double reads as that number again.
fn double(node: &Node<'_>) -> Result<f64, &'static str> {
    if let Some(number) = floating(node) {
        return Ok(number);
    }
    if let Node::Int(whole) = node
        && let Ok(small) = i32::try_from(*whole)
    {
        return Ok(small.into());
    }
    let number = exact(node).ok_or(TYPE)?;
    let nearest = number.to_string().parse().map_err(|_| RANGE)?;
    (exact(&Node::Double(nearest)) == Some(number)).then_some(nearest).ok_or(ROUNDED)
}

fn timestamp<'a>(micros: i64) -> Result<Cell<'a>, &'static str> {
    DAYS.contains(&micros.div_euclid(DAY_MICROS)).then_some(Cell::Timestamp(micros)).ok_or(RANGE)
}

fn midnight<'a>(micros: i64) -> Result<Cell<'a>, &'static str> {
    if micros % DAY_MICROS == 0 { date(micros / DAY_MICROS) } else { Err(TIME_OF_DAY) }
}

fn date<'a>(days: i64) -> Result<Cell<'a>, &'static str> {
    i32::try_from(days).ok().filter(|_| DAYS.contains(&days)).map(Cell::Date).ok_or(RANGE)
}
