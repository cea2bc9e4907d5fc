//! Less data never replaces more. The home checks a volume before a task starts, while tasks run and with each copy. A
//! former home sets its data aside.

use std::time::Duration;

use starling_placement::Constraint;
use starling_wire::local_data::{is_anonymous, is_host_path};
use starling_wire::update::Order;
use starling_wire::{JobId, JobSpec, Time, VolumeHome};

use super::handovers::Disposal;
use super::{Manager, POLL_INTERVAL, RETRY_DELAY};
use crate::effect::{CommandError, Effect, Effects, EventKind, Reply, VolumeEffect};
use crate::host::VolumeUsers;
use crate::input::VolumeCheck;
use crate::replicas::{is_service, is_start, start_key};
use crate::saved::volumes as rows;
use crate::volumes::data::{Fault, LocalVolume, Seen};
use crate::volumes::groups::Usage;

/// Maximum wait for another version to exit. It may be the one that stays.
const VERSION_TIMEOUT: Duration = Duration::from_secs(120);
/// Maximum wait for a job that may be another version, or an unrelated service with the same name.
const LINEAGE_TIMEOUT: Duration = Duration::from_secs(30);
/// Interval between checks of a volume that is in use, or whose data is lost.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// Maximum time that a task waits for a capture of its volumes. After that the copy is cancelled.
const CAPTURE_TIMEOUT: Duration = Duration::from_secs(5);
/// Size of the archive of an empty volume: one header and the end marker.
const EMPTY_ARCHIVE: u64 = 1_536;

/// Whether a task may start.
enum Gate {
    Open,
    Wait,
    Refuse(String),
}

