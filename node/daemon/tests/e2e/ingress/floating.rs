//! Floating addresses, as a client on the same LAN sees them.

use std::io::{self, Write as _};
use std::net::{IpAddr, TcpStream};
use std::time::Duration;

use rustix::process::Signal;
use starling_fleet::network::TestNetwork;
use starling_testing::has_programs;

use super::service;
use crate::partitions::wires;
use crate::world::{CommandResult, SOON, World, program, until, until_true};

pub(super) const V4: &str = "192.0.2.50";
const V6: &str = "fd00::50";
/// Machines 0 to 2 are nodes.
pub(super) const CLIENT: usize = 3;

/// Runs a shell command on a machine.
pub(super) async fn on(lan: &TestNetwork, at: usize, line: &str) -> CommandResult {
    program(
        "nsenter",
        &[
            &format!("--net={}", lan.file(at).display()),
            "sh",
            "-ec",
            line,
        ],
    )
    .await
}

/// Those of `machines` whose kernel has an address.
pub(super) async fn holders(lan: &TestNetwork, machines: &[usize], address: &str) -> Vec<usize> {
    let mut found = Vec::new();
    for at in machines {
        let shown = on(lan, *at, &format!("ip -o addr show to {address}"))
            .await
            .ok();
        found.extend((!shown.is_empty()).then_some(*at));
    }
    found
}

pub(super) async fn holder(lan: &TestNetwork, machines: &[usize], address: &str) -> usize {
    until(
        "one machine has the address",
        SOON,
        async || match holders(lan, machines, address).await[..] {
            [at] => Ok(at),
            ref others => Err(format!("{others:?}")),
        },
    )
    .await
}

/// Sends one request from the calling thread's network.
pub(super) fn get(address: &str, timeout: Duration) -> io::Result<()> {
    let mut stream =
        TcpStream::connect_timeout(&(address.parse::<IpAddr>().unwrap(), 80).into(), timeout)?;
    stream.set_read_timeout(Some(timeout))?;
    stream.write_all(b"GET / HTTP/1.1\r\nHost: app.example.com\r\nConnection: close\r\n\r\n")?;
    let response = io::read_to_string(stream)?;
    response
        .starts_with("HTTP/1.1 200")
        .then_some(())
        .ok_or_else(|| io::Error::other(response))
}

async fn is_served(address: &str) {
    until("the address serves", SOON, async || {
        get(address, Duration::from_secs(1)).map_err(|it| it.to_string())
    })
    .await;
}

async fn has_problem(world: &World, text: &str) {
    until(text, SOON, async || {
        let problems = world.client(0).status().await.unwrap().problems;
        problems
            .iter()
            .any(|it| it.text.contains(text))
            .then_some(())
            .ok_or_else(|| format!("{problems:?}"))
    })
    .await;
}

#[tokio::test]
async fn the_ingress_keeps_its_addresses_through_a_reload_a_drain_and_a_power_cut() {
    let Some(lan) = wires(4) else { return };
    for at in 0..=CLIENT {
        on(
            &lan,
            at,
            &format!("ip addr add fd00::{}/64 dev eth0 nodad", at + 1),
        )
        .await
        .ok();
    }
    let addresses = format!("--ingress-address={V4},{V6}");
    let mut world = World::on_with(&lan, 3, &["--ingress", "--acme=off", &addresses]).await;
    let mut web = service("web", 0, &["app.example.com"]);
    (web.count, web.constraints) = (3, Vec::new());
    world.client(0).submit(&web).await.unwrap();
    lan.enter(CLIENT).unwrap();
    is_served(V4).await;
    is_served(V6).await;
    let first = holder(&lan, &[0, 1, 2], V4).await;
    let listed = world.cli(first, &["addresses", "--json"]).await.json();
    assert_eq!(
        listed["items"][0]["holders"][0]["name"],
        *world.member(first).name
    );
    let nodes = world.client(first).nodes().await.unwrap().items;
    assert!(
        nodes
            .iter()
            .flat_map(|it| &it.addresses)
            .all(|it| !it.contains(V4))
    );

    world.member(first).signal(Signal::USR2);
    until_true("the daemon has reloaded", SOON, || {
        get(V4, SOON).unwrap();
        world.member(first).log().contains("rejoining cluster")
    })
    .await;
    assert_eq!(holders(&lan, &[0, 1, 2], V4).await, [first]);
    world.formed(3).await;

    world
        .cli(first, &["drain", &world.member(first).name])
        .await
        .ok();
    // Two candidates may accept one offer, after which one of them yields.
    let second = until(
        "only another node has the address",
        SOON,
        async || match holders(&lan, &[0, 1, 2], V4).await[..] {
            [at] if at != first => Ok(at),
            ref all => Err(format!("{all:?}")),
        },
    )
    .await;
    lan.disconnect(second).unwrap();
    world.fleet.kill(second, false);
    is_served(V4).await;
    is_served(V6).await;
    // No daemon removes it.
    until("the address has expired", SOON, async || {
        holders(&lan, &[second], V4)
            .await
            .is_empty()
            .then_some(())
            .ok_or_else(String::new)
    })
    .await;
    world.end().await;
    assert!(holders(&lan, &[0, 1, 2], V4).await.is_empty());
}

