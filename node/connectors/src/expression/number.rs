//! Numbers that compare and compute exactly.
//!
//! Documents store 2.0 as 2, so integers and decimals are one type here. A double compares as the decimal
//! that it is printed as; computing with one gives a double.

use std::cmp::Ordering;

use tidegate_proto::document::ends_in_zero;
use tidegate_proto::{DIGITS_MAX, Decimal, Value};

use super::Fault;

/// Exact numbers have at most 38 digits.
const LIMIT: u128 = 10_u128.pow(38);

/// A quotient that does not end is rounded to so many places.
const QUOTIENT_PLACES: i16 = 18;

#[derive(Clone, Copy, Debug)]
pub(super) enum Number {
    /// `unscaled × 10^-scale`.
    Exact {
        unscaled: i128,
        scale: i16,
    },
    Double(f64),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Arithmetic {
    Add,
    Subtract,
    Multiply,
    Divide,
    Remainder,
}

fn too_long() -> Fault {
    "a number has more than 38 digits".to_owned()
}

impl Number {
    pub(super) fn whole(number: impl Into<i128>) -> Self {
        Self::Exact { unscaled: number.into(), scale: 0 }
    }

    pub(super) fn parse(text: &str) -> Result<Self, Fault> {
        let number = Decimal::parse(text).ok_or("a text is not a number")?;
        let (unscaled, scale) = number.to_parts().ok_or_else(too_long)?;
        Ok(Self::Exact { unscaled, scale })
    }

    /// Unscaled number and scale; fails for a double that is not finite.
    pub(super) fn parts(self) -> Result<(i128, i16), Fault> {
        match self {
            Self::Exact { unscaled, scale } => Ok((unscaled, scale)),
            Self::Double(number) if number.is_finite() => {
                Self::parse(&format!("{number:e}"))?.parts()
            }
            Self::Double(_) => Err("a number is not finite".to_owned()),
        }
    }

    /// The nearest double.
    pub(super) fn double(self) -> f64 {
        match self {
            Self::Double(number) => number,
            Self::Exact { unscaled, scale } => {
                format!("{unscaled}e{}", -i32::from(scale)).parse().unwrap_or(f64::NAN)
            }
        }
    }

    /// Without its places.
    pub(super) fn truncated(self) -> Result<i64, Fault> {
        let (unscaled, scale) = self.parts()?;
        let whole = match u32::try_from(scale) {
            Ok(places) => Some(10_i128.checked_pow(places).map_or(0, |unit| unscaled / unit)),
            Err(_) => shifted(unscaled, -i32::from(scale)),
        };
        whole
            .and_then(|it| i64::try_from(it).ok())
            .ok_or_else(|| "a number exceeds 64 bits".to_owned())
    }

    /// `None` unless it is a whole number of 64 bits.
    pub(super) fn integer(self) -> Option<i64> {
        self.truncated().ok().filter(|it| Self::whole(*it).compare(self) == Some(Ordering::Equal))
    }

    /// `None` if one is NaN.
    pub(super) fn compare(self, other: Self) -> Option<Ordering> {
        if let (Self::Double(one), Self::Double(two)) = (self, other) {
            return one.partial_cmp(&two);
        }
        let (one, two) = match (self.parts(), other.parts()) {
            (Ok(one), Ok(two)) => (one, two),
            (Err(_), _) => return self.double().partial_cmp(&0.0),
            (_, Err(_)) => return 0.0.partial_cmp(&other.double()),
        };
        Some(match aligned(one, two) {
            Some((one, two, _)) => one.cmp(&two),
            None => Decimal::from_parts(one.0, one.1).cmp(&Decimal::from_parts(two.0, two.1)),
        })
    }

    pub(super) fn negated(self) -> Self {
        match self {
            Self::Exact { unscaled, scale } => Self::Exact { unscaled: -unscaled, scale },
            Self::Double(number) => Self::Double(-number),
        }
    }

