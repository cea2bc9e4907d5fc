//! Runs the `sh` blocks of docs/start/tutorial.md in order, on three nodes in network namespaces. `containers::tutorial`
//! does the same for the Compose tutorial.
//!
//! A `<!-- test: ... -->` comment above a block stands for something that the reader does by hand before it. The blocks
//! marked `skip` set the cluster up, which the `packages` tests cover.

use std::fs;
use std::path::Path;
use std::time::{SystemTime, UNIX_EPOCH};

use starling_api::NodeState;
use starling_fleet::network::TestNetwork;
use starling_testing::has_programs;
use tokio::process::Command;

use crate::partitions::wires;
use crate::tutorial_steps::{Step, responses, steps};
use crate::world::{EXE, SOON, World, finish, start, until};

pub(crate) const NODES: usize = 3;
/// Stands for the page's floating address in the test network.
const ADDRESS: &str = "192.0.2.50";
/// Stands for `ingress set` in both tutorials.
pub(crate) const FLAGS: [&str; 5] = ["--ingress", "--acme", "off", "--ingress-address", ADDRESS];
const PROGRAMS: [&str; 4] = ["restic", "redis-server", "python3", "curl"];

/// Runs commands in a shell on a node, and returns their standard output.
async fn shell_on(world: &World, network: &TestNetwork, at: usize, commands: &str) -> String {
    let directory = world.root().join("reader");
    fs::create_dir_all(&directory).unwrap();
    let binaries = Path::new(EXE).parent().unwrap().display();
    let path = format!("{binaries}:{}", std::env::var("PATH").unwrap());
    let mut shell = Command::new("nsenter");
    shell
        .arg(format!("--net={}", network.file(at).display()))
        .args(["sh", "-exc", commands])
        .current_dir(directory)
        .env("PATH", path)
        .env("no_proxy", "*")
        .env("STARLING_DATA_DIR", &world.member(at).dir)
        .env_remove("STARLING_API");
    finish(start(&mut shell)).await.ok()
}

/// Waits until every node knows of two copies that include all writes so far.
async fn wait_for_copies(world: &World) {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap();
    let now_ms = u64::try_from(now.as_millis()).unwrap();
    for at in 0..NODES {
        until("both copies are current", SOON, async || {
            let listed = world.cli(at, &["volume", "ls", "--json"]).await.json();
            let copies = listed["items"][0]["copies"]
                .as_array()
                .into_iter()
                .flatten();
            let current = copies.filter(|copy| copy["taken_at_ms"].as_u64() > Some(now_ms));
            if current.count() == NODES - 1 {
                Ok(())
            } else {
                Err(listed.to_string())
            }
        })
        .await;
    }
}

/// Cuts the power to the volume's home, and returns a node that has marked it dead.
async fn pull_the_plug(
    world: &mut World,
    network: &TestNetwork,
    volume: &str,
    end_containers: impl Fn(usize),
) -> usize {
    let name = world.client(0).volume(volume).await.unwrap().node.name;
    let home = (0..NODES)
        .find(|at| world.member(*at).name == name)
        .unwrap();
    // A machine without power does not close its connections.
    network.disconnect(home).unwrap();
    world.fleet.kill(home, false);
    end_containers(home);
    let survivor = (home + 1) % NODES;
    world
        .node_when(survivor, &name, SOON, |node| node.state == NodeState::Dead)
        .await;
    survivor
}

/// Starts the machine that `survivor` has outlived.
async fn switch_on(world: &mut World, network: &TestNetwork, survivor: usize) {
    let home = (survivor + NODES - 1) % NODES;
    network.reconnect(home).unwrap();
    world.boot(home).await;
    let name = world.member(home).name.clone();
    world
        .node_when(survivor, &name, SOON, |node| node.state == NodeState::Alive)
        .await;
}

/// Follows a page of docs/start, and returns the responses that the app gave after the power failure.
pub(crate) async fn follow(
    page: &str,
    volume: &str,
    world: &mut World,
    network: &TestNetwork,
    end_containers: impl Fn(usize),
) -> Vec<String> {
    let pages = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/start");
    let page = fs::read_to_string(pages.join(page))
        .unwrap()
        .replace("192.168.1.50", ADDRESS);
    let mut at = 0;
    let mut failed_over = false;
    let mut after_failover = Vec::new();
    for step in steps(&page) {
        match step.directive.as_deref() {
            None => {}
            Some("skip") => continue,
            Some("wait for the copies") => wait_for_copies(world).await,
            Some("pull the plug") => {
                at = pull_the_plug(world, network, volume, &end_containers).await;
                failed_over = true;
            }
            Some("switch it on") => switch_on(world, network, at).await,
            Some(other) => panic!("the tutorial has the unknown directive `{other}`"),
        }
        let output = shell_on(world, network, at, &step.commands).await;
        let actual = responses(&output);
        assert_eq!(actual, responses(&step.output), "{}", step.commands);
        if failed_over {
            after_failover.extend(actual.into_iter().map(str::to_owned));
        }
    }
    after_failover
}

#[tokio::test]
async fn the_tutorial_app_keeps_its_data_through_a_power_failure() {
    let Some(network) = wires(NODES) else { return };
    if !has_programs(&PROGRAMS) {
        return;
    }
    let mut world = World::on_with(&network, NODES, &FLAGS).await;
    let after_failover = follow("tutorial.md", "counter", &mut world, &network, drop).await;
    assert_eq!(after_failover, ["visits: 3"]);
    world.end().await;
}

#[test]
fn steps_are_read_with_their_directive_and_output() {
    let page = "<!-- test: skip -->\n```sh\na\nb\n```\ntext\n```sh\nc\n```\n\n```text\nd\n```\n";
    let first = Step {
        directive: Some("skip".into()),
        commands: "a\nb".into(),
        ..Step::default()
    };
    let second = Step {
        directive: None,
        commands: "c".into(),
        output: "d".into(),
    };
    assert_eq!(steps(page), [first, second]);
}
