//! Builds the cluster of a plan.

use std::time::Duration;

use starling_engine::trust::Roster;
use starling_gossip::{LINK_LABEL, METERED, WIRELESS};
use starling_placement::constraint::REPLACES_LABEL;
use starling_placement::subnet::SUBNETS_LABEL;
use starling_placement::{Capability, items};
use starling_wire::NodeId;
use starling_wire::labels::{INGRESS, INGRESS_ADDRESS, ISOLATION};
use starling_wire::trust::{Action, NodeRole};

use super::addresses;
use super::features::NEEDS_LOG;
use super::plan::{Plan, Step};
use crate::case::{Latency, Machine};
use crate::sim::{Options, Sink, World};

/// The capabilities that the generated jobs need.
const CAPABILITIES: [Capability; 12] = [
    Capability::FILES,
    Capability::PREFETCH,
    Capability::PROCESS_VOLUMES,
    Capability::VOLUME_COPIES,
    Capability::READINESS,
    Capability::ENDPOINTS,
    Capability::SHARING,
    Capability::RESIZING,
    Capability::DYNAMIC_PORTS,
    Capability::FRAMEWORKS,
    Capability::SECRETS,
    Capability::SERVICE_TOOLS,
];
/// The project that `isolating` isolates. Only the nodes of that step can run it.
pub(super) const ISOLATED_PROJECT: &str = "p1";
/// The labels by which the oracles know the nodes that may not run that project, and those that may not have secrets.
pub(super) const NO_ISOLATION: &str = "sim-no-isolation";
pub(super) const NO_SECRETS: &str = "sim-no-secrets";

pub(super) struct Cluster {
    /// The present identity of each of the plan's nodes.
    pub(super) nodes: Vec<NodeId>,
    /// The identities that nodes get when they are reinstalled or replaced.
    pub(super) spares: Vec<(usize, NodeId)>,
}

/// Gives a node a role, with the labels that the generated jobs need.
pub(super) fn grant(slot: usize, node: NodeId, role: NodeRole) -> Action {
    let labels = [
        ("rack", (slot % 2).to_string()),
        ("name", format!("n{slot}")),
    ];
    let labels = labels.map(|(key, value)| (key.to_owned(), value)).into();
    Action::Grant { node, role, labels }
}

impl Step {
    /// Whether another machine succeeds the node of this step.
    pub(super) fn needs_spare(&self) -> bool {
        ["reinstall", "replace"].contains(&&*self.verb)
    }
}

impl Plan {
    /// The first step with this verb that names a node.
    pub(super) fn about(&self, verb: &str, node: usize) -> Option<&Step> {
        self.steps
            .iter()
            .find(|step| step.verb == verb && step.nodes.contains(&node))
    }

    fn setting(&self, verb: &str, key: &str) -> Option<u32> {
        self.steps.iter().find(|step| step.verb == verb)?.get(key)
    }

    fn has_addresses(&self) -> bool {
        self.uses("address") || self.uses("address-port") || self.uses("ingress-address")
    }

    /// Whether the cluster is locked, which needs an admin.
    pub(super) fn has_log(&self) -> bool {
        NEEDS_LOG.iter().any(|it| self.uses(it))
            && (self.uses("large") || (0..self.nodes).any(|it| self.about("workers", it).is_none()))
    }

    /// The entries that grant labels to workers, and isolate a project.
    fn restrictions(&self, nodes: &[(usize, NodeId)]) -> Vec<Action> {
        let is = |verb, slot: &usize| self.about(verb, *slot).is_some();
        let granted = nodes
            .iter()
            .filter(|(slot, _)| is("workers", slot) && !is("ungranted", slot));
        let grants = granted.map(|(slot, node)| grant(*slot, *node, NodeRole::Worker));
        let isolation = self
            .uses("isolating")
            .then(|| Roster::default().isolation(ISOLATED_PROJECT));
        grants.chain(isolation).collect()
    }

