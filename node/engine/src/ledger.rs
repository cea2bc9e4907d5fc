//! The ledger role: adds up the usage that a project's owners report, and divides its quota among them.
//!
//! Nothing is stored. A new ledger grants nothing until all owners have had time to report what they have. A lowered
//! allowance is free only when its owner has confirmed it.

use std::time::Duration;

use starling_placement::Amounts;
use starling_placement::quota::{Ceiling, divide, next_ceiling};
use starling_sorted::SortedMap;
use starling_wire::sharing::{SharingMessage, Usage, UsageReport};
use starling_wire::{NodeId, Time};

use crate::invariant::invariant;

/// Maximum interval between an owner's reports.
pub(crate) const REPORT_INTERVAL: Duration = Duration::from_secs(2);
/// Time in which all owners report to a new ledger, and in which a successor reports the tasks of a dead owner.
pub(crate) const WARM_UP: Duration = Duration::from_secs(5);
/// The account of an owner that is alive but silent is closed after this time.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum number of accounts in all projects.
const MAX_ACCOUNTS: usize = 4_096;
/// Maximum number of requests in a report.
pub(crate) const MAX_REQUESTS: usize = 32;

#[derive(Debug, Default)]
struct Account {
    report: UsageReport,
    heard: Time,
    /// The highest allowance that the owner may still be using.
    has: Amounts,
    granted: Amounts,
    version: u64,
}

impl Account {
    /// Whether the quota holds back a task above the priority `batch`.
    fn is_blocked(&self) -> bool {
        self.report.precedence.waiting.iter().any(|it| it.1)
    }
}

/// The accounts of the projects whose ledger this node is, by project and owner.
#[derive(Debug, Default)]
pub(crate) struct Ledger(SortedMap<String, SortedMap<NodeId, Account>>);

impl Ledger {
    /// Closes the accounts of owners that have stopped reporting.
    pub(crate) fn expire(&mut self, is_alive: impl Fn(&NodeId) -> bool, now: Time) {
        self.0.retain(|_, accounts| {
            accounts.retain(|owner, account| {
                let silence = now.since(account.heard);
                silence < WARM_UP + REPORT_INTERVAL
                    || (silence < SILENCE_TIMEOUT && is_alive(owner))
            });
            !accounts.is_empty()
        });
    }

    /// Records an owner's report. Returns the messages for that owner and for those whose allowance changes.
    ///
    /// `is_warm` is whether all owners have had time to report.
    pub(crate) fn report(
        &mut self,
        (project, quota): (&str, &Amounts),
        owner: NodeId,
        mut report: UsageReport,
        is_warm: bool,
        now: Time,
    ) -> Vec<(NodeId, SharingMessage)> {
        let is_known = self
            .0
            .get(project)
            .is_some_and(|accounts| accounts.contains_key(&owner));
        if !is_known && self.0.values().map(SortedMap::len).sum::<usize>() >= MAX_ACCOUNTS {
            return Vec::new();
        }
        let accounts = self.0.entry(project.to_owned()).or_default();
        let account = accounts.entry(owner).or_default();
        // A report that crossed a grant on the network does not include it.
        let is_current = report.version >= account.version;
        let unconfirmed = |name: &str| if is_current { 0 } else { account.has.get(name) };
        account.has = quota.map(|name, _| report.allowance.get(name).max(unconfirmed(name)));
        account.version = account.version.max(report.version);
        report.requests.truncate(MAX_REQUESTS);
        report.precedence.waiting.truncate(MAX_REQUESTS);
        (account.report, account.heard) = (report, now);

        let mut receivers = grant(accounts, quota, is_warm, now);
        let ceiling = ceiling(accounts, quota, now).filter(|_| is_warm);
        for to in [owner].into_iter().chain(ceiling.as_ref().map(|it| it.0)) {
            if !receivers.contains(&to) {
                receivers.push(to);
            }
        }
        let messages = receivers.into_iter().filter_map(|to| {
            let mut others = Usage::default();
            for (_, other) in accounts.iter().filter(|(node, _)| **node != to) {
                others.guaranteed.add(&other.report.usage.guaranteed, 1);
                others.best_effort.add(&other.report.usage.best_effort, 1);
            }
            let account = accounts.get(&to)?;
            let (allowance, version) = (account.granted.clone(), account.version);
            Some((
                to,
                SharingMessage::Allowance {
                    project: project.to_owned(),
                    others,
                    allowance,
                    version,
                    ceiling: ceiling.clone().filter(|it| it.0 == to).map(|it| it.1),
                },
            ))
        });
        messages.collect()
    }
}

/// The owner that must preempt tasks. There is none while a report is overdue, because a successor may report the same tasks.
fn ceiling(
    accounts: &SortedMap<NodeId, Account>,
    quota: &Amounts,
    now: Time,
) -> Option<(NodeId, Ceiling)> {
    let (mut usage, mut nodes, mut owners) = (Amounts::default(), Vec::new(), Vec::new());
    for (node, Account { report, heard, .. }) in accounts {
        if now.since(*heard) <= REPORT_INTERVAL * 5 / 4 {
            usage.add(&report.usage.guaranteed, 1);
            nodes.push(*node);
            owners.push(&report.precedence);
        } else if report.usage.guaranteed.iter().any(|it| it.1 > 0) {
            return None;
        }
    }
    next_ceiling(quota, usage, &owners).map(|(at, ceiling)| (nodes[at], ceiling))
}

