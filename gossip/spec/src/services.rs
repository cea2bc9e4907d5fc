//! The services that a job uses, and the ports on which it listens.

use core::net::{IpAddr, SocketAddr};
use std::collections::BTreeMap;

use crate::container::Port;
use crate::error::SpecError;
use crate::job::JobSpec;
use crate::labels::INGRESS_LISTENERS;
use crate::update::Order;

/// Maximum number of services or ports that a job may list.
const MAX_LISTED: usize = 32;
/// Maximum length of a service name including its project, in bytes.
const MAX_NAME: usize = 256;

impl JobSpec {
    /// Whether each process gets a free port in `STARLING_PORT`, which a 0 in `expose` requests. Port 0 in `ready`,
    /// `health`, `publish`, `progress` and `proxy_protocol` then stands for that port.
    pub fn has_dynamic_port(&self) -> bool {
        self.expose.contains(&0)
    }

    /// Whether port 0 in `publish` stands for the port that the image exposes.
    pub fn uses_image_port(&self) -> bool {
        let container = self.container.as_deref();
        container.is_some_and(|it| !it.runtime.host_network && it.options().image_port)
    }

    /// A port of the job at which the ingress of a node with these labels listens.
    pub fn port_of_ingress(&self, labels: &BTreeMap<String, String>) -> Option<u16> {
        let listeners = labels.get(INGRESS_LISTENERS)?.split(',');
        let is_floating = |port: &Port| {
            let mut addresses = self.addresses();
            port.address
                .is_some_and(|reserved| addresses.any(|own| own == reserved))
        };
        listeners.flat_map(str::parse).find_map(|at: SocketAddr| {
            // The address on which a process listens is unknown.
            let (mut ports, address) = match at.ip() {
                any if any.is_unspecified() => (self.reserved_ports(), None),
                IpAddr::V4(address) => (self.fixed_ports(), Some(address)),
                IpAddr::V6(_) => return None,
            };
            ports.retain(|port| !is_floating(port));
            let own = Port {
                address,
                host: at.port(),
                ..Port::default()
            };
            ports.iter().any(|it| it.bars(&own)).then_some(own.host)
        })
    }

    /// The entries of [`JobSpec::ports`] whose port on the node is not chosen by the node.
    fn fixed_ports(&self) -> Vec<Port> {
        let fixed = self.ports().iter().filter(|port| port.host != 0);
        fixed.map(|port| self.reservation(*port)).collect()
    }

    /// The ports that each task reserves on its node: [`JobSpec::ports`], and the ports of `expose`, `ready`, `health` and
    /// `publish` if the task uses the node's network. Dynamic ports never conflict, so they are omitted.
    pub fn reserved_ports(&self) -> Vec<Port> {
        let mut ports = self.fixed_ports();
        let container = self.container.as_deref();
        if self.vm.is_some() || container.is_some_and(|container| !container.runtime.host_network) {
            return ports;
        }
        let ready = self.ready.iter().map(|ready| ready.port);
        let health = self.health.iter().map(|health| health.port);
        let published = self.published().map(|published| published.port);
        let listening = self.expose.iter().copied().chain(ready).chain(health);
        for number in listening.chain(published).filter(|number| *number != 0) {
            let port = Port {
                host: number,
                inside: number,
                ..Port::default()
            };
            if !ports.contains(&port) {
                ports.push(port);
            }
        }
        ports
    }

    /// The reserved ports that must be free on a node. An update with the explicit order start-first may listen beside its
    /// predecessor, as programs do that set `SO_REUSEPORT`.
    pub fn required_ports(&self) -> Vec<Port> {
        let order = self.update.as_ref().map(|update| update.order);
        if self.replaces.is_some() && order == Some(Order::StartFirst) {
            self.fixed_ports()
        } else {
            self.reserved_ports()
        }
    }

    /// Whether its container has a static address, which two tasks on one node cannot share.
    pub fn has_static_address(&self) -> bool {
        self.container.as_deref().is_some_and(|container| {
            let mut networks = container.runtime.networks.keys();
            networks.any(|network| container.runtime.addresses(network).next().is_some())
        })
    }

    fn check_static_address(&self) -> Result<(), SpecError> {
        let order = self.update.as_ref().map(|update| update.order);
        if self.has_static_address() && (self.count > 1 || order == Some(Order::StartFirst)) {
            return Err(SpecError::new(
                "engine.network_options",
                "only one task at a time can have a static address",
                "use a count of 1 and the update order stop-first, or reach the job by its name",
            ));
        }
        Ok(())
    }

