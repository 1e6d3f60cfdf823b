//! A wall clock for processes that a test starts.

use std::ffi::OsString;
use std::path::PathBuf;

use crate::Outcome;
use crate::faketime::library;

/// A test sets it by way of this file.
#[derive(Clone, Debug, Default)]
pub struct Clock(pub PathBuf);

impl Clock {
    /// From at most a second later, it is off by so many seconds.
    pub fn set(&self, seconds: i64) -> Outcome<()> {
        // Replaced atomically: a process may read it at any time.
        let new = self.0.with_extension("new");
        std::fs::write(&new, format!("{seconds:+}\n"))?;
        Ok(std::fs::rename(new, &self.0)?)
    }

    /// For a process that is to have it.
    pub fn environment(&self) -> Outcome<Vec<(String, OsString)>> {
        let flags = ["FAKETIME_DONT_FAKE_MONOTONIC", "FAKETIME_CACHE_DURATION"];
        let files =
            [("LD_PRELOAD", library()?.into()), ("FAKETIME_TIMESTAMP_FILE", self.0.clone().into())];
        let all = files.into_iter().chain(flags.map(|name| (name, "1".into())));
        Ok(all.map(|(name, value)| (name.to_owned(), value)).collect())
    }
}
