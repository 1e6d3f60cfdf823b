//! The settings of a PostgreSQL sink in an export file.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::names;
use crate::error::{Error, ErrorKind, Result};
use crate::kit::tls::TlsSettings;
use crate::kit::{Secret, check_bounds, is_reference, resolve};
use crate::sinks::ExtendedJson;

/// What errors call the settings.
pub(super) const SECTION: &str = "[[sink]] of kind \"postgres\"";
/// The most columns that always fit a row, if some are inferred: a value of up to 24 bytes stays in
/// the row, which has room for about 7800 bytes.
const COLUMNS_MAX: usize = 320;
/// The meaning of `columns-inferred = true`.
const INFERRED_DEFAULT: u16 = 100;

/// Keys of a `[[sink]]` of kind `postgres`. Either `url`, or `host` and its companions.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub struct PostgresConfig {
    /// `postgres://USER:PASSWORD@HOST:PORT/DATABASE`. The password must be, or be part of,
    /// `${env:NAME}` or `${file:PATH}`.
    url: Option<Secret>,
    /// One or more names or addresses, separated by commas, in order of preference.
    host: Option<String>,
    /// Default 5432.
    port: Option<u16>,
    /// The role that writes.
    user: Option<String>,
    /// `${env:NAME}` or `${file:PATH}`, nothing else.
    password: Option<Secret>,
    /// The database.
    database: Option<String>,
    /// The schema of all tables. Created if missing. Default `public`.
    #[serde(default = "schema")]
    pub(super) schema: String,
    /// The name of a table; may contain `{export}`, `{shard}`, `{collection}`. Default
    /// `{collection}`.
    #[serde(default = "table")]
    pub(super) table: String,
    /// How changes are written. Default `upsert`.
    #[serde(default)]
    pub(super) mode: Mode,
    /// Documents from MongoDB as its extended JSON. Default: as Tidegate's JSON.
    pub(super) extended_json: Option<ExtendedJson>,
    /// Adds the column `tidegate_details`. Default `false`.
    #[serde(default)]
    pub(super) details: bool,
    /// Parts of documents that get columns of their own.
    #[serde(default)]
    pub(super) columns: Vec<Column>,
    /// The most top-level fields per table that get columns without being declared: a number, or
    /// `true` for 100; up to 320 including declared ones. Default `false`.
    #[serde(default)]
    columns_inferred: Inferred,
    /// Size of captured changes in bytes that are committed together. Default 8 MiB; 64 KiB to 256
    /// MiB.
    #[serde(default = "batch_bytes")]
    pub(super) batch_bytes: u64,
    /// Number of changes that are committed together. Default 100,000; 1 to 1,000,000.
    #[serde(default = "batch_changes")]
    pub(super) batch_changes: u64,
    /// Longest time in milliseconds that changes wait for more. Default 1,000.
    #[serde(default = "delay_ms")]
    pub(super) delay_ms: u64,
    /// Default 10,000.
    #[serde(default = "connect_timeout_ms")]
    connect_timeout_ms: u64,
    /// Longest time in milliseconds for one statement. Default 60,000.
    #[serde(default = "statement_timeout_ms")]
    pub(super) statement_timeout_ms: u64,
    /// Whether to encrypt the connection and verify the server's certificate. Default true.
    #[serde(default = "tls")]
    pub(super) tls: bool,
    /// PEM file of trusted authorities. Default: those of this machine.
    ca_file: Option<String>,
    /// File with the client's certificate, with which a role can log in.
    certificate_file: Option<String>,
    /// File with the private key of that certificate.
    key_file: Option<String>,
    /// The name that the server's certificate must have. Default: the host.
    server_name: Option<String>,
}

/// How changes are written.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Mode {
    /// One row per key, with its current document.
    #[default]
    Upsert,
    /// One row per change.
    Append,
}

/// A part of documents with a column of its own.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub(super) struct Column {
    /// The column's name.
    pub(super) name: String,
    /// The value's path in a document. Default: the field with the column's name.
    path: Option<Path>,
    /// The column's type.
    #[serde(rename = "type")]
    pub(super) kind: ColumnType,
}

/// Whether columns are inferred, or how many at most.
#[derive(Clone, Copy, Debug, Deserialize)]
#[serde(untagged)]
enum Inferred {
    Switch(bool),
    Limit(u16),
}

impl Default for Inferred {
    fn default() -> Self {
        Self::Switch(false)
    }
}

/// A path in a document: field names separated by dots, or as a list.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(untagged)]
enum Path {
    Dotted(String),
    List(Vec<String>),
}

