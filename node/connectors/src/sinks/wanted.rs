//! Naming a window by a moment.

use std::str::FromStr;

use tidegate_proto::v1::Window;

use crate::schema::time;

const DAY_MS: i64 = 86_400_000;

/// The last published window up to a number or a time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Wanted {
    /// Of a window.
    Number(u64),
    /// In milliseconds since 1970.
    Time(i64),
}

impl Wanted {
    /// Whether `window` is not later than that.
    #[must_use]
    pub fn admits(self, window: &Window) -> bool {
        match self {
            Self::Number(number) => window.number <= number,
            Self::Time(ms) => window.at_ms <= ms,
        }
    }
}

/// A time without a zone is in UTC, and a date alone is the midnight that it begins with.
impl FromStr for Wanted {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let text = text.trim();
        if text.eq_ignore_ascii_case("now") {
            return Ok(Self::Time(i64::MAX));
        }
        // Longer numbers are dates or Unix times, which would silently mean the newest window.
        if let Ok(number) = text.parse::<u32>().map(u64::from)
            && number < 19_700_101
        {
            return Ok(Self::Number(number));
        }
        let micros = time::parse(text).or_else(|_| time::parse(&format!("{text}Z"))).ok();
        let date = || time::parse_date(text)?.checked_mul(DAY_MS);
        micros.map(|it| it.div_euclid(1000)).or_else(date).map(Self::Time).ok_or_else(|| {
            format!(
                "\"{text}\" names no window; write now, its number, 2027-03-24, \"2027-03-24 09:00\" \
                 in UTC, or 2027-03-24T09:00:00+01:00"
            )
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_moment_may_be_written_in_several_ways() {
        let midnight = Ok(Wanted::Time(1_798_761_600_000));
        for text in [
            "2027-01-01",
            "2027-01-01 00:00",
            " 2027-01-01T01:00:00+01:00",
            "2027-01-01t00:00:00.000z",
        ] {
            assert_eq!(text.parse(), midnight, "{text}");
        }
        assert_eq!("17".parse(), Ok(Wanted::Number(17)));
        for text in ["", "midnight", "1798761600", "01/02/2027", "2027-02-30"] {
            assert!(text.parse::<Wanted>().is_err(), "{text}");
        }
    }
}
