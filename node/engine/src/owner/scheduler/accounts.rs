//! This owner's accounts with the ledgers of its projects. It has one only while a project has a quota or projects compete.

use std::time::Duration;

use starling_placement::{Amounts, Priority};
use starling_sorted::SortedMap;
use starling_wire::sharing::{SharingMessage, Usage, UsageReport};
use starling_wire::{NodeId, Time};

use super::shares::Starvation;
use super::{Placer, Scheduler};
use crate::context::Ctx;
use crate::job::{Job, QueueKey};
use crate::ledger::REPORT_INTERVAL;
use crate::owner::timers::Timer;
use crate::projects::MeanNode;

/// Minimum interval between reports.
const MIN_INTERVAL: Duration = Duration::from_millis(250);
/// How long usage is reported after the last sign that projects compete.
const CONTEST_DURATION: Duration = Duration::from_secs(90);
/// Time in which the next acting owner of a job reports its tasks. This owner does not give up their allowance earlier.
const HANDOVER_DELAY: Duration = Duration::from_secs(3);
/// A ledger that has not answered for this time is replaced.
const LEDGER_TIMEOUT: Duration = Duration::from_secs(8);
/// Number of empty reports after which an account without jobs is closed.
const FINAL_REPORTS: u32 = 2;

#[derive(Debug, Default)]
pub(super) struct Account {
    /// The project's unfinished jobs for which this node acts, in queue order, as of the last report.
    pub(super) jobs: Vec<QueueKey>,
    /// The usage of the project's other owners. `None` until the ledger has answered.
    pub(super) others: Option<Usage>,
    pub(super) allowance: Amounts,
    version: u64,
    /// Whether the ledger's allowance still includes a job that another owner now acts for.
    is_outdated: bool,
    ledger: Option<(Time, NodeId)>,
    /// The last report, and when it was sent.
    last: Option<(UsageReport, Time)>,
    unanswered_since: Option<Time>,
    empty_reports: u32,
    pub(super) starvation: Option<Starvation>,
    /// Like `starvation`, but free capacity does not end it. Replicas never finish, so only preemption corrects their share.
    pub(super) shortage: Option<Starvation>,
}

#[derive(Debug, Default)]
pub(super) struct Accounts {
    all: SortedMap<String, Account>,
    contested_until: Time,
    /// Whether tasks were queued, placed or removed since the last report.
    is_touched: bool,
    /// Whether another owner has begun to act for a job since the last report.
    has_handed_over: bool,
    /// The earliest time of the next report, and its time if nothing changes.
    not_before: Time,
    due: Option<Time>,
    ledgers_changed: bool,
    pub(super) unit: MeanNode,
}

impl Accounts {
    pub(super) fn get(&self, project: &str) -> Option<&Account> {
        self.all.get(project)
    }

    pub(super) fn get_mut(&mut self, project: &str) -> Option<&mut Account> {
        self.all.get_mut(project)
    }

    pub(super) const fn touch(&mut self) {
        self.is_touched = true;
    }

    pub(super) const fn hand_over(&mut self) {
        self.has_handed_over = true;
    }

    pub(super) fn is_contested(&self, now: Time) -> bool {
        now < self.contested_until
    }

    /// Makes the next report no later than `at`, if the minimum interval allows it.
    pub(super) fn report_by(&mut self, at: Time) {
        self.due = Some(self.due.map_or(at, |due| due.min(at)).max(self.not_before));
    }

    pub(super) const fn take_ledgers_changed(&mut self) -> bool {
        std::mem::replace(&mut self.ledgers_changed, false)
    }
}

impl Scheduler {
    /// A host has reported that projects compete for it.
    pub(in crate::owner) fn on_contest(&mut self, now: Time) {
        self.accounts.is_touched |= !self.accounts.is_contested(now);
        self.accounts.contested_until = now + CONTEST_DURATION;
    }

    /// Gives up the allowance of a job's placed tasks, which keep running under another acting owner.
    pub(in crate::owner) fn pass_allowance(&mut self, job: &Job) {
        if job.spec.priority() > Priority::BestEffort
            && let Some(account) = self.accounts.get_mut(&job.spec.project)
        {
            let mut reserved = Amounts::default();
            job.add_reserved(job.placed_count(), &mut reserved);
            account.allowance.subtract(&reserved, 1);
            account.is_outdated |= job.placed_count() > 0;
        }
    }

    pub(in crate::owner) fn on_projects_changed(&mut self) {
        self.accounts.touch();
        self.queue.unblock_over_quota(None);
    }

    pub(in crate::owner) fn ledgers(&self) -> impl Iterator<Item = NodeId> {
        self.accounts
            .all
            .values()
            .filter_map(|account| Some(account.ledger?.1))
    }
}

