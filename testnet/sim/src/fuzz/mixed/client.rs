//! The user: gives commands, and remembers which were acknowledged.

use std::collections::BTreeSet;
use std::time::Duration;

use starling_engine::declared::{Change, Edit, name_of};
use starling_engine::{
    BatchCommand, Command, CommandError, Job, JobState, Reply, RequestId, Target,
};
use starling_sorted::SortedSet;
use starling_wire::{JobId, JobSpec, NodeId, Time};

use super::features::{Kind, Set};
use super::hosts::suits;
use super::job;
use super::model::{Field, Wish};
use super::plan::Step;
use super::run::Run;

/// Maximum wait for the home of a volume that another tool has left.
const ADOPTION_TIMEOUT: Duration = Duration::from_secs(1);

/// A job of the plan, with all its versions.
#[derive(Default)]
pub(super) struct Submitted {
    pub(super) number: u32,
    pub(super) spec: JobSpec,
    pub(super) features: Set,
    /// The acknowledged versions, and the owners that each had then.
    pub(super) ids: Vec<(JobId, Vec<NodeId>)>,
    /// The fewest disks on which a version was acknowledged.
    pub(super) disks: usize,
    /// Every count that was requested.
    pub(super) counts: SortedSet<u32>,
    /// The last count that was requested.
    pub(super) count: u32,
    /// The verbs of the commands that were sent for it.
    pub(super) commands: BTreeSet<String>,
    pub(super) wishes: Vec<Wish>,
}

impl<'a> Run<'a> {
    /// The node at which the user gives a command: the step's, or else the next running admin of this version.
    fn entry(&self, step: &Step) -> Option<NodeId> {
        self.entry_from(*step.nodes.first()?)
    }

    pub(super) fn entry_from(&self, slot: usize) -> Option<NodeId> {
        let slots = (0..self.plan.nodes)
            .cycle()
            .skip(slot)
            .take(self.plan.nodes);
        let slots = slots.filter(|slot| self.plan.about("workers", *slot).is_none());
        slots
            .map(|slot| self.cluster.nodes[slot])
            .find(|node| self.world.engine(*node).is_some() && self.keeps_role(*node))
    }

    /// The records of a job's versions and runs on all running nodes.
    pub(super) fn records(&self, number: u32) -> impl Iterator<Item = (NodeId, &Job)> {
        let all = self.world.live().flat_map(|machine| {
            machine
                .engine
                .iter()
                .flat_map(|it| it.jobs())
                .map(|job| (machine.node, job))
        });
        all.filter(move |(_, job)| job::number_of(&job.spec) == Some(number))
    }

    fn send(&mut self, node: NodeId, command: Command, step: &'a Step) {
        let defined = |spec: &JobSpec, count| {
            vec![
                (Field::Version, job::version_of(spec)),
                (Field::Count, count),
            ]
        };
        let earlier = || {
            step.job
                .and_then(|it| self.jobs.get(&it))
                .into_iter()
                .flat_map(|it| it.wishes.iter().map(|it| (it.field, it.value)))
        };
        let is_restart = |spec: &JobSpec| {
            spec.replaces
                .and_then(|id| self.world.job(node, id))
                .is_some_and(|old| job::version_of(&old.spec) == job::version_of(spec))
        };
        let (values, possible): (_, Vec<_>) = match &command {
            Command::Submit(spec) if is_restart(spec) => {
                (vec![(Field::Runs, 1)], defined(spec, spec.count))
            }
            Command::Submit(spec) => (
                [defined(spec, spec.count), vec![(Field::Runs, 1)]].concat(),
                Vec::new(),
            ),
            Command::Scale { count, .. } => (vec![(Field::Count, *count)], Vec::new()),
            Command::Stop(_) => (vec![(Field::Runs, 0)], Vec::new()),
            // A service that was scaled to 0 gets the count of its definition.
            Command::Start(_) => (
                vec![(Field::Runs, 1)],
                earlier()
                    .filter(|it| {
                        it.0 == Field::Count && earlier().any(|it| it == (Field::Count, 0))
                    })
                    .collect(),
            ),
            Command::CancelUpdate(id) => match self
                .world
                .job(node, *id)
                .and_then(|it| self.world.job(node, it.spec.replaces?))
            {
                Some(old) => (defined(&old.spec, old.wanted()), Vec::new()),
                None => (
                    Vec::new(),
                    earlier().filter(|it| it.0 != Field::Runs).collect(),
                ),
            },
            _ => (Vec::new(), Vec::new()),
        };
        let request = self.world.command(node, command);
        self.requests.insert(request, step);
        let Some(number) = step.job else { return };
        self.wish(
            step,
            (node, request),
            number,
            &[&values[..], &possible].concat(),
        );
        for wish in self
            .jobs
            .get_mut(&number)
            .into_iter()
            .flat_map(|it| it.wishes.iter_mut().rev().take(possible.len()))
        {
            wish.is_conditional = true;
        }
    }

