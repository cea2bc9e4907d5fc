//! The user: gives commands, and remembers which were acknowledged.

use std::collections::BTreeSet;

use starling_engine::{BatchCommand, Command, Job, JobState, Reply, RequestId, Target};
use starling_wire::{JobId, JobSpec, NodeId};

use super::features::{Kind, Set};
use super::job;
use super::plan::Step;
use super::run::Run;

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
    pub(super) counts: BTreeSet<u32>,
    /// The count of the last `scale`, or else the first one.
    pub(super) count: u32,
    /// The verbs of the commands that were sent for it.
    pub(super) commands: BTreeSet<String>,
    /// Whether the last acknowledged command was a stop.
    pub(super) is_stopped: bool,
    /// Whether the first submit was answered with an error.
    pub(super) was_refused: bool,
    /// The last acknowledged commands that set the count and `is_stopped`. Replies can overtake each other.
    last_scale: RequestId,
    last_switch: RequestId,
}

impl<'a> Run<'a> {
    /// The node at which the user gives a command: the step's, or else the next running admin of this version.
    fn entry(&self, step: &Step) -> Option<NodeId> {
        let slots = (0..self.plan.nodes)
            .cycle()
            .skip(*step.nodes.first()?)
            .take(self.plan.nodes);
        let slots = slots.filter(|slot| {
            ["workers", "old"]
                .iter()
                .all(|it| self.plan.about(it, *slot).is_none())
        });
        slots
            .map(|slot| self.cluster.nodes[slot])
            .find(|node| self.world.engine(*node).is_some())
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
        self.requests
            .insert(self.world.command(node, command), step);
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
        if let Some(workload) = job::workload(step) {
            self.world.set_workload(&spec.name, workload);
        }
        self.send(node, Command::Submit(Box::new(spec.clone())), step);
        let job = Submitted {
            number,
            features: step.features(),
            disks: usize::MAX,
            counts: [spec.count].into(),
            count: spec.count,
            spec,
            ..Submitted::default()
        };
        self.jobs.insert(number, job);
    }

    pub(super) fn operate(&mut self, step: &'a Step) {
        let command = match step.job {
            Some(number) => self.job_command(number, step),
            None => self.node_command(step),
        };
        let Some((node, command)) = command else {
            return;
        };
        if let Some(job) = step.job.and_then(|number| self.jobs.get_mut(&number)) {
            job.commands.insert(step.verb.clone());
            job.counts.extend(step.get("count"));
        }
        if step.verb == "retry" {
            self.world.fails = None;
        }
        self.send(node, command, step);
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
                    spec.ready = Some(job::readiness(None));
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
            if step.kind() == Some(Kind::Job)
                && let Some(submitted) = step.job.and_then(|number| self.jobs.get_mut(&number))
            {
                submitted.was_refused = reply.is_err();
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
            match &*step.verb {
                "scale" if request > submitted.last_scale => {
                    (submitted.count, submitted.last_scale) = (step.number("count"), request);
                }
                "stop" | "start" | "update" if request > submitted.last_switch => {
                    (submitted.is_stopped, submitted.last_switch) = (step.verb == "stop", request);
                    if step.verb == "start"
                        && submitted.count == 0
                        && request > submitted.last_scale
                    {
                        submitted.count = submitted.spec.count;
                    }
                }
                _ => {}
            }
        }
    }

    pub(super) fn drive_frameworks(&mut self) {
        let driven = self
            .jobs
            .values()
            .filter(|job| job.spec.batch.keep_alive_ms.is_some());
        for (id, _) in driven.flat_map(|job| &job.ids) {
            if (self.world.now().as_millis() / 1_000).is_multiple_of(60) {
                self.world.renew(*id);
            }
            self.world.launch_all(*id, &job::command(5_000));
        }
    }
}
