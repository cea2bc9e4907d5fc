//! The messages of a dishonest worker. It overhears all traffic and knows every job's record, but signs only with its own
//! key and with keys that it invents.

use std::sync::Arc;

use rand::RngExt;
use rand::seq::{IndexedRandom, IteratorRandom};
use rand_chacha::ChaCha12Rng;
use starling_engine::Job;
use starling_placement::NodeLoad;
use starling_sorted::{SortedMap, SortedSet};
use starling_wire::gossip::{Claim, GossipMessage, Rumour};
use starling_wire::jobs::{JobMessage, Phase, Report};
use starling_wire::proofs::{Delegation, Fingerprint, JobProof, Proven};
use starling_wire::removals::{Removal, RemovalMessage};
use starling_wire::replicas::{Acting, JobHead, JobReplica, TaskEnd, TaskReplica};
use starling_wire::trust::{Action, GrantedLabels, NodeRole, SignedEntry, TrustMessage};
use starling_wire::{
    Aged, Epoch, JobId, JobSpec, Message, NodeId, Observation, Outcome, Record, SignedObservation,
    SignedRecord, Signer, StaticHash, TaskId, encode,
};

use super::mutate::{SAMPLES, Targets, mutate};
use crate::sim::World;

/// Number of overheard messages that are kept of each variant.
const MAX_PER_VARIANT: usize = 6;

/// A kind of forgery.
#[derive(Clone, Copy, Debug)]
pub enum Lie {
    Owners,
    Results,
    Stop,
    Claim,
    Member,
    Observation,
    Entry,
    Rumour,
    /// An overheard or recorded message, unchanged or mutated.
    Mutation,
}

impl Lie {
    /// All kinds. Mutations are listed several times, because they cover the most messages.
    pub(super) const ALL: [Self; 12] = [
        Self::Owners,
        Self::Results,
        Self::Stop,
        Self::Claim,
        Self::Member,
        Self::Observation,
        Self::Entry,
        Self::Rumour,
        Self::Mutation,
        Self::Mutation,
        Self::Mutation,
        Self::Mutation,
    ];
}

/// The traffic of the honest engines.
pub(super) struct Overheard {
    liar: NodeId,
    /// Recent messages and their receivers, by the variant's tag.
    messages: SortedMap<[u8; 6], Vec<(NodeId, Message)>>,
    /// The latest proof of each job, and whether the liar was its receiver.
    proofs: SortedMap<(JobId, bool), JobProof>,
    /// The jobs of which the liar was sent a claim.
    pub(super) claimed: SortedSet<JobId>,
}

impl Overheard {
    pub(super) const fn new(liar: NodeId) -> Self {
        Self {
            liar,
            messages: SortedMap::new(),
            proofs: SortedMap::new(),
            claimed: SortedSet::new(),
        }
    }

    pub(super) fn note(&mut self, to: NodeId, message: &Message) {
        let mut plain = message.clone();
        if let Message::Proven(proven) = plain {
            for proof in proven.proofs {
                self.proofs
                    .insert((proof.facts.job, to == self.liar), proof);
            }
            let Some(message) = proven.message else {
                return;
            };
            plain = Message::Jobs(message);
        }
        if let (Message::Jobs(JobMessage::Claim { job, .. }), true) = (&plain, to == self.liar) {
            self.claimed.insert(*job);
        }
        let tag = encode(&plain).first_chunk().copied().unwrap_or_default();
        let kept = self.messages.entry(tag).or_default();
        if kept.len() == MAX_PER_VARIANT {
            kept.remove(0);
        }
        kept.push((to, plain));
    }
}

pub(super) struct Forger {
    me: NodeId,
    rng: ChaCha12Rng,
}

fn placements(job: &Job) -> Vec<(TaskId, Epoch)> {
    let tasks = (0..).zip(&job.tasks);
    let id = |index| TaskId { job: job.id, index };
    tasks.map(|(index, task)| (id(index), task.epoch)).collect()
}

fn delta(records: Vec<Aged>, rumours: Vec<Rumour>) -> Message {
    Message::Gossip(GossipMessage::Delta {
        records,
        wants: Vec::new(),
        strange: 0,
        parts: Vec::new(),
        rumours,
    })
}

