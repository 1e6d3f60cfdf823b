//! Prints results to standard output, and everything else to standard error.

use std::io::{IsTerminal as _, Write as _};

use serde::Serialize;

use crate::failure::{Failure, FailureKind, Result};

/// The format of results.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Format {
    /// For people; may change between versions
    Table,
    /// One document per command, for scripts; fields are only added, never changed
    Json,
}

/// Prints `document` as JSON, or as the text that `table` makes of it.
pub(crate) fn show<T: Serialize>(
    format: Format,
    document: &T,
    table: impl FnOnce(&T) -> String,
) -> Result<()> {
    match format {
        Format::Table => line(&table(document)),
        Format::Json => {
            let text = serde_json::to_string_pretty(document)
                .map_err(|error| Failure::failed(format!("cannot write JSON: {error}")))?;
            line(&text)
        }
    }
}

/// Writes `text` and a line end to standard output.
pub(crate) fn line(text: &str) -> Result<()> {
    lines([text.as_bytes()])
}

/// Writes lines to standard output and flushes it. No line is parted between two writes, so several
/// processes can append to one file.
pub(crate) fn lines<L: AsRef<[u8]>>(lines: impl IntoIterator<Item = L>) -> Result<()> {
    let (mut out, mut text) = (std::io::stdout().lock(), Vec::new());
    let write = || {
        for line in lines {
            text.extend_from_slice(line.as_ref());
            text.push(b'\n');
            if text.len() >= 64 << 10 {
                out.write_all(&text)?;
                text.clear();
            }
        }
        out.write_all(&text)?;
        out.flush()
    };
    write().map_err(|error| Failure::of_output(&error))
}

/// Writes a message to standard error.
pub(crate) fn note(text: &str) {
    // An error here cannot be reported anywhere.
    drop(writeln!(std::io::stderr(), "{text}"));
}

/// Says how far a command is, if somebody watches.
pub(crate) fn progress(text: &str, format: Format) {
    if format == Format::Table && std::io::stderr().is_terminal() {
        note(text);
    }
}

/// Reports why the command failed.
pub(crate) fn report(failure: &Failure) {
    if failure.kind() != FailureKind::Closed {
        note(&format!("tidegate: {failure}"));
    }
}

/// Asks for confirmation, unless `yes` is set. Fails if it cannot prompt; `Ok(false)`
/// means that the answer was no.
pub(crate) fn confirm(question: &str, yes: bool, format: Format) -> Result<bool> {
    confirm_by(question, yes, "--yes", format)
}

/// Like [`confirm`], for a flag other than `--yes`.
pub(crate) fn confirm_by(question: &str, yes: bool, flag: &str, format: Format) -> Result<bool> {
    if yes {
        return Ok(true);
    }
    if format == Format::Json || !std::io::stdin().is_terminal() {
        let why = format!("{question} Cannot prompt for an answer: add {flag} to confirm");
        return Err(Failure::usage(why));
    }
    let mut err = std::io::stderr();
    drop(write!(err, "{question} [y/N] "));
    drop(err.flush());
    let mut answer = String::new();
    std::io::stdin()
        .read_line(&mut answer)
        .map_err(|error| Failure::failed(format!("cannot read the answer: {error}")))?;
    Ok(matches!(answer.trim().to_ascii_lowercase().as_str(), "y" | "yes"))
}
