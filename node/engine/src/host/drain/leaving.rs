//! States in which this node accepts no new tasks: draining, a failing disk, and shutdown.

use std::sync::Arc;
use std::time::Duration;

use starling_wire::{JobSpec, Time};

use crate::config::LEAVE_TIMEOUT;
use crate::context::Ctx;
use crate::effect::{Event, EventKind};
use crate::host::Host;
use crate::host::placements::Stage;
use crate::saved;

/// Maximum time that a leaving node waits for the replacements of its replicas.
const MOVE_TIMEOUT: Duration = Duration::from_secs(120);

impl Host {
    pub(crate) fn drain(&mut self, on: bool, deadline: Option<Duration>, ctx: &mut Ctx<'_>) {
        self.drain
            .set_draining(on, deadline.map(|deadline| ctx.now + deadline));
        self.scheduler.on_drain(on);
        self.restart_evacuation(ctx);
        ctx.fx
            .saves
            .extend(saved::save_draining(on, self.drain.deadline));
        let kind = if on {
            EventKind::Draining
        } else {
            EventKind::Undrained
        };
        let node = Some(ctx.me);
        ctx.event(Event {
            kind,
            job: None,
            task: None,
            node,
            detail: String::new(),
        });
    }

    /// Records that the disk is failing for this reason, or has recovered.
    pub(crate) fn set_storage_fault(&mut self, fault: Option<&str>, ctx: &mut Ctx<'_>) {
        self.drain.storage_fails = fault.is_some();
        if fault.is_none() {
            self.scheduler.capacity_freed();
        }
        if self.drain.draining {
            return;
        }
        let (kind, detail) = match fault {
            Some(reason) => (
                EventKind::Draining,
                format!("its disk is not writable: {reason}"),
            ),
            None => (
                EventKind::Undrained,
                "its disk is writable again".to_owned(),
            ),
        };
        ctx.event(Event {
            kind,
            job: None,
            task: None,
            node: Some(ctx.me),
            detail,
        });
    }

    /// Begins to move all tasks off this node. [`Host::has_left`] reports completion.
    pub(crate) fn leave(&mut self, ctx: &mut Ctx<'_>) {
        if self.drain.is_leaving() {
            return;
        }
        let is_copied = |spec: &Arc<JobSpec>| !spec.volume_copies.is_empty();
        let has_copies = self
            .jobs
            .iter()
            .any(|(_, job)| job.spec.as_ref().is_some_and(is_copied));
        self.drain.begin_leave(ctx.now + MOVE_TIMEOUT, has_copies);
        self.evacuate(ctx);
    }

    pub(crate) const fn is_draining(&self) -> bool {
        self.drain.draining
    }

    pub(crate) const fn is_leaving(&self) -> bool {
        self.drain.is_leaving()
    }

    /// Limits the rest of a leave: the longest `grace` of the tasks that are stopping, and time to report their ends.
    pub(super) fn limit_leave(&mut self, ctx: &Ctx<'_>) {
        let open = (&self.held)
            .into_iter()
            .filter(|(_, held)| !held.is_finished());
        let mut grace = Duration::ZERO;
        for (task, held) in open {
            if *held.stage() != Stage::Stopping {
                return;
            }
            let of = |spec: &JobSpec| Duration::from_millis(spec.grace_ms.into());
            grace = grace.max(self.spec(&task.job).map_or(grace, |spec| of(&spec)));
        }
        self.drain.limit_leave(ctx.now + grace + LEAVE_TIMEOUT);
    }

    /// Returns true once, when the shutdown times out or is complete: all results are acknowledged and the other owners
    /// are up to date.
    pub(crate) fn has_left(&mut self, is_synced: bool, now: Time) -> bool {
        self.drain
            .finish_leave(is_synced && self.held.is_empty(), now)
    }
}