    /// Records the values that a command asks for.
    pub(super) fn wish(
        &mut self,
        step: &'a Step,
        (node, request): (NodeId, RequestId),
        number: u32,
        values: &[(Field, u32)],
    ) {
        self.requests.insert(request, step);
        if ["down", "revert"].contains(&&*step.verb) {
            self.history.project_stops.insert(request);
        }
        if step.verb == "roll-back" {
            self.history.cancellations.insert(request);
        }
        let Some(job) = self.jobs.get_mut(&number) else {
            return;
        };
        job.commands.insert(step.verb.clone());
        for &(field, value) in values {
            if field == Field::Count {
                job.counts.insert(value);
                job.count = value;
            }
            job.wishes.push(Wish {
                field,
                value,
                request,
                node,
                sent: self.world.now(),
                acknowledged: None,
                is_conditional: false,
            });
        }
    }

    pub(super) fn submit(&mut self, step: &'a Step) {
        let number = step.job.filter(|number| !self.jobs.contains_key(number));
        let Some((node, number)) = self.entry(step).zip(number) else {
            return;
        };
        let mut spec = job::spec(step);
        // Names are relative to the project.
        let related = ["after", "near", "apart"]
            .iter()
            .find_map(|key| self.jobs.get(&step.get(key)?));
        if let Some(other) = related {
            spec.project.clone_from(&other.spec.project);
        }
        if let Some(slot) = step.get("existing-volume")
            && !self.move_in(&spec, slot as usize, node)
        {
            return;
        }
        if let Some(workload) = job::workload(step) {
            self.world.set_workload(&spec.name, workload);
        }

        // An earlier command for the whole project may be concurrent with this one.
        let project = self
            .jobs
            .values()
            .filter(|it| it.spec.project == spec.project && spec.is_declarable());
        let stops = project.flat_map(|it| &it.wishes).filter(|it| {
            it.field == Field::Runs && self.history.project_stops.contains(&it.request)
        });
        let job = Submitted {
            wishes: stops
                .map(|it| Wish {
                    value: 0,
                    is_conditional: true,
                    ..*it
                })
                .collect(),
            number,
            features: step.features(),
            disks: usize::MAX,
            counts: [spec.count].into(),
            count: spec.count,
            spec: spec.clone(),
            ..Submitted::default()
        };
        let is_applied = step.has("applied") && job.spec.is_declarable();
        self.jobs.insert(number, job);

        if is_applied {
            self.apply(node, vec![(spec.count, spec)], None, step);
        } else {
            self.send(node, Command::Submit(Box::new(spec)), step);
        }
    }

