//! Logs that are shipped to a real rsyslog.

use std::path::Path;
use std::process::Stdio;

use rustix::process::Signal;
use starling_testing::{free_port, has_programs};
use tokio::process::{Child, Command};

use crate::world::{SOON, World, until};

fn rsyslog(dir: &Path, port: u16) -> Child {
    let config = format!(
        r#"module(load="imtcp")
module(load="mmpstrucdata")
template(name="line" type="string" string="%hostname% %app-name% %$!rfc5424-sd!starling@32473!stream% %msg%\n")
ruleset(name="tasks") {{ action(type="mmpstrucdata") action(type="omfile" file="{}" template="line") }}
input(type="imtcp" address="127.0.0.1" port="{port}" ruleset="tasks")
"#,
        dir.join("received").display()
    );
    std::fs::write(dir.join("rsyslog.conf"), config).unwrap();
    let mut command = Command::new("rsyslogd");
    command
        .args(["-n", "-i", "NONE", "-f"])
        .arg(dir.join("rsyslog.conf"));
    command
        .stdin(Stdio::null())
        .kill_on_drop(true)
        .spawn()
        .unwrap()
}

/// Waits for a line, and returns all.
async fn received(dir: &Path, line: &str) -> String {
    until(line, SOON, async || {
        let text = std::fs::read_to_string(dir.join("received")).unwrap_or_default();
        let last = text.lines().last().unwrap_or_default().to_owned();
        text.contains(&format!("{line}\n"))
            .then_some(text)
            .ok_or(last)
    })
    .await
}

async fn has_problem(world: &World, expected: bool) {
    until("the status follows the receiver", SOON, async || {
        let status = world.cli(0, &["status"]).await.out;
        (status.contains("cannot ship logs") == expected)
            .then_some(())
            .ok_or(status)
    })
    .await;
}

#[tokio::test]
async fn rsyslog_receives_every_line_once_across_its_own_absence_and_reloads() {
    if !has_programs(&["rsyslogd"]) {
        return;
    }
    let port = free_port();
    let world = World::with(1, &["--ship-logs", &format!("tcp://127.0.0.1:{port}")]).await;
    let dir = world.root().to_owned();
    let script = format!(
        "i=0; until [ -e {}/end ]; do i=$((i + 1)); echo $i; sleep 0.01; done; printf last >&2",
        dir.display()
    );
    let job = world
        .submit(
            0,
            &[
                "--project",
                "shop",
                "--name",
                "count",
                "--",
                "sh",
                "-c",
                &script,
            ],
        )
        .await;
    world
        .cli(
            0,
            &["run", "--wait", "--name", "short", "--", "echo", "hello"],
        )
        .await
        .ok();
    has_problem(&world, true).await;

    let reload = async || {
        let incarnation = async || {
            Ok(world
                .client(0)
                .nodes()
                .await
                .map_err(|it| it.to_string())?
                .items[0]
                .incarnation)
        };
        let before: u32 = until("the daemon responds", SOON, incarnation).await;
        world.member(0).signal(Signal::USR2);
        until("the daemon has reloaded", SOON, async || {
            (incarnation().await? > before)
                .then_some(())
                .ok_or_else(String::new)
        })
        .await;
    };
    reload().await;
    let mut server = rsyslog(&dir, port);
    received(&dir, "node-0 short stdout hello").await;
    has_problem(&world, false).await;
    reload().await;
    std::fs::write(dir.join("end"), "").unwrap();
    world.over(0, &job).await;

    let written = world.cli(0, &["logs", &job]).await.ok();
    received(&dir, "node-0 shop-count stderr last").await;
    let text = received(&dir, &format!("stdout {}", written.lines().last().unwrap())).await;
    let shipped = text
        .lines()
        .filter_map(|it| it.strip_prefix("node-0 shop-count stdout "));
    assert_eq!(Vec::from_iter(shipped), Vec::from_iter(written.lines()));
    server.kill().await.unwrap();
    world.end().await;
}
