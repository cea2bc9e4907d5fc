//! The end of every run: all faults end, the cluster must settle, and stopping all jobs must leave nothing behind.

use std::time::Duration;

use starling_engine::declared::Change;
use starling_engine::{Command, Engine, Input, JobState, Target, TaskState};
use starling_placement::Amounts;
use starling_sorted::SortedSet;
use starling_wire::job::Partition;
use starling_wire::local_data::is_anonymous;

use super::job;
use super::run::{Failure, Run, Verdict};
use crate::fuzz::run::SECOND;

/// Longer than the ten minutes for which a rollback waits for unreachable owners, and a metered node for a comparison.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(1_300);
/// Maximum time for which results may be wrong. Their expiry would otherwise end the violation.
const RESULTS_TIMEOUT: Duration = Duration::from_secs(120);
/// Time for which a settled cluster is observed.
const QUIET_SECONDS: u32 = 15;
/// Maximum frames per second, job and node in a settled cluster. A loop of retries without a delay sends hundreds.
const MAX_FRAME_RATE: u64 = 20;

impl Run<'_> {
    pub(super) fn end(&mut self) -> Result<(), Failure> {
        self.world.remark("step: all faults end");
        // Pauses and stalls end by themselves, and a leaving node must exit before it can return.
        for seconds in [1, 30, 1] {
            self.boot();
            self.heal();
            self.wait(seconds * SECOND)?;
        }
        self.unsettled.get_or_insert_default();
        self.join_removed();
        self.settle(|run| vec![("views", run.views())])?;
        self.remove_destroyed();
        self.forget_unwritten();
        for step in self.plan.steps.iter().filter(|step| step.verb == "quota") {
            for node in &self.cluster.nodes[..self.plan.nodes] {
                self.world.command(
                    *node,
                    Command::SetProject {
                        name: job::project(step),
                        weight: None,
                        quota: Amounts::default(),
                    },
                );
            }
        }
        let outcomes = |run: &Self| {
            run.jobs
                .values()
                .flat_map(|job| run.outcomes(job))
                .chain([("confinement", run.dismissal())])
                .collect()
        };
        self.settle(outcomes)?;
        let before = self.world.job_frames();
        self.wait(QUIET_SECONDS * SECOND)?;
        let rate = (self.world.job_frames() - before) / u64::from(QUIET_SECONDS);
        let limit = MAX_FRAME_RATE * (self.jobs.len().max(1) * self.cluster.nodes.len()) as u64;
        self.record(vec![(
            "traffic",
            (rate > limit)
                .then(|| format!("the settled cluster sends {rate} frames per second"))
                .into(),
        )])?;
        self.settle(outcomes)?;
        for node in &self.cluster.nodes[..self.plan.nodes] {
            for project in self
                .jobs
                .values()
                .filter(|it| it.spec.is_declarable())
                .map(|it| &it.spec.project)
                .collect::<SortedSet<_>>()
            {
                self.world.declare(*node, Change::Down(project.clone()));
            }
        }
        self.settle_with(Self::stop_all, |run| {
            vec![("leaks", run.leaks()), ("tables", run.tables())]
        })
    }

    /// A volume's creation, lease and failover wait for the user if half of the members are gone for good, or if a voter was shut down
    /// while the home failed.
    fn remove_destroyed(&mut self) {
        // An unused spare is in the membership log too.
        let gone: Vec<_> = self
            .world
            .machines
            .iter()
            .filter(|it| it.engine.is_none())
            .map(|it| it.node)
            .collect();
        let is_needed = (self.plan.uses("lost-after") || self.plan.uses("copies"))
            && (gone.len() >= self.world.live().count() || self.plan.uses("leave"));
        // Only the user can know whether the first task of a volume ever wrote to it, or whether a one-time job still runs.
        let awaits_host = self.engines().any(|engine| {
            engine.jobs().any(|job| {
                let mut volumes = job.spec.binding_volumes();
                let creates_volume =
                    volumes.any(|name| engine.volumes().all(|it| it.volume != name));
                let is_one_time = job.spec.partition == Partition::Wait;
                // A new owner may know the host only from the lease that it has granted. The user reads it in `why`.
                let is_advised = is_one_time
                    && job
                        .waits
                        .as_ref()
                        .is_some_and(|(_, reason)| reason.contains("`starling nodes rm "));
                is_advised
                    || job.tasks.iter().any(|it| {
                        let is_awaited = (creates_volume && it.state == TaskState::Starting)
                            || (is_one_time
                                && matches!(it.state, TaskState::Starting | TaskState::Running));
                        is_awaited && it.node.is_some_and(|node| gone.contains(&node))
                    })
            })
        });
        let has_unused_spare = gone.len() > self.destroyed.len();
        if let Some(entry) = self
            .entry_from(0)
            .filter(|_| is_needed || has_unused_spare || awaits_host)
        {
            for node in &gone {
                self.world.command(
                    entry,
                    Command::RemoveNode {
                        node: *node,
                        force: true,
                    },
                );
            }
        }
    }

    /// Only the user can know that a home lost its disk before the first write, or give up a lost host path or
    /// anonymous volume.
    fn forget_unwritten(&mut self) {
        let homes = self.engines().flat_map(Engine::volumes);
        let lost = homes.filter(|it| {
            it.node.is_some_and(|it| self.erased.contains(&it))
                && (!self.was_written(&it.volume) || is_anonymous(&it.volume))
                && !self
                    .world
                    .processes()
                    .any(|task| task.2.volumes.contains(&it.volume))
        });
        let lost: Vec<_> = lost.cloned().collect();
        self.forgotten
            .extend(lost.iter().filter_map(|home| home.node));
        let names: SortedSet<_> = lost.into_iter().map(|home| home.volume).collect();
        let entry = self
            .entry_from(0)
            .or_else(|| self.world.live().next().map(|it| it.node));
        for (entry, name) in names.into_iter().filter_map(|it| Some((entry?, it))) {
            self.world.command(entry, Command::ForgetVolume(name));
        }
    }

    /// A removed node returns by dialling a member. If that is behind NAT, the user has to run `starling join` there.
    fn join_removed(&mut self) {
        let named = |verb| {
            let slots = (0..self.plan.nodes).filter(|slot| self.plan.about(verb, *slot).is_some());
            slots
                .map(|slot| self.cluster.nodes[slot])
                .collect::<Vec<_>>()
        };
        for hidden in named("nat") {
            for peer in named("remove") {
                for addr in self.world.machines[&peer].fixed.addrs.clone() {
                    self.world.input(hidden, Input::Discovered { peer, addr });
                }
            }
        }
    }

    /// Waits until no oracle objects.
    pub(super) fn settle(
        &mut self,
        judge: impl Fn(&Self) -> Vec<(&'static str, Verdict)>,
    ) -> Result<(), Failure> {
        let act = |run: &mut Self| {
            run.boot();
            run.promote_waiting();
        };
        self.settle_with(act, judge)
    }

    fn settle_with(
        &mut self,
        act: fn(&mut Self),
        judge: impl Fn(&Self) -> Vec<(&'static str, Verdict)>,
    ) -> Result<(), Failure> {
        let deadline = self.world.now() + SETTLE_TIMEOUT;
        let mut last_correct = self.world.now();
        loop {
            act(self);
            self.wait(3 * SECOND)?;
            let (mut verdicts, now) = (judge(self), self.world.now());
            let is_violated = |(_, it): &(_, Verdict)| matches!(it, Verdict::Violated(_));
            if !verdicts
                .iter()
                .any(|it| it.0 == "results" && is_violated(it))
            {
                last_correct = now;
            } else if now >= last_correct + RESULTS_TIMEOUT {
                verdicts.retain(|it| it.0 == "results");
                return self.record(verdicts);
            }
            if now >= deadline || !verdicts.iter().any(is_violated) {
                return self.record(verdicts);
            }
        }
    }

    fn engines(&self) -> impl Iterator<Item = &Engine> {
        self.world
            .live()
            .filter_map(|machine| machine.engine.as_deref())
    }

    fn stop_all(&mut self) {
        let acting = self.engines().flat_map(|engine| {
            engine
                .jobs()
                .filter(|job| job.actor == engine.gossip().me() && job.state == JobState::Active)
        });
        for (node, job) in acting.map(|job| (job.actor, job.id)).collect::<Vec<_>>() {
            self.world.command(node, Command::Stop(Target::Job(job)));
        }
    }

    /// Every node sees exactly the running ones as live.
    pub(super) fn views(&self) -> Verdict {
        let views = || {
            if self.plan.uses("large") {
                String::new()
            } else {
                self.world.views()
            }
        };
        (!self.world.has_converged())
            .then(|| format!("the views are wrong{}", views()))
            .into()
    }

    fn leaks(&self) -> Verdict {
        let mut verdict = Verdict::Holds;
        for job in self.jobs.values() {
            let is_open = self.records(job.number).any(|(_, it)| !it.state.is_over());
            if is_open || self.processes_of(job).next().is_some() {
                if is_open
                    || self.erased.is_empty()
                    || !(self.may_be_lost(job) || job.ids.is_empty())
                {
                    return Verdict::Violated(format!(
                        "{} does not stop{}",
                        job.spec.name,
                        self.describe(job)
                    ));
                }
                verdict = Verdict::Excused("all disks with its record were destroyed");
            }
        }
        let mut idle = self.engines().filter(|it| {
            self.world.machines[&it.gossip().me()]
                .processes()
                .next()
                .is_none()
        });
        match idle.find(|it| it.reserved().cpu > 0 || it.holds().next().is_some()) {
            Some(it) => Verdict::Violated(format!(
                "{:?} still reserves capacity: {:?}",
                it.gossip().me(),
                it.held().collect::<Vec<_>>()
            )),
            None => verdict,
        }
    }

    /// All admins have the same tables. They accept only some entries from workers.
    fn tables(&self) -> Verdict {
        let admins = self
            .engines()
            .filter(|it| it.roster().is_admin(&it.gossip().me()));
        let mut tables = admins.map(|it| {
            let homes: Vec<_> = it
                .volumes()
                .map(|home| (&home.volume, home.term, home.node))
                .collect();
            let copies: Vec<_> = it
                .volume_copies()
                .map(|copy| (&copy.volume, copy.node, copy.taken))
                .collect();
            let table = (
                homes,
                copies,
                it.declarations().sum(),
                it.roster().ingress(),
            );
            (it.gossip().me(), table)
        });
        let first = tables.next();
        let differing =
            first.and_then(|first| Some((tables.find(|other| other.1 != first.1)?, first)));
        differing
            .map(|(one, other)| format!("the tables differ:\n  {one:?}\n  {other:?}"))
            .into()
    }
}