    /// Puts the volumes of another tool on a machine, which adopts them as it does in `apply`. Returns whether `entry`
    /// learns of that in time. Otherwise the command fails.
    fn move_in(&mut self, spec: &JobSpec, slot: usize, entry: NodeId) -> bool {
        // The other tool has run the job there.
        let could_run = |node: &NodeId| suits(&self.world.machines[node], spec);
        let Some(home) = self.entry_from(slot).filter(could_run) else {
            return false;
        };
        for name in spec.binding_volumes() {
            if let Some(machine) = self.world.machines.get_mut(&home) {
                machine.volumes.add(name, spec.container.is_some());
                machine.volumes.written.insert(name.to_owned(), Time::ZERO);
            }
            self.world
                .command(home, Command::AdoptVolume(name.to_owned()));
            self.history
                .adopted
                .insert(name.to_owned(), self.world.now());
        }
        self.world.run_until(ADOPTION_TIMEOUT, |world| {
            let mut names = spec.binding_volumes();
            names.all(|name| {
                world
                    .engine(entry)
                    .is_some_and(|it| it.home_of(name).is_some())
            })
        })
    }

    pub(super) fn operate(&mut self, step: &'a Step) {
        if ["apply", "bad-apply", "revert", "down"].contains(&&*step.verb) {
            self.change_project(step);
            return;
        }
        if step.verb == "promote-stage" {
            return self.promote_stage(step);
        }
        if step.verb == "set-ingress" {
            return self.set_ingress(step);
        }
        if step.verb == "one-off" {
            return self.submit_one_off(step);
        }
        if step.verb == "rm" {
            return self.remove_results(step);
        }
        let command = match step.job {
            Some(number) => self.job_command(number, step),
            None => self.node_command(step),
        };
        let Some((node, command)) = command else {
            return;
        };

        if step.verb == "retry" {
            self.world.fails = None;
        }
        // A worker has no table, so the user's node records the command.
        let job = step
            .job
            .and_then(|it| self.jobs.get(&it))
            .filter(|it| it.spec.is_declarable());
        if let (Some(job), Some(entry)) = (job, self.entry(step))
            && self
                .world
                .engine(entry)
                .is_some_and(|it| !it.roster().is_admin(&node))
        {
            let (number, name) = (job.number, name_of(&job.spec));
            let (edit, value) = match command {
                Command::Stop(_) => (Edit::stop(), (Field::Runs, 0)),
                Command::Scale { count, .. } => (Edit::scale(Some(count)), (Field::Count, count)),
                _ => return self.send(node, command, step),
            };
            let request = self.world.declare(entry, Change::Edit(name, edit));
            return self.wish(step, (entry, request), number, &[value]);
        }
        self.send(node, command, step);
    }

    /// The job has no number, so only the oracles of volumes and constraints judge it.
    fn submit_one_off(&mut self, step: &Step) {
        let service = step.job.and_then(|number| self.jobs.get(&number));
        if let Some((node, service)) = self.entry(step).zip(service) {
            let spec = job::one_off(&service.spec, step);
            self.world.command(node, Command::Submit(Box::new(spec)));
            self.activate(step);
        }
    }

    /// Removes the finished versions and runs of a job from the owners that the user's node can reach.
    fn remove_results(&mut self, step: &'a Step) {
        let Some((entry, number)) = self.entry(step).zip(step.job) else {
            return;
        };
        let finished = self
            .records(number)
            .filter(|(node, job)| job.state.is_over() && self.world.connects(entry, *node));
        for (node, id) in finished
            .map(|(node, job)| (node, job.id))
            .collect::<Vec<_>>()
        {
            let request = self.world.command(node, Command::Remove(id));
            self.requests.insert(request, step);
        }
    }

