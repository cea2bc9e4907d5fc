//! Supplies the `/etc/resolv.conf` of Podman's containers.
//!
//! Podman does not write a container's DNS servers into that file, but gives them to its own server, aardvark-dns. The
//! node's resolver would see every query as coming from the gateway. Before version 1.13, aardvark-dns also forwards no
//! name without a dot.

use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use starling_runner::runner::Key;
use starling_wire::{Container, RuntimeOptions, Volume};

/// The directory of the files, inside the executors' directory. Each task has one, because it may change the file.
const DIR: &str = "resolv";
const TARGET: &str = "/etc/resolv.conf";

fn path(dir: &Path, (task, epoch): Key) -> PathBuf {
    dir.join(DIR).join(format!("{task}-{epoch}"))
}

/// The values of the lines with this key in the text of a resolv.conf.
pub(super) fn values(text: &str, key: &str) -> Vec<String> {
    let lines = text.lines().map(str::split_whitespace);
    let lines = lines.filter_map(|mut words| (words.next() == Some(key)).then_some(words));
    lines.flatten().map(str::to_owned).collect()
}

/// As in Docker, the search domains and options that a container does not set are those of the `machine`'s file.
fn text(options: &RuntimeOptions, machine: &str) -> String {
    let mut text = String::new();
    for server in &options.dns {
        text += &format!("nameserver {server}\n");
    }
    for (key, own) in [
        ("search", &options.dns_search),
        ("options", &options.dns_options),
    ] {
        let mut words = if own.is_empty() {
            values(machine, key)
        } else {
            own.clone()
        };
        words.retain(|word| word != ".");
        if !words.is_empty() {
            text += &format!("{key} {}\n", words.join(" "));
        }
    }
    text
}

/// Writes the file of a task.
pub(super) fn write(
    dir: &Path,
    key: Key,
    options: &RuntimeOptions,
    machine: &str,
) -> io::Result<()> {
    let path = path(dir, key);
    fs::create_dir_all(dir.join(DIR))?;
    fs::write(&path, text(options, machine))?;
    // The container's user is unknown.
    fs::set_permissions(&path, Permissions::from_mode(0o644))
}

/// Mounts the file in a container of its task, if the task has one and the container mounts no other.
pub(super) fn mount(dir: &Path, key: Key, container: &mut Container) {
    let path = path(dir, key);
    if container
        .volumes
        .iter()
        .any(|volume| volume.target == TARGET)
        || !path.exists()
    {
        return;
    }
    container.volumes.push(Volume {
        source: path.display().to_string(),
        target: TARGET.to_owned(),
        read_only: container.read_only,
        ..Volume::default()
    });
    container.relabel_below(&path);
}

/// Removes the files of all tasks whose `TASK-EPOCH` is not to be kept.
pub(super) fn clear(dir: &Path, keeps: impl Fn(&str) -> bool) {
    for entry in fs::read_dir(dir.join(DIR)).into_iter().flatten().flatten() {
        if !keeps(&entry.file_name().to_string_lossy()) {
            // The next sweep tries again.
            let _ = fs::remove_file(entry.path());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_container_inherits_only_what_it_does_not_set() {
        let machine = "nameserver 127.0.0.53\nsearch lan\noptions edns0 trust-ad\n";
        let mut options = RuntimeOptions {
            dns: vec!["10.89.0.254".into(), "9.9.9.9".into()],
            ..RuntimeOptions::default()
        };
        let servers = "nameserver 10.89.0.254\nnameserver 9.9.9.9\n";
        assert_eq!(
            text(&options, machine),
            format!("{servers}search lan\noptions edns0 trust-ad\n")
        );
        options.dns_search = vec![".".into()];
        options.dns_options = vec!["ndots:5".into()];
        assert_eq!(
            text(&options, machine),
            format!("{servers}options ndots:5\n")
        );
    }
}
