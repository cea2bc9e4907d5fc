//! Tracks the changes that each other owner may lack. One message per peer is in flight, so changes are batched under load.

use starling_sorted::{SortedMap, SortedSet};
use starling_wire::replicas::{
    JobHead, JobReplica, MAX_REPLICAS_PER_MESSAGE, TaskEnd, TaskReplica,
};
use starling_wire::{JobId, JobSpec, NodeId, Outcome, Time};

use crate::job::{Job, Task, TaskState};
use crate::owner::jobs::Jobs;

/// Approximate maximum size of a message in bytes. One job's spec may exceed it.
const MAX_MESSAGE_BYTES: usize = 24 * 1024;

/// Approximate encoded size of a job without its head and tasks, in bytes.
const ITEM_BYTES: usize = 64;

/// Approximate encoded size of a task without the reason of its outcome, in bytes.
const TASK_BYTES: usize = 112;

/// The parts of a job that another owner may lack.
#[derive(Clone, Debug, Default)]
pub(super) struct Delta {
    pub(super) head: bool,
    pub(super) tasks: SortedSet<u32>,
    /// In a sent message: whether it reported the job's update as complete.
    pub(super) was_complete: bool,
}

/// An unacknowledged message.
#[derive(Debug)]
pub(super) struct Sent {
    seq: u64,
    /// When it counts as lost.
    pub(super) again: Time,
    pub(super) items: SortedMap<JobId, Delta>,
}

/// The queued and unacknowledged changes for one peer.
#[derive(Debug, Default)]
struct Peer {
    news: SortedMap<JobId, Delta>,
    sent: Option<Sent>,
}

/// The pending changes for all peers.
#[derive(Debug, Default)]
pub(super) struct Replicator {
    peers: SortedMap<NodeId, Peer>,
    /// Peers to which something may have to be sent.
    unsent: SortedSet<NodeId>,
    seq: u64,
}

impl Replicator {
    /// Queues the head of a job for `peer`.
    pub(super) fn head(&mut self, peer: NodeId, job: JobId) {
        self.news(peer, job).head = true;
    }

    /// Queues the state of a job, and optionally of one task, for `peer`.
    pub(super) fn state(&mut self, peer: NodeId, job: JobId, task: Option<u32>) {
        self.news(peer, job).tasks.extend(task);
    }

    /// Queues a job's whole record for `peer`, with the head only if `head` is set. Returns whether anything was
    /// queued.
    pub(super) fn all(&mut self, peer: NodeId, job: &Job, head: bool) -> bool {
        let tasks: SortedSet<u32> = (0..)
            .zip(&job.tasks)
            .filter(|(_, task)| task.has_replicated_state())
            .map(|(index, _)| index)
            .collect();
        if !head && tasks.is_empty() {
            return false;
        }
        let news = self.news(peer, job.id);
        news.head |= head;
        news.tasks.extend(tasks);
        true
    }

    fn news(&mut self, peer: NodeId, job: JobId) -> &mut Delta {
        self.unsent.insert(peer);
        let peer = self.peers.entry(peer).or_default();
        peer.news.entry(job).or_default()
    }

    /// Whether `peer` has stored all changes to a job that were queued for it.
    pub(super) fn has_all(&self, peer: &NodeId, job: JobId) -> bool {
        self.peers.get(peer).is_none_or(|peer| {
            let sent = peer.sent.as_ref();
            !peer.news.contains_key(&job) && sent.is_none_or(|sent| !sent.items.contains_key(&job))
        })
    }

    /// Drops a job's queued changes for all peers.
    pub(super) fn drop_job(&mut self, job: JobId) {
        let peers: Vec<NodeId> = self.peers.keys().copied().collect();
        for peer in peers {
            self.drop_for(&peer, job);
        }
    }

