//! Reboots and restarts of Docker under load.

use std::time::Duration;

use starling_api::{AddressView, Answer, JobSummary};

use super::cluster::{self, MACHINES, VOLUME};
use super::lan::{Lan, Machine, until};
use super::probe;

/// Maximum time from `systemctl reboot` until all units have started again.
const REBOOT_LIMIT: Duration = Duration::from_secs(15);
const DNS_ADDRESS: &str = "192.168.1.53";

/// A web service behind the ingress, and a DNS server on its own floating address. Each has two replicas.
const SERVICES: &str = r#"cat >services.toml <<'EOF'
[[job]]
project = "home"
name = "site"
image = "busybox:1.37"
command = ["sh", "-c", "echo hello >/tmp/index.html && exec httpd -f -h /tmp"]
init = true
count = 2
restart = "always"
ready = { port = 80 }
update = { watch = "1s" }
publish = "site.lan=80"

[[job]]
project = "home"
name = "dns"
image = "dnsmasq:2"
command = ["dnsmasq", "--keep-in-foreground", "--no-resolv", "--host-record=nas.lan,192.168.1.9"]
count = 2
restart = "always"
ports = ["53:53/udp", "53:53"]
ready = { port = 53 }
update = { watch = "1s" }
address = "192.168.1.53"
EOF
starling apply -f services.toml"#;

fn get_site(lan: &Lan) -> Result<(), String> {
    match cluster::request(lan, "site.lan", "")? {
        page if page == "hello\n" => Ok(()),
        other => Err(other),
    }
}

/// `transport` is an option of dig.
fn resolve(lan: &Lan, transport: &str) -> Result<(), String> {
    let server = format!("@{DNS_ADDRESS}");
    match lan.client(&[
        "dig",
        &server,
        "+short",
        "+tries=1",
        "+timeout=5",
        transport,
        "nas.lan",
    ])? {
        answer if answer == "192.168.1.9\n" => Ok(()),
        other => Err(other),
    }
}

/// Waits until all machines are usable, all replicas run, and the DNS server's address could move.
fn await_recovery(lan: &Lan) {
    cluster::await_members(lan, &MACHINES);
    until("all replicas run", || {
        let jobs: Answer<JobSummary> = lan.query(MACHINES[0], "ps")?;
        match jobs.items.iter().find(|job| job.running != job.count) {
            None => Ok(()),
            Some(job) => Err(format!("{job:?}")),
        }
    });
    until("each address has a holder and a candidate", || {
        let addresses: Answer<AddressView> = lan.query(MACHINES[0], "addresses")?;
        let can_move =
            |address: &&AddressView| address.holders.len() == 1 && !address.candidates.is_empty();
        match addresses.items.iter().filter(can_move).count() {
            2 => Ok(()),
            _ => Err(format!("{:?}", addresses.items)),
        }
    });
    until("the site responds", || get_site(lan));
    for transport in ["+notcp", "+tcp"] {
        until("the DNS server answers", || resolve(lan, transport));
    }
}

fn cluster_with_services() -> Option<Lan> {
    let lan = cluster::form()?;
    cluster::deploy_visits(&lan, MACHINES[0]);
    lan.run(MACHINES[0], SERVICES);
    await_recovery(&lan);
    Some(lan)
}

/// The machine's own programs still resolve names through systemd-resolved, and reach the DNS server.
fn assert_stub_answers(lan: &Lan, machine: Machine) {
    let own = lan.run(machine, "dig @127.0.0.53 +short localhost");
    assert_eq!(own, "127.0.0.1\n");
    let served = lan.run(machine, &format!("dig @{DNS_ADDRESS} +short nas.lan"));
    assert_eq!(served, "192.168.1.9\n");
}

#[test]
#[ignore = "boots three machines"]
fn each_machine_reboots_quickly_without_a_failed_request_or_a_lost_write() {
    let Some(lan) = cluster_with_services() else {
        return;
    };
    let mut acknowledged = 0;
    let mut reboots = Vec::new();
    for machine in MACHINES {
        cluster::await_copies(&lan, VOLUME);
        let reboot = || {
            let took = lan.reboot(machine);
            await_recovery(&lan);
            took
        };
        let with_writes = || probe::during(|| cluster::visits(&lan, "add"), reboot);
        let with_queries = || probe::during(|| resolve(&lan, "+notcp"), with_writes);
        let (site, (dns, (writes, took))) = probe::during(|| get_site(&lan), with_queries);

        reboots.push(took);
        site.assert_none_failed("the site");
        dns.assert_none_failed("the DNS server");
        // The database has one replica, so it refuses writes while it moves.
        eprintln!("the database: {writes:#?}");
        acknowledged += writes.successes;
        let stored = until("the database responds", || cluster::visits(&lan, ""));
        assert!(
            stored >= acknowledged,
            "{stored} of {acknowledged} writes remain"
        );
        assert_ne!(
            cluster::home_of(&lan, cluster::other_than(machine), VOLUME),
            machine.name
        );
        assert_stub_answers(&lan, machine);
    }
    assert!(
        reboots.iter().all(|took| *took < REBOOT_LIMIT),
        "{reboots:?}"
    );
}

#[test]
#[ignore = "boots three machines"]
fn services_outlast_a_restart_of_docker_on_each_machine() {
    let Some(lan) = cluster_with_services() else {
        return;
    };
    assert_eq!(cluster::visits(&lan, "add"), Ok(1));
    for machine in MACHINES {
        assert_stub_answers(&lan, machine);
        let restart = || {
            lan.run(machine, "sudo systemctl restart docker");
            await_recovery(&lan);
        };
        let (site, ()) = probe::during(|| get_site(&lan), restart);
        site.assert_none_failed("the site");
        assert_eq!(
            until("the database responds", || cluster::visits(&lan, "")),
            1
        );
    }
}
