//! Invariants of every run. Cheap ones are checked after each event, and the others at each sample.

use std::time::Duration;

use starling_wire::JobId;

use super::ledger::job_key;
use super::world::World;

/// Interval between checks that acknowledged jobs are on disk.
const DURABILITY_CHECK_INTERVAL: Duration = Duration::from_millis(250);

impl World {
    /// Checks after each event that a node's reservations do not exceed its capacity.
    pub(super) fn check(&mut self, at: u32) {
        self.audit_machine(at);
        let machine = self.machines.at(at);
        let Some(status) = machine.status() else {
            return;
        };
        let (reserved, capacity) = (status.reserved, machine.fixed.capacity);
        if !reserved.fits(&capacity) {
            let text = format!("reservations {reserved:?} exceed the capacity {capacity:?}");
            self.violated(at, text);
        }
        if self.checks_consistency
            && let Some(Err(problem)) = self.machines.at(at).engine.as_ref().map(|e| e.check())
        {
            self.violated(at, problem);
        }
    }

    /// Checks at each sample that views are within their limit and that no acknowledged job is lost.
    pub(super) fn check_periodic(&mut self) {
        let limit = self.view_limit();
        let mut found = Vec::new();
        for at in 0..u32::try_from(self.machines.len()).unwrap_or(0) {
            let Some(engine) = &self.machines.at(at).engine else {
                continue;
            };
            let members = engine.gossip().member_count();
            if members > limit {
                found.push((at, format!("view has {members} members (maximum {limit})")));
            }
        }
        for (job, owner) in self.forgotten() {
            found.push((owner, format!("acknowledged job {job} was lost")));
        }
        for (at, text) in found {
            self.violated(at, text);
        }
    }

    pub(super) fn note_removed(&mut self, job: JobId) {
        self.fates.accepted.removed.insert(job);
    }

    /// Checks periodically that every acknowledged, unfinished job is on some disk.
    pub(super) fn check_durability(&mut self) {
        let accepted = &mut self.fates.accepted;
        if accepted.jobs.is_empty()
            || self.now.since(accepted.checked_at) < DURABILITY_CHECK_INTERVAL
        {
            return;
        }
        accepted.checked_at = self.now;
        accepted.jobs.retain(|id, _| !accepted.removed.contains(id));
        // An owner may crash before it announces the end, and the record of a finished job expires.
        let engines = || self.machines.iter().filter_map(|m| m.engine.as_ref());
        accepted.jobs.retain(|id, _| {
            let end = engines()
                .filter_map(|engine| engine.job(*id)?.finished)
                .min();
            // Its owners may be down until it has expired.
            let first = end.map(|end| *accepted.finished.entry(*id).or_insert(end));
            let first = first.or_else(|| accepted.finished.get(id).copied());
            end.is_none_or(|end| self.now.since(end) <= Duration::from_secs(60))
                && first.is_none_or(|end| self.now.since(end) < self.config.retention)
        });
        let held = |job: &JobId| {
            self.machines
                .iter()
                .any(|m| m.disk.rows.contains_key(&job_key(*job)))
        };
        self.verdicts.count("durability", None);
        let jobs = self.fates.accepted.jobs.keys();
        if let Some(job) = jobs.copied().find(|job| !held(job)) {
            self.violated(0, format!("acknowledged job {job} is not on any disk"));
        }
    }

    /// Records a destroyed machine. A job that is now on no disk is excused if it was acknowledged with no more
    /// replicas than the number of destroyed disks.
    pub(super) fn note_destroyed(&mut self) {
        let machines = &self.machines;
        let held = |job: &JobId| {
            machines
                .iter()
                .any(|m| m.disk.rows.contains_key(&job_key(*job)))
        };
        let accepted = &mut self.fates.accepted;
        accepted.destroyed += 1;
        let destroyed = accepted.destroyed;
        accepted
            .jobs
            .retain(|job, copies| *copies > destroyed || held(job));
    }

    /// Whether all views are correct: no stopped node is considered live, and no running node is missing unless the
    /// cluster exceeds the view limit.
    pub fn has_converged(&self) -> bool {
        let up: Vec<bool> = self.machines.iter().map(|m| m.engine.is_some()).collect();
        let count = up.iter().filter(|up| **up).count();
        let whole = count <= self.view_limit();
        self.machines.iter().all(|machine| {
            let Some(engine) = &machine.engine else {
                return true;
            };
            let mut alive = 0;
            for member in engine.gossip().live() {
                let at = self.machines.find(&member);
                if at.is_none_or(|at| !up[at as usize]) {
                    return false;
                }
                // Suspect members count as live, because two machines behind NAT never hear from each other.
                alive += 1;
            }
            // Entries of stopped members count towards the view limit.
            let is_stopped = |node| self.machines.find(&node).is_none_or(|at| !up[at as usize]);
            let stopped = engine.gossip().members().filter(|it| is_stopped(it.node));
            !whole || alive == count || alive + stopped.count() >= self.view_limit()
        })
    }

    pub(super) fn violated(&mut self, at: u32, text: String) {
        let node = self.machines.node(at);
        let name = &self.machines.at(at).fixed.name;
        let last = self.trace.last_of(at);
        let text = format!(
            "at {} node {name} ({node:?}): {text}; its last events:{last}",
            self.now
        );
        if self.is_checked && self.violations.len() < 16 {
            self.violations.push(text);
        }
    }

    /// The invariant violations so far.
    pub fn violations(&self) -> &[String] {
        &self.violations
    }
}
