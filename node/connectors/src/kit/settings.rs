//! Reads a TOML table into a struct, with helpful errors.

use serde::de::DeserializeOwned;

use crate::error::{Error, ErrorKind, Result};

/// Reads `table` as a `T`. `section` names the table in errors, for example `[source]`. The error
/// for an unknown key suggests the closest known one.
pub fn parse<T: DeserializeOwned>(section: &str, table: toml::Table) -> Result<T> {
    toml::Value::Table(table).try_into().map_err(|error: toml::de::Error| explain(section, &error))
}

/// Converts a parser's error, and suggests the closest known key.
#[must_use]
pub fn explain(section: &str, error: &toml::de::Error) -> Error {
    let message = error.message();
    let hint = nearest(message).map_or_else(String::new, |key| format!("; did you mean `{key}`?"));
    Error::new(ErrorKind::Config, format!("{section}: {message}{hint}"))
}

/// Each setting has its name, its value, and the least and the most that it may be.
pub fn check_bounds(settings: &[(&str, u64, u64, u64)]) -> Result<(), String> {
    match settings.iter().find(|(_, value, least, most)| value < least || value > most) {
        Some((name, _, least, most)) => Err(format!("{name} must be from {least} to {most}")),
        None => Ok(()),
    }
}

/// Lists alternatives: "a, b or c".
#[must_use]
pub fn one_of(names: &[&str]) -> String {
    match names {
        [] => String::new(),
        [one] => (*one).to_owned(),
        [first @ .., last] => format!("{} or {last}", first.join(", ")),
    }
}

/// The known key that is most similar to the unknown one. Relies on serde's wording: "unknown field
/// `a`, expected one of `b`, `c`".
fn nearest(message: &str) -> Option<&str> {
    let mut names = message.split('`').skip(1).step_by(2);
    let unknown = names.next().filter(|_| message.starts_with("unknown "))?;
    let similarity = |name: &str| strsim::jaro_winkler(unknown, name);
    let best = names.max_by(|a, b| similarity(a).total_cmp(&similarity(b)))?;
    (similarity(best) > 0.7).then_some(best)
}

#[cfg(test)]
mod tests {
    use serde::Deserialize;

    use super::*;

    #[derive(Debug, Deserialize)]
    #[serde(deny_unknown_fields, rename_all = "kebab-case")]
    struct Sample {
        #[serde(rename = "target-file-bytes")]
        _bytes: u64,
        #[serde(default, rename = "delay-ms")]
        _delay: u64,
    }

    #[test]
    fn the_error_for_an_unknown_key_suggests_the_closest_one() {
        let table = toml::toml! { targetfile-bytes = 3 };
        let error = parse::<Sample>("[[sink]] \"lake\"", table).unwrap_err().to_string();
        assert!(error.contains("`targetfile-bytes`"), "{error}");
        assert!(error.contains("did you mean `target-file-bytes`?"), "{error}");
    }

    #[test]
    fn no_key_is_suggested_if_none_is_similar() {
        let table = toml::toml! { zzz = 3 };
        let error = parse::<Sample>("[source]", table).unwrap_err().to_string();
        assert!(!error.contains("did you mean"), "{error}");
    }
}
