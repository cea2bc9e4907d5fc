//! Hashes the sources of `starling-runner`, so that a daemon recognises a copy from another build of the same version.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::path::Path;
use std::{fs, io};

const SOURCES: [&str; 7] = [
    "../../Cargo.lock",
    "../../gossip/spec/src",
    "../../gossip/types/src",
    "../content/src",
    "../exec/src",
    "../runner/src",
    "src/task_commands.rs",
];

fn hash(path: &Path, hasher: &mut DefaultHasher) -> io::Result<()> {
    if path.is_file() {
        fs::read(path)?.hash(hasher);
        return Ok(());
    }
    let entries = fs::read_dir(path)?.map(|entry| Ok(entry?.path()));
    let mut entries = entries.collect::<io::Result<Vec<_>>>()?;
    entries.sort();
    entries.iter().try_for_each(|entry| hash(entry, hasher))
}

fn main() -> io::Result<()> {
    let mut hasher = DefaultHasher::new();
    for source in SOURCES {
        println!("cargo::rerun-if-changed={source}");
        hash(Path::new(source), &mut hasher)?;
    }
    println!(
        "cargo::rustc-env=STARLING_RUNNER_SOURCES={:016x}",
        hasher.finish()
    );
    Ok(())
}