impl Manager<'_> {
    /// Creates the records of volumes that an earlier version left without one. Copies and held tasks show that data
    /// must exist.
    pub(super) fn adopt_unrecorded_volumes(&mut self) {
        let now = self.now;
        let (me, date) = (self.gossip.me(), self.gossip.date_at(now));
        let homes = self.volumes.iter().filter(|home| home.node == Some(me));
        let homes = homes.filter(|home| {
            !self.volumes.local.is_home(&home.volume) && !is_host_path(&home.volume)
        });
        for home in homes.cloned().collect::<Vec<_>>() {
            let mut seen = [None; 2];
            let mut expect = |in_engine: bool, has_data| {
                seen[usize::from(in_engine)] = Some(Seen {
                    exists: true,
                    has_data,
                    ..Seen::default()
                });
            };
            let specs = self.host.hosted().filter_map(|job| job.spec);
            for spec in specs.filter(|spec| spec.kept_volumes().any(|name| name == home.volume)) {
                expect(spec.container.is_some(), false);
            }
            let copy = self.volumes.copies.newest(&home, |_| true);
            for part in copy.iter().flat_map(|copy| &copy.parts) {
                expect(part.in_engine, part.size > EMPTY_ARCHIVE);
            }
            self.update(&home.volume, |volume| {
                let record = &mut volume.record;
                (record.term, record.seen, record.written) = (Some(home.term), seen, date);
            });
        }
    }

    /// Updates the local records after volumes have got new homes. A home that `is_reported` by a peer has forgotten that it is one.
    pub(super) fn follow_homes(&mut self, news: &[VolumeHome], is_reported: bool) {
        let now = self.now;
        let (me, date) = (self.gossip.me(), self.gossip.date_at(now));
        for home in news.iter().filter(|home| !is_host_path(&home.volume)) {
            let is_home = home.node == Some(me);
            if !is_home && !self.volumes.local.is_home(&home.volume) {
                continue;
            }
            let mut specs = self.host.hosted().filter_map(|job| job.spec);
            let has_pinned_job = specs.any(|spec| {
                spec.is_pinned() && spec.kept_volumes().any(|name| name == home.volume)
            });
            drop(specs);
            let is_copied = self.volumes.quorum.grants.contains_key(&home.volume)
                || self
                    .volumes
                    .copies
                    .origin(home)
                    .is_some_and(|it| !it.is_default);
            // The row of an anonymous volume also follows a task that the user has pinned or scaled, without the data.
            let follows_task = is_anonymous(&home.volume)
                && home.node.is_some()
                && self.volumes.copies.origin(home).is_none();
            let is_dispensable = self.volumes.is_dispensable(&home.volume);
            let origin = self.volumes.copies.origin(home).map(|copy| copy.taken);
            self.update(&home.volume, |volume| {
                volume.source = None;
                let term = is_home.then_some(home.term);
                let before = std::mem::replace(&mut volume.record.term, term);
                volume.record.gaps.clear();
                if is_home {
                    volume.accept(now, date);
                    (
                        volume.record.must_exist,
                        volume.record.is_leased,
                        volume.is_current,
                    ) = (is_reported, is_copied, false);
                    return;
                }
                volume.record.is_redundant &= volume.record.heir.take() == home.node
                    && volume.record.copied.is_some_and(|at| origin >= Some(at));
                let is_writing =
                    volume.in_use && date.since(volume.record.written) >= CHECK_INTERVAL;
                let has_exited_uncopied = !volume.record.has_deadline
                    && volume.record.copied.is_none()
                    && volume
                        .copy_begun
                        .is_some_and(|at| volume.idle_since.since(at) >= CHECK_INTERVAL);
                let has_written = !volume.record.is_enforced && (is_writing || has_exited_uncopied);
                let is_abandoned = follows_task && !is_dispensable && volume.has_data();
                volume.record.has_diverged = home.node.is_some()
                    && (has_written || is_abandoned || volume.record.has_diverged);
                // A job that names its node keeps that node's data, whichever node is the home.
                let is_tie = before == Some(home.term);
                volume.record.invalid =
                    !(has_pinned_job || ((is_tie || follows_task) && volume.record.pinned));
                (volume.error, volume.retry) = (None, Time::ZERO);
            });
            self.volumes.release(&home.volume);
            self.volumes.local.prune_usages(&mut self.ctx.fx.saves);
            self.volumes.next = Some(now);
        }
    }

    fn kept_by(&self, spec: &JobSpec) -> Vec<String> {
        let names = self.volumes.kept_by(spec).into_iter();
        names.map(str::to_owned).collect()
    }

    /// Marks the volumes of a job as written.
    pub(super) fn begin_volume_use(&mut self, spec: &JobSpec) {
        let now = self.now;
        let date = self.gossip.date_at(now);
        let without_backup = spec.volumes_listed(spec.volumes_without_backup());
        for name in &self.kept_by(spec) {
            self.update(name, |volume| {
                volume.begin_use(spec.container.is_some(), date);
                volume.record.is_without_backup = without_backup.contains(name);
                volume.record.pinned = spec.is_pinned();
                volume.record.constraints = match Usage::is_lasting(spec) {
                    true => Vec::new(),
                    false => spec.constraints.clone(),
                };
            });
            if let Some(sending) = self.volumes.copies.sending_mut(name) {
                sending.is_final = false;
            }
        }
    }

    /// Starts the tasks that wait for their volumes, or returns them to their owners.
    /// Returns whether a task starts.
    pub(super) fn release_starts(&mut self, users: &VolumeUsers) -> bool {
        let mut has_started = false;
        for (task, spec, since) in self.host.delayed_starts() {
            let waiting = (task.job, &*spec, self.now.since(since));
            let is_barred = self
                .host
                .tasks_sharing_state(task.job, &spec, self.volumes)
                .any(|(other, theirs)| {
                    must_wait(waiting, (other.job, theirs, self.host.is_stopping(other)))
                });
            if is_barred {
                if self.now.since(since) > VERSION_TIMEOUT {
                    let (_, host, mut ctx) = self.split();
                    host.release_start(
                        task,
                        Some("another version still uses its data".to_owned()),
                        &mut ctx,
                    );
                }
                continue;
            }
            let lost = self
                .volumes
                .lost_with_namesake(&spec, self.ctx.me, self.gossip);
            let mut gate = lost.map_or(Gate::Open, Gate::Refuse);
            for name in &self.kept_by(&spec) {
                let next = self.gate(name, (&spec, since), users);
                if !matches!((&gate, &next), (Gate::Refuse(_), _) | (_, Gate::Open)) {
                    gate = next;
                }
            }
            let refusal = match gate {
                Gate::Wait => continue,
                Gate::Refuse(reason) => Some(reason),
                Gate::Open => {
                    self.begin_volume_use(&spec);
                    has_started = true;
                    None
                }
            };
            let (_, host, mut ctx) = self.split();
            if refusal.is_some() {
                host.note_unstartable(task.job, &spec, &ctx);
            }
            host.release_start(task, refusal, &mut ctx);
        }
        has_started
    }

    fn gate(&mut self, name: &str, (spec, since): (&JobSpec, Time), users: &VolumeUsers) -> Gate {
        let now = self.now;
        if let Some(reason) = self.volumes.unavailable(name) {
            return Gate::Refuse(format!("its volume {name} is unavailable: {reason}"));
        }
        if let Some(home) = self.volumes.elsewhere(spec, self.gossip.me()) {
            return Gate::Refuse(format!("its volume {} is on {}", home.volume, home.host));
        }
        if self
            .volumes
            .quorum
            .confirmations
            .get(name)
            .is_some_and(|it| !it.may_start)
        {
            return Gate::Wait;
        }
        if !spec.volume_copies.is_empty()
            && self.volumes.home(name).is_none()
            && self.volumes.has_space()
        {
            // The next maintenance makes this node the home.
            let is_ready = spec.binding_volumes().all(|it| {
                self.volumes
                    .quorum
                    .confirmations
                    .get(it)
                    .is_none_or(|it| it.may_start)
            });
            self.volumes.next = is_ready.then_some(now).or(self.volumes.next);
            return Gate::Wait;
        }
        let is_behind = self.volumes.is_behind(name);
        let Some(volume) = self.volumes.local.all.get_mut(name) else {
            return Gate::Open;
        };
        if volume.is_clearing || (volume.record.invalid && !users.contains_key(name)) {
            return Gate::Wait;
        }
        let in_engine = spec.container.is_some();
        let form = usize::from(in_engine);
        if volume.record.must_exist && volume.record.seen.iter().flatten().all(|it| !it.exists) {
            volume.record.seen[form].get_or_insert_default().exists = true;
        }
        if volume.record.term.is_some() && volume.record.seen[form].is_some() {
            let checks = &volume.checks[form];
            if checks.last.is_none_or(|begun| begun < since) {
                begin_check(name, volume, (in_engine, false), now, self.ctx.fx);
                return Gate::Wait;
            }
            if let Some(error) = &checks.error {
                return Gate::Refuse(format!("its volume {name} cannot be checked: {error}"));
            }
        }
        if is_behind {
            return Gate::Wait;
        }
        let sending = self.volumes.copies.sending_mut(name);
        if let Some(sending) = sending.filter(|sending| sending.is_capturing()) {
            if sending.kind.is_requested() && now.since(since) < CAPTURE_TIMEOUT {
                return Gate::Wait;
            }
            self.cancel_copy(name, "a task started during the copy");
        }
        Gate::Open
    }

    /// Notes which volumes are in use, begins the checks that are due, and sets stale data aside.
    pub(super) fn check_volumes(&mut self, users: &VolumeUsers) {
        let now = self.now;
        let has_engine = Constraint::runs_containers().met_by(&self.gossip.my_fixed().labels);
        let names: Vec<String> = self.volumes.local.all.keys().cloned().collect();
        for name in names {
            let is_changing = self.volumes.is_reserved_volume(&name, now)
                || self.volumes.copies.promotion(&name).is_some();
            let disposal = self.disposal(&name);
            // The check of a capture must not overtake a new stamp.
            let is_capturing = self
                .volumes
                .copies
                .sending(&name)
                .is_some_and(|it| !it.is_captured);
            let Some(volume) = self.volumes.local.all.get_mut(&name) else {
                continue;
            };
            let in_use = users.contains_key(&name);
            if volume.in_use && !in_use {
                volume.idle_since = now;
            }
            volume.in_use = in_use;
            if is_changing || volume.is_clearing {
                continue;
            }
            if volume.record.term.is_some() {
                for in_engine in [false, true] {
                    if !is_capturing && is_check_due(volume, in_engine, now) {
                        begin_check(&name, volume, (in_engine, true), now, self.ctx.fx);
                    }
                }
            } else if !in_use && !volume.record.invalid {
                self.volumes.local.all.remove(&name);
                self.ctx.fx.saves.push(rows::save_record(&name, None));
            } else if !has_engine && volume.record.seen[usize::from(true)].is_some() {
                // After a reboot the container runtime may start later than the daemon.
                let error = "its old data is in a container runtime that is not responding";
                volume.error = Some(error.to_owned());
            } else if !in_use && volume.retry <= now && !self.host.is_leaving() {
                let aside = match disposal {
                    Disposal::Wait => continue,
                    Disposal::Delete => None,
                    Disposal::SetAside(name) => Some(name),
                };
                // A node that leaves does this after its next start, so that it is not interrupted.
                volume.is_clearing = true;
                if volume.record.has_diverged {
                    self.mark_diverged(&name);
                }
                let clear = VolumeEffect::Clear {
                    volume: name,
                    aside,
                };
                self.ctx.fx.now.push(Effect::Volume(clear));
            }
        }
    }

    /// Marks the next leftover of a volume. The mark is not a row, because the data may outlast the database.
    pub(super) fn mark_diverged(&mut self, name: &str) {
        let aside = self.volumes.aside_name(name);
        self.ctx
            .fx
            .now
            .push(Effect::Volume(VolumeEffect::MarkDiverged { aside }));
    }

    /// Handles the answer to [`VolumeEffect::Check`].
    pub(super) fn volume_checked(&mut self, check: VolumeCheck) {
        let volume = self.volumes.local.all.get_mut(&check.volume);
        let checks = volume.map(|volume| &mut volume.checks[usize::from(check.in_engine)]);
        if let Some(checks) = checks
            && let Some(begun) = checks.pending.take()
            && !std::mem::take(&mut checks.is_obsolete)
        {
            self.judge_check(check, begun);
        }
    }

    /// Compares the result of a check with the record. Tasks stop if the data is lost.
    pub(super) fn judge_check(&mut self, check: VolumeCheck, begun: Time) {
        let name = check.volume.clone();
        if !self.volumes.local.is_home(&name) || self.volumes.copies.promotion(&name).is_some() {
            return;
        }
        let has_copies = self.volumes.copies_of(&name).next().is_some();
        let before = self.update(&name, |volume| {
            let before = volume.fault();
            volume.checked(check, begun, has_copies);
            before
        });
        self.on_fault_changed(&name, before);
    }

    /// Reports that data was lost or has returned. Its tasks stop if it was lost.
    pub(super) fn on_fault_changed(&mut self, name: &str, before: Option<Fault>) {
        let (me, host) = (self.gossip.me(), &self.gossip.my_fixed().name);
        match (
            before,
            self.volumes
                .local
                .all
                .get(name)
                .and_then(LocalVolume::fault),
        ) {
            (None, Some(fault)) => {
                let reason = self.volumes.unavailable(name).unwrap_or_default();
                let detail = format!("volume {name} on {host} is unavailable: {reason}");
                self.report(EventKind::VolumeDataLost, me, detail);
                self.cancel_copy(name, fault.text());
                let (_, host, mut ctx) = self.split();
                host.vacate_volume(name, fault.text(), &mut ctx);
            }
            (Some(_), None) => {
                let detail = format!("the data of volume {name} is available again on {host}");
                self.report(EventKind::VolumeRestored, me, detail);
                self.host.volume_freed();
            }
            _ => {}
        }
    }

    /// Handles the answer to [`VolumeEffect::Clear`].
    pub(super) fn volume_cleared(&mut self, name: &str, result: Result<Vec<String>, String>) {
        let (me, host) = (self.gossip.me(), &self.gossip.my_fixed().name);
        let Some(volume) = self.volumes.local.all.get_mut(name) else {
            return;
        };
        volume.is_clearing = false;
        match result {
            Ok(leftovers) => {
                self.volumes.local.all.remove(name);
                self.ctx.fx.saves.push(rows::save_record(name, None));
                for leftover in leftovers {
                    let detail = format!(
                        "{host} is no longer the home of volume {name}, and keeps its old data as {leftover}"
                    );
                    self.report(EventKind::VolumeSetAside, me, detail);
                }
                self.host.volume_freed();
            }
            Err(error) => {
                let error = format!("its old data on {host} cannot be set aside: {error}");
                tracing::warn!(volume = name, %error, "stale volume data remains");
                (volume.error, volume.retry) = (Some(error), self.now + RETRY_DELAY);
            }
        }
    }

    /// A user declares the data on this node to be the volume.
    pub(crate) fn adopt_volume(&mut self, name: &str) -> Result<Reply, CommandError> {
        let now = self.now;
        if is_host_path(name) {
            if self.volumes.home(name) != Some(self.gossip.me()) {
                self.become_home(&[(name, "a user adopted the data there".to_owned())]);
            }
            return Ok(Reply::Done);
        }
        if self.volumes.is_changing(name) {
            return Err(CommandError::Volume {
                volume: name.to_owned(),
                problem: "its data on this node is being replaced; retry in a moment".to_owned(),
            });
        }
        self.cancel_copy(name, "its data was replaced");
        // A user who only ends the wait for a majority has not chosen this data over a newer copy.
        let is_choice = !self.volumes.quorum.is_fenced(name) || self.volumes.is_behind(name);
        if self.volumes.local.is_home(name) {
            let date = self.gossip.date_at(now);
            self.update(name, |volume| volume.accept(now, date));
        } else {
            let why = "a user adopted the data there".to_owned();
            self.become_home(&[(name, why)]);
        }
        // The user also overrides the wait for a majority, for the whole group.
        for other in self.volumes.group_of(name) {
            self.update(&other, |volume| volume.record.is_leased = false);
        }
        self.update(name, |volume| volume.is_current |= is_choice);
        self.host.volume_freed();
        self.volumes.next = Some(now);
        Ok(Reply::Done)
    }
}