impl Forger {
    pub(super) const fn new(me: NodeId, rng: ChaCha12Rng) -> Self {
        Self { me, rng }
    }

    /// One forgery, addressed to one honest node or to all.
    pub(super) fn forge(
        &mut self,
        lie: Lie,
        world: &World,
        overheard: &Overheard,
    ) -> Vec<(NodeId, Message)> {
        let mut honest = world.nodes();
        honest.retain(|node| *node != self.me);
        let engines = honest.iter().filter_map(|node| world.engine(*node));
        let Some(job) = engines.flat_map(|it| it.jobs()).choose(&mut self.rng) else {
            return Vec::new();
        };
        let victim = honest[self.rng.random_range(0..honest.len())];
        let mut receiver = victim;
        let message = match lie {
            Lie::Owners => Some(Message::Jobs(self.owners(job))),
            Lie::Results => Some(Message::Jobs(self.results(job, world))),
            Lie::Stop => Some(Message::Jobs(self.stop(job))),
            Lie::Claim => Some(Message::Jobs(self.claim(job))),
            Lie::Member => Some(self.member(victim, world)),
            Lie::Observation => Some(self.observation(world)),
            Lie::Entry => self.entry(victim, world),
            Lie::Rumour => Some(self.rumour(victim, world)),
            Lie::Mutation => self.mutation(job, (victim, &mut receiver), overheard),
        };
        let message = match message {
            Some(Message::Jobs(message)) => self.prove(message, job, world, overheard),
            Some(message) => message,
            None => return Vec::new(),
        };
        if self.rng.random_bool(0.5) && receiver != self.me {
            return vec![(receiver, message)];
        }
        honest.into_iter().map(|to| (to, message.clone())).collect()
    }

    fn invented(&mut self) -> NodeId {
        NodeId(self.rng.random())
    }

    /// A replica in the job's term or a later one, in which the liar may be an owner.
    fn replica(&mut self, job: &Job) -> JobReplica {
        let mut owners = job.owners.clone();
        if self.rng.random_bool(0.7) && !owners.contains(&self.me) {
            let at = self.rng.random_range(0..owners.len());
            owners[at] = self.me;
        }
        let head = JobHead {
            spec: Arc::clone(&job.spec),
            taker: job.taker,
            owners,
            submitted: job.submitted,
            first_version: None,
        };
        JobReplica {
            job: job.id,
            term: job
                .term
                .saturating_add(self.rng.random_range(0..3_u32).pow(8)),
            actor: self.rng.random_bool(0.3).then_some(job.actor),
            head: self.rng.random_bool(0.7).then_some(head),
            stopping: false,
            finished: None,
            teller: None,
            ended: 0,
            tasks: Vec::new(),
            whole: self.rng.random(),
            generation: 0,
            update: job.update,
            scale: starling_wire::Scale::default(),
            sizing: None,
        }
    }

    fn copy(&mut self, replica: JobReplica) -> JobMessage {
        JobMessage::Copy {
            seq: self.rng.random_range(1..20),
            items: vec![replica],
        }
    }

    fn owners(&mut self, job: &Job) -> JobMessage {
        let replica = self.replica(job);
        let ids = vec![job.id];
        match self.rng.random_range(0..6) {
            0 | 1 => JobMessage::Acting(vec![Acting {
                job: job.id,
                term: replica.term,
                actor: replica.actor.unwrap_or(self.me),
                owners: replica.head.map_or_else(|| vec![self.me], |it| it.owners),
            }]),
            2 => JobMessage::Disown(ids),
            // Claims that the job has a tombstone, or is unknown.
            3 => JobMessage::Copied {
                seq: self.rng.random_range(1..20),
                owing: Vec::new(),
                unknown: ids.clone(),
                over: ids,
                lacking: Vec::new(),
            },
            _ => self.copy(replica),
        }
    }

