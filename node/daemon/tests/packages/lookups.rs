//! Lookups of hosts and users by the static program, on a machine whose `/etc/nsswitch.conf` lists modules.

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::{Command, Output};

use starling_testing::{has_programs, skipped, static_busybox};

use crate::package;

/// An NSS module that kills the process that loads it, as the modules of another glibc version do.
const MODULE: &str = "__attribute__((constructor)) static void crash(void) { __builtin_trap(); }";

/// A root directory with the package and that module.
fn machine() -> Option<tempfile::TempDir> {
    let deb = package(".deb")?;
    if !rustix::process::geteuid().is_root() {
        skipped("chroot needs root");
        return None;
    }
    has_programs(&["cc", "chroot"]).then_some(())?;
    let root = tempfile::tempdir().unwrap();
    let script = r#"dpkg-deb -x "$0" . && mkdir lib &&
        echo "$1" | cc -shared -nostdlib -fPIC -x c -o lib/libnss_foreign.so.2 -"#;
    let mut shell = Command::new("sh");
    shell.args(["-c", script]).arg(deb).arg(MODULE);
    assert!(shell.current_dir(&root).status().unwrap().success());
    let sources =
        "hosts: foreign [NOTFOUND=return] files\npasswd: foreign files\ngroup: foreign files\n";
    for (name, text) in [
        ("nsswitch.conf", sources),
        ("hosts", "127.0.0.1 nas.example.org\n"),
        ("passwd", "root:x:0:0::/root:/bin/sh\n"),
    ] {
        fs::write(root.path().join("etc").join(name), text).unwrap();
    }
    Some(root)
}

fn starling(root: &Path, variables: &[(&str, &str)], args: &[&str]) -> Output {
    let mut command = Command::new("chroot");
    command.arg(root).arg("/usr/bin/starling").args(args);
    command.env_clear().env("PATH", "/usr/sbin:/usr/bin");
    command.envs(variables.iter().copied()).output().unwrap()
}

/// Runs `starling ps` against a server on loopback that it knows by this name.
#[track_caller]
fn assert_reaches(root: &Path, host: &str) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let api = format!("{host}:{}", listener.local_addr().unwrap().port());
    std::thread::spawn(move || {
        for stream in listener.incoming() {
            let mut stream = stream.unwrap();
            let head = BufReader::new(&stream).lines().map_while(Result::ok);
            head.take_while(|line| !line.is_empty()).for_each(drop);
            let _ = stream.write_all(b"HTTP/1.1 418 Teapot\r\nContent-Length: 0\r\n\r\n");
        }
    });
    let variables = [("HOME", "/root"), ("STARLING_API_TOKEN", "example")];
    let output = starling(root, &variables, &["--api", &api, "ps"]);
    let error = String::from_utf8_lossy(&output.stderr);
    assert!(error.contains("418"), "{output:?}");
}

#[test]
fn a_host_is_resolved_without_loading_a_module() {
    let Some(root) = machine() else { return };
    assert_reaches(root.path(), "nas.example.org");
}

#[test]
fn a_user_is_found_without_loading_a_module() {
    let Some(root) = machine() else { return };
    // Without `HOME`, the user's entry gives the home directory.
    let output = starling(root.path(), &[], &["ps"]);
    let error = String::from_utf8_lossy(&output.stderr);
    assert!(error.contains("/root/.local/share/starling"), "{output:?}");
}

#[test]
fn a_name_below_local_is_resolved_by_the_machine() {
    let (Some(root), Some(busybox)) = (machine(), static_busybox()) else {
        return;
    };
    fs::copy(busybox, root.path().join("usr/bin/sh")).unwrap();
    fs::create_dir(root.path().join("dev")).unwrap();
    fs::write(root.path().join("dev/null"), "").unwrap();
    let getent = root.path().join("usr/bin/getent");
    let script =
        "#!/usr/bin/sh\n[ \"$3\" = nas.local ] && echo '127.0.0.1       STREAM nas.local'\n";
    fs::write(&getent, script).unwrap();
    fs::set_permissions(getent, fs::Permissions::from_mode(0o755)).unwrap();
    assert_reaches(root.path(), "nas.local");
}
