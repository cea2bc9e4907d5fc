//! Containers of one Compose file resolve each other by name across machines that each have their own runtime.

use std::collections::BTreeSet;

use starling_fleet::network::TestNetwork;

use super::private_runtime::PrivateRuntime;
use super::runtime::{Runtime, docker};
use crate::partitions::wires;
use crate::world::{CommandResult, SOON, World, until};

/// Number of machines. The first stores the data, and one of the others is killed.
const MACHINES: usize = 3;
/// Maximum time without a response when a machine is killed, in seconds.
const MAX_OUTAGE_SECS: f64 = 2.0;

/// Each service calls the next by name. `web` takes longer to start than the allowed outage.
const STACK: &str = r#"
services:
  db:
    image: starling-e2e-own:1
    command: ["sh", "-c", "echo 42 >/data/value; exec nc -ll -p 5432 -e cat /data/value"]
    volumes: ["value:/data"]
    deploy: { placement: { constraints: ["node.hostname == node-0"] } }
    restart: always
  cache:
    image: starling-e2e-own:1
    command: nc -ll -p 6379 -e nc db 5432
    depends_on: [db]
    deploy: { replicas: 2 }
    restart: always
  web:
    image: starling-e2e-own:1
    command: ["sh", "-c", "sleep 3; exec nc -ll -p 80 -e nc cache.internal 6379"]
    depends_on: [cache]
    deploy: { replicas: 2 }
    restart: always
volumes:
  value:
"#;

/// Sends requests forever, and prints the time in seconds and the response of each.
const CLIENT: &str = "while :; do \
    echo $(cut -d ' ' -f 1 /proc/uptime) $(timeout 5 nc web 80 </dev/null 2>&1); sleep 0.05; done";

/// Starts `count` machines with a daemon and a runtime each. The first daemon also gets the flags `first`. Returns
/// `None` if the test must be skipped.
pub(super) async fn machines(
    wires: &TestNetwork,
    count: usize,
    first: &[&str],
) -> Option<(World, Vec<PrivateRuntime>)> {
    let mut runtimes = Vec::new();
    for at in 0..count {
        runtimes.push(PrivateRuntime::in_network(wires.file(at)).await?);
    }
    let flags = |at: usize| {
        let zone = format!("zone={at}");
        let own = ["--docker-host", &runtimes[at].socket(), "--label", &zone].map(str::to_owned);
        let more = first.iter().filter(|_| at == 0).map(ToString::to_string);
        own.into_iter().chain(more).collect::<Vec<_>>()
    };
    let mut world = World::on(wires, 0).await;
    for at in 0..count {
        let flags = flags(at);
        let flags: Vec<&str> = flags.iter().map(String::as_str).collect();
        world.fleet.set_flags(&flags);
        world.fleet.add().await.unwrap();
    }
    // Each daemon keeps its own flags across restarts.
    world.fleet.set_flags(&[]);
    for (at, member) in world.fleet.members.iter_mut().enumerate() {
        member.flags = flags(at);
    }
    world.formed(count).await;
    Some((world, runtimes))
}

/// Applies a compose file as project `shop`.
pub(super) async fn apply(world: &World, text: &str) -> CommandResult {
    let file = world.root().join("compose.yaml");
    std::fs::write(&file, text).unwrap();
    let args = ["apply", "-f", file.to_str().unwrap(), "--project", "shop"];
    world.cli(world.fleet.members.len().min(2) - 1, &args).await
}

/// Waits until all replicas of each service are ready on distinct nodes. Returns the nodes that run `web`.
pub(super) async fn wait_until_ready(world: &World) -> BTreeSet<String> {
    until("all replicas are ready", SOON, async || {
        let services = world.cli(0, &["services", "--json"]).await.json();
        let nodes = |name: &str| -> BTreeSet<String> {
            let items = services["items"].as_array().unwrap().iter();
            items
                .filter(|service| service["name"] == name)
                .flat_map(|service| service["endpoints"].as_array().unwrap())
                .map(|endpoint| endpoint["node"]["name"].as_str().unwrap().to_owned())
                .collect()
        };
        let is_ready = [("db", 1), ("cache", 2), ("web", 2)]
            .iter()
            .all(|(name, count)| nodes(name).len() == *count);
        is_ready
            .then(|| nodes("web"))
            .ok_or_else(|| format!("{services}"))
    })
    .await
}

