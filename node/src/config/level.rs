//! Settings of export files that are newer than the first release.

/// Table, setting, and the first level that knows it: a node below that level would refuse
/// the whole file. See `tidegate_raft_store::LEVEL`.
const SINCE: [(&str, &str, u32); 15] = [
    ("sink", "documents", 4),
    ("source", "streams-endpoint", 4),
    ("retention", "behind-bytes", 4),
    ("source", "certificate-file", 5),
    ("source", "key-file", 5),
    ("source", "server-name", 5),
    ("sink", "certificate-file", 5),
    ("sink", "key-file", 5),
    ("sink", "server-name", 5),
    ("sink", "extended-json", 5),
    ("sink", "details", 5),
    ("sink", "registry", 6),
    ("sink", "windows-topic", 7),
    ("sink", "on-refused", 8),
    ("sink", "shadow-of", 10),
];
/// The same for settings that only these kinds of sources and sinks did not have from the start.
const SINCE_OF_KIND: [(&str, &str, &str, u32); 6] = [
    ("source", "mongodb", "kind", 5),
    ("source", "embedded", "ca-file", 5),
    ("source", "dynamodb", "ca-file", 5),
    ("sink", "lake", "ca-file", 5),
    ("sink", "kafka", "kind", 5),
    ("sink", "delta", "kind", 6),
];
/// The same for whole tables.
const SINCE_OF_TABLE: [(&str, u32); 5] =
    [("schema", 6), ("window", 7), ("transform", 8), ("dead-letters", 8), ("verify", 9)];

/// The lowest level whose nodes can read this export file; 0 if all can.
#[must_use]
pub fn level(text: &str) -> u32 {
    let file: toml::Table = toml::from_str(text).unwrap_or_default();
    let uses = |table: &str, kind: Option<&str>, setting: &str| {
        let tables = match file.get(table) {
            Some(toml::Value::Array(tables)) => tables.as_slice(),
            Some(table) => std::slice::from_ref(table),
            None => &[],
        };
        let is_kind = |it: &toml::Value| it.get("kind").and_then(toml::Value::as_str) == kind;
        tables.iter().any(|it| it.get(setting).is_some() && (kind.is_none() || is_kind(it)))
    };
    let all = SINCE.iter().filter(|(table, setting, _)| uses(table, None, setting));
    let all = all.map(|(_, _, level)| *level);
    let some = SINCE_OF_KIND.iter();
    let some = some.filter(|(table, kind, setting, _)| uses(table, Some(kind), setting));
    let tables = SINCE_OF_TABLE.iter().filter(|(table, _)| file.contains_key(*table));
    let on_break = file.get("schema").and_then(|it| it.get("on-break")?.as_str());
    let all =
        all.chain(tables.map(|(_, level)| *level)).chain((on_break == Some("park")).then_some(8));
    all.chain(some.map(|(_, _, _, level)| *level)).max().unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_needs_the_level_of_its_newest_setting() {
        let plain = "name = \"a\"\n[source]\nkind = \"embedded\"\n[[sink]]\nkind = \"lake\"\n";
        assert_eq!(level(plain), 0);
        assert_eq!(level(&format!("{plain}documents = \"json\"\n")), 4);
        assert_eq!(level(&format!("{plain}[retention]\nbehind-bytes = 5\n")), 4);
        assert_eq!(level(&format!("{plain}[retention]\nhours = 5\n")), 0);
        assert_eq!(level(&plain.replace("lake", "kafka")), 5);
        assert_eq!(level(&format!("{plain}details = true\n")), 5);
        assert_eq!(level(&format!("{plain}[schema]\n")), 6);
    }

    #[test]
    fn an_authority_is_new_only_for_kinds_that_had_none() {
        let level_of = |table: &str, kind: &str| {
            level(&format!("name = \"a\"\n{table}\nkind = \"{kind}\"\nca-file = \"b\"\n"))
        };
        assert_eq!((level_of("[source]", "redis"), level_of("[[sink]]", "postgres")), (0, 0));
        assert_eq!((level_of("[source]", "embedded"), level_of("[[sink]]", "lake")), (5, 5));
    }
}
