//! The settings that an export file changes, one by one, for operators to read.

use std::collections::BTreeSet;

use tidegate_connectors::sinks;
use tidegate_proto::v1::PlanStep;

use crate::api::admin::redact::{login, secret_in};

/// The verb of a step that gives a sink another target.
pub(super) const MOVE: &str = "move";
/// The most characters of a value to show.
const SHOWN_MAX: usize = 120;

/// What happens to a table that only one of two files has.
fn if_missing([before, after]: [Option<&toml::Table>; 2]) -> Option<&'static str> {
    before.is_none().then_some("add").or(after.is_none().then_some("remove"))
}

/// The settings that differ between two files. Sinks are matched by name.
pub(super) fn changes(before: &str, after: &str) -> Vec<PlanStep> {
    let (before, after) = (read(before), read(after));
    let mut steps = Vec::new();
    for table in names(&before, &after) {
        let tables = [&before, &after].map(|file| file.get(&table).and_then(toml::Value::as_table));
        if table != "sink" && tables.iter().any(Option::is_some) {
            let action = if_missing(tables).filter(|_| table == "window");
            steps.extend(action.map(|action| step(action, "windows".to_owned())));
            let [old, new] = tables.map(|it| it.cloned().unwrap_or_default());
            let texts = differences(&old, &new).into_iter().map(|(_, text)| text);
            steps.extend(texts.map(|text| step("change", format!("[{table}] {text}"))));
        }
    }
    for (name, kind, new) in sinks_of(&after) {
        let old = sinks_of(&before).into_iter().find(|(other, ..)| *other == name);
        // A sink that was added or changed its kind is reported as a whole.
        let Some((_, _, old)) = old.filter(|(_, was, _)| *was == kind) else { continue };
        steps.extend(sink_changes(&name, &kind, &old, &new));
    }
    steps
}

fn sink_changes(name: &str, kind: &str, old: &toml::Table, new: &toml::Table) -> Vec<PlanStep> {
    let places = sinks::location_settings(kind);
    let moves = |key: &str| {
        let place = |table: &toml::Table| table.get(key).map(|value| place(&plain(value)));
        places.contains(&key) && place(old) != place(new)
    };
    let steps = differences(old, new).into_iter().map(|(key, text)| match moves(&key) {
        true => step(
            MOVE,
            format!(
                "sink {name} ({kind}) to another place: {text}; what is missing there is \
                 delivered, and what is at the old place stays as it is"
            ),
        ),
        false => step("change", format!("sink {name} ({kind}): {text}")),
    });
    steps.collect()
}

pub(super) fn step(verb: &str, what: String) -> PlanStep {
    PlanStep { verb: verb.to_owned(), what }
}

fn read(text: &str) -> toml::Table {
    toml::from_str(text).unwrap_or_default()
}

/// Name, kind and settings of each sink.
fn sinks_of(file: &toml::Table) -> Vec<(String, String, toml::Table)> {
    let sinks = file.get("sink").and_then(toml::Value::as_array).into_iter().flatten();
    let sinks = sinks.filter_map(toml::Value::as_table).map(|table| {
        let text = |key: &str| table.get(key).and_then(toml::Value::as_str);
        let kind = text("kind").unwrap_or_default();
        let name = text("name").unwrap_or(kind);
        let mut settings = table.clone();
        settings.remove("name");
        settings.remove("kind");
        (name.to_owned(), kind.to_owned(), settings)
    });
    sinks.collect()
}

fn names(before: &toml::Table, after: &toml::Table) -> BTreeSet<String> {
    before.keys().chain(after.keys()).cloned().collect()
}

/// The settings that differ, each with its old and new value in words.
fn differences(before: &toml::Table, after: &toml::Table) -> Vec<(String, String)> {
    let differ = names(before, after).into_iter().filter(|key| before.get(key) != after.get(key));
    let differences = differ.map(|key| {
        let value = |table: &toml::Table| {
            table.get(&key).map_or("the default".to_owned(), |value| shown(&key, value))
        };
        let text = format!("{key} from {} to {}", value(before), value(after));
        (key, text)
    });
    differences.collect()
}

/// A value without secrets. References to secrets are shown.
fn shown(key: &str, value: &toml::Value) -> String {
    let text = value.to_string();
    let text = match secret_in(key, &text) {
        Some(secret) if secret == text => return "a value that is not shown".to_owned(),
        Some(secret) => text.replace(&format!(":{secret}@"), ":***@"),
        None => text,
    };
    match text.char_indices().nth(SHOWN_MAX) {
        Some((end, _)) => format!("{}...", &text[..end]),
        None => text,
    }
}

fn plain(value: &toml::Value) -> String {
    value.as_str().map_or_else(|| value.to_string(), str::to_owned)
}

/// The URL without its login, which does not change the target.
fn place(url: &str) -> String {
    login(url).map_or_else(
        || url.to_owned(),
        |(start, end)| format!("{}{}", &url[..start], &url[end + 1..]),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn described(before: &str, after: &str) -> Vec<String> {
        let steps = changes(before, after).into_iter();
        steps.map(|step| format!("{} {}", step.verb, step.what)).collect()
    }

    const FILE: &str = "name = \"a\"\n[source]\nkind = \"embedded\"\nendpoint = \"http://one\"\n\
                        [[sink]]\nname = \"first\"\nkind = \"jsonl\"\npath = \"/a\"\n";

    #[test]
    fn each_changed_value_is_shown_with_the_old_one() {
        let after = FILE.replace("http://one", "http://two") + "[snapshot]\nsweep = true\n";
        assert_eq!(
            described(FILE, &after),
            [
                "change [snapshot] sweep from the default to true",
                "change [source] endpoint from \"http://one\" to \"http://two\"",
            ]
        );
        assert!(described(FILE, &format!("# a comment\n{FILE}")).is_empty());
        let moved = described(FILE, &FILE.replace("/a", "/b"));
        assert!(moved[0].starts_with("move sink first (jsonl) to another place: path from \"/a\""));
    }

    #[test]
    fn secrets_are_not_shown_and_another_login_is_not_another_target() {
        let sink = |url: &str| {
            format!("[[sink]]\nkind = \"postgres\"\nurl = \"{url}\"\npassword = \"{url}\"\n")
        };
        let steps = described(&sink("postgres://a:one@h/d"), &sink("postgres://b:${env:P}@h/d"));
        assert_eq!(
            steps,
            [
                "change sink postgres (postgres): password from a value that is not shown to \
                 \"postgres://b:${env:P}@h/d\"",
                "change sink postgres (postgres): url from \"postgres://a:***@h/d\" to \
                 \"postgres://b:${env:P}@h/d\"",
            ]
        );
        assert_eq!(place("postgres://a:b@h/d"), "postgres://h/d");
        assert_eq!(place("/a@b"), "/a@b");
    }
}