/// The types a column can have.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum ColumnType {
    Text,
    Boolean,
    Integer,
    Bigint,
    Double,
    Numeric,
    Timestamptz,
    Jsonb,
    Bytea,
}

impl ColumnType {
    pub(super) const ALL: [Self; 9] = [
        Self::Text,
        Self::Boolean,
        Self::Integer,
        Self::Bigint,
        Self::Double,
        Self::Numeric,
        Self::Timestamptz,
        Self::Jsonb,
        Self::Bytea,
    ];

    /// The name of the type as PostgreSQL prints it.
    pub(super) fn sql(self) -> &'static str {
        match self {
            Self::Text => "text",
            Self::Boolean => "boolean",
            Self::Integer => "integer",
            Self::Bigint => "bigint",
            Self::Double => "double precision",
            Self::Numeric => "numeric",
            Self::Timestamptz => "timestamp with time zone",
            Self::Jsonb => "jsonb",
            Self::Bytea => "bytea",
        }
    }
}

impl Column {
    /// The column of a top-level field.
    pub(super) fn inferred(name: String, field: &str, kind: ColumnType) -> Self {
        Self { name, path: Some(Path::List(vec![field.to_owned()])), kind }
    }

    /// The names of the fields that lead to the value.
    pub(super) fn path(&self) -> Vec<&str> {
        match &self.path {
            None => vec![&self.name],
            Some(Path::Dotted(path)) => path.split('.').collect(),
            Some(Path::List(names)) => names.iter().map(String::as_str).collect(),
        }
    }
}

impl PostgresConfig {
    /// Checks the settings, without contacting any other system.
    pub(super) fn validate(&self) -> Result<()> {
        match (&self.url, &self.host) {
            (Some(_), Some(_)) => return Err(refuse("set `url` or `host`, not both")),
            (None, None) => return Err(refuse("set `url`, or `host`, `user` and `database`")),
            (Some(url), None) => self.validate_url(&url.0)?,
            (None, Some(_)) if self.user.is_none() || self.database.is_none() => {
                return Err(refuse("set `user` and `database` with `host`"));
            }
            (None, Some(_)) => {}
        }
        if self.password.as_ref().is_some_and(|password| !is_reference(&password.0)) {
            return Err(refuse("write the password as ${env:NAME} or ${file:PATH}"));
        }
        if self.schema.is_empty() || self.schema.len() > names::NAME_BYTES_MAX {
            return Err(refuse("the name of a schema must have 1 to 63 bytes"));
        }
        if self.schema.contains('\0') || self.table.contains('\0') {
            return Err(refuse("names must not contain U+0000"));
        }
        let bounds = [
            ("batch-bytes", self.batch_bytes, 64 << 10, 256 << 20),
            ("batch-changes", self.batch_changes, 1, 1_000_000),
            ("delay-ms", self.delay_ms, 1, 3_600_000),
            ("connect-timeout-ms", self.connect_timeout_ms, 100, 600_000),
            ("statement-timeout-ms", self.statement_timeout_ms, 1_000, 3_600_000),
        ];
        check_bounds(&bounds).map_err(|why| refuse(&why))?;
        // An unused `ca-file` has always been accepted.
        let ca_file = self.ca_file.as_deref().filter(|_| self.tls);
        let needed = (!self.tls).then_some("tls = true");
        TlsSettings { ca_file, ..self.encryption() }.check(SECTION, needed)?;
        let inferred = self.columns_inferred();
        if inferred > 0 && inferred + self.columns.len() > COLUMNS_MAX {
            let why = format!(
                "columns-inferred must be true, false or a number; with declared columns, at most \
                 {COLUMNS_MAX} fit a row"
            );
            return Err(refuse(&why));
        }
        self.validate_table()?;
        self.validate_columns()
    }

    fn validate_url(&self, url: &str) -> Result<()> {
        let others = [self.user.is_some(), self.password.is_some(), self.database.is_some()];
        if others.contains(&true) || self.port.is_some() {
            return Err(refuse(
                "set port, user, password and database with `host`, not with `url`",
            ));
        }
        // The text outside references must not contain a secret.
        let mut plain = String::new();
        let mut rest = url;
        while let Some((before, after)) = rest.split_once("${") {
            plain.push_str(before);
            rest = after.split_once('}').map_or("", |(_, tail)| tail);
        }
        plain.push_str(rest);
        let parsed = plain.parse::<tokio_postgres::Config>();
        let password = parsed.as_ref().ok().and_then(tokio_postgres::Config::get_password);
        if password.is_some_and(|password| !password.is_empty()) {
            let why = "a password in `url` must be a reference; write it as ${env:NAME}";
            return Err(refuse(why));
        }
        if parsed.is_err() && plain == url {
            return Err(refuse("`url` must be postgres://USER@HOST:PORT/DATABASE"));
        }
        Ok(())
    }

