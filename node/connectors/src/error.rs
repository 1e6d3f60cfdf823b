//! Errors, classified by what the caller has to do about them.

use std::error::Error as StdError;
use std::fmt;

/// An error, with what was being done and why it failed.
///
/// Prints as `context: cause: its cause`. Never contains data from a row.
#[derive(Debug)]
pub struct Error {
    kind: ErrorKind,
    context: String,
    source: Option<Box<dyn StdError + Send + Sync>>,
    refusals: Vec<Refusal>,
}

/// A change that a sink refuses for good.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Refusal {
    /// Its place in the log.
    pub sequence: u64,
    /// The name of its collection.
    pub collection: String,
    /// See [`key_hash`](crate::sinks::key_hash).
    pub key_hash: [u8; 16],
    /// About its size.
    pub bytes: u64,
    /// Never contains data from a row.
    pub reason: String,
}

/// The crate's results.
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// What the caller has to do, not where the error occurred.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum ErrorKind {
    /// A peer or a system is down, slow or throttling, and nothing was done. Retry.
    Unavailable,
    /// The outcome is unknown. Read back, then retry.
    Unknown,
    /// This node no longer owns the shard. Stop; never retry.
    Fenced,
    /// The other side refused single records: park those that it names, or stop the sink.
    Rejected,
    /// The source no longer has the data. Record a gap, then follow the export's policy.
    Gone,
    /// The operator must change something. Stop the shard and report what.
    Config,
    /// Stored bytes do not decode. Stop the shard, or the node if they are its own.
    Corrupt,
}

/// What to do about a failure.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// Wait for [`crate::kit::backoff::Backoff`], then retry the same operation.
    Retry,
    /// Reopen, ask the other side how far it is, and continue from there.
    Reopen,
    /// Park the records that it names; if there are none, as [`Verdict::Fail`].
    Park,
    /// Record the loss.
    Gap,
    /// Stop: this node no longer owns the shard.
    Leave,
    /// Stop, and report the reason to the operator.
    Fail,
}

impl ErrorKind {
    /// The reaction to each kind of error, decided here only.
    #[must_use]
    pub fn verdict(self) -> Verdict {
        match self {
            Self::Unavailable => Verdict::Retry,
            Self::Unknown => Verdict::Reopen,
            Self::Rejected => Verdict::Park,
            Self::Gone => Verdict::Gap,
            Self::Fenced => Verdict::Leave,
            Self::Config | Self::Corrupt => Verdict::Fail,
        }
    }
}

impl Error {
    /// An error without a cause. `context` is lower case, names the failed operation, and says how
    /// to fix it unless that is obvious.
    pub fn new(kind: ErrorKind, context: impl Into<String>) -> Self {
        Self { kind, context: context.into(), source: None, refusals: Vec::new() }
    }

    /// Attaches the cause.
    #[must_use]
    pub fn because(mut self, cause: impl Into<Box<dyn StdError + Send + Sync>>) -> Self {
        self.source = Some(cause.into());
        self
    }

    /// Names the changes that an error of kind `Rejected` is about, so that they can be parked. They
    /// need not be all.
    #[must_use]
    pub fn refusing(self, refusals: Vec<Refusal>) -> Self {
        Self { refusals, ..self }
    }

    /// See [`Error::refusing`].
    #[must_use]
    pub fn refusals(&self) -> &[Refusal] {
        &self.refusals
    }

    /// Determines what the caller has to do.
    #[must_use]
    pub fn kind(&self) -> ErrorKind {
        self.kind
    }

    /// Shorthand for `self.kind().verdict()`.
    #[must_use]
    pub fn verdict(&self) -> Verdict {
        self.kind.verdict()
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.context)?;
        let mut cause: Option<&(dyn StdError + 'static)> =
            self.source.as_ref().map(|source| &**source as _);
        while let Some(error) = cause {
            write!(f, ": {error}")?;
            cause = error.source();
        }
        Ok(())
    }
}

impl StdError for Error {}

impl From<tidegate_transport::Error> for Error {
    fn from(error: tidegate_transport::Error) -> Self {
        Self::new(ErrorKind::Config, error.to_string())
    }
}

impl From<tidegate_proto::FrameError> for Error {
    fn from(error: tidegate_proto::FrameError) -> Self {
        Self::new(ErrorKind::Corrupt, error.to_string())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_error_prints_its_causes_in_order() {
        let root = std::io::Error::other("disk on fire");
        let error = Error::new(ErrorKind::Corrupt, "read the vote").because(root);
        assert_eq!(error.to_string(), "read the vote: disk on fire");
        assert_eq!(error.verdict(), Verdict::Fail);
    }
}
