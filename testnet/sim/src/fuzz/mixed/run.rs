//! Plays a plan.

use std::fmt;
use std::time::Duration;

use starling_engine::RequestId;
use starling_sorted::{SortedMap, SortedSet};
use starling_wire::{NodeId, Time};

use super::client::Submitted;
use super::cluster::Cluster;
use super::features::{Kind, Set};
use super::plan::{Plan, Step};
use super::safety::History;
use super::{Report, job};
use crate::fuzz::run::SECOND;
use crate::fuzz::{Seen, catch_panic};
use crate::sim::{Backup, Sink, World};

/// Time for which an operation or a fault counts as active.
const ACTIVE_TIME: Duration = Duration::from_secs(30);
/// The events that a node may handle per second, and in a burst. They bound the time of a run.
const EVENT_RATE: u64 = 300;
const EVENT_BURST: u64 = 10_000;

/// A violation that an oracle has found.
#[derive(Clone, Debug)]
pub struct Failure {
    /// The oracle's name.
    pub oracle: &'static str,
    pub(super) detail: String,
}

impl Failure {
    /// A violation of `oracle`.
    pub const fn new(oracle: &'static str, detail: String) -> Self {
        Self { oracle, detail }
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.oracle, self.detail)
    }
}

/// An oracle's opinion.
pub(super) enum Verdict {
    Holds,
    Excused(&'static str),
    Violated(String),
}

impl From<Option<String>> for Verdict {
    fn from(problem: Option<String>) -> Self {
        problem.map_or(Self::Holds, Self::Violated)
    }
}

pub(super) struct Run<'a> {
    pub(super) plan: &'a Plan,
    pub(super) world: World,
    pub(super) cluster: Cluster,
    pub(super) jobs: SortedMap<u32, Submitted>,
    /// The commands that have no reply yet.
    pub(super) requests: SortedMap<RequestId, &'a Step>,
    pub(super) backups: SortedMap<NodeId, Backup>,
    /// The machines that never return.
    pub(super) destroyed: SortedSet<NodeId>,
    /// The machines that have lost data, including those that were restored.
    pub(super) erased: Vec<NodeId>,
    /// Those of them whose data the user has given up.
    pub(super) forgotten: SortedSet<NodeId>,
    /// The admins that were demoted, and whether each is promoted again when the faults end.
    pub(super) demoted: SortedMap<NodeId, bool>,
    pub(super) expelled: SortedSet<NodeId>,
    pub(super) history: History,
    /// `None` until the faults have ended.
    pub(super) unsettled: Option<super::addresses::Unsettled>,
    /// The time of the first step that can keep a command from a node.
    pub(super) first_fault: Option<Time>,
    /// Features, and until when they are active.
    active: Vec<(Set, Time)>,
    report: Report,
    faults: u64,
    event_limit: u64,
}

impl Plan {
    /// Plays the plan, and returns the first violation.
    pub fn check(&self) -> Result<(), Failure> {
        self.play(None).map(drop)
    }

    pub(in crate::fuzz) fn play(&self, trace: Option<Sink>) -> Result<(Seen, Report), Failure> {
        let panicked = |detail| Failure::new("invariant", detail);
        let (world, cluster) = catch_panic(|| self.build(trace)).map_err(panicked)?;
        let mut run = Run {
            plan: self,
            world,
            cluster,
            jobs: SortedMap::new(),
            requests: SortedMap::new(),
            backups: SortedMap::new(),
            destroyed: SortedSet::new(),
            erased: Vec::new(),
            forgotten: SortedSet::new(),
            demoted: SortedMap::new(),
            expelled: SortedSet::new(),
            history: History::default(),
            unsettled: None,
            first_fault: None,
            active: Vec::new(),
            report: Report::default(),
            faults: 0,
            event_limit: u64::MAX,
        };
        if let Err(mut failure) = catch_panic(|| run.play()).map_err(panicked).flatten() {
            failure.detail = run.world.with_names(&failure.detail);
            return Err(failure);
        }
        let starts = run.world.starts.values();
        let seen = Seen {
            events: run.world.handled(),
            jobs: run.jobs.values().map(|job| job.ids.len() as u64).sum(),
            tasks: starts.len() as u64,
            again: starts.map(|starts| starts.len() as u64 - 1).sum(),
            moved: 0,
            faults: run.faults,
            digest: run.world.digest_value(),
        };
        run.report.oracles = run.world.verdicts;
        Ok((seen, run.report))
    }
}

impl Run<'_> {
    fn play(&mut self) -> Result<(), Failure> {
        self.settle(|run| vec![("views", run.views())])?;
        for step in &self.plan.steps {
            self.world.remark(&format!("step: {step}"));
            if step.kind() == Some(Kind::Fault) || step.verb == "leave" {
                self.first_fault.get_or_insert_with(|| self.world.now());
            }
            match (step.kind(), &*step.verb) {
                (Some(Kind::Cluster), _) => self.active.push((step.features(), Time(u64::MAX))),
                (Some(Kind::Job), _) => self.submit(step),
                (Some(Kind::Operation), _) => self.operate(step),
                (Some(_), _) => {
                    if self.inject(step) {
                        self.faults += 1;
                        self.activate(step);
                    }
                }
                (_, "heal") => self.heal(),
                (_, "boot") => self.boot(),
                (_, "backup") => self.back_up(),
                _ => self.wait(step.duration())?,
            }
        }
        self.end()
    }

    pub(super) fn activate(&mut self, step: &Step) {
        self.active
            .push((step.features(), self.world.now() + ACTIVE_TIME));
    }

    /// Lets time pass. The client and the oracles of safety run every second.
    pub(super) fn wait(&mut self, mut left: Duration) -> Result<(), Failure> {
        while !left.is_zero() {
            let slice = left.min(SECOND);
            left -= slice;
            let (nodes, handled) = (self.cluster.nodes.len() as u64, self.world.handled());
            self.event_limit = self
                .event_limit
                .saturating_add(EVENT_RATE * nodes)
                .min(handled + EVENT_BURST * nodes);
            if self
                .world
                .run_until(slice, |world| world.handled() > self.event_limit)
            {
                self.record(vec![(
                    "traffic",
                    Verdict::Violated("the nodes are in a busy loop".to_owned()),
                )])?;
            }
            self.read_replies();
            self.drive_frameworks();
            self.check_safety()?;
            let addresses = self.check_addresses();
            self.record(addresses)?;
            self.active.retain(|(_, until)| *until > self.world.now());
            let running = self
                .world
                .processes()
                .filter_map(|(.., runs)| self.jobs.get(&job::number_of(&runs.spec)?));
            let sets = running
                .map(|job| job.features)
                .chain(self.active.iter().map(|(set, _)| *set));
            self.report
                .note_together(sets.fold(0, |all, set| all | set));
        }
        Ok(())
    }

    pub(super) fn record(&mut self, verdicts: Vec<(&'static str, Verdict)>) -> Result<(), Failure> {
        for (oracle, verdict) in verdicts {
            match verdict {
                Verdict::Holds => self.world.verdicts.count(oracle, None),
                Verdict::Excused(reason) => self.world.verdicts.count(oracle, Some(reason)),
                Verdict::Violated(problem) => {
                    let detail = format!("at {} {problem}", self.world.now());
                    return Err(Failure { oracle, detail });
                }
            }
        }
        Ok(())
    }
}
