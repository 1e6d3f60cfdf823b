//! Compiles the .proto files in Rust, so protoc need not be installed.

use std::error::Error;
use std::path::PathBuf;
use std::{env, fs};

use prost::Message as _;

const ROOT: &str = "proto";
/// Messages that are also written as JSON: in manifests, and by the command line.
const JSON: [&str; 6] =
    ["Counts", "Lineage", "Publication", "Window", "WindowEntry", "WindowShard"];

fn main() -> Result<(), Box<dyn Error>> {
    let mut files = Vec::new();
    for entry in fs::read_dir(format!("{ROOT}/tidegate/v1"))? {
        files.push(entry?.path());
    }
    files.sort();
    println!("cargo:rerun-if-changed={ROOT}");

    let descriptors = protox::compile(&files, [ROOT])?;
    let out = PathBuf::from(env::var_os("OUT_DIR").ok_or("cargo sets OUT_DIR")?);
    fs::write(out.join("tidegate.bin"), descriptors.encode_to_vec())?;
    // `Bytes` fields share the buffer that a message was decoded from.
    let with_json = JSON.iter().fold(tonic_prost_build::configure(), |builder, name| {
        let derived = "#[derive(serde::Serialize, serde::Deserialize)] #[serde(default)]";
        builder.type_attribute(format!(".tidegate.v1.{name}"), derived)
    });
    with_json
        .bytes(".")
        .btree_map(".")
        .boxed(".tidegate.v1.Change.details")
        .boxed(".tidegate.v1.Details.failure")
        .boxed(".tidegate.v1.Details.letter")
        .boxed(".tidegate.v1.Progress.cut")
        .boxed(".tidegate.v1.Progress.tally")
        .boxed(".tidegate.v1.Progress.rewind")
        .boxed(".tidegate.v1.ExportRestore.rows")
        .boxed(".tidegate.v1.RewindStart.rewind")
        .codec_path("crate::wire::ReservingCodec")
        .type_attribute(".tidegate.v1.ShardId", "#[derive(PartialOrd, Ord)]")
        .compile_fds(descriptors)?;
    Ok(())
}