impl Placer<'_> {
    /// Reports to the ledgers after a change, at most four times a second, and otherwise every two seconds.
    pub(in crate::owner) fn report_usage(&mut self, ctx: &mut Ctx<'_>) -> bool {
        let accounts = &mut self.scheduler.accounts;
        if std::mem::take(&mut accounts.has_handed_over) && !accounts.all.is_empty() {
            accounts.not_before = accounts.not_before.max(ctx.now + HANDOVER_DELAY);
            accounts.report_by(ctx.now);
        }
        let is_needed = || accounts.is_contested(ctx.now) || ctx.projects.has_quotas();
        if accounts.is_touched && is_needed() {
            accounts.report_by(ctx.now);
        }
        accounts.is_touched = false;
        let is_due = accounts.due.take_if(|due| *due <= ctx.now).is_some();
        if is_due {
            self.update_accounts(ctx);
        }
        if let Some(due) = self.scheduler.accounts.due {
            self.timers.set(due, Timer::Usage);
        }
        is_due
    }

    fn update_accounts(&mut self, ctx: &mut Ctx<'_>) {
        let accounts = &mut self.scheduler.accounts;
        let is_contested = accounts.is_contested(ctx.now);
        accounts
            .all
            .values_mut()
            .for_each(|account| account.jobs.clear());
        let open = self
            .jobs
            .values()
            .filter(|job| job.actor == ctx.me && !job.state.is_over());
        for job in
            open.filter(|job| is_contested || ctx.projects.quota(&job.spec.project).is_some())
        {
            accounts
                .all
                .entry(job.spec.project.clone())
                .or_default()
                .jobs
                .push(job.queue_key());
        }
        accounts
            .all
            .retain(|_, account| !account.jobs.is_empty() || account.empty_reports < FINAL_REPORTS);
        accounts
            .all
            .values_mut()
            .for_each(|account| account.jobs.sort_unstable());
        if accounts.all.is_empty() {
            return;
        }
        accounts.not_before = ctx.now + MIN_INTERVAL;
        accounts.report_by(ctx.now + REPORT_INTERVAL);
        for project in accounts.all.keys().cloned().collect::<Vec<_>>() {
            self.send_report(&project, ctx);
            self.wake_within_quota(&project, ctx);
            self.reclaim_share(&project, ctx);
        }
    }

    fn send_report(&mut self, project: &str, ctx: &mut Ctx<'_>) {
        let report = self.build_report(project, ctx);
        let accounts = &mut self.scheduler.accounts;
        let (Some(account), Some(mut report)) = (accounts.all.get_mut(project), report) else {
            return;
        };
        let timeout = LEDGER_TIMEOUT.max(ctx.search_timeout());
        let is_silent = account
            .unanswered_since
            .take_if(|since| *since + timeout <= ctx.now)
            .is_some();
        let known = ctx
            .projects
            .get(project)
            .filter(|_| !is_silent && !ctx.projects.needs_ledger(project, ctx.gossip, ctx.now));
        let entry = known.cloned().unwrap_or_else(|| {
            let avoided = account.ledger.filter(|_| is_silent).map(|(_, node)| node);
            let entry = ctx.projects.appoint(project, avoided, ctx.gossip, ctx.now);
            ctx.send(ctx.me, SharingMessage::Projects(vec![entry.clone()]).into());
            entry
        });
        if account.ledger != entry.ledger {
            (account.ledger, account.version) = (entry.ledger, 0);
            (account.last, account.unanswered_since) = (None, None);
            accounts.ledgers_changed = true;
        }
        (report.version, account.is_outdated) = (account.version, false);
        if account.jobs.is_empty() {
            (account.allowance, report.allowance) = (Amounts::default(), Amounts::default());
        }
        let is_repeated = account
            .last
            .as_ref()
            .is_some_and(|(last, at)| *last == report && ctx.now < *at + REPORT_INTERVAL);
        if let Some((_, at)) = account.last.as_ref().filter(|_| is_repeated) {
            let next = *at + REPORT_INTERVAL;
            return accounts.report_by(next);
        }
        account.empty_reports = if account.jobs.is_empty() {
            account.empty_reports + 1
        } else {
            0
        };
        account.last = Some((report.clone(), ctx.now));
        account.unanswered_since.get_or_insert(ctx.now);
        if let Some((_, ledger)) = entry.ledger {
            ctx.send(ledger, SharingMessage::Usage(entry, report).into());
        }
    }

    /// Returns whether the message is a current one of the project's ledger.
    pub(in crate::owner) fn on_allowance(
        &mut self,
        from: NodeId,
        project: &str,
        others: Usage,
        (allowance, version): (Amounts, u64),
        ctx: &Ctx<'_>,
    ) -> bool {
        let accounts = &mut self.scheduler.accounts;
        let account = accounts
            .all
            .get_mut(project)
            .filter(|it| it.ledger.is_some_and(|(_, node)| node == from));
        let Some(account) = account.filter(|account| version >= account.version) else {
            return false;
        };
        account.unanswered_since = None;
        if account.is_outdated {
            return false;
        }
        // A lowered allowance is confirmed with the next report.
        accounts.is_touched |= version > account.version;
        (account.others, account.allowance, account.version) = (Some(others), allowance, version);
        self.wake_within_quota(project, ctx);
        true
    }
}
