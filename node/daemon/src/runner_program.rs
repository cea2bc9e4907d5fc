//! Chooses the program that holds and starts tasks.

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use crate::task_commands::BUILD;

const NAME: &str = "starling-runner";

/// The `starling-runner` beside `own`, if it is as trustworthy and comes from the same sources. Otherwise `own`.
pub(crate) fn beside(own: PathBuf) -> PathBuf {
    let small = own.with_file_name(NAME);
    match check(&small, &own) {
        Ok(()) => small,
        Err(reason) => {
            tracing::info!(
                "tasks with limits or command checks start more slowly, because {} {reason}",
                small.display()
            );
            own
        }
    }
}

fn check(small: &Path, own: &Path) -> Result<(), &'static str> {
    let (Ok(small_file), Ok(own)) = (small.symlink_metadata(), own.metadata()) else {
        return Err("is missing");
    };
    // The directory may be one in which every user can create files.
    if small_file.uid() != own.uid() || small_file.mode() & 0o022 & !own.mode() != 0 {
        return Err("is a link, or has another owner or wider permissions than this program");
    }
    let output = Command::new(small).stdin(Stdio::null()).output();
    match output.is_ok_and(|it| it.stdout.trim_ascii() == BUILD.as_bytes()) {
        true => Ok(()),
        false => Err("is from another build"),
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::fs;
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    #[test]
    fn only_a_protected_program_of_the_same_build_is_used() {
        let dir = tempfile::tempdir().unwrap();
        let (own, small) = (dir.path().join("starling"), dir.path().join(NAME));
        let write = |path: &Path, build: &str, mode| {
            fs::write(path, format!("#!/bin/sh\necho {build}\n")).unwrap();
            fs::set_permissions(path, fs::Permissions::from_mode(mode)).unwrap();
        };
        write(&own, "", 0o755);
        assert_eq!(beside(own.clone()), own);
        for (build, mode, chosen) in [
            (BUILD, 0o755, &small),
            (BUILD, 0o757, &own),
            ("other", 0o755, &own),
        ] {
            write(&small, build, mode);
            assert_eq!(beside(own.clone()), *chosen);
        }
    }
}
