//! Parses times that are written as text.
//!
//! Accepts RFC 3339 and common forms of ISO 8601: `2026-01-31T12:00:00Z`, also with a space instead
//! of the `T`, with an offset such as `+05:30`, `+0530` or `+05`, with any number of decimals after
//! a point or comma, without seconds, and without separators. `UTC` and `GMT` mean `Z`. The name of
//! a zone in brackets is ignored, as the offset precedes it.

use super::value::{RANGE, TYPE, ZONE};

const MINUTE: i64 = 60;
const HOUR: i64 = 60 * MINUTE;
const DAY: i64 = 24 * HOUR;
/// Decimals of a second that are kept.
const PLACES: usize = 6;
/// Days in 400 years, and from 0000-03-01 to 1970-01-01.
const ERA_DAYS: i64 = 146_097;
const EPOCH_DAYS: i64 = 719_468;

/// Microseconds since 1970, rounded, or the reason why `text` has none.
pub(crate) fn parse(text: &str) -> Result<i64, &'static str> {
    let mut rest = Rest(text.trim_ascii().as_bytes());
    let days = date(&mut rest).ok_or(TYPE)?;
    if rest.0.is_empty() {
        return Err(ZONE);
    }
    if !(rest.skip(b"Tt") || rest.skip(b" ")) {
        return Err(TYPE);
    }
    let (seconds, micros) = time_of_day(&mut rest).ok_or(TYPE)?;
    let spaced = rest.skip(b" ");
    if rest.0.is_empty() {
        return Err(if spaced { TYPE } else { ZONE });
    }
    let offset = offset(&mut rest).ok_or(TYPE)?;
    let seconds = days.checked_mul(DAY).and_then(|days| days.checked_add(seconds - offset));
    let whole = seconds.and_then(|seconds| seconds.checked_mul(1_000_000));
    whole.and_then(|whole| whole.checked_add(micros)).ok_or(RANGE)
}

/// Microseconds since 1970, of a time with its zone, or of the midnight in UTC that a date begins with.
pub(crate) fn parse_instant(text: &str) -> Option<i64> {
    parse(text).ok().or_else(|| parse_date(text)?.checked_mul(DAY * 1_000_000))
}

/// Days since 1970, if `text` is a date and nothing else.
pub(crate) fn parse_date(text: &str) -> Option<i64> {
    let mut rest = Rest(text.trim_ascii().as_bytes());
    date(&mut rest).filter(|_| rest.0.is_empty())
}

/// The remaining text.
struct Rest<'a>(&'a [u8]);

impl Rest<'_> {
    /// Skips one byte if it is one of `any`.
    fn skip(&mut self, any: &[u8]) -> bool {
        let found = self.0.first().is_some_and(|byte| any.contains(byte));
        self.0 = &self.0[usize::from(found)..];
        found
    }

    /// The number of digits that follow.
    fn digits(&self) -> usize {
        self.0.iter().take_while(|byte| byte.is_ascii_digit()).count()
    }

    /// Reads a number of exactly `digits` digits.
    fn number(&mut self, digits: usize) -> Option<i64> {
        if self.digits() < digits {
            return None;
        }
        let (number, rest) = self.0.split_at(digits);
        self.0 = rest;
        Some(number.iter().fold(0, |sum, digit| sum * 10 + i64::from(digit - b'0')))
    }

    /// Reads a number of two digits, up to `max`.
    fn pair(&mut self, max: i64) -> Option<i64> {
        self.number(2).filter(|number| *number <= max)
    }
}

/// Reads a date, as days since 1970.
fn date(rest: &mut Rest<'_>) -> Option<i64> {
    let negative = rest.0.first() == Some(&b'-');
    // A sign announces six digits instead of four.
    let year = match rest.skip(b"+-") {
        true => rest.number(6)?,
        false => rest.number(4)?,
    };
    let year = if negative { -year } else { year };
    let dashed = rest.skip(b"-");
    let month = rest.pair(12)?;
    if rest.skip(b"-") != dashed {
        return None;
    }
    let day = rest.pair(31)?;
    let days = days(year, month, day);
    // A day that the month does not have would be in the next month.
    let next = if month == 12 { (year + 1, 1) } else { (year, month + 1) };
    let is_valid = month > 0 && day > 0 && days < self::days(next.0, next.1, 1);
    is_valid.then_some(days)
}

/// Reads seconds and microseconds since midnight. 24:00 is the beginning of the next day.
fn time_of_day(rest: &mut Rest<'_>) -> Option<(i64, i64)> {
    let hour = rest.pair(24)?;
    let colons = rest.skip(b":");
    let minute = rest.pair(59)?;
    let more = if colons { rest.skip(b":") } else { rest.digits() > 0 };
    // A leap second counts as the first second of the next minute, as in PostgreSQL.
    let second = if more { rest.pair(60)? } else { 0 };
    let micros = if more && rest.skip(b".,") { fraction(rest)? } else { 0 };
    let seconds = hour * HOUR + minute * MINUTE + second;
    (hour < 24 || (seconds, micros) == (DAY, 0)).then_some((seconds, micros))
}

/// Reads any number of decimals, and rounds them to microseconds.
fn fraction(rest: &mut Rest<'_>) -> Option<i64> {
    let count = rest.digits();
    let kept = rest.number(count.min(PLACES)).filter(|_| count > 0)?;
    let micros = (count..PLACES).fold(kept, |micros, _| micros * 10);
    let up = rest.0.first().is_some_and(|digit| (b'5'..=b'9').contains(digit));
    rest.0 = &rest.0[count.saturating_sub(PLACES)..];
    Some(micros + i64::from(up))
}

