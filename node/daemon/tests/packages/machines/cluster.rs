//! Forms the cluster of the Compose tutorial, and observes it.

use std::fs;
use std::time::{SystemTime, UNIX_EPOCH};

use starling_api::{Answer, NodeState, NodeView, VolumeList, VolumeStatus};

use super::lan::{Lan, Machine, until};
use crate::tutorial_steps::{Step, steps};
use crate::{package, source};

pub(super) const MACHINES: [Machine; 3] = [
    Machine {
        name: "attic",
        number: 11,
    },
    Machine {
        name: "cellar",
        number: 12,
    },
    Machine {
        name: "garage",
        number: 13,
    },
];
/// The tutorial's floating address of the ingress.
pub(super) const INGRESS: &str = "192.168.1.50";
/// The tutorial's volume.
pub(super) const VOLUME: &str = "visits_data";

/// Builds the images from the machine's own programs, because no registry is reachable.
const BUILD_IMAGES: &str = r"mkdir -p image/bin image/tmp image/var/run
cp /usr/bin/busybox image/bin/
for applet in $(busybox --list); do [ -e image/bin/$applet ] || ln -s busybox image/bin/$applet; done
tar -C image --owner 0 --group 0 -c . | sudo docker import - busybox:1.37
cp --parents --dereference /usr/sbin/dnsmasq /etc/passwd /etc/group $(ldd /usr/sbin/dnsmasq | grep -o '/[^ ]*') image/
tar -C image --owner 0 --group 0 -c . | sudo docker import - dnsmasq:2
sudo docker save busybox:1.37 dnsmasq:2 >/mnt/images.tar";

pub(super) fn tutorial() -> Vec<Step> {
    steps(&fs::read_to_string(source("docs/start/compose-tutorial.md")).unwrap())
}

/// Follows the first section of the tutorial. Returns `None` if there is no package.
pub(super) fn form() -> Option<Lan> {
    let deb = package(".deb")?;
    let lan = Lan::create();
    fs::copy(&deb, lan.shared().join(deb.file_name().unwrap())).unwrap();
    let [first, others @ ..] = MACHINES;
    lan.switch_on(first);
    lan.run(first, BUILD_IMAGES);
    install(&lan, first);
    for machine in others {
        lan.switch_on(machine);
        install(&lan, machine);
        join(&lan, machine, first);
    }
    await_members(&lan, &MACHINES);
    lan.run(first, &tutorial()[1].commands);
    Some(lan)
}

/// Runs the tutorial's first block, which installs the package.
pub(super) fn install(lan: &Lan, machine: Machine) {
    lan.run(
        machine,
        "cp /mnt/starling_*.deb . && sudo docker load --input /mnt/images.tar",
    );
    lan.run(machine, &tutorial()[0].commands);
}

pub(super) fn join(lan: &Lan, machine: Machine, member: Machine) {
    let token = lan.run(member, "starling token --for 1h");
    lan.run(machine, &format!("echo {} | starling join", token.trim()));
}

/// Waits until each of these machines sees all of them alive and able to run containers.
pub(super) fn await_members(lan: &Lan, machines: &[Machine]) {
    let is_usable = |node: &&NodeView| {
        node.state == NodeState::Alive && !node.draining && node.containers.is_some()
    };
    for machine in machines {
        until("all machines are usable", || {
            let nodes: Answer<NodeView> = lan.query(*machine, "nodes")?;
            let usable: Vec<&str> = nodes
                .items
                .iter()
                .filter(is_usable)
                .map(|node| node.name.as_str())
                .collect();
            match machines.iter().all(|member| usable.contains(&member.name)) {
                true => Ok(()),
                false => Err(format!("{} sees {usable:?}", machine.name)),
            }
        });
    }
}

/// Follows the tutorial until its application runs.
pub(super) fn deploy_visits(lan: &Lan, machine: Machine) {
    let steps = tutorial();
    let deploy = steps
        .iter()
        .find(|step| step.commands.contains("starling apply"));
    lan.run(machine, &deploy.unwrap().commands);
    until("the application responds", || visits(lan, ""));
}

/// Sends one request to the ingress.
pub(super) fn request(lan: &Lan, host: &str, query: &str) -> Result<String, String> {
    let host = format!("Host: {host}");
    let url = format!("http://{INGRESS}/?{query}");
    lan.client(&[
        "curl",
        "--fail",
        "--silent",
        "--show-error",
        "--max-time",
        "10",
        "--header",
        &host,
        &url,
    ])
}

/// Sends one request to the tutorial's application, and returns its count. The query `add` increments it.
pub(super) fn visits(lan: &Lan, query: &str) -> Result<u32, String> {
    let response = request(lan, "visits.lan", query)?;
    let count = response
        .split(' ')
        .nth(1)
        .and_then(|count| count.parse().ok());
    count.ok_or(response)
}

fn volume(lan: &Lan, asked: Machine, name: &str) -> Result<VolumeStatus, String> {
    let volumes: VolumeList = lan.query(asked, "volume ls")?;
    let volume = volumes.items.into_iter().find(|volume| volume.name == name);
    volume.ok_or_else(|| format!("{} knows no volume {name}", asked.name))
}

/// The name of the machine that stores a volume.
pub(super) fn home_of(lan: &Lan, asked: Machine, name: &str) -> String {
    until("the volume is listed", || volume(lan, asked, name))
        .node
        .name
}

/// Waits until each machine knows of two copies that include all writes so far, and returns the volume's home.
pub(super) fn await_copies(lan: &Lan, name: &str) -> Machine {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap();
    let now_ms = u64::try_from(now.as_millis()).unwrap();
    for machine in MACHINES {
        until("both copies are current", || {
            let volume = volume(lan, machine, name)?;
            match volume
                .copies
                .iter()
                .filter(|copy| copy.taken_at_ms > now_ms)
                .count()
            {
                2 => Ok(()),
                _ => Err(format!("{volume:?}")),
            }
        });
    }
    let home = home_of(lan, MACHINES[0], name);
    MACHINES
        .into_iter()
        .find(|machine| machine.name == home)
        .unwrap()
}

pub(super) fn other_than(machine: Machine) -> Machine {
    MACHINES
        .into_iter()
        .find(|other| *other != machine)
        .unwrap()
}
