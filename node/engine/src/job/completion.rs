//! Which owner announced the end of a job to users.
//!
//! Several owners may have the whole record when a job finishes, and exactly one announces it. Each owner tracks the
//! announcer. An owner that is about to announce counts as the announcer, and is later asked to confirm that it did.

use starling_sorted::SortedSet;
use starling_wire::NodeId;

/// This node's knowledge of which owner announced a job's end.
#[derive(Clone, Debug, Default)]
pub(crate) struct Completion {
    announcer: Option<NodeId>,
    /// Whether the announcer itself has confirmed it.
    confirmed: bool,
    /// The owner that this node asked for confirmation.
    asked: Option<NodeId>,
    /// Owners that were asked and had not announced it.
    denied: SortedSet<NodeId>,
    /// Whether the announcer was restored from disk. It may have confirmed before the restart.
    restored: bool,
}

impl Completion {
    /// Restores the state from a saved record.
    pub(crate) fn restored(announcer: Option<NodeId>) -> Self {
        Self {
            announcer,
            restored: announcer.is_some(),
            ..Self::default()
        }
    }

    pub(crate) const fn announcer(&self) -> Option<NodeId> {
        self.announcer
    }

    pub(crate) const fn is_confirmed(&self) -> bool {
        self.confirmed
    }

    /// This node announces the end.
    pub(crate) const fn announce(&mut self, me: NodeId) {
        self.announcer = Some(me);
    }

    /// Whether the announcer is still to be asked; it counts as asked from now on.
    pub(crate) fn ask(&mut self, announcer: NodeId) -> bool {
        self.asked.replace(announcer) != Some(announcer)
    }

    /// The owner `from` has deleted the job. It would have confirmed an announcement before that. Returns whether the
    /// announcer was cleared.
    pub(crate) fn forgotten_by(&mut self, from: NodeId) -> bool {
        let denies = self.announcer == Some(from) && !self.confirmed && !self.restored;
        if denies {
            self.denied.insert(from);
            self.announcer = None;
        }
        denies
    }

    /// Merges the announcer that the owner `from` reports. `is_next` means that `from` is about to announce the end
    /// itself. Returns whether the announcer changed.
    pub(crate) fn merge(
        &mut self,
        me: NodeId,
        from: NodeId,
        announcer: Option<NodeId>,
        is_next: bool,
    ) -> bool {
        let before = self.announcer;
        let is_open = before.is_none_or(|known| known == from);
        if before == Some(me) {
            // This node's own announcement is authoritative.
        } else if announcer == Some(from) || (is_next && announcer.is_none() && is_open) {
            self.denied.remove(&from);
            self.announcer = Some(from);
        } else {
            if self.asked == Some(from) {
                self.denied.insert(from);
            }
            if is_open {
                let is_possible = |node: &NodeId| *node != me && !self.denied.contains(node);
                self.announcer = announcer.filter(is_possible);
            }
        }
        let changed = self.announcer != before;
        self.restored &= !changed;
        let says_so = announcer == Some(from) && self.announcer == announcer;
        self.confirmed = says_so || (self.confirmed && !changed);
        changed
    }

    /// The job was reopened, so an earlier announcement no longer counts.
    pub(crate) fn reset(&mut self) {
        *self = Self::default();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ME: NodeId = NodeId([1; 32]);
    const A: NodeId = NodeId([2; 32]);
    const B: NodeId = NodeId([3; 32]);

    #[test]
    fn an_owner_that_is_about_to_announce_counts_until_it_denies() {
        let mut completion = Completion::default();
        assert!(completion.merge(ME, A, None, true));
        assert_eq!(completion.announcer(), Some(A));
        assert!(!completion.is_confirmed());
        assert!(completion.ask(A) && !completion.ask(A));
        assert!(completion.merge(ME, A, None, false));
        assert_eq!(completion.announcer(), None);
        // Another owner still reports A as the announcer.
        assert!(!completion.merge(ME, B, Some(A), false));
    }

    #[test]
    fn an_owner_that_forgot_the_job_had_not_announced_its_end() {
        let mut completion = Completion::default();
        completion.merge(ME, A, None, true);
        assert!(completion.forgotten_by(A) && !completion.forgotten_by(A));
        assert_eq!(completion.announcer(), None);
        completion.merge(ME, B, Some(B), false);
        assert!(!completion.forgotten_by(B), "it has confirmed");
        assert!(!Completion::restored(Some(A)).forgotten_by(A));
    }

    #[test]
    fn only_the_announcer_itself_confirms() {
        let mut completion = Completion::default();
        assert!(completion.merge(ME, B, Some(A), false));
        assert!(!completion.is_confirmed());
        assert!(!completion.merge(ME, A, Some(A), false));
        assert!(completion.is_confirmed());
    }

    #[test]
    fn a_local_announcement_cannot_be_overridden() {
        let mut completion = Completion::default();
        completion.announce(ME);
        assert!(!completion.merge(ME, A, Some(A), true));
        assert_eq!(completion.announcer(), Some(ME));
        completion.reset();
        assert_eq!(completion.announcer(), None);
    }
}