    pub(super) fn compute(self, how: Arithmetic, other: Self) -> Result<Self, Fault> {
        if matches!(self, Self::Double(_)) || matches!(other, Self::Double(_)) {
            let (one, two) = (self.double(), other.double());
            return Ok(Self::Double(match how {
                Arithmetic::Add => one + two,
                Arithmetic::Subtract => one - two,
                Arithmetic::Multiply => one * two,
                Arithmetic::Divide => one / two,
                Arithmetic::Remainder => one % two,
            }));
        }
        let (one, two) = (self.parts()?, other.parts()?);
        if two.0 == 0 && matches!(how, Arithmetic::Divide | Arithmetic::Remainder) {
            return Err("a number is divided by zero".to_owned());
        }
        let alike = |each: fn(i128, i128) -> Option<i128>| {
            let (one, two, scale) = aligned(one, two)?;
            Some((each(one, two)?, scale))
        };
        let result = match how {
            Arithmetic::Add => alike(i128::checked_add),
            Arithmetic::Subtract => alike(i128::checked_sub),
            Arithmetic::Remainder => alike(i128::checked_rem),
            Arithmetic::Multiply => one.0.checked_mul(two.0).zip(one.1.checked_add(two.1)),
            Arithmetic::Divide => quotient(one, two),
        };
        let (unscaled, scale) =
            result.map(trimmed).filter(|it| it.0.unsigned_abs() < LIMIT).ok_or_else(too_long)?;
        Ok(Self::Exact { unscaled, scale })
    }

    pub(super) fn text(self) -> String {
        match self.parts() {
            Ok((unscaled, scale)) => Decimal::from_parts(unscaled, scale).to_string(),
            Err(_) => self.double().to_string(),
        }
    }

    pub(super) fn to_value(self) -> Value {
        let (unscaled, scale) = match self {
            Self::Double(number) => return Value::Double(number),
            Self::Exact { unscaled, scale } => (unscaled, u8::try_from(scale)),
        };
        match scale {
            Ok(scale @ ..=DIGITS_MAX) if i64::try_from(unscaled).is_ok() => {
                Value::fixed(unscaled, scale)
            }
            _ => Value::number(&self.text()).unwrap_or(Value::Null),
        }
    }
}

fn shifted(unscaled: i128, places: i32) -> Option<i128> {
    if unscaled == 0 || places == 0 {
        return Some(unscaled);
    }
    unscaled.checked_mul(10_i128.checked_pow(u32::try_from(places).ok()?)?)
}

/// Both unscaled numbers at the larger scale, and that.
fn aligned(one: (i128, i16), two: (i128, i16)) -> Option<(i128, i128, i16)> {
    let scale = one.1.max(two.1);
    let at = |(unscaled, own): (i128, i16)| shifted(unscaled, i32::from(scale) - i32::from(own));
    Some((at(one)?, at(two)?, scale))
}

fn trimmed((mut unscaled, mut scale): (i128, i16)) -> (i128, i16) {
    while scale > 0 && unscaled != 0 && ends_in_zero(unscaled) {
        (unscaled, scale) = (unscaled / 10, scale - 1);
    }
    (unscaled, if unscaled == 0 { 0 } else { scale })
}

/// Long division.
fn quotient(one: (i128, i16), two: (i128, i16)) -> Option<(i128, i16)> {
    let (dividend, divisor) = (one.0.unsigned_abs(), two.0.unsigned_abs());
    let (mut digits, mut rest, mut scale) =
        (dividend / divisor, dividend % divisor, one.1.checked_sub(two.1)?);
    while rest != 0 && digits < LIMIT / 10 {
        rest = rest.checked_mul(10)?;
        (digits, rest, scale) =
            (digits * 10 + rest / divisor, rest % divisor, scale.checked_add(1)?);
    }
    if rest != 0 {
        let dropped = u32::try_from(scale.checked_sub(QUOTIENT_PLACES + 1)?).ok()? + 1;
        digits = 10_u128.checked_pow(dropped).map_or(0, |unit| (digits + unit / 2) / unit);
        scale = QUOTIENT_PLACES;
    }
    Some((i128::try_from(digits).ok()? * one.0.signum() * two.0.signum(), scale))
}
