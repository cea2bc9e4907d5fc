//! This node's part in leading a job: another owner acts for it, or this one does.

use std::ops::Range;
use std::time::Duration;

use starling_sorted::SortedSet;
use starling_wire::{NodeId, Time};

/// A takeover from an owner that was gone.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Takeover {
    pub(crate) since: Time,
    /// The owner that acted before, if it was another.
    pub(crate) from: Option<NodeId>,
    /// Minimum wait for task reports if the previous owner was lost repeatedly. It applies if it exceeds
    /// `replace_after`.
    pub(crate) grace: Duration,
}

/// The state that only the acting owner has.
#[derive(Clone, Debug, Default)]
pub(crate) struct Leadership {
    takeover: Option<Takeover>,
    /// Placement is paused until the start of this range, so that hosts can report, and at most until its end while
    /// other owners are awaited.
    pause: Option<Range<Time>>,
    /// Owners that may know of results which this node has not received yet.
    awaited: SortedSet<NodeId>,
}

/// This node's part in leading a job.
#[derive(Clone, Debug)]
pub(crate) enum Role {
    /// Another owner acts.
    Standby {
        /// The owner that takes over if the acting one is gone, unless that is this node.
        successor: Option<NodeId>,
    },
    /// This node acts.
    Acting(Leadership),
}

impl Role {
    pub(crate) const STANDBY: Self = Self::Standby { successor: None };

    /// Acts from now on. Placement resumes within `pause`, once the `awaited` owners have sent their records.
    pub(crate) const fn acting(
        takeover: Option<Takeover>,
        pause: Range<Time>,
        awaited: SortedSet<NodeId>,
    ) -> Self {
        Self::Acting(Leadership {
            takeover,
            pause: Some(pause),
            awaited,
        })
    }

    pub(crate) const fn is_acting(&self) -> bool {
        matches!(self, Self::Acting(_))
    }

    const fn leadership(&self) -> Option<&Leadership> {
        match self {
            Self::Acting(leadership) => Some(leadership),
            Self::Standby { .. } => None,
        }
    }

    pub(crate) const fn takeover(&self) -> Option<&Takeover> {
        match self.leadership() {
            Some(leadership) => leadership.takeover.as_ref(),
            None => None,
        }
    }

    /// The latest end of the current pause in placement, if any.
    pub(crate) const fn paused_until(&self) -> Option<Time> {
        match self.leadership() {
            Some(Leadership {
                pause: Some(pause), ..
            }) => Some(pause.end),
            _ => None,
        }
    }

    /// Whether placement is paused and hosts have had their time to report.
    pub(crate) fn may_resume(&self, now: Time) -> bool {
        let pause = self.leadership().and_then(|known| known.pause.as_ref());
        pause.is_some_and(|pause| pause.start <= now)
    }

    /// Pauses placement until `until`. Returns false if it was already paused or this node is a standby.
    pub(crate) const fn pause(&mut self, until: Time) -> bool {
        match self {
            Self::Acting(leadership) if leadership.pause.is_none() => {
                leadership.pause = Some(until..until);
                true
            }
            _ => false,
        }
    }

    /// Resumes placement without waiting for further reports.
    pub(crate) fn resume(&mut self) {
        if let Self::Acting(leadership) = self {
            leadership.pause = None;
            leadership.awaited.clear();
        }
    }

    /// Owners whose results may be missing here.
    pub(crate) fn awaited(&self) -> impl Iterator<Item = &NodeId> {
        let leadership = self.leadership();
        leadership.into_iter().flat_map(|known| &known.awaited)
    }

    pub(crate) fn wait_for(&mut self, owner: NodeId) {
        if let Self::Acting(leadership) = self {
            leadership.awaited.insert(owner);
        }
    }

    /// An owner has sent its whole record.
    pub(crate) fn has_reported(&mut self, owner: &NodeId) {
        if let Self::Acting(leadership) = self {
            leadership.awaited.remove(owner);
        }
    }

    pub(crate) const fn successor(&self) -> Option<NodeId> {
        match self {
            Self::Standby { successor } => *successor,
            Self::Acting(_) => None,
        }
    }

    /// Records the successor of an acting owner that is gone. Returns whether it changed.
    pub(crate) fn set_successor(&mut self, node: NodeId) -> bool {
        match self {
            Self::Standby { successor } => successor.replace(node) != Some(node),
            Self::Acting(_) => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: NodeId = NodeId([1; 32]);

    #[test]
    fn an_owner_that_begins_to_act_waits_for_the_others() {
        let mut role = Role::acting(None, Time(3)..Time(5), SortedSet::from([A]));
        assert!(!role.may_resume(Time(2)) && role.may_resume(Time(3)));
        assert!(!role.pause(Time(9)), "it is paused already");
        assert_eq!(role.paused_until(), Some(Time(5)));
        role.has_reported(&A);
        assert_eq!(role.awaited().count(), 0);
        role.wait_for(A);
        role.resume();
        assert_eq!((role.paused_until(), role.awaited().count()), (None, 0));
        assert!(role.pause(Time(9)));
    }

    #[test]
    fn a_standby_never_pauses_or_awaits_owners() {
        let mut role = Role::STANDBY;
        role.wait_for(A);
        assert!(!role.pause(Time(1)) && role.awaited().next().is_none());
        assert!(role.set_successor(A) && !role.set_successor(A));
        assert_eq!(role.successor(), Some(A));
    }
}
