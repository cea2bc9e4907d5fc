//! The ports of containers with `sleep_after`. They need not be declared, so owners remember them for the time in which
//! no task listens.

use starling_sorted::SortedMap;
use starling_wire::JobId;

use crate::LocatedEndpoint;
use crate::assignments::{MAX_PORTS, Ports};
use crate::endpoint::Sleeper;

/// The ports at which the tasks of this node's sleeping services have listened.
#[derive(Default)]
pub(crate) struct SeenPorts(SortedMap<JobId, Ports>);

impl SeenPorts {
    /// Records the ports of `ready` tasks, and adds all recorded ones to `sleepers`. Other jobs are forgotten.
    pub(crate) fn complete(&mut self, sleepers: &mut [Sleeper], ready: &[LocatedEndpoint]) {
        let mut before = std::mem::take(&mut self.0);
        for sleeper in sleepers {
            let job = sleeper.job();
            let mut ports = before.remove(&job).unwrap_or_default();
            let tasks = ready.iter().filter(|it| it.endpoint.task.job == job);
            for port in tasks.flat_map(|it| it.endpoint.all_ports()) {
                if ports.len() < MAX_PORTS {
                    ports.insert(port);
                }
            }
            ports.extend(sleeper.endpoint.all_ports());
            sleeper.endpoint.set_ports(ports.iter().copied());
            self.0.insert(job, ports);
        }
    }
}

#[cfg(test)]
mod tests {
    use starling_wire::NodeId;

    use super::*;
    use crate::local::tests::endpoint;

    #[test]
    fn a_sleeping_container_keeps_the_ports_of_its_last_tasks() {
        let mut seen = SeenPorts::default();
        let mut ports = |ready: &[LocatedEndpoint]| {
            let mut sleepers = [Sleeper {
                is_starting: false,
                endpoint: endpoint(0),
                count: 1,
                is_asleep: ready.is_empty(),
            }];
            (sleepers[0].endpoint.ports, sleepers[0].endpoint.udp) = (vec![80], Vec::new());
            seen.complete(&mut sleepers, ready);
            let [Sleeper { endpoint, .. }] = sleepers;
            (endpoint.ports, endpoint.udp)
        };
        assert_eq!(ports(&[]), (vec![80], vec![]));
        ports(&[LocatedEndpoint {
            node: NodeId([1; 32]),
            endpoint: endpoint(0),
        }]);
        assert_eq!(ports(&[]), (vec![80, 5432], vec![53]));
        seen.complete(&mut [], &[]);
        assert!(seen.0.is_empty());
    }
}