    fn node_command(&self, step: &Step) -> Option<(NodeId, Command)> {
        let node = self.cluster.nodes[*step.nodes.first()?];
        Some(match &*step.verb {
            "quota" => {
                let quota = [("cpu".to_owned(), step.number("cpu").into())]
                    .into_iter()
                    .collect();
                (
                    self.entry(step)?,
                    Command::SetProject {
                        name: job::project(step),
                        weight: step.get("weight"),
                        quota,
                    },
                )
            }
            "remove" => (
                self.entry(step)?,
                Command::RemoveNode { node, force: false },
            ),
            "leave" => (node, Command::Leave),
            _ => (
                node,
                Command::Drain {
                    on: true,
                    deadline: step.has("s").then(|| step.duration()),
                },
            ),
        })
    }

    /// A command for the newest version that the user's node can reach, and the owner that gets it.
    fn job_command(&self, number: u32, step: &Step) -> Option<(NodeId, Command)> {
        let (entry, submitted) = (self.entry(step)?, self.jobs.get(&number)?);
        let visible = self.records(number).filter(|(node, job)| {
            let is_rolled_back = job.update.given_up && !job.update.complete;
            self.world.connects(entry, *node) && job.spec.run_of.is_none() && !is_rolled_back
        });
        let (node, job) = visible.max_by_key(|(node, job)| {
            (
                job.state == JobState::Active,
                job.submitted,
                job.actor == *node,
                job.term,
            )
        })?;
        let command = match &*step.verb {
            "update" | "bad-update" => {
                let mut spec = Box::new(submitted.spec.clone());
                spec.replaces = Some(job.id);
                if spec.sizing.is_default() {
                    spec.count = submitted.count;
                }
                if step.verb == "bad-update" {
                    // Without replicas the update would succeed.
                    (job.wanted() > 0).then_some(())?;
                    *spec = job::with_version(&spec, job::NEVER_READY);
                }
                Command::Submit(spec)
            }
            "roll-back" => Command::CancelUpdate(job.id),
            "scale" => Command::Scale {
                job: job.id,
                count: step.number("count"),
            },
            "rebalance" => Command::Rebalance(job.id),
            "start" => Command::Start(job.id),
            "retry" => Command::Batch(BatchCommand::Retry(job.id)),
            _ => Command::Stop(Target::Job(job.id)),
        };
        Some((node, command))
    }

    pub(super) fn read_replies(&mut self) {
        for (request, reply) in std::mem::take(&mut self.world.replies) {
            let Some(step) = self.requests.remove(&request) else {
                continue;
            };
            self.world.remark(&format!("reply to {step}: {reply:?}"));
            let is_copied = self.first_fault.is_none() && !self.plan.uses("workers");
            for job in self.jobs.values_mut() {
                job.wishes.retain_mut(|wish| match &reply {
                    _ if wish.request != request => true,
                    Ok(_) => {
                        wish.acknowledged = Some((self.world.now(), is_copied));
                        true
                    }
                    // After a failed write, the result is unknown.
                    Err(error) => matches!(error, CommandError::Storage(_)),
                });
            }

            let Ok(reply) = reply else { continue };
            if step.kind() == Some(Kind::Operation) {
                self.activate(step);
            }
            let Some(submitted) = step.job.and_then(|number| self.jobs.get_mut(&number)) else {
                continue;
            };
            if let Reply::Submitted { job, copies } = reply {
                let owners = self
                    .world
                    .records(job)
                    .next()
                    .map(|(_, job)| job.owners.clone());
                submitted.ids.push((job, owners.unwrap_or_default()));
                submitted.disks = submitted.disks.min(copies as usize);
            }
        }
    }

    pub(super) fn drive_frameworks(&mut self) {
        let driven = self
            .jobs
            .values()
            .filter(|job| job.spec.batch.keep_alive_ms.is_some());
        // A driver whose submit got no response finds its job again.
        let ids: SortedSet<JobId> = driven
            .flat_map(|job| self.records(job.number))
            .map(|(_, job)| job.id)
            .collect();
        for id in &ids {
            if (self.world.now().as_millis() / 1_000).is_multiple_of(60) {
                self.world.renew(*id);
            }
            self.world.launch_all(*id, &job::command(5_000));
        }
    }
}