#[tokio::test]
#[ignore = "needs the machine to itself for most of a minute"]
async fn a_stack_resolves_its_names_and_survives_a_machine_failure() {
    let Some(wires) = wires(MACHINES) else { return };
    let Some((mut world, runtimes)) = machines(&wires, MACHINES, &[]).await else {
        return;
    };
    let output = apply(&world, STACK).await;
    assert!(!output.err.contains("on the same node only"), "{output:?}");
    output.ok();
    let with_web = wait_until_ready(&world).await;
    let has_web = |at: &usize| with_web.contains(&format!("node-{at}"));
    let victim = (1..MACHINES).find(has_web).unwrap();
    // Run the client on the node where the lost replica will restart.
    let spare = (0..MACHINES).find(|at| !has_web(at)).unwrap();
    let client = format!(
        "{{\"name\": \"client\", \"image\": \"starling-e2e-own:1\", \"constraints\": [\"name=node-{spare}\"], \
         \"networks\": {{\"shop_default\": []}}, \"command\": [\"sh\", \"-c\", {}]}}",
        serde_json::to_string(CLIENT).unwrap()
    );
    let client = serde_json::from_str(&client).unwrap();
    let client = world.client(0).submit(&client).await.unwrap().job;
    let answers = async |world: &World| {
        let output = world.cli(0, &["logs", &client]).await.ok();
        let lines = output.lines().map(|line| {
            let (at, answer) = line.split_once(' ').unwrap_or((line, ""));
            (at.parse::<f64>().unwrap(), answer.to_owned())
        });
        lines.collect::<Vec<_>>()
    };
    let good = |answers: &[(f64, String)]| {
        let good = answers.iter().filter(|(_, answer)| answer == "42");
        good.map(|(at, _)| *at).collect::<Vec<f64>>()
    };
    let answered_again = async |world: &World| {
        let before = good(&answers(world).await).len();
        until("the service responds", SOON, async || {
            let answers = answers(world).await;
            (good(&answers).len() > before + 20)
                .then_some(())
                .ok_or_else(|| format!("{answers:?}"))
        })
        .await;
    };
    answered_again(&world).await;
    let before = answers(&world).await.len();
    world.fleet.kill(victim, false);
    runtimes[victim].lose_containers();
    until("the replica is ready beside the client", SOON, async || {
        let with_web = wait_until_ready(&world).await;
        let is_present = with_web.contains(&format!("node-{spare}"));
        is_present
            .then_some(())
            .ok_or_else(|| format!("{with_web:?}"))
    })
    .await;
    answered_again(&world).await;
    let answers = answers(&world).await;
    let good = good(&answers[before - 1..]);
    let longest = good
        .windows(2)
        .map(|pair| pair[1] - pair[0])
        .fold(0.0, f64::max);
    eprintln!("the longest time without an answer: {longest:.2} s");
    assert!(
        longest < MAX_OUTAGE_SECS,
        "{longest} s without an answer: {:?}",
        &answers[before - 1..]
    );
    // The service name has its own address, distinct from those of the replicas.
    let look_up = async |name: &str| {
        let script = format!("nslookup -type=a {name} | grep Address | tail -n 1");
        let args = ["exec", &client, "--", "sh", "-c", &script];
        world.cli(0, &args).await.ok()
    };
    let by_index = [
        look_up("0.web.internal").await,
        look_up("1.web.internal").await,
    ];
    assert_ne!(by_index[0], by_index[1]);
    assert!(!by_index.contains(&look_up("web").await), "{by_index:?}");
    world.end().await;
}

#[tokio::test]
async fn a_container_finds_names_of_its_second_network_after_its_daemon_was_upgraded() {
    let Some(wires) = wires(2) else { return };
    let Some((mut world, _runtimes)) = machines(&wires, 2, &[]).await else {
        return;
    };
    let stack = r#"
services:
  api:
    image: starling-e2e-own:1
    command: nc -ll -p 80 -e echo 42
    networks: [front]
    deploy: { placement: { constraints: ["node.hostname == node-1"] } }
  client:
    image: starling-e2e-own:1
    command: sleep 600
    stop_grace_period: 0s
    networks: [back, front]
    deploy: { placement: { constraints: ["node.hostname == node-0"] } }
networks: { back: {}, front: {} }
"#;
    apply(&world, stack).await.ok();
    let is_answered = async |world: &World| {
        until("the service responds", SOON, async || {
            let ask = [
                "exec",
                "client",
                "--",
                "sh",
                "-c",
                "timeout 2 nc api 80 </dev/null",
            ];
            let output = world.cli(0, &ask).await;
            (output.out == "42\n")
                .then_some(())
                .ok_or_else(|| format!("{output:?}"))
        })
        .await;
    };
    is_answered(&world).await;
    world.fleet.hang_up(0).await.unwrap();
    world.boot(0).await;
    is_answered(&world).await;
    world.end().await;
}

