//! Reads a lake with a reader that shares no code with its writer.

use std::collections::BTreeMap;
use std::io::BufRead as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::Value;

use crate::Outcome;

/// Where the install script puts Python, below the home folder.
const PYTHON: &str = ".cache/tidegate/py/bin/python";

/// The latest document of each key of an export, by the key as JSON. Also checks the chain of
/// manifests and the files.
///
/// # Panics
///
/// If the lake does not match its manifests, or Python is missing.
#[must_use]
pub fn latest(root: &Path, export: &str) -> BTreeMap<String, Value> {
    let rows = latest_rows(root, export).into_iter();
    rows.map(|row| (row["key"].to_string(), row["document"].clone())).collect()
}

/// As [`latest`], as objects with `collection`, `key` and `document`.
#[must_use]
pub fn latest_rows(root: &Path, export: &str) -> Vec<Value> {
    let out = tempfile::NamedTempFile::new().expect("a temporary file can be created");
    let output = Command::new(python())
        .arg(concat!(env!("CARGO_MANIFEST_DIR"), "/readers/lake.py"))
        .args([root, Path::new(export)])
        .arg("--latest")
        .arg(out.path())
        .output()
        .expect("Python is installed; run deploy/install-deps.sh");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let text = std::fs::read_to_string(out.path()).expect("the reader's output can be read");
    text.lines().map(|line| line.parse().expect("the reader writes JSON lines")).collect()
}

/// The rows of a query over the view `lake` of an export, each as an array.
///
/// # Errors
///
/// If the lake does not match its manifests, or the query fails.
pub fn select(root: &Path, export: &str, sql: &str) -> Outcome<Vec<Value>> {
    let mut command = Command::new(python());
    command.arg(concat!(env!("CARGO_MANIFEST_DIR"), "/readers/lake.py"));
    let output = command.arg(root).args([export, "--select", sql]).output()?;
    if !output.status.success() {
        return Err(String::from_utf8_lossy(&output.stderr).into());
    }
    // The first line is the reader's report.
    let lines = output.stdout.lines().skip(1);
    lines.map(|line| Ok(serde_json::from_str(&line?)?)).collect()
}

/// The Python that the install script sets up.
#[must_use]
pub fn python() -> PathBuf {
    std::env::home_dir().unwrap_or_default().join(PYTHON)
}
