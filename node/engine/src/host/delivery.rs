//! The delivery state of the reports about one placement.

use starling_wire::Time;

#[derive(Clone, Copy, Debug)]
pub(super) struct Delivery {
    /// Whether the owner has acknowledged that the placement runs.
    acknowledged: bool,
    /// Whether a resend is scheduled.
    resending: bool,
    /// Whether the placement was reported as lost and then found again.
    found: bool,
    /// When an owner last audited the placement.
    audited: Time,
    /// Whether the host restarted the placement by itself, after a power cut.
    is_restart: bool,
}

impl Delivery {
    pub(super) const fn new(now: Time) -> Self {
        Self {
            acknowledged: false,
            resending: false,
            found: false,
            audited: now,
            is_restart: false,
        }
    }

    pub(super) const fn mark_restart(&mut self) {
        self.is_restart = true;
    }

    pub(super) const fn is_restart(&self) -> bool {
        self.is_restart
    }

    pub(super) const fn is_acknowledged(&self) -> bool {
        self.acknowledged
    }

    /// An owner has acknowledged a report. That counts only if it is the owner that receives the reports.
    pub(super) const fn acknowledge(&mut self, is_recipient: bool) {
        self.acknowledged = is_recipient;
    }

    /// The owner's knowledge of the placement is out of date.
    pub(super) const fn invalidate(&mut self) {
        self.acknowledged = false;
    }

    /// Marks a resend as scheduled. Returns false if one already is.
    pub(super) const fn begin_resend(&mut self) -> bool {
        !std::mem::replace(&mut self.resending, true)
    }

    pub(super) const fn end_resend(&mut self) {
        self.resending = false;
    }

    /// The placement was reported as lost, but is running.
    pub(super) const fn mark_found(&mut self) {
        self.found = true;
    }

    /// Whether the owner has yet to learn that the placement was found.
    pub(super) const fn needs_found_notice(&self) -> bool {
        self.found && !self.acknowledged
    }

    pub(super) const fn note_audit(&mut self, now: Time) {
        self.audited = now;
    }

    pub(super) const fn last_audit(&self) -> Time {
        self.audited
    }
}
