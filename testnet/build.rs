//! Prepares release builds: embeds the Git commit so that reports can cite it, and selects linker options that make the
//! programs smaller. Other profiles omit both, which avoids a rebuild after every commit.

use std::path::PathBuf;
use std::process::Command;
use std::{env, fs};

/// The first needs glibc 2.36, and the second LLVM's linker. Together they save about 4 MB of `starling`.
const COMPACT_LINKING: [&str; 3] = ["-Wl,-z,pack-relative-relocs", "-Wl,--icf=all", "-Wl,-O2"];

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    if env::var("PROFILE").is_ok_and(|profile| profile != "release") {
        return;
    }
    embed_commit();
    for option in COMPACT_LINKING {
        if links_and_runs(option) == Some(true) {
            println!("cargo::rustc-link-arg-bins={option}");
        }
    }
}

/// Whether an empty program runs if it is linked with an option. `None` in a cross build, or if that cannot be tried.
fn links_and_runs(option: &str) -> Option<bool> {
    if env::var_os("HOST")? != env::var_os("TARGET")? {
        return None;
    }
    let program = PathBuf::from(env::var_os("OUT_DIR")?).join("empty");
    let source = program.with_extension("rs");
    fs::write(&source, "fn main() {}").ok()?;
    let mut rustc = Command::new(env::var_os("RUSTC")?);
    rustc.arg(&source).arg("-o").arg(&program);
    // The user's configuration may select another linker.
    if let Ok(linker) = env::var("RUSTC_LINKER") {
        rustc.arg(format!("-Clinker={linker}"));
    }
    let flags = env::var("CARGO_ENCODED_RUSTFLAGS").ok()?;
    rustc.args(flags.split_terminator('\x1f'));
    rustc.arg(format!("-Clink-arg={option}"));
    let succeeds = |command: &mut Command| Some(command.output().ok()?.status.success());
    Some(succeeds(&mut rustc)? && succeeds(&mut Command::new(program))?)
}

fn embed_commit() {
    let git = |args: &[&str]| {
        let output = Command::new("git").args(args).output().ok()?;
        let text = String::from_utf8(output.stdout).ok()?;
        output.status.success().then(|| text.trim().to_owned())
    };
    if let Some(log) = git(&["rev-parse", "--git-path", "logs/HEAD"]) {
        println!("cargo::rerun-if-changed={log}");
    }
    let Some(commit) = git(&["rev-parse", "--short=12", "HEAD"]) else {
        return;
    };
    let is_changed =
        git(&["status", "--porcelain", "--untracked-files=no"]).is_some_and(|it| !it.is_empty());
    let changed = if is_changed { ", modified" } else { "" };
    println!("cargo::rustc-env=STARLING_COMMIT={commit}{changed}");
}
