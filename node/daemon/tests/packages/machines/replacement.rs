//! Replaces a dead machine with `nodes replace`.

use starling_api::{Answer, NodeState, NodeView};

use super::cluster::{self, MACHINES};
use super::lan::{Lan, Machine, until};

const SHED: Machine = Machine {
    name: "shed",
    number: 14,
};

/// Two services that start on `garage`. The volume of `notes` has copies, and that of `photos` none.
const SERVICES: &str = r#"cat >services.toml <<'EOF'
[[job]]
project = "home"
name = "notes"
image = "busybox:1.37"
command = ["httpd", "-f", "-h", "/data"]
init = true
restart = "always"
constraints = ["disk=big"]
volumes = ["notes:/data:copies=2,every=5s"]
publish = "notes.lan=80"

[[job]]
project = "home"
name = "photos"
image = "busybox:1.37"
command = ["httpd", "-f", "-h", "/data"]
init = true
restart = "always"
on = "garage"
volumes = ["photos:/data:copies=0"]
publish = "photos.lan=80"
EOF
starling apply -f services.toml"#;

fn write(lan: &Lan, service: &str, text: &str) {
    let command = format!("starling exec home/{service} -- sh -c 'echo {text} >/data/index.html'");
    until("the service runs", || lan.try_run(MACHINES[0], &command));
}

fn read(lan: &Lan, service: &str) -> String {
    until("the service responds", || {
        cluster::request(lan, &format!("{service}.lan"), "")
    })
}

fn node(lan: &Lan, machine: Machine) -> Result<NodeView, String> {
    let nodes: Answer<NodeView> = lan.query(MACHINES[0], "nodes")?;
    let node = nodes
        .items
        .into_iter()
        .find(|node| node.name == machine.name);
    node.ok_or_else(|| format!("{} is not listed", machine.name))
}

fn await_label(lan: &Lan, machine: Machine) {
    until("the label has spread", || {
        let labels = node(lan, machine)?.labels;
        match labels.get("disk").is_some_and(|disk| disk == "big") {
            true => Ok(()),
            false => Err(format!("{labels:?}")),
        }
    });
}

#[test]
#[ignore = "boots four machines"]
fn a_new_machine_gets_the_labels_jobs_and_volumes_of_a_dead_one() {
    let Some(lan) = cluster::form() else { return };
    let [attic, cellar, garage] = MACHINES;
    lan.run(attic, "starling nodes label garage disk=big");
    lan.run(attic, SERVICES);
    write(&lan, "notes", "backed-up");
    // Copies go only to nodes that could run the job.
    for machine in [attic, cellar] {
        lan.run(
            attic,
            &format!("starling nodes label {} disk=big", machine.name),
        );
    }
    write(&lan, "photos", "backed-up");
    lan.run(
        attic,
        "starling backup init \"$PWD/backups\" --output backup.key && starling backup now",
    );
    write(&lan, "notes", "copied");
    cluster::await_copies(&lan, "notes");

    lan.unplug(garage);
    lan.switch_on(SHED);
    cluster::install(&lan, SHED);
    until("the old machine is marked dead", || {
        match node(&lan, garage)?.state {
            NodeState::Dead => Ok(()),
            state => Err(format!("{state:?}")),
        }
    });
    // The new node reloads for the cluster's ingress settings, and has yet to learn which members are dead.
    let token = lan.run(attic, "starling token --for 1h");
    let join = format!("echo {} | starling join", token.trim());
    lan.run(
        SHED,
        &format!("{join} && starling nodes replace garage shed"),
    );
    cluster::await_members(&lan, &[attic, cellar, SHED]);

    assert_eq!(read(&lan, "notes"), "copied\n");
    assert_eq!(read(&lan, "photos"), "backed-up\n");
    for volume in ["notes", "photos"] {
        assert_eq!(cluster::home_of(&lan, attic, volume), SHED.name);
    }
    await_label(&lan, SHED);
}
