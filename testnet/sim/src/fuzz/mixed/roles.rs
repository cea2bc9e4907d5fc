//! Changes roles and settings in the membership log. One admin makes all changes, so they never conflict.

use starling_engine::declared::name_of;
use starling_engine::trust::TrustCommand;
use starling_engine::{Command, Job};
use starling_wire::NodeId;
use starling_wire::trust::{Action, NodeRole, SharedIngress};

use super::client::Submitted;
use super::cluster::grant;
use super::hosts::permits;
use super::job::number_of;
use super::plan::Step;
use super::run::{Run, Verdict};

/// The steps after which a node may lack its role or its log.
const LOSSES: [&str; 7] = [
    "workers",
    "demote",
    "expel",
    "destroy",
    "reinstall",
    "replace",
    "restore",
];

impl Run<'_> {
    /// The admin that changes roles, if it runs.
    pub(super) fn operator(&self) -> Option<NodeId> {
        let is_spared = |slot: &usize| LOSSES.iter().all(|it| self.plan.about(it, *slot).is_none());
        let node = self.cluster.nodes[(0..self.plan.nodes).find(is_spared)?];
        (self.plan.has_log() && self.world.engine(node).is_some()).then_some(node)
    }

    fn append(&mut self, action: Action) -> Option<()> {
        let command = Command::Trust(TrustCommand::Append(action));
        self.world.command(self.operator()?, command);
        Some(())
    }

    pub(super) fn demote(&mut self, slot: usize, step: &Step) -> Option<()> {
        let node = self.cluster.nodes[slot];
        self.plan.about("workers", slot).is_none().then_some(())?;
        self.append(grant(slot, node, NodeRole::Worker))?;
        self.demoted.insert(node, step.number("returns") == 1);
        Some(())
    }

    pub(super) fn expel(&mut self, node: NodeId) -> Option<()> {
        let name = String::new();
        self.append(Action::Expel { node, name })?;
        self.expelled.insert(node);
        Some(())
    }

    pub(super) fn set_ingress(&mut self, step: &Step) {
        let settings = SharedIngress {
            public_port: step.number("port").try_into().ok(),
            ..SharedIngress::default()
        };
        if self.append(Action::Ingress(Some(settings))).is_some() {
            self.activate(step);
        }
    }

    /// Promotes the demoted nodes that should return.
    pub(super) fn promote(&mut self) {
        for (slot, node) in self.cluster.nodes.clone().into_iter().enumerate() {
            let operator = self.operator().and_then(|it| self.world.engine(it));
            if self.demoted.get(&node) == Some(&true)
                && operator.is_some_and(|it| it.roster().role(&node) == Some(NodeRole::Worker))
            {
                self.append(grant(slot, node, NodeRole::Admin));
            }
        }
    }

    /// A former admin gives up the unfinished jobs that exclude it, except those whose leases it grants or that no admin knows.
    pub(super) fn dismissal(&self) -> Verdict {
        let former = self
            .world
            .live()
            .filter(|it| self.demoted.contains_key(&it.node));
        let mut kept = former.flat_map(|machine| {
            let workers = machine
                .engine
                .iter()
                .filter(|it| !it.roster().is_admin(&machine.node));
            let jobs = workers.flat_map(|it| it.jobs());
            let open =
                jobs.filter(|job| !job.state.is_over() && !job.spec.needs_lease(job.owners.len()));
            open.filter(|job| !permits(machine, &job.spec))
                .map(|job| (machine.node, job))
        });
        let is_signed = |job: &Job| {
            let submitted = number_of(&job.spec).and_then(|it| self.jobs.get(&it));
            submitted.is_none_or(|it| !self.is_unsigned(it))
        };
        kept.find(|(_, job)| is_signed(job))
            .map(|(node, job)| {
                format!(
                    "{node:?} was demoted, and keeps {} with the owners {:?}",
                    job.spec.name, job.owners
                )
            })
            .into()
    }

    /// Whether only former admins have known a job, so that none can sign it again.
    pub(super) fn is_unsigned(&self, job: &Submitted) -> bool {
        let engines = self.world.live().flat_map(|it| &it.engine);
        let mut admins = engines.filter(|it| it.roster().is_admin(&it.gossip().me()));
        let mut open = self.records(job.number).filter(|it| !it.1.state.is_over());
        let is_former =
            |node: &NodeId| self.demoted.contains_key(node) || self.expelled.contains(node);
        let name = name_of(&job.spec);
        open.any(|(_, it)| is_former(&it.taker))
            && admins.all(|it| {
                it.declarations().service(&name).is_none()
                    && it.jobs().all(|it| number_of(&it.spec) != Some(job.number))
            })
    }

    /// Whether both the operator and the node itself know it as an admin.
    pub(super) fn keeps_role(&self, node: NodeId) -> bool {
        let knows = |other: Option<NodeId>| {
            let engine = other.and_then(|it| self.world.engine(it));
            engine.is_some_and(|it| it.roster().is_admin(&node))
        };
        !self.demoted.contains_key(&node) || (knows(Some(node)) && knows(self.operator()))
    }
}
