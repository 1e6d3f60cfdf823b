//! The table `[window]` of an export file.

use serde::Deserialize;

/// The bounds of `every`: a second, and a year.
const EVERY_MS: std::ops::RangeInclusive<u64> = 1000..=366 * 86_400_000;

/// When an export is cut: at whichever comes first, and when an operator asks.
#[derive(Clone, Copy, Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
pub(crate) struct WindowConfig {
    /// At each multiple of this since 1970, UTC.
    pub(crate) every: Option<Period>,
    /// When all shards together have captured this many since the last cut.
    pub(crate) changes: Option<std::num::NonZeroU64>,
    /// The same for about this many bytes of the spool.
    pub(crate) bytes: Option<std::num::NonZeroU64>,
}

/// Written like `90s`, `5m`, `1h30m` or `1d`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(try_from = "String")]
pub(crate) struct Period {
    pub(crate) ms: i64,
}

impl TryFrom<String> for Period {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        let ms = milliseconds(&text.to_ascii_lowercase())
            .ok_or("`every` must be whole numbers with units, such as \"30s\", \"5m\", \"1h30m\" or \"1d\"")?;
        let ms =
            Some(ms).filter(|ms| EVERY_MS.contains(ms)).ok_or("`every` must be from 1s to 366d")?;
        Ok(Self { ms: ms.cast_signed() })
    }
}

/// Of a duration in lower case, written like a [`Period`].
pub(crate) fn milliseconds(text: &str) -> Option<u64> {
    let (mut rest, mut sum) = (text.trim(), None);
    while !rest.is_empty() {
        let (number, tail) = rest.split_at(rest.find(|it: char| !it.is_ascii_digit())?);
        let tail = tail.trim_start();
        let (unit, tail) =
            tail.split_at(tail.find(|it: char| !it.is_ascii_alphabetic()).unwrap_or(tail.len()));
        let each: u64 = match unit {
            "ms" => 1,
            "s" | "sec" | "second" | "seconds" => 1000,
            "m" | "min" | "minute" | "minutes" => 60_000,
            "h" | "hour" | "hours" => 3_600_000,
            "d" | "day" | "days" => 86_400_000,
            _ => return None,
        };
        sum = Some(each.saturating_mul(number.parse().ok()?).saturating_add(sum.unwrap_or(0)));
        rest = tail.trim_start();
    }
    sum
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_period_needs_units_and_has_bounds() {
        let ms = |text: &str| Period::try_from(text.to_owned()).map(|it| it.ms);
        for (text, expected) in
            [("1s", 1000), ("1500ms", 1500), ("5 Min", 300_000), ("1h 30m", 5_400_000)]
        {
            assert_eq!(ms(text), Ok(expected), "{text}");
        }
        for text in ["", "5", "1.5h", "-1s", "m", "5 weeks", "5é"] {
            assert!(ms(text).unwrap_err().contains("with units"), "{text}");
        }
        for text in ["0s", "999ms", "367d", "18446744073709551615d"] {
            assert!(ms(text).unwrap_err().contains("from 1s"), "{text}");
        }
    }
}
