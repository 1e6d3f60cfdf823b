//! Why a request failed, and what to do about it.
//!
//! The server's messages are never passed on: they quote commands, and so keys.

use mongodb::error::ErrorKind as Kind;

use crate::bson::Malformed;
use crate::error::{Error, ErrorKind};

/// Codes of the server's errors.
pub(super) const UNAUTHORIZED: i32 = 13;
pub(super) const TOO_LARGE: i32 = 10334;
const NO_REPLICA_SET: i32 = 40573;
/// `CappedPositionLost` and `ChangeStreamHistoryLost`.
pub(super) const HISTORY_LOST: [i32; 2] = [136, 286];
/// `ChangeStreamFatalError`: the stream does not have the event of a token.
pub(super) const EVENT_MISSING: i32 = 280;
/// That, `InvalidResumeToken`, and tokens that do not parse.
pub(super) const TOKEN_REFUSED: [i32; 5] = [EVENT_MISSING, 260, 40647, 50795, 50811];
/// A value, field, stage or command that the server does not know, or that Atlas (8000) or DocumentDB
/// (303) do not offer.
pub(super) const UNSUPPORTED: [i32; 10] = [2, 9, 59, 115, 224, 238, 303, 8000, 40324, 40415];

/// A request that has failed.
#[derive(Debug)]
pub(super) struct Failure {
    /// If the server has refused it.
    pub(super) code: Option<i32>,
    error: Error,
}

impl Failure {
    /// `action` completes "cannot ...".
    pub(super) fn new(action: &str, error: &mongodb::error::Error) -> Self {
        let (code, (kind, why)) = match &*error.kind {
            Kind::Command(refusal) => {
                (Some(refusal.code), refused(refusal.code, &refusal.code_name))
            }
            other => (None, not_sent(other)),
        };
        Self { code, error: Error::new(kind, format!("cannot {action}: {why}")) }
    }

    pub(super) fn is_one_of(&self, codes: &[i32]) -> bool {
        self.code.is_some_and(|code| codes.contains(&code))
    }

    /// Whether another try of the same would be refused, too.
    pub(super) fn is_denial(&self) -> bool {
        self.code == Some(UNAUTHORIZED) || self.is_one_of(&UNSUPPORTED)
    }
}

impl From<Failure> for Error {
    fn from(failure: Failure) -> Self {
        failure.error
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        Self { code: None, error }
    }
}

impl From<Malformed> for Failure {
    fn from(malformed: Malformed) -> Self {
        Error::from(malformed).into()
    }
}

fn refused(code: i32, name: &str) -> (ErrorKind, String) {
    let (kind, remedy) = match code {
        // Also if the user has expired, so it is tried again with what the references say then.
        UNAUTHORIZED => (
            ErrorKind::Unavailable,
            "; log in as a user with the role read on the database, or readAnyDatabase for a whole \
             deployment",
        ),
        NO_REPLICA_SET => (
            ErrorKind::Config,
            "; change streams need a replica set, if only of one member: start mongod with \
             --replSet NAME, then run rs.initiate()",
        ),
        TOO_LARGE => (
            ErrorKind::Config,
            "; an event has more than 16 MiB: upgrade to MongoDB 6.0.9 or later, or skip it with \
             `tidegate position set`, to now and with --resnapshot",
        ),
        _ if HISTORY_LOST.contains(&code) || TOKEN_REFUSED.contains(&code) => {
            (ErrorKind::Gone, "; keep the oplog for longer, with replSetResizeOplog")
        }
        _ if UNSUPPORTED.contains(&code) => {
            (ErrorKind::Config, "; the server must offer what MongoDB 5.0 does")
        }
        _ => (ErrorKind::Unavailable, ""),
    };
    (kind, format!("MongoDB answers with error {code} ({name}){remedy}"))
}

fn not_sent(error: &Kind) -> (ErrorKind, String) {
    let text = by_server(&error.to_string()).unwrap_or_else(|| error.to_string());
    let (kind, remedy) = match error {
        Kind::Authentication { .. } => (
            ErrorKind::Unavailable,
            "check user, password and authSource. A password with % in it is safest in `password`",
        ),
        Kind::InvalidArgument { .. } | Kind::InvalidTlsConfig { .. } => {
            (ErrorKind::Config, "correct `url`")
        }
        Kind::IncompatibleServer { .. } => (ErrorKind::Config, "upgrade to MongoDB 5.0 or later"),
        _ if text.contains("UnknownIssuer") => {
            (ErrorKind::Unavailable, "set ca-file to the certificate of the server's authority")
        }
        Kind::ServerSelection { .. } | Kind::DnsResolve { .. } => (
            ErrorKind::Unavailable,
            "check the hosts in `url`, and whether they need tls=true or a certificate-file. If the \
             members' own names cannot be reached from here, add directConnection=true",
        ),
        _ => return (ErrorKind::Unavailable, text),
    };
    (kind, format!("{}; {remedy}", text.trim_end_matches('.')))
}

/// Of the driver's dump of a topology, only what has failed at each server; `None` if nothing has.
fn by_server(dump: &str) -> Option<String> {
    let failed = dump.split("{ Address: ").skip(1).filter_map(|server| {
        let (address, rest) = server.split_once(',')?;
        let (cause, _) = rest.split_once("Error: Kind: ")?.1.split_once(", labels: ")?;
        Some(format!("{address}: {cause}"))
    });
    Some(Vec::from_iter(failed).join(", ")).filter(|all| !all.is_empty())
}