    /// Drops a job's queued changes for `peer`.
    pub(super) fn drop_for(&mut self, peer: &NodeId, job: JobId) {
        if let Some(known) = self.peers.get_mut(peer) {
            known.news.remove(&job);
            if known.news.is_empty() && known.sent.is_none() {
                self.peers.remove(peer);
            }
        }
    }

    /// The peers that lack changes.
    pub(super) fn lagging(&self) -> impl Iterator<Item = &NodeId> {
        self.peers.keys()
    }

    /// Resumes sending to a peer that is reachable again.
    pub(super) fn on_reachable(&mut self, peer: NodeId) {
        if self.peers.contains_key(&peer) {
            self.unsent.insert(peer);
        }
    }

    /// Queues these tasks to be resent after `peer` has sent its own changes.
    pub(super) fn hold_back(&mut self, peer: NodeId, job: JobId, tasks: SortedSet<u32>) {
        let peer = self.peers.entry(peer).or_default();
        peer.news.entry(job).or_default().tasks.extend(tasks);
    }

    /// Treats the message in flight as lost, and queues its contents again.
    pub(super) fn unsend(&mut self, peer: &NodeId) {
        let Some(known) = self.peers.get_mut(peer) else {
            return;
        };
        if let Some(sent) = known.sent.take() {
            for (job, lost) in sent.items {
                let news = known.news.entry(job).or_default();
                news.head |= lost.head;
                news.tasks.extend(lost.tasks);
            }
            self.unsent.insert(*peer);
        }
    }

    /// Takes the peers for which a message may be due.
    pub(super) fn take_unsent(&mut self) -> SortedSet<NodeId> {
        std::mem::take(&mut self.unsent)
    }

    /// Builds the next message for a peer, unless one is in flight. It counts as lost at `again`.
    pub(super) fn next_message(
        &mut self,
        to: NodeId,
        jobs: &Jobs,
        me: NodeId,
        again: Time,
    ) -> Option<(u64, Vec<JobReplica>)> {
        let peer = self.peers.get_mut(&to).filter(|peer| peer.sent.is_none())?;
        let mut items = Vec::new();
        let mut sent = SortedMap::new();
        let mut bytes = 0;
        while bytes < MAX_MESSAGE_BYTES
            && items.len() < MAX_REPLICAS_PER_MESSAGE
            && let Some((id, mut news)) = peer.news.pop_first()
        {
            let Some(job) = jobs.get(&id) else {
                continue;
            };
            let mut delta = Delta {
                head: std::mem::take(&mut news.head),
                tasks: SortedSet::new(),
                was_complete: job.update.complete,
            };
            bytes += ITEM_BYTES;
            if delta.head {
                bytes += spec_bytes(&job.spec) + 40 * job.owners.len();
            }
            let mut tasks = Vec::new();
            while bytes < MAX_MESSAGE_BYTES
                && let Some(index) = news.tasks.pop_first()
            {
                if let Some(task) = job.task(index) {
                    bytes += TASK_BYTES + reason_bytes(task);
                    tasks.push(task_copy(index, task));
                    delta.tasks.insert(index);
                }
            }
            let whole = news.tasks.is_empty();
            if !whole {
                peer.news.insert(id, news);
            }
            items.push(job_copy(job, me, delta.head, tasks, whole));
            sent.insert(id, delta);
        }
        if items.is_empty() {
            self.peers.remove(&to);
            return None;
        }
        self.seq += 1;
        let seq = self.seq;
        peer.sent = Some(Sent {
            seq,
            again,
            items: sent,
        });
        Some((seq, items))
    }

    /// A peer has acknowledged message `seq`. Returns the message if it was in flight.
    pub(super) fn acknowledge(&mut self, from: NodeId, seq: u64) -> Option<Sent> {
        let peer = self.peers.get_mut(&from)?;
        let sent = peer.sent.take_if(|sent| sent.seq == seq)?;
        if peer.news.is_empty() {
            self.peers.remove(&from);
        } else {
            self.unsent.insert(from);
        }
        Some(sent)
    }

