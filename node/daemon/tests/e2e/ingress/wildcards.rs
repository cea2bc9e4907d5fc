//! Certificates with a DNS challenge, through lego, from Pebble and BIND.

use std::fs;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use starling_fleet::network::TestNetwork;
use starling_testing::has_programs;
use tokio::process::{Child, Command};

use super::floating::on;
use super::service;
use crate::partitions::wires;
use crate::world::{SOON, World, temp_dir, until};

/// The machine with the servers and the client.
const SERVERS: usize = 2;
const KEY: &str = "c3RhcmxpbmcgdGVzdCBrZXkgZm9yIGRucyB1cGRhdGVz";
const NAME: &str = "*.home.test";
/// The validity of a certificate that a test sees renewed.
const LIFETIME: Duration = Duration::from_secs(60);

async fn start_servers(lan: &TestNetwork, dir: &Path, lifetime: Duration) -> [Child; 2] {
    let (host, path) = (lan.host(SERVERS), dir.display());
    let identity = rcgen::generate_simple_self_signed([host.to_owned()]).unwrap();
    let named = format!(
        r#"options {{ directory "{path}"; pid-file none; session-keyfile none; recursion no; dnssec-validation no; notify no; }};
        controls {{ }}; key k {{ algorithm hmac-sha256; secret "{KEY}"; }};
        zone home.test {{ type primary; file "zone"; update-policy {{ grant k name _acme-challenge.home.test TXT; }}; }};"#
    );
    let pebble = serde_json::json!({"pebble": {
        "listenAddress": "0.0.0.0:14000", "managementListenAddress": "0.0.0.0:15000",
        "certificate": "ca.crt", "privateKey": "ca.key", "certificateValidityPeriod": lifetime.as_secs(),
    }});
    for (name, text) in [
        (
            "zone",
            format!("$TTL 1\n@ SOA ns hostmaster 1 60 60 60 1\n@ NS ns\nns A {host}\n"),
        ),
        ("named.conf", named),
        ("pebble.json", pebble.to_string()),
        ("ca.crt", identity.cert.pem()),
        ("ca.key", identity.signing_key.serialize_pem()),
    ] {
        fs::write(dir.join(name), text).unwrap();
    }
    let servers = [
        "named -f -n 1 -c named.conf",
        "pebble -config pebble.json -dnsserver 127.0.0.1:53",
    ]
    .map(|line| {
        let mut command = Command::new("nsenter");
        command
            .arg(format!("--net={}", lan.file(SERVERS).display()))
            .args(line.split(' '))
            .current_dir(dir);
        command.envs([
            ("PEBBLE_VA_NOSLEEP", "1"),
            ("PEBBLE_AUTHZREUSE", "0"),
            ("PEBBLE_WFE_NONCEREJECT", "0"),
        ]);
        command
            .stdout(Stdio::null())
            .kill_on_drop(true)
            .spawn()
            .unwrap()
    });
    let fetch = format!(
        "cd {path}; curl --noproxy '*' -fs --cacert ca.crt https://{host}:15000/roots/0 -o root.crt && dig +short @{host} ns.home.test || true"
    );
    until("the servers run", SOON, async || {
        let shown = on(lan, SERVERS, &fetch).await.ok();
        (shown.trim() == host).then_some(()).ok_or(shown)
    })
    .await;
    servers
}

/// lego finds the zone's server through `/etc/resolv.conf`, so a node's namespace gets a resolver at those addresses.
fn start_resolver(lan: &TestNetwork, at: usize) -> Child {
    let line = format!(
        "for a in $(sed -n 's/^nameserver//p' /etc/resolv.conf); do ip addr replace $a dev lo scope host; done; exec dnsmasq -d -R -C /dev/null -S {}",
        lan.host(SERVERS)
    );
    let mut command = Command::new("nsenter");
    command
        .arg(format!("--net={}", lan.file(at).display()))
        .args(["sh", "-c", &line]);
    command.kill_on_drop(true).spawn().unwrap()
}

/// Waits until a node serves the app with a valid wildcard certificate, and returns that certificate's expiry.
async fn served(lan: &TestNetwork, dir: &Path, at: usize, other_than: &str) -> String {
    let (host, path) = (lan.host(at), dir.display());
    let line = format!(
        "curl --noproxy '*' -vs --cacert {path}/root.crt --resolve wiki.home.test:443:{host} https://wiki.home.test/ 2>&1 || true"
    );
    until("the certificate is served", SOON + LIFETIME, async || {
        let shown = on(lan, SERVERS, &line).await.ok();
        let expiry = shown
            .lines()
            .find(|it| it.contains("expire date") && *it != other_than);
        expiry
            .filter(|_| shown.contains(NAME) && shown.contains("node-"))
            .map(str::to_owned)
            .ok_or(shown)
    })
    .await
}

