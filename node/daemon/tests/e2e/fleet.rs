//! Labels, staged updates, followed repositories and upgrades.

pub(crate) mod follow;
pub(crate) mod upgrade;

use starling_api::UpdateState;

use crate::world::{SOON, World};

#[tokio::test]
async fn labels_are_stored_and_divide_an_update_into_waves() {
    let mut world = World::with(2, &["--label", "site=hq"]).await;
    world.keep_address(1).await;
    let label = async |world: &World, args: &[&str]| {
        world
            .cli(0, &[&["nodes", "label", "node-1"], args].concat())
            .await
    };
    assert_eq!(
        label(&world, &["ring=early", "site-"]).await.ok(),
        "node-1: ring=early\n"
    );
    // A job with this constraint would otherwise be refused.
    let seen = world.node_when(0, "node-1", SOON, |_| true).await.labels;
    assert!(seen.contains_key("ring"), "{seen:?}");
    for reserved in ["chaos=yes", "arch-", "secrets-", "upgrade-state=x"] {
        assert_ne!(label(&world, &[reserved]).await.code, 0, "{reserved}");
    }
    world.fleet.hang_up(1).await.unwrap();
    world.boot(1).await;
    world.formed(2).await;
    let labels = world.node_when(1, "node-1", SOON, |_| true).await.labels;
    assert!(
        labels["ring"] == "early" && !labels.contains_key("site"),
        "{labels:?}"
    );

    let file = world.root().join("agent.toml");
    let apply = async |version: u32| {
        let text = format!(
            "project = 'p'\nname = 'agent'\nrestart = 'always'\non = 'each-node'\ncommand = ['sleep', '100{version}']\n\
             update = {{ watch = '100ms', waves = ['ring=early'] }}"
        );
        std::fs::write(&file, text).unwrap();
        world.cli(0, &["apply", "-f", file.to_str().unwrap()]).await
    };
    apply(1).await.ok();
    let waiting = apply(2).await;
    assert!(
        waiting.code == 0 && waiting.err.contains("wave 1 is ready"),
        "{waiting:?}"
    );
    let job = world
        .job_when(1, "p/agent", |it| it.summary.running == 1)
        .await;
    assert!(
        job.tasks
            .iter()
            .filter_map(|it| it.node.as_ref())
            .all(|it| it.name == "node-1")
    );
    assert!(apply(2).await.ok().contains("unchanged"));
    let health = world.client(0).job("p/agent").await.unwrap().summary.health;
    assert!(
        format!("{health:?}").contains("starling promote"),
        "{health:?}"
    );
    world.cli(1, &["promote", "p/agent"]).await.ok();
    let summary = world
        .job_when(0, "p/agent", |it| it.summary.running == 2)
        .await
        .summary;
    assert_eq!(summary.update.unwrap().state, UpdateState::Complete);
    assert!(
        world
            .cli(1, &["promote", "p/agent"])
            .await
            .fails(1)
            .contains("no update that awaits")
    );
    world.cli(0, &["rollback", "p/agent"]).await.ok();
    world
        .job_when(0, "p/agent", |it| {
            it.summary.running == 2 && it.spec.command[1] == "1001"
        })
        .await;
    assert!(label(&world, &["--reset"]).await.ok().contains("node-1: "));
    world
        .node_when(0, "node-1", SOON, |it| !it.labels.contains_key("ring"))
        .await;
    world.end().await;
}