/// Whether a task must wait for one of another job that uses the same data. Unrelated jobs share data, but not
/// with a stopping service. The two versions of a rolling update share it if the new one has several replicas or starts first.
fn must_wait(
    (job, spec, waited): (JobId, &JobSpec, Duration),
    (other, theirs, is_stopping): (JobId, &JobSpec, bool),
) -> bool {
    let update = [(spec, other), (theirs, job)]
        .into_iter()
        .find(|(new, old)| new.replaces == Some(*old));
    if let Some((new, _)) = update {
        return (new.count == 1 || is_stopping)
            && new
                .update
                .as_ref()
                .is_none_or(|it| it.order != Order::StartFirst);
    }
    // The service may have been renamed. A database writes most while it stops.
    if is_stopping && is_service(theirs) {
        return true;
    }
    let is_namesake = is_service(spec)
        && is_service(theirs)
        && (&spec.project, &spec.name) == (&theirs.project, &theirs.name);
    // Outside a project, services that were submitted separately may have one name.
    // An owner that has missed a stop and a start updates the stopped job, while the started one runs here.
    let updates_origin_of = |update: &JobSpec, started: &JobSpec| {
        update
            .replaces
            .is_some_and(|stopped| started.key == start_key(stopped))
    };
    let are_siblings = (spec.replaces.is_some() && spec.replaces == theirs.replaces)
        || updates_origin_of(spec, theirs)
        || updates_origin_of(theirs, spec);
    // A restored node may run a version that is several updates behind.
    let may_be_related = spec.replaces.or(theirs.replaces).is_some() && spec.count == 1;
    is_namesake
        && (spec.is_declarable()
            || are_siblings
            || (may_be_related && waited < LINEAGE_TIMEOUT)
            || spec.key == start_key(other)
            || theirs.key == start_key(job)
            || (is_start(spec) && spec.key == theirs.key))
}

