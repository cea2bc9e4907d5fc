//! The commands for scheduled jobs. No test waits for a scheduled time.

use crate::world::{World, finish, starling, start};

/// Runs once in four years, and fails.
const BACKUP: &str = r#"
[[job]]
name = "backup"
schedule = "0 0 29 2 *"
command = ["sh", "-c", "echo disk full; exit 3"]
"#;

#[tokio::test]
async fn a_triggered_run_is_shown_by_ps_and_logs_and_is_not_pruned() {
    let world = World::of(2).await;
    let file = world.root().join("jobs.toml");
    let in_tokyo = async |command: &str, text: &str| {
        std::fs::write(&file, text).unwrap();
        let mut cli = starling(&[command, "--prune", "-p", "home", "-f"]);
        cli.arg(&file).env("TZ", "Asia/Tokyo");
        finish(start(cli.env("STARLING_DATA_DIR", &world.member(0).dir))).await
    };
    in_tokyo("apply", BACKUP).await.ok();
    let job = world.client(1).job("backup").await.unwrap();
    assert_eq!(job.spec.time_zone.as_deref(), Some("Asia/Tokyo"));
    for command in ["restart", "logs"] {
        let refusal = world.cli(1, &[command, "backup"]).await.fails(1);
        assert!(refusal.contains("starling trigger"), "{refusal}");
    }
    world
        .cli(1, &["trigger", "backup", "--wait"])
        .await
        .fails(3);

    // The result and the output carry over to the next version.
    let slow = BACKUP.replace("exit 3", "exec sleep 1000");
    in_tokyo("apply", &slow).await.ok();
    assert_eq!(world.cli(1, &["logs", "backup"]).await.ok(), "disk full\n");
    let table = world.cli(1, &["ps", "--state", "scheduled"]).await.ok();
    assert!(table.contains("failed"), "{table}");

    let run = world.cli(1, &["trigger", "backup", "--json"]).await.json();
    let run = run["job"].as_str().unwrap();
    let refusal = world.cli(0, &["trigger", "backup"]).await.fails(1);
    assert!(refusal.contains(run), "{refusal}");
    let table = world.cli(0, &["ps", "--project", "home"]).await.ok();
    assert!(table.contains(run), "{table}");
    assert!(in_tokyo("plan", &slow).await.ok().contains("nothing to do"));
    world.end().await;
}
