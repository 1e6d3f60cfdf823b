//! Secrets that an export file contains itself, in place of references.

use tidegate_proto::v1::{Check, Export, Rewind};
use tonic::Request;

use crate::access::Caller;

/// Settings with these words in their names have secret values.
const SECRETS: [&str; 4] = ["password", "secret", "token", "access-key"];
const HIDDEN: &str = "***";

/// Exports as the caller may see them: who may not change them does not see secrets.
pub(super) fn exports_for<T>(request: &Request<T>, exports: Vec<Export>) -> Vec<Export> {
    if request.extensions().get().is_none_or(Caller::is_operator) {
        return exports;
    }
    let redact = |export: Export| {
        let rewind = export.rewind.map(Rewind::without_keys);
        Export { spec: without_secrets(&export.spec), rewind, ..export }
    };
    exports.into_iter().map(redact).collect()
}

/// A warning if `spec` contains secrets. It passes: released versions have accepted such files.
pub(super) fn check(spec: &str) -> Option<Check> {
    secrets_of(spec).filter(|secrets| !secrets.is_empty())?;
    let detail = "warning: the file contains a secret, which every node stores and operators can see; \
                  write ${env:NAME} or ${file:PATH} in its place";
    Some(Check {
        name: "secrets".to_owned(),
        passed: true,
        detail: detail.to_owned(),
        ..Check::default()
    })
}

/// What is secret in the value of a setting: all of it, or the password in a URL. References such as
/// `${env:NAME}` are not.
pub(super) fn secret_in<'a>(key: &str, value: &'a str) -> Option<&'a str> {
    let secret = match SECRETS.iter().any(|word| key.contains(word)) {
        true => value,
        false => {
            let (start, end) = login(value)?;
            value[start..end].split_once(':')?.1
        }
    };
    (!secret.contains("${")).then_some(secret)
}

/// Where the login in a URL starts and ends, if it has one.
pub(super) fn login(url: &str) -> Option<(usize, usize)> {
    let start = url.find("://")? + 3;
    let end = url[start..].find(['/', '?']).map_or(url.len(), |end| start + end);
    Some((start, start + url[start..end].rfind('@')?))
}

/// `spec` with `***` for each secret.
fn without_secrets(spec: &str) -> String {
    let Some(secrets) = secrets_of(spec) else { return spec.to_owned() };
    let mut text = spec.to_owned();
    for secret in secrets {
        text = text.replace(&secret, HIDDEN);
    }
    // One that was written with escapes is not found as text.
    match secrets_of(&text) {
        Some(left) if left.iter().all(|secret| secret == HIDDEN) => text,
        _ => format!("# {HIDDEN}: it contains secrets\n"),
    }
}

/// The longest first: it may contain another. `None` if `spec` is not TOML.
fn secrets_of(spec: &str) -> Option<Vec<String>> {
    let mut found = Vec::new();
    collect(&toml::Value::Table(toml::from_str(spec).ok()?), &mut found);
    found.sort_by_key(|secret| std::cmp::Reverse(secret.len()));
    Some(found)
}

fn collect(value: &toml::Value, found: &mut Vec<String>) {
    if let Some(list) = value.as_array() {
        list.iter().for_each(|value| collect(value, found));
    }
    for (key, value) in value.as_table().into_iter().flatten() {
        match value.as_str() {
            Some(text) => {
                let secret = secret_in(key, text).filter(|secret| !secret.is_empty());
                found.extend(secret.map(str::to_owned));
            }
            None => collect(value, found),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secrets_are_hidden_and_references_are_not() {
        let spec = "name = \"a\" # mine\n[source]\npassword = \"hush\"\nuser = \"u\"\n\
                    [[sink]]\nsecret-key = \"${env:KEY}\"\n[[sink]]\naccess-key = 'hush2'\n";
        let hidden = without_secrets(spec);
        assert_eq!(hidden, spec.replace("hush2", "***").replace("hush", "***"));
        assert!(hidden.contains("${env:KEY}") && hidden.contains("# mine"));
        assert!(check(spec).is_some() && check("password = \"${env:A}\"").is_none());
        let with_login = "[source]\nendpoint = \"redis://u:hush@host\"\n";
        assert_eq!(without_secrets(with_login), with_login.replace("hush", "***"));
        let escaped = "[source]\npassword = \"h\\u0075sh\"\n";
        assert!(!without_secrets(escaped).contains("sh\""));
        assert_eq!(without_secrets("not TOML"), "not TOML");
    }
}
