//! Prepares the tasks whose ports belong to floating addresses.

use starling_runner::launch::Launch;
use starling_wire::JobSpec;

use super::Executors;
use crate::floating_ports::{FloatingPortError, Mapping};

impl Executors {
    /// Gives a launch dynamic ports in place of those of its floating addresses, and maps the latter to them. Whatever the
    /// result, the task must later be passed to [`Self::release_rules`].
    pub async fn map_floating_ports(
        &self,
        launch: &mut Launch,
        spec: &JobSpec,
    ) -> Result<(), FloatingPortError> {
        if !spec.has_floating_ports() {
            return Ok(());
        }
        for port in launch.ports_mut().unwrap_or_default() {
            *port = spec.on_node(*port);
        }
        self.ports.assign(launch)?;
        let assigned = launch.ports_mut().unwrap_or_default();
        let mut mappings = Vec::new();
        for (asked, assigned) in spec.ports().iter().zip(assigned) {
            let addresses = spec.addresses_of_port(asked).into_iter();
            mappings.extend(addresses.map(|address| Mapping {
                from: (address, asked.host).into(),
                transport: asked.transport,
                to: assigned.host,
            }));
        }
        let key = (launch.task, launch.epoch);
        self.floating.add(key, mappings).await
    }
}
