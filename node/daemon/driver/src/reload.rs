//! Re-executes the daemon in its own process.

use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Stdio;

/// Executes the binary now at `exe` with the current arguments, except the one-time flags for joining and recovery.
/// Returns only on failure; the service manager then restarts the daemon.
pub fn begin_anew(exe: &Path, sockets: Option<OwnedFd>) -> io::Error {
    let mut args = Vec::new();
    let mut given = std::env::args_os().skip(1);
    while let Some(arg) = given.next() {
        let text = arg.to_string_lossy();
        match &*text {
            "--join" | "--join-file" => drop(given.next()),
            "--recover" => {}
            text if text.starts_with("--join=") || text.starts_with("--join-file=") => {}
            _ => args.push(arg),
        }
    }
    let input = sockets.map_or_else(Stdio::inherit, Stdio::from);
    let error = std::process::Command::new(exe)
        .args(args)
        .stdin(input)
        .exec();
    io::Error::other(format!("{}: {error}", exe.display()))
}