#[tokio::test]
async fn a_container_that_is_not_known_as_a_task_resolves_only_the_names_of_its_networks() {
    let Some(runtime) = Runtime::get() else {
        return;
    };
    let world = World::of(1).await;
    let project = format!("unknown{}", std::process::id());
    let stack = "
x-all: &all {image: IMAGE, stop_grace_period: 0s, command: sleep 600, expose: [80], dns: 127.0.0.1}
services:
  one: {<<: *all, networks: [a, b]}
  other: {<<: *all, networks: [a, c]}
  first: {<<: *all, networks: {b: {aliases: [db]}}}
  second: {<<: *all, networks: {c: {aliases: [db]}}}
networks: {a: {}, b: {}, c: {}}
";
    let file = world.root().join("compose.yaml");
    std::fs::write(&file, stack.replace("IMAGE", &runtime.image)).unwrap();
    let apply = ["apply", "-f", file.to_str().unwrap(), "--project", &project];
    world.cli(0, &apply).await.ok();
    let other = format!("{project}-other-1");
    let format = "{{index .HostConfig.Dns 0}}{{range $name, $_ := .NetworkSettings.Networks}} {{$name}}{{end}}";
    let inspect = async || docker(&["inspect", "-f", format, &other]);
    let found = until("the container exists", SOON, inspect).await;
    let [resolver, a, c] = Vec::from_iter(found.split_whitespace())[..] else {
        panic!("{found}")
    };
    let ask = |container: &str| {
        let output = docker(&["exec", container, "nslookup", "-type=a", "db.", resolver])?;
        let address = output.split("Name:").nth(1);
        address.map(str::to_owned).ok_or_else(|| output.clone())
    };
    let expected = until("both names resolve", SOON, async || {
        ask(&format!("{project}-one-1")).and_then(|_| ask(&other))
    })
    .await;

    // To the resolver, this container looks like a task that is starting.
    let new = docker(&["run", "-d", "--network", a, &runtime.image, "sleep", "600"]).unwrap();
    let new = new.trim();
    assert!(ask(new).is_err());
    docker(&["network", "connect", c, new]).unwrap();
    assert_eq!(ask(new), Ok(expected));
    docker(&["rm", "-f", new]).unwrap();
    runtime.end(world).await;
}

#[tokio::test]
async fn search_domains_port_maps_and_unready_peers_work_across_machines() {
    let Some(wires) = wires(2) else { return };
    let Some((world, _runtimes)) = machines(&wires, 2, &[]).await else {
        return;
    };
    let job = |node: usize, name: &str, alias: &str, script: &str| {
        serde_json::json!({
            "name": name,
            "image": "starling-e2e-own:1",
            "command": ["sh", "-c", script],
            "constraints": [format!("name=node-{node}")],
            "networks": {"pods": [alias]},
            "engine": {
                "dns_search": ["shop.svc.cluster.local", "svc.cluster.local", "cluster.local"],
                "dns_options": ["ndots:5"],
                "network_options": {"pods": {"subnets": ["10.213.0.0/24"]}},
            },
        })
    };
    let serve = |answer: &str| format!("exec nc -ll -p 8080 -e echo {answer}");
    let mut peer = job(1, "peer", "peer.shop.svc.cluster.local", &serve("peer"));
    // Nothing listens on this port, so the task never becomes ready.
    peer["ready"] = serde_json::json!({"port": 9});
    // With `ndots`, Docker does not forward a name without a dot.
    let mut plain = job(0, "plain", "plain", &serve("plain"));
    plain["engine"]["dns_search"] = serde_json::json!([]);
    for job in [
        plain,
        job(1, "other", "other", &serve("other")),
        job(
            0,
            "shop",
            "db.shop.svc.cluster.local:80=8080",
            &serve("shop"),
        ),
        job(1, "zoo", "db.zoo.svc.cluster.local:80=8080", &serve("zoo")),
        peer,
    ] {
        let job = serde_json::from_value(job).unwrap();
        world.client(0).submit(&job).await.unwrap();
    }
    let script = "for to in 'db 80' 'db.zoo 80' 'db.zoo.svc 80' 'peer 8080'; do \
        timeout 2 nc $to </dev/null; done";
    until("all names lead to their tasks", SOON, async || {
        let output = world
            .cli(0, &["exec", "shop", "--", "sh", "-c", script])
            .await;
        let plain = world
            .cli(0, &["exec", "plain", "timeout", "2", "nc", "other", "8080"])
            .await;
        (output.out == "shop\nzoo\nzoo\npeer\n" && plain.out == "other\n")
            .then_some(())
            .ok_or_else(|| format!("{output:?} {plain:?}"))
    })
    .await;
    world.end().await;
}