    fn validate_table(&self) -> Result<()> {
        let words = names::words(&self.table);
        let words = words.ok_or_else(|| {
            refuse("`table` may only contain {export}, {shard} and {collection} in braces")
        })?;
        if self.mode == Mode::Upsert && !words.contains(&"collection") {
            return Err(refuse(
                "`table` must contain {collection}: two collections may have equal keys",
            ));
        }
        Ok(())
    }

    fn validate_columns(&self) -> Result<()> {
        for (index, Column { name, .. }) in self.columns.iter().enumerate() {
            let wrong = |why: &str| Err(refuse(&format!("column \"{name}\" {why}")));
            if name.is_empty() || name.len() > names::NAME_BYTES_MAX || name.contains('\0') {
                return wrong("needs a name of 1 to 63 bytes");
            }
            if names::RESERVED.contains(&name.as_str()) || name.starts_with(names::OWN) {
                return wrong("is created by Tidegate itself; choose another name");
            }
            if names::SYSTEM.contains(&name.as_str()) {
                return wrong("is a system column of PostgreSQL; choose another name");
            }
            if self.columns[..index].iter().any(|column| column.name == *name) {
                return wrong("is declared twice");
            }
            if self.columns[index].path().contains(&"") {
                return wrong("has a path that contains an empty name");
            }
        }
        Ok(())
    }

    /// The parameters of the connection, with references resolved.
    pub(super) fn connection(&self) -> Result<tokio_postgres::Config> {
        match &self.url {
            // The parser's error is omitted, as it may quote the URL.
            Some(url) => resolve(&url.0)?.parse().map_err(|_| {
                refuse("`url` must resolve to postgres://USER:PASSWORD@HOST:PORT/DATABASE")
            }),
            None => self.parts(),
        }
    }

    fn parts(&self) -> Result<tokio_postgres::Config> {
        let mut connection = tokio_postgres::Config::new();
        for host in self.host.iter().flat_map(|hosts| hosts.split(',')) {
            connection.host(host.trim());
        }
        connection.port(self.port.unwrap_or(5432));
        if let Some(user) = &self.user {
            connection.user(user);
        }
        if let Some(database) = &self.database {
            connection.dbname(database);
        }
        if let Some(password) = &self.password {
            connection.password(resolve(&password.0)?);
        }
        Ok(connection)
    }

    pub(super) fn encryption(&self) -> TlsSettings<'_> {
        TlsSettings {
            ca_file: self.ca_file.as_deref(),
            certificate_file: self.certificate_file.as_deref(),
            key_file: self.key_file.as_deref(),
            server_name: self.server_name.as_deref(),
        }
    }

    /// The most inferred columns of a table.
    pub(super) fn columns_inferred(&self) -> usize {
        usize::from(match self.columns_inferred {
            Inferred::Switch(false) => 0,
            Inferred::Switch(true) => INFERRED_DEFAULT,
            Inferred::Limit(max) => max,
        })
    }

    pub(super) fn connect_timeout(&self) -> Duration {
        Duration::from_millis(self.connect_timeout_ms)
    }
}

pub(super) fn refuse(why: &str) -> Error {
    Error::new(ErrorKind::Config, format!("{SECTION}: {why}"))
}

fn schema() -> String {
    "public".to_owned()
}

fn table() -> String {
    "{collection}".to_owned()
}

fn batch_bytes() -> u64 {
    8 << 20
}

fn batch_changes() -> u64 {
    100_000
}

fn delay_ms() -> u64 {
    1_000
}

fn connect_timeout_ms() -> u64 {
    10_000
}

fn statement_timeout_ms() -> u64 {
    60_000
}