#[tokio::test]
async fn addresses_in_use_or_outside_the_subnet_are_reported_and_not_taken() {
    let Some(lan) = wires(2) else { return };
    on(&lan, 0, "ip addr add fd00::1/64 dev eth0 nodad")
        .await
        .ok();
    on(&lan, 1, "ip addr add fd00::2/64 dev eth0 nodad")
        .await
        .ok();
    let addresses = "--ingress-address=192.0.2.1,192.0.2.2,fd00::2,198.51.100.1";
    let world = World::on_with(&lan, 1, &["--ingress", "--acme=off", addresses]).await;
    has_problem(
        &world,
        "192.0.2.1 of the ingress: it is an address of node-0 itself",
    )
    .await;
    has_problem(&world, "192.0.2.2 of the ingress: the machine ").await;
    has_problem(&world, "fd00::2 of the ingress: the machine ").await;
    has_problem(
        &world,
        "198.51.100.1 of the ingress: it is in no subnet of node-0",
    )
    .await;
    let events = world.cli(0, &["events"]).await.ok();
    assert!(
        events.contains("cannot take the address 192.0.2.2")
            && events.contains("address-failed")
            && !events.contains("took"),
        "{events}"
    );
    for (address, cause) in [
        ("192.0.2.2", "the ingress uses"),
        ("203.0.113.1", "another subnet"),
        ("224.0.0.1", "ordinary address"),
    ] {
        let mut job = service("dns", 0, &[]);
        job.add_address(address);
        let error = format!("{:?}", world.client(0).submit(&job).await);
        assert!(error.contains(cause), "{error}");
    }
    world.end().await;
    assert_eq!(holders(&lan, &[0, 1], "192.0.2.1").await, [0]);
}

#[tokio::test]
async fn dnsmasq_fails_over_and_sees_the_addresses_of_its_clients() {
    let Some(lan) = wires(4).filter(|_| has_programs(&["dnsmasq", "dig"])) else {
        return;
    };
    let mut world = World::on(&lan, 3).await;
    let (root, file) = (
        world.root().display().to_string(),
        world.root().join("dns.toml"),
    );
    let job = format!(
        r#"project = "home"
name = "dns"
count = 2
restart = "always"
address = "192.0.2.53"
ready = {{ port = 5353, every = "200ms" }}
command = ["sh", "-c", "exec dnsmasq -d -q -R -p 5353 -C /dev/null --txt-record=who.lan,$STARLING_NODE@$STARLING_ADDRESS 2>{root}/$STARLING_NODE.queries"]
"#
    );
    std::fs::write(&file, job).unwrap();
    let file = file.to_str().unwrap();
    world.cli(0, &["apply", "-f", file]).await.ok();
    let exported = world.cli(0, &["inspect", "dns", "--toml"]).await.ok();
    assert!(
        exported.contains(r#"address = ["192.0.2.53"]"#),
        "{exported}"
    );
    let facts = world.cli(0, &["inspect", "dns"]).await.ok();
    assert!(
        facts.contains("192.0.2.53") && !facts.contains("constraints"),
        "{facts}"
    );
    std::fs::write(file, exported).unwrap();
    world.cli(0, &["plan", "-f", file]).await.ok();
    let mut alive = vec![0, 1, 2];
    for _ in 0..2 {
        let at = until("a live node responds", SOON, async || {
            let shown = on(
                &lan,
                CLIENT,
                "dig +short +time=1 +tries=1 -p 5353 @192.0.2.53 who.lan TXT || true",
            )
            .await
            .ok();
            alive
                .iter()
                .copied()
                .find(|at| shown.contains(&format!("node-{at}@192.0.2.53")))
                .ok_or(shown)
        })
        .await;
        let queries = std::fs::read_to_string(format!("{root}/node-{at}.queries")).unwrap();
        assert!(
            queries.contains(&format!("who.lan from {}", lan.host(CLIENT))),
            "{queries}"
        );
        lan.disconnect(at).unwrap();
        world.fleet.kill(at, false);
        alive.retain(|it| *it != at);
    }
    world.end().await;
}

#[tokio::test]
async fn a_renamed_service_takes_over_the_address() {
    let Some(lan) = wires(1) else {
        return;
    };
    let world = World::on(&lan, 1).await;
    for name in ["web", "site"] {
        let job = crate::declared::service(&world, name, 1, &format!("address = '{V4}'"));
        let file = crate::declared::write(&world, &job);
        world
            .cli(0, &["apply", "--prune", "--detach", "-f", &file])
            .await
            .ok();
        until("the service has the address", SOON, async || {
            let all = world.client(0).addresses().await.unwrap().items;
            let is_held = all
                .iter()
                .any(|view| view.service.as_deref() == Some(name) && view.holders.len() == 1);
            is_held.then_some(()).ok_or_else(|| format!("{all:?}"))
        })
        .await;
    }
    let events = world.cli(0, &["events"]).await.ok();
    assert!(events.contains("address-taken"), "{events}");
    world.end().await;
}