    /// Message `seq` has timed out. Its contents are sent again, with any changes that were held back.
    pub(super) fn on_timeout(&mut self, peer: NodeId, seq: u64) {
        let sent = self.peers.get(&peer).and_then(|peer| peer.sent.as_ref());
        if sent.is_some_and(|sent| sent.seq == seq) {
            self.unsend(&peer);
        }
        self.on_reachable(peer);
    }
}

pub(super) fn job_copy(
    job: &Job,
    me: NodeId,
    head: bool,
    tasks: Vec<TaskReplica>,
    whole: bool,
) -> JobReplica {
    let mut sizing = job.sizing_replica();
    for &TaskReplica { index, .. } in &tasks {
        if let Some(task) = job.task(index).filter(|task| task.moves > 0) {
            sizing
                .get_or_insert_default()
                .moves
                .push((index, task.moves));
        }
    }
    JobReplica {
        job: job.id,
        term: job.term,
        actor: Some(job.actor).filter(|actor| *actor != me),
        head: head.then(|| JobHead {
            spec: job.spec.clone(),
            taker: job.taker,
            owners: job.owners.clone(),
            submitted: job.submitted,
            first_version: job.first_version,
        }),
        stopping: job.is_stopping(),
        finished: job.finished,
        teller: job.completion.announcer(),
        ended: job.counts.ended(),
        tasks,
        whole,
        generation: job.generation,
        update: job.update,
        scale: job.scale,
        sizing,
    }
}

fn task_copy(index: u32, task: &Task) -> TaskReplica {
    let end = task.state.is_over().then(|| TaskEnd {
        outcome: task.outcome.clone(),
        stopped: task.state == TaskState::Stopped,
        ended: task.ended.unwrap_or(Time::ZERO),
        ran_us: task
            .ran
            .map(|ran| u64::try_from(ran.as_micros()).unwrap_or(u64::MAX)),
        node: task.node,
        epoch: task.epoch,
    });
    TaskReplica {
        index,
        attempts: task.attempts,
        halting: task.halting,
        end,
        generation: task.generation(),
    }
}

/// Approximate encoded size of a job's spec, in bytes.
fn spec_bytes(spec: &JobSpec) -> usize {
    let words = spec.command.iter().map(|word| word.len() + 3);
    let env = spec.env.iter().map(|(k, v)| k.len() + v.len() + 6);
    let vm = spec.vm.as_ref().map_or(0, |vm| vm.bytes());
    let texts = spec.name.len() + words.sum::<usize>() + env.sum::<usize>() + vm;
    200 + texts + 64 * spec.constraints.len()
}

fn reason_bytes(task: &Task) -> usize {
    match &task.outcome {
        Some(Outcome::NotStarted(reason) | Outcome::Failed(reason)) => reason.len(),
        _ => 0,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    use crate::testing::{A, ME, at, job};

    #[test]
    fn changes_are_batched_while_a_message_is_in_flight_and_resent_after_a_timeout() {
        let (mut replicator, mut jobs) = (Replicator::default(), Jobs::default());
        let id = JobId(1);
        jobs.insert(job(1, 3));
        let next = |replicator: &mut Replicator| {
            let (seq, items) = replicator.next_message(A, &jobs, ME, at(1))?;
            Some((seq, items[0].head.is_some(), items[0].tasks.len()))
        };
        replicator.head(A, id);
        assert_eq!(next(&mut replicator), Some((1, true, 0)));
        replicator.state(A, id, Some(0));
        replicator.state(A, id, Some(2));
        assert_eq!(next(&mut replicator), None);
        replicator.on_timeout(A, 1);
        assert_eq!(next(&mut replicator), Some((2, true, 2)));
        assert!(replicator.acknowledge(A, 1).is_none() && !replicator.has_all(&A, id));
        assert!(replicator.acknowledge(A, 2).is_some() && replicator.has_all(&A, id));
    }
}