    pub(crate) fn check_services(&self) -> Result<(), SpecError> {
        let is_process = self.container.is_none() && self.vm.is_none();
        let service = |problem: String| {
            let remedy = "list job names, for example `db`, or `shop/db` for a job in project shop; the \
                          variable STARLING_SERVICE_DB then contains the service's address";
            Err(SpecError::new("services", problem, remedy))
        };
        if !self.services.is_empty() && !is_process {
            return service(
                "this key applies only to processes (containers resolve the members of their networks by name)"
                    .to_owned(),
            );
        }
        if self.services.len() > MAX_LISTED {
            return service(format!(
                "too many services ({}, maximum {MAX_LISTED})",
                self.services.len()
            ));
        }
        let is_invalid = |name: &&String| {
            let parts = name.split('/').count();
            name.len() > MAX_NAME
                || name.contains(|c: char| c.is_control() || c.is_whitespace())
                || parts > 2
                || name.split('/').next_back().is_none_or(str::is_empty)
        };
        if let Some(name) = self.services.iter().find(is_invalid) {
            let shown: String = name.escape_debug().take(60).collect();
            return service(format!("`{shown}` is not a valid service name"));
        }
        let port = |problem: String| {
            let remedy = "list the TCP ports on which a process listens, for example `expose = [8080]`; with \
                          `expose = [\"auto\"]` it gets a free port in STARLING_PORT";
            Err(SpecError::new("expose", problem, remedy))
        };
        if !self.expose.is_empty() && !is_process {
            return port(
                "this key applies only to processes (the ports of other tasks are detected)"
                    .to_owned(),
            );
        }
        let dynamic = self.expose.iter().filter(|port| **port == 0).count();
        if self.expose.len() > MAX_LISTED || dynamic > 1 {
            return port(format!(
                "more than {MAX_LISTED} ports are listed, or `auto` is listed twice"
            ));
        }
        self.check_static_address()?;
        let is_unknown = dynamic == 0 && self.proxy_protocol.contains(&0);
        if self.proxy_protocol.len() > MAX_LISTED || is_unknown {
            return Err(SpecError::new(
                "proxy_protocol",
                format!("more than {MAX_LISTED} ports are listed, or a port is 0"),
                "list the TCP ports on which a task expects the PROXY protocol, for example \
                 `proxy_protocol = [8080]`",
            ));
        }
        Ok(())
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use crate::container::Container;
    use crate::{HealthCheck, Metric, Readiness};
    use starling_placement::Capability;

    #[test]
    fn a_key_may_omit_its_port_only_if_the_process_has_a_dynamic_one() {
        type Mutation = fn(&mut JobSpec);
        let cases: [(&str, Mutation); 5] = [
            ("ready.port", |s| {
                s.ready = Some(Box::new(Readiness {
                    path: "/up".into(),
                    interval_ms: 1,
                    timeout_ms: 1,
                    ..Readiness::default()
                }));
            }),
            ("health", |s| {
                s.health = Some(Box::new(HealthCheck {
                    path: "/up".into(),
                    ..HealthCheck::default()
                }));
            }),
            ("publish", |s| s.publish = vec!["a.lan".parse().unwrap()]),
            ("progress.port", |s| {
                s.progress = Some(Box::new(Metric {
                    name: "done".into(),
                    ..Metric::default()
                }));
            }),
            ("proxy_protocol", |s| s.proxy_protocol = vec![0]),
        ];
        for (field, mutate) in cases {
            let mut spec = JobSpec {
                command: vec!["serve".into()],
                expose: vec![80],
                ..JobSpec::default()
            };
            (spec.count, spec.attempts, spec.need.cpu) = (1, 1, 1);
            mutate(&mut spec);
            assert_eq!(spec.check().unwrap_err().field, field);
            spec.expose.push(0);
            assert_eq!(spec.check(), Ok(()), "{field}");
        }
    }

    #[test]
    fn dynamic_ports_are_not_reserved_and_need_a_node_that_assigns_them() {
        let process = |expose: &[u16]| JobSpec {
            expose: expose.to_vec(),
            ..JobSpec::default()
        };
        let container = |ports: &[&str]| JobSpec {
            container: Some(Box::new(Container {
                ports: ports.iter().map(|port| port.parse().unwrap()).collect(),
                ..Container::default()
            })),
            ..JobSpec::default()
        };
        for (spec, is_dynamic) in [
            (process(&[80]), false),
            (process(&[0, 80]), true),
            (container(&["80:80"]), false),
            (container(&["0:81", "80:80"]), true),
        ] {
            assert_eq!(spec.reserved_ports(), ["80:80".parse().unwrap()]);
            let needed = Capability::DYNAMIC_PORTS.constraint();
            assert_eq!(spec.implied_constraints().contains(&needed), is_dynamic);
        }
    }

    #[test]
    fn services_and_expose_apply_only_to_processes() {
        let spec = |services: &[&str], expose: &[u16]| JobSpec {
            services: services.iter().map(ToString::to_string).collect(),
            expose: expose.to_vec(),
            ..JobSpec::default()
        };
        assert_eq!(spec(&["db", "shop/cache"], &[80]).check_services(), Ok(()));
        for odd in ["", "a b", "a/b/c", "shop/", "a\nb"] {
            let error = spec(&[odd], &[]).check_services().unwrap_err();
            assert_eq!(error.field, "services", "{odd:?}");
        }
        assert_eq!(
            spec(&[], &[0, 0]).check_services().unwrap_err().field,
            "expose"
        );
        let proxied = JobSpec {
            proxy_protocol: vec![0],
            ..JobSpec::default()
        };
        assert_eq!(
            proxied.check_services().unwrap_err().field,
            "proxy_protocol"
        );
        for (services, expose, field) in
            [(&["db"][..], &[][..], "services"), (&[], &[80], "expose")]
        {
            let spec = JobSpec {
                container: Some(Box::new(Container::default())),
                ..spec(services, expose)
            };
            assert_eq!(spec.check_services().unwrap_err().field, field);
        }
    }
}