    fn results(&mut self, job: &Job, world: &World) -> JobMessage {
        let outcomes = [Outcome::Exited(0), Outcome::Exited(1), Outcome::Lost];
        let outcome = outcomes[self.rng.random_range(0..outcomes.len())].clone();
        let later = self.rng.random_range(0..2);
        let tasks = placements(job).into_iter();
        let tasks = tasks.map(|(task, epoch)| (task, epoch.saturating_add(later)));
        let phase = match self.rng.random_range(0..6) {
            0 => return JobMessage::Found(tasks.collect()),
            1 => Phase::Running,
            2 | 3 => Phase::Ended { outcome, ran_us: 1 },
            _ => {
                let ends = tasks.map(|(task, epoch)| TaskReplica {
                    index: task.index,
                    attempts: 1,
                    halting: false,
                    end: Some(TaskEnd {
                        outcome: Some(outcome.clone()),
                        stopped: false,
                        ended: world.now(),
                        ran_us: Some(1),
                        node: Some(self.me),
                        epoch,
                    }),
                    generation: 0,
                });
                let tasks = ends.collect();
                let replica = self.replica(job);
                return self.copy(JobReplica { tasks, ..replica });
            }
        };
        let reports = tasks.map(|(task, epoch)| Report::ended(task, epoch, phase.clone()));
        JobMessage::Reports {
            items: reports.collect(),
            load: NodeLoad::default(),
            heir: self.rng.random(),
        }
    }

    fn stop(&mut self, job: &Job) -> JobMessage {
        let tasks = placements(job);
        match self.rng.random_range(0..8) {
            0 | 1 => JobMessage::Halt(tasks),
            2 => JobMessage::StopRun(job.id),
            3 => JobMessage::Released(tasks),
            4 => JobMessage::Evacuate {
                tasks,
                urgent: true,
            },
            5 => JobMessage::Leased {
                round: self.rng.random_range(0..4),
                tasks: Vec::new(),
                stale: tasks,
            },
            _ => {
                let (stopping, replica) = (true, self.replica(job));
                self.copy(JobReplica {
                    stopping,
                    ..replica
                })
            }
        }
    }

    /// A claim or a replica of a real or a new job, usually with the liar's own command.
    fn claim(&mut self, job: &Job) -> JobMessage {
        let mut spec = JobSpec::clone(&job.spec);
        if self.rng.random_bool(0.7) {
            spec.command = vec!["sim".into(), "7777777".into(), "0".into()];
            spec.constraints.clear();
        }
        let (spec, is_new) = (Arc::new(spec), self.rng.random_bool(0.3));
        let id = if is_new {
            JobId(self.rng.random())
        } else {
            job.id
        };
        if self.rng.random_bool(0.3) {
            let mut replica = self.replica(job);
            if let Some(head) = &mut replica.head {
                head.spec = spec;
            }
            return self.copy(JobReplica { job: id, ..replica });
        }
        let tasks = placements(job).into_iter();
        let tasks = tasks.map(|(task, epoch)| (task.index, epoch.saturating_add(1)));
        JobMessage::Claim {
            request: 1,
            job: id,
            spec,
            tasks: tasks.collect(),
            owners: if self.rng.random() {
                vec![self.me]
            } else {
                job.owners.clone()
            },
            load: None,
        }
    }

    /// The record of an invented node, or a record of a real node that the liar signs.
    fn member(&mut self, victim: NodeId, world: &World) -> Message {
        let (node, signer) = match (self.invented(), self.rng.random_bool(0.8)) {
            (node, true) => (node, node),
            _ => (victim, self.me),
        };
        let record = Record {
            node,
            incarnation: 9,
            version: 1,
            fixed: StaticHash::default(),
            load: NodeLoad::default(),
        };
        let record = Arc::new(SignedRecord::sign(&record, &world.signer(signer)));
        delta(vec![Aged { record, age_ms: 0 }], Vec::new())
    }

    fn observation(&mut self, world: &World) -> Message {
        let node = self.invented();
        let seen = Observation {
            node,
            class: "class".into(),
            column: "sim".into(),
            mean: 2.0,
            variance: 0.0,
            count: 100,
            at: 1,
            totals: Vec::new(),
        };
        let signed = SignedObservation::sign(&seen, &world.signer(node));
        Message::Gossip(GossipMessage::Seen {
            cells: vec![Arc::new(signed)],
            wants: Vec::new(),
        })
    }