/// Moves each allowance towards its owner's part of the quota. Returns the owners whose allowance has changed.
fn grant(
    accounts: &mut SortedMap<NodeId, Account>,
    quota: &Amounts,
    is_warm: bool,
    now: Time,
) -> Vec<NodeId> {
    if quota.is_empty() {
        return Vec::new();
    }
    let reports = accounts
        .values()
        .map(|it| (&it.report.established, &it.report.requests[..]));
    let parts = divide(quota, &reports.collect::<Vec<_>>());
    let mut total = Amounts::default();
    accounts
        .values()
        .for_each(|account| total.add(&account.has, 1));
    let mut free = quota.map(|name, limit| {
        if is_warm {
            limit.saturating_sub(total.get(name))
        } else {
            0
        }
    });
    // After a partition or with a lower quota, only established replicas start until the usage is within the quota.
    let excess = quota.map(|name, limit| total.get(name).saturating_sub(limit));
    // Other owners start no batch task in the place of a victim while a higher priority lacks its part.
    let mut lacking = Amounts::default();
    for (account, part) in accounts.values().zip(&parts).filter(|it| it.0.is_blocked()) {
        lacking.add(
            &part.map(|name, part| part.saturating_sub(account.has.get(name))),
            1,
        );
    }
    let (mut changed, mut raised) = (Vec::new(), Amounts::default());
    for ((owner, account), part) in accounts.iter_mut().zip(parts) {
        let granted = part.map(|name, part| {
            let has = account.has.get(name);
            let part = match lacking.get(name) > 0 && !account.is_blocked() {
                true => account.report.established.get(name),
                false => part,
            };
            let most = has
                .saturating_add(free.get(name))
                .saturating_sub(excess.get(name));
            part.min(most)
                .max(has.min(account.report.established.get(name)))
        });
        let more = granted.map(|name, granted| granted.saturating_sub(account.has.get(name)));
        free.subtract(&more, 1);
        raised.add(&more, 1);
        account.has.add(&more, 1);
        if granted != account.granted {
            account.granted = granted;
            account.version = account.version.saturating_add(1).max(now.as_micros());
            changed.push(*owner);
        }
    }
    for (name, _) in raised.iter() {
        let sum = accounts
            .values()
            .fold(0_u64, |sum, it| sum.saturating_add(it.has.get(name)));
        invariant!(
            sum <= quota.get(name),
            "the allowances of {name} were raised above the quota"
        );
    }
    changed
}

#[cfg(test)]
mod tests {
    use starling_placement::Priority;
    use starling_placement::quota::Request;

    use super::*;
    use crate::testing::{A, B, at, cpu_amount};

    /// An owner with endless work reports its allowance. Returns the allowances that are sent, with their versions.
    fn report(
        ledger: &mut Ledger,
        owner: NodeId,
        (has, version): (u64, u64),
        second: u64,
    ) -> SortedMap<NodeId, (u64, u64)> {
        let report = UsageReport {
            requests: vec![Request::new(Priority::Batch, cpu_amount(1), 999, 0)],
            allowance: cpu_amount(has),
            version,
            ..UsageReport::default()
        };
        let sent = ledger.report(
            ("lab", &cpu_amount(100)),
            owner,
            report,
            second >= 5,
            at(second),
        );
        let allowances = sent.into_iter().filter_map(|(to, message)| match message {
            SharingMessage::Allowance {
                allowance, version, ..
            } => Some((to, (allowance.get("cpu"), version))),
            _ => None,
        });
        allowances.collect()
    }

    #[test]
    fn a_lowered_allowance_is_free_only_when_it_is_confirmed() {
        let ledger = &mut Ledger::default();
        let cold = report(ledger, A, (0, 0), 1)[&A];
        assert_eq!(cold.0, 0);
        assert_eq!(report(ledger, A, cold, 5)[&A].0, 100);
        let both = report(ledger, B, (0, 0), 6);
        assert_eq!((both[&A].0, both[&B].0), (50, 0));
        assert!(
            !report(ledger, A, cold, 7).contains_key(&B),
            "the report predates the grant"
        );
        assert_eq!(report(ledger, A, (80, both[&A].1), 8)[&B].0, 20);
        assert_eq!(report(ledger, A, both[&A], 9)[&B].0, 50);
    }

    #[test]
    fn no_owner_replaces_finished_tasks_while_the_quota_is_exceeded() {
        let ledger = &mut Ledger::default();
        report(ledger, A, (100, 0), 5);
        assert_eq!(report(ledger, B, (40, 0), 6)[&B].0, 0);
    }

    #[test]
    fn a_dead_owners_allowance_is_kept_until_its_successor_has_reported() {
        let ledger = &mut Ledger::default();
        report(ledger, A, (100, 1), 5);
        let allowances = [8, 12].map(|second| {
            ledger.expire(|owner| *owner != A, at(second));
            report(ledger, B, (0, 0), second)[&B].0
        });
        assert_eq!(allowances, [0, 100]);
    }
}