    fn equip(&self, node: usize, machine: &mut Machine) {
        let is = |verb| self.about(verb, node).is_some();
        (machine.name, machine.up) = (format!("n{node}"), false);
        (machine.zone, machine.nat) = (is("remote").into(), is("nat"));
        if is("small") {
            machine.capacity.cpu = 1_000;
        }
        if let Some(clock) = self.about("clock", node) {
            machine.clock_ahead = Duration::from_secs(clock.number("ahead").into());
            machine.clock_rate = f64::from(clock.number("rate")) / 1e3;
        }
        if node.is_multiple_of(2) {
            machine
                .labels
                .extend(items::labels("gpu", &["0".to_owned(), "1".to_owned()]));
        }
        let mut label =
            |key: &str, value: &str| machine.labels.push((key.to_owned(), value.to_owned()));
        for capability in CAPABILITIES {
            label(capability.label, capability.value);
        }
        label("containers", "docker");
        label("rack", &(node % 2).to_string());
        if self.uses("isolating") && self.has_log() {
            label(
                if is("isolating") {
                    ISOLATION
                } else {
                    NO_ISOLATION
                },
                "all",
            );
        }
        if is("workers") && is("ungranted") && self.has_log() {
            label(NO_SECRETS, "yes");
        }
        if let Some(zones) = self.setting("zones", "count") {
            label("zone", &(node % zones as usize).to_string());
        }
        if node < 2 {
            label(INGRESS, "yes");
        }
        if self.has_addresses() && !is("remote") {
            label(SUBNETS_LABEL, addresses::SUBNETS);
            if node < 2 && self.uses("ingress-address") {
                label(INGRESS_ADDRESS, &addresses::OF_INGRESS.to_string());
            }
        }
        if is("metered") || is("wireless") {
            label(LINK_LABEL, if is("metered") { METERED } else { WIRELESS });
        }
    }

    pub(super) fn build(&self, trace: Option<Sink>) -> (World, Cluster) {
        let count = self.nodes + self.setting("large", "extra").unwrap_or(0) as usize;
        let of_spares = Vec::from_iter(self.steps.iter().filter(|step| step.needs_spare()));
        let slots: Vec<usize> = (0..count)
            .chain(of_spares.iter().map(|step| step.nodes[0]))
            .collect();
        let mut options = Options::new(slots.len());
        options.acquaintances = if self.uses("large") { 8 } else { 16 * count };
        if let Some(view) = self.setting("large", "view") {
            let gossip = &mut options.config.gossip;
            gossip.view_limit = view as usize;
            gossip.link_limit = gossip.link_limit.min(gossip.view_limit / 2);
        }
        options.config.retention = Duration::from_secs(600);
        options.config.retry_max = Duration::from_secs(30);
        for (slot, machine) in slots.iter().zip(&mut options.machines) {
            self.equip(*slot, machine);
        }
        for (step, machine) in of_spares.iter().zip(&mut options.machines[count..]) {
            if step.verb == "replace" {
                let new_name = format!("new-{}", machine.name);
                let old_name = std::mem::replace(&mut machine.name, new_name);
                machine.labels.push((REPLACES_LABEL.to_owned(), old_name));
            }
        }
        let mut world = World::new(self.seed, options);
        world.trace_to(trace);
        world.name_machines();
        world.checks_consistency = true;
        world.lan.is_on = self.has_addresses();
        world.fails =
            Some(|spec, index| spec.env.contains_key(super::job::FLAKY) && index % 3 == 0);
        world.busy = Duration::from_millis(self.setting("batched-input", "ms").unwrap_or(0).into());
        world.network.duplication =
            f64::from(self.setting("duplicates", "percent").unwrap_or(0)) / 100.0;
        if let Some(millis) = self.setting("remote", "ms") {
            let (near, delay) = (
                world.network.latency.clone(),
                Duration::from_millis(millis.into()),
            );
            let far = Latency::Uniform(delay, delay * 5 / 4);
            world.network.latency =
                Latency::Zones(vec![vec![near.clone(), far.clone()], vec![far, near]]);
        }
        let mut all: Vec<(usize, NodeId)> = slots.into_iter().zip(world.listed_nodes()).collect();
        let (mut admins, mut workers) = (Vec::new(), Vec::new());
        for (slot, node) in &all {
            match self.about("workers", *slot) {
                Some(_) => workers.push(*node),
                None => admins.push(*node),
            }
        }
        if self.has_log() {
            world.lock_with(&admins, &workers, self.restrictions(&all));
        }
        let spares = all.split_off(count);
        let nodes: Vec<NodeId> = all.into_iter().map(|(_, node)| node).collect();
        nodes.iter().for_each(|node| world.boot(*node));
        (world, Cluster { nodes, spares })
    }
}