/// Reads the offset from UTC in seconds. Nothing may follow it.
fn offset(rest: &mut Rest<'_>) -> Option<i64> {
    let zone = rest.0.iter().position(|byte| *byte == b'[').unwrap_or(rest.0.len());
    let (zone, name) = rest.0.split_at(zone);
    if !name.is_empty() && !name.ends_with(b"]") {
        return None;
    }
    if [&b"Z"[..], b"UTC", b"GMT"].iter().any(|utc| zone.eq_ignore_ascii_case(utc)) {
        return Some(0);
    }
    // Some programs write a true minus sign.
    let minus = zone.strip_prefix("\u{2212}".as_bytes()).or_else(|| zone.strip_prefix(b"-"));
    let (sign, digits) = match minus {
        Some(digits) => (-1, digits),
        None => (1, zone.strip_prefix(b"+")?),
    };
    let mut digits = Rest(digits);
    let hours = digits.pair(23)?;
    let colon = digits.skip(b":");
    let minutes = if colon || !digits.0.is_empty() { digits.pair(59)? } else { 0 };
    digits.0.is_empty().then_some(sign * (hours * HOUR + minutes * MINUTE))
}

/// Days since 1970 in the Gregorian calendar. Years start in March, so that a leap day is the last
/// day of a year.
fn days(year: i64, month: i64, day: i64) -> i64 {
    let year = year - i64::from(month <= 2);
    let (era, year_of_era) = (year.div_euclid(400), year.rem_euclid(400));
    let from_march = (month + 9) % 12;
    let day_of_year = (153 * from_march + 2) / 5 + day - 1;
    let day_of_era = year_of_era * 365 + year_of_era / 4 - year_of_era / 100 + day_of_year;
    era * ERA_DAYS + day_of_era - EPOCH_DAYS
}

#[cfg(test)]
mod tests {
    use super::*;

    /// 2026-01-31T12:00:00Z.
    const NOON: i64 = 1_769_860_800_000_000;

    #[test]
    fn all_forms_of_a_time_are_accepted() {
        for text in [
            "2026-01-31T12:00:00Z",
            "2026-01-31t12:00:00z",
            "2026-01-31 12:00:00Z",
            " 2026-01-31T12:00Z",
            "20260131T120000Z",
            "20260131T1200+0000",
            "2026-01-31T17:30:00+05:30",
            "2026-01-31 17:30:00 +0530 ",
            "2026-01-31T04:00:00-08",
            "2026-01-31T04:00:00\u{2212}08:00",
            "2026-01-31T12:00:00.000000000Z",
            "2026-01-31T12:00:00,0-00:00",
            "2026-01-31 12:00:00 UTC",
            "2026-01-31T13:00:00+01:00[Europe/Paris]",
            "2026-01-31T11:59:60Z",
            "+002026-01-31T12:00:00.000Z",
        ] {
            assert_eq!(parse(text), Ok(NOON), "{text}");
        }
        assert_eq!(parse("2026-01-31T24:00:00Z"), Ok(NOON + 12 * HOUR * 1_000_000));
        assert_eq!(parse("1969-12-31T23:59:59.5Z"), Ok(-500_000));
        assert_eq!(parse("2000-02-29T00:00:00Z"), Ok(951_782_400_000_000));
    }

    #[test]
    fn seconds_are_rounded_to_microseconds() {
        for (fraction, micros) in [
            ("1", 100_000),
            ("123456", 123_456),
            ("1234567", 123_457),
            ("123456789", 123_457),
            ("1234564999", 123_456),
            ("9999999", 1_000_000),
        ] {
            let text = format!("2026-01-31T12:00:00.{fraction}Z");
            assert_eq!(parse(&text), Ok(NOON + micros), "{text}");
        }
    }

    #[test]
    fn times_without_a_zone_are_refused() {
        for text in ["2026-01-31", "20260131", "2026-01-31T12:00", "2026-01-31 12:00:00.5"] {
            assert_eq!(parse(text), Err(ZONE), "{text}");
        }
    }

    #[test]
    fn invalid_times_are_refused() {
        for text in [
            "",
            "soon",
            "2026",
            "2026-02-30T00:00:00Z",
            "1900-02-29T00:00:00Z",
            "2026-00-01T00:00:00Z",
            "2026-13-01T00:00:00Z",
            "2026-12-32T00:00:00Z",
            "2026-1-1T00:00:00Z",
            "2026-0131T00:00:00Z",
            "2026-01-31T25:00:00Z",
            "2026-01-31T24:00:01Z",
            "2026-01-31T12:60:00Z",
            "2026-01-31T12:00:61Z",
            "2026-01-31T12:00:00.Z",
            "2026-01-31T12:00:00+5",
            "2026-01-31T12:00:00+05:",
            "2026-01-31T12:00:00+05:30x",
            "2026-01-31T12:00:00Zx",
            "2026-01-31T12:00:00Z[",
            "2026-01-31T12:00:0éZ",
            "2026-01-31_12:00:00Z",
        ] {
            assert_eq!(parse(text), Err(TYPE), "{text}");
        }
        assert_eq!(parse("+999999-01-01T00:00:00Z"), Err(RANGE));
    }
}
