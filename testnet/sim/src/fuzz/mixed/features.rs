//! The features that runs combine. A new feature needs a row here, and a case in `cluster`, `job`, `client` or `faults`.
//!
//! A template is a step, or some options of a job. Its first word names the feature. `A..B` draws a number from A to B,
//! `N` is a node, `NN` a group of nodes, and `J`, `S` and `B` are any earlier job, service and batch job.
//! `D` is a service or schedule in a project.

use super::plan::Step;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    /// Holds for the whole run.
    Cluster,
    Job,
    /// Options for these kinds of jobs.
    Setting(&'static str),
    Operation,
    Fault,
}

pub(super) struct Feature {
    pub(super) kind: Kind,
    /// The percentage of runs that may use it.
    pub(super) percent: u32,
    pub(super) template: &'static str,
}

impl Feature {
    pub(super) fn name(&self) -> &'static str {
        self.template.split([' ', '=']).next().unwrap_or_default()
    }
}

const fn row(kind: Kind, percent: u32, template: &'static str) -> Feature {
    Feature {
        kind,
        percent,
        template,
    }
}

const ANY: Kind = Kind::Setting("batch service gang schedule pool web worker deadline");
const PLAIN: Kind = Kind::Setting("batch service");
const SERVICE: Kind = Kind::Setting("service");
const UPDATED: Kind = Kind::Setting("service web worker");
const BATCH: Kind = Kind::Setting("batch");