fn is_check_due(volume: &LocalVolume, in_engine: bool, now: Time) -> bool {
    let form = usize::from(in_engine);
    let (Some(seen), checks) = (volume.record.seen[form], &volume.checks[form]) else {
        return false;
    };
    let Some(last) = checks.last else {
        return true;
    };
    // The first task creates the volume, and its identity is recorded right after that.
    let interval = if seen.exists {
        CHECK_INTERVAL
    } else {
        POLL_INTERVAL
    };
    let is_watched = checks.was_used || checks.error.is_some() || checks.fault.is_some();
    let has_ended =
        (checks.was_used || volume.record.is_unborn) && !volume.in_use && last < volume.idle_since;
    has_ended || next_stamp(volume, form).is_some() || (is_watched && now.since(last) >= interval)
}

/// The stamp that intact data lacks.
fn next_stamp(volume: &LocalVolume, form: usize) -> Option<Time> {
    let (seen, checks) = (volume.record.seen[form]?, &volume.checks[form]);
    let is_intact = seen.identity.is_some() && checks.last.is_some() && volume.fault().is_none();
    volume
        .record
        .taken
        .filter(|at| is_intact && *at > seen.stamp.max(checks.stamped).unwrap_or_default())
}

fn begin_check(
    name: &str,
    volume: &mut LocalVolume,
    (in_engine, stamps): (bool, bool),
    now: Time,
    fx: &mut Effects,
) {
    let form = usize::from(in_engine);
    let (from, to) = (
        volume.record.seen[form].and_then(|it| it.stamp),
        next_stamp(volume, form).filter(|_| stamps),
    );
    let checks = &mut volume.checks[form];
    if checks.pending.is_none() {
        (checks.pending, checks.stamped) = (Some(now), checks.stamped.max(to));
        let volume = name.to_owned();
        fx.now.push(Effect::Volume(match to {
            Some(to) => VolumeEffect::Stamp {
                volume,
                in_engine,
                from,
                to,
            },
            None => VolumeEffect::Check { volume, in_engine },
        }));
    }
}
