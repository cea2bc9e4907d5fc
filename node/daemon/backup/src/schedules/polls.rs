//! The polls of the followed project. Every node reaches the repository, also in a partition.

use starling_engine::Command;
use starling_engine::declared::{Apply, Change, Declarations, Origin, Provenance};
use starling_wire::StaticHash;
use starling_wire::declared::PollRecord;

use super::cluster::{Cluster, FOLLOWED, jobs};

impl Cluster {
    /// Lets each node that takes itself for the poller apply the head, unless its table has that already.
    pub(super) fn poll(&mut self) {
        let head = format!("{}/{}", self.head, self.secret);
        for node in self.live() {
            let engine = self.world.engine(node).unwrap();
            let table = engine.declarations();
            let Some(follow) = table.follow(FOLLOWED) else {
                continue;
            };
            if Declarations::poller(FOLLOWED, engine.gossip()) != Some(node) {
                continue;
            }
            let last = table
                .last_commit(FOLLOWED)
                .filter(|revision| follow.stamp < revision.stamp);
            let is_current = last
                .and_then(|revision| revision.poll.as_ref())
                .is_some_and(|poll| poll.inputs == head);
            let held = table
                .undo_drift(FOLLOWED)
                .or_else(|| table.note_head(FOLLOWED, &head));
            if let Some(apply) = held {
                self.ask(node, Command::Declare(Change::Apply(apply)));
                continue;
            }
            if table.is_held_against(FOLLOWED, &head)
                || (is_current && table.drift(FOLLOWED).is_empty())
            {
                continue;
            }
            let poll = PollRecord {
                inputs: head.clone(),
                defined: ["db", "web"].map(StaticHash::key_of).into(),
                ..PollRecord::default()
            };
            let apply = Apply {
                project: FOLLOWED.to_owned(),
                jobs: jobs(FOLLOWED, self.head),
                origin: Origin::Poll,
                provenance: Some(Provenance {
                    commit: Some(self.head.to_string()),
                    poll: Some(Box::new(poll)),
                    ..Provenance::default()
                }),
                ..Apply::default()
            };
            self.ask(node, Command::Declare(Change::Apply(apply)));
        }
    }
}