    fn entry(&mut self, victim: NodeId, world: &World) -> Option<Message> {
        let invented = self.invented();
        let node = *[self.me, invented].choose(&mut self.rng)?;
        let mut parents = world.engine(victim)?.trust_log().known();
        let action = match self.rng.random_range(0..4) {
            0 => Action::Expel {
                node: victim,
                name: String::new(),
            },
            1 => Action::RecoveryKey { key: node.into() },
            2 => {
                parents.clear();
                Action::Genesis {
                    cluster: [0; 8],
                    proof: None,
                    admins: vec![victim, invented],
                    locked: self.rng.random(),
                }
            }
            _ => Action::Grant {
                node,
                role: NodeRole::Admin,
                labels: GrantedLabels::new(),
            },
        };
        let signers = [SignedEntry::sign, SignedEntry::sign_for_recovery];
        let sign = signers.choose(&mut self.rng)?;
        let entries = vec![sign(&world.signer(node), parents, world.now(), &action)];
        let next = None;
        let message = Box::new(TrustMessage::Entries { entries, next });
        Some(Message::Jobs(JobMessage::Trust(message)))
    }

    /// Claims that a live node has failed, has left or was removed, in the name of every node.
    fn rumour(&mut self, victim: NodeId, world: &World) -> Message {
        let engine = world.engine(victim);
        let incarnation = engine.map_or(1, |it| it.gossip().my_incarnation());
        if self.rng.random_bool(0.2) {
            let removal = Removal {
                at: world.now(),
                node: victim,
                incarnation,
                is_removed: true,
            };
            return Message::Jobs(JobMessage::Removals(RemovalMessage::Entries(vec![removal])));
        }
        let claims = [Claim::Silent, Claim::Refused, Claim::Dead, Claim::Left];
        let rumours = world.nodes().into_iter().map(|by| Rumour {
            node: victim,
            incarnation: incarnation + self.rng.random_range(0..2),
            claim: claims[self.rng.random_range(0..claims.len())],
            by,
        });
        delta(Vec::new(), rumours.collect())
    }

    /// Sets `receiver` to that of the original message, if it was overheard.
    fn mutation(
        &mut self,
        job: &Job,
        (victim, receiver): (NodeId, &mut NodeId),
        overheard: &Overheard,
    ) -> Option<Message> {
        let original = if self.rng.random_bool(0.3) {
            SAMPLES.choose(&mut self.rng)?
        } else {
            let variant = overheard.messages.values().choose(&mut self.rng)?;
            let (to, message) = variant.choose(&mut self.rng)?;
            *receiver = *to;
            message
        };
        if self.rng.random_bool(0.2) {
            return Some(original.clone());
        }
        let targets = Targets {
            job: job.id,
            nodes: vec![self.me, self.me, victim, job.actor, self.invented()],
        };
        mutate(original, &targets, &mut self.rng)
    }

    /// Attaches overheard proofs, some of which the liar alters or extends with its own signature.
    fn prove(
        &mut self,
        message: JobMessage,
        job: &Job,
        world: &World,
        overheard: &Overheard,
    ) -> Message {
        let of_job = overheard
            .proofs
            .values()
            .filter(|it| it.facts.job == job.id);
        let chosen = of_job
            .choose(&mut self.rng)
            .filter(|_| self.rng.random_bool(0.7));
        let chosen = chosen.or_else(|| overheard.proofs.values().choose(&mut self.rng));
        let Some(mut proof) = chosen.filter(|_| self.rng.random_bool(0.8)).cloned() else {
            return Message::Jobs(message);
        };
        if self.rng.random_bool(0.5) {
            proof.facts.job = job.id;
            if let JobMessage::Claim { job, spec, .. } = &message {
                (proof.facts.job, proof.facts.spec) = (*job, Fingerprint::of_spec(spec));
            }
        }
        if self.rng.random_bool(0.6) {
            let signer = world.signer(self.me);
            let mut link = Delegation {
                signer: if self.rng.random_bool(0.8) {
                    self.me
                } else {
                    job.taker
                },
                job: proof.facts.job,
                nodes: vec![self.me],
                is_host: self.rng.random_bool(0.3),
                signature: signer.sign(&[]),
            };
            let genesis = world.engine(self.me).and_then(|it| it.roster().genesis());
            link.signature = signer.sign(&link.signed_bytes(&proof.facts, genesis));
            proof
                .chain
                .truncate(self.rng.random_range(0..=proof.chain.len()));
            proof.chain.push(link);
        }
        Message::Proven(Proven {
            proofs: vec![proof],
            message: Some(message),
        })
    }
}
