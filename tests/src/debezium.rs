//! Debezium's connector for MongoDB, and the driver below it, to compare with.

use std::fs::File;
use std::path::Path;
use std::process::Stdio;

use tokio::process::{Child, Command};

use crate::Outcome;

/// Where the install script puts it, below the home folder.
const JARS: &str = ".cache/tidegate/servers/debezium=3.6.1.Final/*";

/// Starts it for the database `shop`, with further `properties` as `KEY=VALUE`. It writes a line with
/// topic, key and value, with tabs between them, to `file` for each record, until the result is dropped.
///
/// # Errors
///
/// If Java is missing.
pub fn start(url: &str, properties: &[&str], file: &Path) -> Outcome<Child> {
    let mut java = java("Debezium", file)?;
    java.args(["capture.scope=database", "capture.target=shop", "database.include.list=shop"]);
    Ok(java.arg(format!("mongodb.connection.string={url}")).args(properties).spawn()?)
}

/// Like [`start`], with the driver alone. It writes an empty line, and then one for each event.
///
/// # Errors
///
/// If Java is missing.
pub fn start_driver(url: &str, file: &Path) -> Outcome<Child> {
    Ok(java("Reader", file)?.arg(url).spawn()?)
}

fn java(class: &str, output: &Path) -> Outcome<Command> {
    let mut java = Command::new("java");
    java.args(["-Xmx1g", "-XX:+UseParallelGC", "-Dorg.slf4j.simpleLogger.defaultLogLevel=error"]);
    java.arg("-cp").arg(std::env::home_dir().unwrap_or_default().join(JARS));
    java.arg(format!("{}/peers/{class}.java", env!("CARGO_MANIFEST_DIR")));
    java.stdin(Stdio::null()).stdout(File::create(output)?).kill_on_drop(true);
    Ok(java)
}