fn tls() -> bool {
    true
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kit::parse;

    fn read(text: &str) -> Result<PostgresConfig> {
        let config: PostgresConfig = parse("[[sink]]", toml::from_str(text).unwrap())?;
        config.validate()?;
        Ok(config)
    }

    #[test]
    fn a_database_is_configured_by_url_or_by_parts() {
        let by_parts = "host = \"a, b\"\nuser = \"u\"\ndatabase = \"d\"\n";
        let connection = read(by_parts).unwrap().connection().unwrap();
        assert_eq!((connection.get_hosts().len(), connection.get_ports()), (2, &[5432][..]));
        for wrong in ["", "host = \"a\"", "url = \"x\"\nhost = \"a\"", "url = \"nonsense\""] {
            assert!(read(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn a_password_must_be_a_reference_and_is_never_printed() {
        let parts = "host = \"h\"\nuser = \"u\"\ndatabase = \"d\"\npassword = ";
        assert!(read(&format!("{parts}\"${{env:PW}}\"")).is_ok());
        for wrong in ["hush", "${env:A}hush", "hush${env:A}", "${env:A}${env:B}"] {
            let error = read(&format!("{parts}\"{wrong}\"")).unwrap_err().to_string();
            assert!(error.contains("${env:NAME}") && !error.contains("hush"), "{error}");
        }
        for right in ["${env:DB}", "postgres://u:${env:PW}@h/d", "postgres://u@h/d"] {
            let config = read(&format!("url = \"{right}\"")).unwrap();
            assert!(!format!("{config:?}").contains("postgres://"), "{config:?}");
        }
        for wrong in ["postgres://u:hush@h/d", "postgres://u:hush@${env:HOST}/d"] {
            let error = read(&format!("url = \"{wrong}\"")).unwrap_err().to_string();
            assert!(!error.contains("hush"), "{error}");
        }
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), "host=hush nonsense=hush").unwrap();
        let config = read(&format!("url = \"${{file:{}}}\"", file.path().display())).unwrap();
        let error = config.connection().unwrap_err().to_string();
        assert!(!error.contains("hush"), "{error}");
    }

    #[test]
    fn a_client_certificate_needs_its_key_and_an_encrypted_connection() {
        let with = |rest: &str| read(&format!("url = \"postgres://u@h/d\"\n{rest}"));
        let both = "certificate-file = \"a\"\nkey-file = \"b\"\n";
        assert!(with(&format!("{both}server-name = \"db.example\"")).is_ok());
        assert!(with("tls = false\nca-file = \"a\"").is_ok(), "released versions accept it");
        for (wrong, advice) in [
            ("certificate-file = \"a\"".to_owned(), "key-file is missing"),
            ("key-file = \"b\"".to_owned(), "certificate-file is missing"),
            ("server-name = \"not a name\"".to_owned(), "server-name must be"),
            (format!("{both}tls = false"), "certificate-file needs tls = true"),
        ] {
            let error = with(&wrong).unwrap_err().to_string();
            assert!(error.starts_with(SECTION) && error.contains(advice), "{error}");
        }
    }

    #[test]
    fn invalid_columns_and_tables_are_refused() {
        let with = |rest: &str| read(&format!("url = \"postgres://u@h/d\"\n{rest}"));
        let column = |name: &str, kind: &str| {
            with(&format!("columns = [{{ name = \"{name}\", type = \"{kind}\" }}]"))
        };
        assert!(column("total", "numeric").is_ok());
        for name in ["", "key", "document", "tidegate_x", "ctid", &"x".repeat(64)] {
            assert!(column(name, "text").is_err(), "{name}");
        }
        assert!(column("total", "money").is_err());
        let twice = "{ name = \"a\", type = \"text\" }";
        assert!(with(&format!("columns = [{twice}, {twice}]")).is_err());
        assert!(with("table = \"all\"").is_err(), "two collections may have equal keys");
        assert!(with("table = \"all\"\nmode = \"append\"").is_ok());
        assert!(with("table = \"{colection}\"").is_err());
        for (setting, max) in [("true", Some(100)), ("false", Some(0)), ("320", Some(320))]
            .into_iter()
            .chain([("321", None), ("-1", None), ("\"all\"", None)])
        {
            let config = with(&format!("columns-inferred = {setting}"));
            assert_eq!(config.ok().map(|config| config.columns_inferred()), max, "{setting}");
        }
        let declared = "columns = [{ name = \"a\", type = \"text\" }]\ncolumns-inferred = ";
        assert!(
            with(&format!("{declared}319")).is_ok() && with(&format!("{declared}320")).is_err()
        );
        assert!(with("batch-bytes = 1").is_err() && with("bach-bytes = 1").is_err());
        let config = with(
            "columns = [{ name = \"a\", type = \"text\", path = \"b.c\" }, \
             { name = \"d\", type = \"jsonb\", path = [\"e.f\"] }]",
        );
        let columns = config.unwrap().columns;
        assert_eq!((columns[0].path(), columns[1].path()), (vec!["b", "c"], vec!["e.f"]));
    }
}