#[rustfmt::skip]
pub(super) const FEATURES: &[Feature] = &[
    row(Kind::Cluster, 2, "large extra=63..68 view=32..160"),
    row(Kind::Cluster, 40, "small NN"),
    row(Kind::Cluster, 30, "zones count=2..3"),
    row(Kind::Cluster, 25, "remote NN ms=5..200"),
    row(Kind::Cluster, 15, "nat N"),
    row(Kind::Cluster, 15, "metered N"),
    row(Kind::Cluster, 15, "wireless N"),
    row(Kind::Cluster, 15, "locked"),
    row(Kind::Cluster, 20, "workers NN"),
    row(Kind::Cluster, 50, "ungranted NN"),
    row(Kind::Cluster, 15, "isolating NN"),
    row(Kind::Cluster, 20, "clock N ahead=0..300 rate=992..1008"),
    row(Kind::Cluster, 30, "batched-input ms=1..20"),
    row(Kind::Cluster, 30, "duplicates percent=1..5"),
    row(Kind::Cluster, 20, "ingress-address"),

    row(Kind::Job, 70, "batch N count=1..16 cpu=100..1600 ms=10..20000"),
    row(Kind::Job, 100, "service N count=1..4 cpu=100..1600"),
    row(Kind::Job, 25, "gang N count=2..4 cpu=100..1200 ms=100..20000"),
    row(Kind::Job, 25, "schedule N count=1..2 cpu=100..600 ms=100..20000"),
    row(Kind::Job, 20, "pool N count=1..3 cpu=100..600"),
    row(Kind::Job, 20, "framework N count=1..20 cpu=100..600"),
    row(Kind::Job, 25, "web N count=1..2 cpu=200..700 rate=1..12"),
    row(Kind::Job, 20, "worker N count=1..2 cpu=200..700 rate=2..20"),
    row(Kind::Job, 20, "deadline N count=1..3 cpu=200..700 ms=5000..30000"),

    row(ANY, 40, "project=1..2"),
    row(Kind::Setting("service web worker schedule"), 75, "applied"),
    row(SERVICE, 30, "file"),
    row(SERVICE, 25, "one-attempt"),
    row(ANY, 25, "priority=0..3"),
    row(ANY, 20, "gpu=250..1000"),
    row(ANY, 25, "after=J"),
    row(ANY, 25, "slow-stop=1..8"),
    row(ANY, 15, "pinned=N"),
    row(ANY, 20, "secret"),
    row(ANY, 15, "max-slowdown=1100..3000"),
    row(Kind::Setting("batch service schedule"), 30, "at-most-once"),
    row(Kind::Setting("batch schedule"), 40, "one-time"),
    row(PLAIN, 20, "replace-after=1..20"),
    row(PLAIN, 20, "reconcile=0..1"),
    row(PLAIN, 20, "port=80..81"),
    row(PLAIN, 20, "near=S"),
    row(PLAIN, 20, "apart=J"),
    row(PLAIN, 20, "spread"),
    row(PLAIN, 15, "volume"),
    row(SERVICE, 20, "existing-volume=N"),
    row(SERVICE, 20, "host-path"),
    row(SERVICE, 20, "image-volume"),
    row(SERVICE, 15, "copies=1..2"),
    row(SERVICE, 45, "lost-after=5..15 holders=1..2"),
    row(SERVICE, 10, "keep"),
    row(SERVICE, 15, "each-node"),
    row(SERVICE, 25, "member"),
    row(SERVICE, 25, "address"),
    row(SERVICE, 15, "address-port"),
    row(SERVICE, 40, "ready=1..4000"),
    row(UPDATED, 30, "canary=1..2 promote=0..8"),
    row(SERVICE, 20, "waves promote=0..8"),
    row(UPDATED, 20, "stop-first"),
    row(UPDATED, 20, "max-unavailable=0..2"),
    row(Kind::Setting("web"), 60, "sleep=10..40"),
    row(Kind::Setting("web"), 30, "clients=1..6"),
    row(Kind::Setting("web"), 30, "routes"),
    row(Kind::Setting("worker"), 60, "backlog=1..60"),
    row(BATCH, 25, "noisy"),
    row(BATCH, 25, "writer"),
    row(BATCH, 40, "flush=6..20"),
    row(BATCH, 35, "max-parallel=2..6"),
    row(BATCH, 50, "flaky"),

    row(Kind::Operation, 60, "apply D NN version=0..3 differ=0..1 count=1..4"),
    row(Kind::Operation, 25, "bad-apply S N version=0..1"),
    row(Kind::Operation, 30, "revert D N"),
    row(Kind::Operation, 30, "down D N"),
    row(Kind::Operation, 50, "update S N"),
    row(Kind::Operation, 25, "bad-update S N"),
    row(Kind::Operation, 30, "promote-stage S N"),
    row(Kind::Operation, 30, "roll-back S N"),
    row(Kind::Operation, 35, "scale S N count=0..5"),
    row(Kind::Operation, 20, "rebalance S N"),
    row(Kind::Operation, 25, "one-off S N ms=100..20000"),
    row(Kind::Operation, 25, "stop J N"),
    row(Kind::Operation, 30, "start S N"),
    row(Kind::Operation, 35, "retry B N"),
    row(Kind::Operation, 25, "rm J N"),
    row(Kind::Operation, 25, "quota N project=0..2 cpu=1500..8000 weight=500..4000"),
    row(Kind::Operation, 10, "set-ingress port=1..3"),
    row(Kind::Operation, 30, "drain N s=0..10"),
    row(Kind::Operation, 15, "cordon N"),
    row(Kind::Operation, 20, "leave N"),
    row(Kind::Operation, 30, "remove N"),

    row(Kind::Fault, 35, "kill-daemon N"),
    row(Kind::Fault, 35, "crash N"),
    row(Kind::Fault, 35, "power-off NN"),
    row(Kind::Fault, 45, "reload NN"),
    row(Kind::Fault, 20, "kill-runner N"),
    row(Kind::Fault, 25, "pause N ms=10..20000"),
    row(Kind::Fault, 60, "partition NN"),
    row(Kind::Fault, 20, "one-way NN"),
    row(Kind::Fault, 20, "loss percent=1..20"),
    row(Kind::Fault, 20, "stall N s=1..30"),
    row(Kind::Fault, 20, "disk-full N"),
    row(Kind::Fault, 15, "disk-stall N"),
    row(Kind::Fault, 15, "disk-slow N factor=2..20"),
    row(Kind::Fault, 25, "slow-starts s=1..30"),
    row(Kind::Fault, 15, "calibrate NN ms=1..40"),
    row(Kind::Fault, 15, "destroy N"),
    row(Kind::Fault, 15, "reinstall N"),
    row(Kind::Fault, 15, "restore N"),
    row(Kind::Fault, 40, "demote N returns=0..1"),
    row(Kind::Fault, 25, "expel N"),
    row(Kind::Fault, 15, "replace N"),
];

pub(in crate::fuzz) fn feature_names() -> Vec<&'static str> {
    FEATURES.iter().map(Feature::name).collect()
}

/// The templates of the steps that are no features.
pub(super) const OTHER_STEPS: [&str; 4] = ["wait ms=0..86400000", "heal", "boot", "backup"];

/// The features that lock the cluster.
pub(super) const NEEDS_LOG: [&str; 7] = [
    "locked",
    "workers",
    "isolating",
    "demote",
    "expel",
    "replace",
    "set-ingress",
];

/// A set of features, with one bit for each row.
pub(super) type Set = u128;
const _: () = assert!(FEATURES.len() <= Set::BITS as usize);

impl Step {
    pub(super) fn kind(&self) -> Option<Kind> {
        let feature = FEATURES.iter().find(|it| it.name() == self.verb);
        feature.map(|it| it.kind)
    }

    pub(super) fn features(&self) -> Set {
        let is_job = self.kind() == Some(Kind::Job);
        let used = FEATURES
            .iter()
            .enumerate()
            .filter(|(_, it)| it.name() == self.verb || (is_job && self.has(it.name())));
        used.fold(0, |set, (bit, _)| set | 1 << bit)
    }
}
