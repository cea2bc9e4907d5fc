//! The tools, data and ports that tests need from the machine, and the report of a test that lacks one.

use std::env;
use std::fs::File;
use std::io::{self, Write};
use std::net::{Ipv4Addr, TcpListener};
use std::ops::Range;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::path::{Path, PathBuf};
use std::process::Command;

/// If this variable is set, a test fails instead of being skipped.
const NO_SKIPS: &str = "STARLING_NO_SKIPS";
/// Names the file in which `.ci/test` collects the skipped tests.
const SKIP_LOG: &str = "STARLING_SKIP_LOG";
/// Ports that neither the kernel nor a daemon assigns by default.
const PORTS: Range<u16> = 12_000..20_000;

/// Reports that the calling test cannot run on this machine. Every test that returns early for that reason calls this.
///
/// # Panics
/// If `STARLING_NO_SKIPS` is set.
#[track_caller]
pub fn skipped(reason: &str) {
    assert!(
        env::var_os(NO_SKIPS).is_none(),
        "{NO_SKIPS} is set, but the test cannot run: {reason}"
    );
    let thread = std::thread::current();
    let test = env::var("NEXTEST_TEST_NAME").ok();
    let test = test
        .as_deref()
        .or_else(|| thread.name())
        .unwrap_or_default();
    let reason = reason.lines().next().unwrap_or_default();
    let reported = match env::var_os(SKIP_LOG) {
        Some(path) => File::options()
            .append(true)
            .open(path)
            .and_then(|mut log| log.write_all(format!("{reason}\t{test}\n").as_bytes())),
        // The test harness would hide the output of `eprintln!`.
        None => writeln!(io::stderr(), "SKIPPED {test}: {reason}"),
    };
    reported.expect("a skipped test can be reported");
}

/// Whether all these programs are on the `PATH`. If not, the test is [`skipped`].
#[track_caller]
pub fn has_programs(names: &[&str]) -> bool {
    let missing = names.iter().find(|name| find(name).is_none());
    if let Some(name) = missing {
        skipped(&format!("{name} is not installed"));
    }
    missing.is_none()
}

/// A busybox that runs without libraries, for images and guests. If there is none, the test is [`skipped`].
#[track_caller]
pub fn static_busybox() -> Option<PathBuf> {
    // With this variable, the loader of a dynamic program lists its libraries instead of running it.
    let is_static = |path: &PathBuf| {
        let ran = Command::new(path)
            .arg("true")
            .env("LD_TRACE_LOADED_OBJECTS", "1")
            .output();
        ran.is_ok_and(|ran| ran.status.success() && ran.stdout.is_empty())
    };
    let path = find("busybox").filter(is_static);
    if path.is_none() {
        skipped("busybox-static is not installed");
    }
    path
}

fn find(program: &str) -> Option<PathBuf> {
    env::split_paths(&env::var_os("PATH")?)
        .map(|dir| dir.join(program))
        .find(|path| path.is_file())
}

/// The path in an environment variable. If there is none, the test is [`skipped`].
#[track_caller]
pub fn path_from(variable: &str) -> Option<PathBuf> {
    let path = env::var_os(variable).map(PathBuf::from);
    if path.is_none() {
        skipped(&format!("{variable} is not set"));
    }
    path
}

/// Another program of the workspace, relative to the directory of `own`. If it is not built, the test is [`skipped`].
#[track_caller]
pub fn built_beside(own: &str, name: &str) -> Option<PathBuf> {
    let path = Some(Path::new(own).with_file_name(name)).filter(|path| path.is_file());
    if path.is_none() {
        skipped(&format!("{name} is not built; test with `--workspace`"));
    }
    path
}

/// A TCP port for a program that cannot report its own. No other test gets it while this process runs. A port from
/// binding to 0 could become the source of any connection before the program starts.
pub fn free_port() -> u16 {
    let reserve = |port: u16| {
        let name = SocketAddr::from_abstract_name(format!("starling-test-port-{port}"))?;
        let reservation = UnixDatagram::bind_addr(&name)?;
        TcpListener::bind((Ipv4Addr::UNSPECIFIED, port))?;
        std::mem::forget(reservation);
        io::Result::Ok(port)
    };
    // Starting at different ports avoids the lingering connections of the previous test.
    let ports = PORTS
        .cycle()
        .skip(std::process::id() as usize % PORTS.len());
    let port = ports.take(PORTS.len()).find_map(|port| reserve(port).ok());
    port.expect("a port is free")
}

/// The Markdown files in a directory and below it, sorted.
pub fn pages(dir: &Path) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in dir.read_dir().expect("the directory can be listed") {
        let path = entry.expect("the directory can be listed").path();
        if path.is_dir() {
            found.extend(pages(&path));
        } else if path.extension().is_some_and(|kind| kind == "md") {
            found.push(path);
        }
    }
    found.sort();
    found
}

/// Fails unless the manual's page `reference/NAME.md` has this title and text. With `STARLING_UPDATE`, writes it first.
#[track_caller]
pub fn generated_page(name: &str, title: &str, text: &str) {
    let note = "<!-- Generated: STARLING_UPDATE=1 .ci/test generated -->";
    generated_file(
        &format!("reference/{name}.md"),
        &format!("# {title}\n\n{note}\n\n{text}"),
    );
}

/// Like [`generated_page`], for any file below `docs/`.
#[track_caller]
pub fn generated_file(name: &str, text: &str) {
    let path = Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("../../docs")
        .join(name);
    let is_current = std::fs::read_to_string(&path).is_ok_and(|stored| stored == text);
    if !is_current {
        let remedy = "run this test with STARLING_UPDATE=1";
        assert!(
            env::var_os("STARLING_UPDATE").is_some(),
            "docs/{name} is out of date; {remedy}"
        );
        std::fs::write(path, text).expect("the page can be written");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_port_is_given_out_once_although_it_is_unused() {
        assert_ne!(free_port(), free_port());
    }
}
