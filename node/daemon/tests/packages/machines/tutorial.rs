//! Runs docs/start/compose-tutorial.md verbatim, including the installation.

use super::cluster::{self, MACHINES, VOLUME};
use super::lan::until;
use crate::tutorial_steps::responses;

#[test]
#[ignore = "boots three machines"]
fn the_compose_tutorial_works_from_the_installation_to_the_cleanup() {
    let Some(lan) = cluster::form() else { return };
    let mut reader = MACHINES[0];
    let mut home = None;
    let mut after_failover = Vec::new();
    for step in cluster::tutorial().into_iter().skip(2) {
        let mut unplugged = None;
        match step.directive.as_deref() {
            None => {}
            Some("wait for the copies") => home = Some(cluster::await_copies(&lan, VOLUME)),
            Some("pull the plug") => {
                let home = home.unwrap();
                lan.run(reader, "cp visit /mnt/");
                lan.unplug(home);
                unplugged = Some(home);
                reader = cluster::other_than(home);
                lan.run(reader, "cp /mnt/visit .");
            }
            Some(other) => panic!("the tutorial has the unknown directive `{other}`"),
        }
        let output = lan.run(reader, &step.commands);
        assert_eq!(responses(&output), responses(&step.output));
        if let Some(machine) = unplugged {
            after_failover.extend(responses(&output).into_iter().map(str::to_owned));
            lan.switch_on(machine);
            cluster::await_members(&lan, &MACHINES);
        }
    }
    assert_eq!(after_failover, ["visits: 2 (version 2)"]);
    for machine in MACHINES {
        until("no container is left", || {
            match lan.try_run(machine, "sudo docker ps --all --format '{{.Names}}'")? {
                none if none.is_empty() => Ok(()),
                left => Err(left),
            }
        });
    }
}
