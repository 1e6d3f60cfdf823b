//! `${env:NAME}` and `${file:PATH}`: references to secrets that are stored elsewhere.

use tidegate_transport::read_secret;

use crate::error::{Error, ErrorKind, Result};

/// Replaces `${env:NAME}` and `${file:PATH}` in `text` by what they refer to.
///
/// Call it on the node that uses the value, at the time of use. Never store, log or send the
/// result. `${file:}` drops a byte-order mark, and one line end at the end.
pub fn resolve(text: &str) -> Result<String> {
    let mut out = String::with_capacity(text.len());
    let mut rest = text;
    while let Some((before, after)) = rest.split_once("${") {
        out.push_str(before);
        let (reference, tail) = after
            .split_once('}')
            .ok_or_else(|| Error::new(ErrorKind::Config, "a `${` is not closed by a `}`"))?;
        out.push_str(&look_up(reference)?);
        rest = tail;
    }
    out.push_str(rest);
    Ok(out)
}

/// Whether the text is exactly one reference.
#[must_use]
pub fn is_reference(text: &str) -> bool {
    let inside = text.strip_prefix("${").and_then(|rest| rest.strip_suffix('}'));
    inside.is_some_and(|inside| !inside.contains(['{', '}', '$']))
}

fn look_up(reference: &str) -> Result<String> {
    let refuse = |why: String| Error::new(ErrorKind::Config, why);
    match reference.split_once(':') {
        Some(("env", name)) => environment(name).ok_or_else(|| {
            refuse(format!(
                "environment variable {name} is not set for this node; set it and restart"
            ))
        }),
        Some(("file", path)) => read_secret(path.as_ref())
            .map_err(|error| refuse(format!("read the file {path} on this node")).because(error)),
        _ => Err(refuse(format!(
            "`${{{reference}}}` is neither `${{env:NAME}}` nor `${{file:PATH}}`"
        ))),
    }
}

#[expect(clippy::disallowed_methods, reason = "config is where the environment is read")]
fn environment(name: &str) -> Option<String> {
    std::env::var(name).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn references_are_replaced_and_other_text_is_kept() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), "s3cret\n").unwrap();
        let text = format!("user:${{file:{}}}@host", file.path().display());
        assert_eq!(resolve(&text).unwrap(), "user:s3cret@host");
        assert_eq!(resolve("plain $5").unwrap(), "plain $5");
    }

    #[test]
    fn a_missing_reference_is_named() {
        let error = resolve("${env:TIDEGATE_NO_SUCH}").unwrap_err().to_string();
        assert!(error.contains("TIDEGATE_NO_SUCH"), "{error}");
        assert!(resolve("${vault:x}").is_err());
        assert!(resolve("${env:X").is_err());
    }
}