fn network() -> Option<TestNetwork> {
    wires(3).filter(|_| has_programs(&["lego", "pebble", "named", "dnsmasq", "dig", "curl"]))
}

async fn ingress_nodes(lan: &TestNetwork, dir: &Path, count: usize) -> World {
    let ca = format!("--acme=https://{}:14000/dir", lan.host(SERVERS));
    let mut world = World::on_with(
        lan,
        0,
        &["--ingress", &ca, "--acme-contact=admin@home.test"],
    )
    .await;
    world
        .fleet
        .set_env("SSL_CERT_FILE", dir.join("ca.crt").to_str().unwrap());
    ["no_proxy", "NO_PROXY"]
        .iter()
        .for_each(|name| world.fleet.set_env(name, "*"));
    for _ in 0..count {
        world.fleet.add().await.unwrap();
    }
    world.formed(count).await;
    world
}

async fn set_key(world: &World, host: &str, key: &str) {
    let file = world.root().join("provider.env");
    let text = format!(
        "RFC2136_NAMESERVER={host}\nRFC2136_TSIG_KEY=k\nRFC2136_TSIG_ALGORITHM=hmac-sha256.\nRFC2136_TSIG_SECRET={key}\n"
    );
    fs::write(&file, text).unwrap();
    world
        .cli(
            0,
            &["secret", "set", "dns", "--file", file.to_str().unwrap()],
        )
        .await
        .ok();
}

const fn order(host: &str) -> [&str; 7] {
    [
        "certificate",
        "add",
        NAME,
        "--dns=rfc2136",
        "--secret=dns",
        "--resolver",
        host,
    ]
}

#[tokio::test]
async fn a_restored_cluster_serves_its_certificate_without_the_authority() {
    let Some(lan) = network().filter(|_| has_programs(&["restic"])) else {
        return;
    };
    let (temporary, host) = (temp_dir(), lan.host(SERVERS));
    let dir = temporary.path();
    let servers = start_servers(&lan, dir, Duration::from_hours(90 * 24)).await;
    let (mut old, _resolver) = (ingress_nodes(&lan, dir, 1).await, start_resolver(&lan, 0));
    set_key(&old, host, KEY).await;
    old.cli(0, &order(host)).await.ok();
    old.client(0)
        .submit(&service("web", 0, &["wiki.home.test"]))
        .await
        .unwrap();
    let first = served(&lan, dir, 0, "").await;
    let key = crate::backups::init(&old, dir, &[dir.join("repository").to_str().unwrap()]).await;
    old.cli(0, &["backup", "now"]).await.ok();
    old.fleet.kill_all(false);
    drop((old, servers));

    let new = ingress_nodes(&lan, dir, 1).await;
    new.cli(0, &["restore", &key]).await.ok();
    assert_eq!(served(&lan, dir, 0, "").await, first);
    new.end().await;
}

#[tokio::test]
async fn a_wildcard_is_issued_shared_and_renewed_by_another_node() {
    let Some(lan) = network() else { return };
    let (temporary, host) = (temp_dir(), lan.host(SERVERS));
    let dir = temporary.path();
    let _servers = start_servers(&lan, dir, LIFETIME).await;
    let (mut world, add) = (ingress_nodes(&lan, dir, 2).await, order(host));
    let _resolvers = [0, 1].map(|at| start_resolver(&lan, at));
    set_key(&world, host, "d3Jvbmcga2V5").await;
    let error = world.cli(1, &add).await.fails(1);
    assert!(
        error.contains("lego failed") && error.contains("rfc2136"),
        "{error}"
    );
    let problems = world.client(0).status().await.unwrap().problems;
    assert!(
        problems
            .iter()
            .any(|it| it.text.contains("*.home.test cannot be obtained")),
        "{problems:?}"
    );

    // The corrected secret takes effect without another command.
    set_key(&world, host, KEY).await;
    let mut web = service("web", 0, &["wiki.home.test"]);
    (web.count, web.constraints) = (2, Vec::new());
    world.client(0).submit(&web).await.unwrap();
    served(&lan, dir, 0, "").await;
    let first = served(&lan, dir, 1, "").await;
    assert!(
        world
            .cli(0, &["secret", "rm", "dns"])
            .await
            .fails(1)
            .contains(NAME)
    );
    let orderer = usize::from(error.contains("on node-1"));
    assert!(!world.member(orderer).log().contains(KEY));

    world.fleet.kill(orderer, false);
    let other = 1 - orderer;
    served(&lan, dir, other, &first).await;
    assert!(
        !world
            .member(other)
            .log()
            .contains("certificate for wiki.home.test")
    );
    assert!(world.cli(other, &add).await.ok().contains("valid until"));
    world.cli(other, &["certificate", "rm", NAME]).await.ok();
    assert!(
        world
            .client(other)
            .certificates()
            .await
            .unwrap()
            .items
            .is_empty()
    );
    world.end().await;
}
