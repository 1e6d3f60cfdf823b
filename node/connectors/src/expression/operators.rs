//! The operators with two sides that always evaluate both.

use std::cmp::Ordering;

use tidegate_proto::document::TIMESTAMP_MICROS;

use super::Fault;
use super::number::Arithmetic;
use super::value::{Steps, Val};

#[derive(Clone, Copy, Debug)]
pub(super) enum Operator {
    Arithmetic(Arithmetic),
    /// `==` if true, `!=` if false.
    Equals(bool),
    Order(fn(Ordering) -> bool),
    In,
    Index,
}

impl Operator {
    pub(super) fn apply<'a>(
        self,
        one: &Val<'a>,
        two: &Val<'a>,
        steps: &mut Steps,
    ) -> Result<Val<'a>, Fault> {
        let value = match (self, one, two) {
            (Self::Arithmetic(how), ..) => compute(one, how, two, steps)?,
            (Self::Equals(wanted), ..) => Val::Bool(equals(one, two, steps)? == wanted),
            (Self::Order(holds), ..) => Val::Bool(order(one, two)?.is_some_and(holds)),
            (Self::In, _, Val::List(members)) => {
                let mut found = members.iter().map(|member| equals(one, member, steps));
                Val::Bool(found.find(|it| *it != Ok(false)).transpose()?.is_some())
            }
            (Self::In, Val::Text(name), map) => Val::Bool(map.field(name, steps)?.is_some()),
            (Self::Index, Val::List(members), Val::Number(index)) => {
                let index = index.integer().and_then(|it| usize::try_from(it).ok());
                index
                    .and_then(|it| members.get(it))
                    .ok_or("a list has no member at an index")?
                    .clone()
            }
            (Self::Index, map, Val::Text(name)) => {
                map.field(name, steps)?.ok_or("a map has no field for a key")?
            }
            (Self::In, ..) => return Err(format!("{} cannot be in {}", one.kind(), two.kind())),
            (Self::Index, ..) => {
                return Err(format!("{} has no index of type {}", one.kind(), two.kind()));
            }
        };
        steps.take_bytes(value.bytes())?;
        Ok(value)
    }
}

/// Values of different types are not equal.
fn equals(one: &Val<'_>, two: &Val<'_>, steps: &mut Steps) -> Result<bool, Fault> {
    steps.take(1)?;
    steps.take_bytes(one.bytes().min(two.bytes()))?;
    let all = |mut pairs: &mut dyn Iterator<Item = Result<bool, Fault>>| {
        Iterator::find(&mut pairs, |it| *it != Ok(true)).unwrap_or(Ok(true))
    };
    match (one, two) {
        (Val::Null, Val::Null) => Ok(true),
        (Val::List(one), Val::List(two)) if one.len() == two.len() => {
            all(&mut one.iter().zip(two.iter()).map(|(one, two)| equals(one, two, steps)))
        }
        (Val::Map(_) | Val::Object(_), Val::Map(_) | Val::Object(_)) => {
            let (one, two) =
                (one.fields(steps)?.unwrap_or_default(), two.fields(steps)?.unwrap_or_default());
            let mut pairs = one
                .iter()
                .zip(two.iter())
                .map(|(one, two)| Ok(one.0 == two.0 && equals(&one.1, &two.1, steps)?));
            Ok(one.len() == two.len() && all(&mut pairs)?)
        }
        _ => Ok(ordered(one, two) == Some(Some(Ordering::Equal))),
    }
}

/// `None` for NaN.
fn order(one: &Val<'_>, two: &Val<'_>) -> Result<Option<Ordering>, Fault> {
    ordered(one, two)
        .ok_or_else(|| format!("{} cannot be compared with {}", one.kind(), two.kind()))
}

#[expect(clippy::option_option, reason = "types without an order, and NaN")]
fn ordered(one: &Val<'_>, two: &Val<'_>) -> Option<Option<Ordering>> {
    Some(match (one, two) {
        (Val::Number(one), Val::Number(two)) => one.compare(*two),
        (Val::Text(one), Val::Text(two)) => Some(one.cmp(two)),
        (Val::Bytes(one), Val::Bytes(two)) => Some(one.cmp(two)),
        (Val::Bool(one), Val::Bool(two)) => Some(one.cmp(two)),
        (Val::Time(one), Val::Time(two)) | (Val::Duration(one), Val::Duration(two)) => {
            Some(one.cmp(two))
        }
        _ => return None,
    })
}

fn compute<'a>(
    one: &Val<'a>,
    how: Arithmetic,
    two: &Val<'a>,
    steps: &mut Steps,
) -> Result<Val<'a>, Fault> {
    use Arithmetic::{Add, Subtract};
    let duration = |micros: Option<i64>| micros.map(Val::Duration).ok_or("a duration is too long");
    Ok(match (one, how, two) {
        (Val::Number(one), _, Val::Number(two)) => Val::Number(one.compute(how, *two)?),
        (Val::Text(one), Add, Val::Text(two)) => Val::Text([&**one, &**two].concat().into()),
        (Val::Bytes(one), Add, Val::Bytes(two)) => Val::Bytes([&**one, &**two].concat().into()),
        (Val::List(one), Add, Val::List(two)) => {
            let both = || one.iter().chain(two.iter());
            both().try_for_each(|member| {
                steps.take(1).and_then(|()| steps.take_bytes(member.bytes()))
            })?;
            Val::List(both().cloned().collect::<Vec<_>>().into())
        }
        (Val::Time(at), Add, Val::Duration(span)) | (Val::Duration(span), Add, Val::Time(at)) => {
            time(at.checked_add(*span))?
        }
        (Val::Time(at), Subtract, Val::Duration(span)) => time(at.checked_sub(*span))?,
        (Val::Time(one), Subtract, Val::Time(two))
        | (Val::Duration(one), Subtract, Val::Duration(two)) => duration(one.checked_sub(*two))?,
        (Val::Duration(one), Add, Val::Duration(two)) => duration(one.checked_add(*two))?,
        _ => {
            return Err(format!(
                "{} and {} cannot be computed with in this way",
                one.kind(),
                two.kind()
            ));
        }
    })
}

pub(super) fn time<'a>(micros: Option<i64>) -> Result<Val<'a>, Fault> {
    Ok(Val::Time(
        micros.filter(|it| TIMESTAMP_MICROS.contains(it)).ok_or("a time is out of range")?,
    ))
}
