//! Whether a task could start, judged from the machines' real processes and disks, without the scheduler's code.

use starling_placement::{Priority, items};
use starling_sorted::SortedSet;
use starling_wire::job::Partition;
use starling_wire::{JobSpec, Restart};

use super::client::Submitted;
use super::cluster::{ISOLATED_PROJECT, NO_ISOLATION, NO_SECRETS};
use super::run::Run;
use crate::sim::{Machine, UNFETCHABLE};

/// Whether a machine could run a task if it were empty.
pub(super) fn suits(machine: &Machine, spec: &JobSpec) -> bool {
    spec.need.fits(&machine.fixed.capacity) && permits(machine, spec)
}

/// Whether a job's constraints, secrets and project allow a machine.
pub(super) fn permits(machine: &Machine, spec: &JobSpec) -> bool {
    let labels = &machine.fixed.labels;
    spec.constraints.iter().all(|it| it.met_by(labels))
        && (spec.secrets.is_empty() || !labels.contains_key(NO_SECRETS))
        && (spec.project != ISOLATED_PROJECT || !labels.contains_key(NO_ISOLATION))
}

/// The number of further tasks that certainly fit on a machine beside its services, and beside `kept` millicores.
fn vacancies(machine: &Machine, spec: &JobSpec, kept: u32) -> u32 {
    let services = || {
        machine
            .processes()
            .map(|(_, runs)| runs)
            .filter(|runs| runs.spec.restart == Restart::Always)
    };
    let names = |list: &[String], other: &JobSpec| {
        other.project == spec.project && list.contains(&other.name)
    };
    let repels = |other: &JobSpec| {
        names(&spec.sharing.apart, other)
            || (other.project == spec.project && other.sharing.apart.contains(&spec.name))
            || ((spec.sharing.each_node || spec.has_floating_ports()) && other.name == spec.name)
            || spec.expose.iter().any(|port| *port != 0 && other.expose.contains(port))
            // The simulator cannot know the slowdown that the nodes predict.
            || spec.max_slowdown.max(other.max_slowdown) > 0
    };
    let is_near =
        spec.sharing.near.is_empty() || services().any(|it| names(&spec.sharing.near, &it.spec));
    if !suits(machine, spec) || !is_near || services().any(|it| repels(&it.spec)) {
        return 0;
    }
    let free = machine
        .fixed
        .capacity
        .cpu
        .saturating_sub(services().map(|it| it.size.cpu).sum())
        .saturating_sub(kept);
    let mut tasks = free / spec.cpu_limit.unwrap_or(spec.need.cpu);
    if !spec.sharing.resources.is_empty() {
        let used: SortedSet<_> = services()
            .filter_map(|it| it.spec.env.get(&items::variable("gpu")))
            .collect();
        tasks = tasks.min(2_u32.saturating_sub(used.len() as u32));
    }
    if spec.max_slowdown > 0 {
        tasks.min(1)
    } else {
        tasks
    }
}

impl Run<'_> {
    /// The [`vacancies`] of a machine. It keeps other services out of the capacity of a sleeping one that has no other host.
    fn vacancies(&self, machine: &Machine, spec: &JobSpec) -> u32 {
        let is_kept = |job: &&Submitted| {
            let hosts = self.world.live().filter(|it| suits(it, &job.spec));
            spec.priority() == Priority::Service
                && job.spec.name != spec.name
                && self.records(job.number).any(|(_, it)| it.is_asleep())
                && hosts.map(|it| it.node).eq([machine.node])
        };
        let least = |spec: &JobSpec| spec.sizing.cpu.map_or(spec.need.cpu, |range| range.min);
        let kept = self.jobs.values().filter(is_kept).map(|it| least(&it.spec));
        vacancies(machine, spec, kept.max().unwrap_or(0))
    }

    /// The reason why a job cannot start another task, if there is one.
    pub(super) fn obstacle(&self, job: &Submitted) -> Option<&'static str> {
        let spec = &job.spec;
        let is_lost = |owners: &[_]| {
            2 * owners
                .iter()
                .filter(|it| self.destroyed.contains(it))
                .count()
                >= owners.len()
        };
        if spec.partition != Partition::Keep
            && !self.destroyed.is_empty()
            && job.ids.iter().any(|(_, owners)| is_lost(owners))
        {
            return Some("half of the lease's owners were destroyed");
        }
        if self.is_unsigned(job) {
            return Some("no remaining admin has known it");
        }
        let is_flagged = |(node, it): (_, &starling_engine::Job)| {
            it.actor == node
                && self
                    .world
                    .engine(node)
                    .is_some_and(|engine| engine.may_miss_nodes(it))
        };
        if self.world.nodes().len() >= self.world.view_limit()
            && self.records(job.number).any(is_flagged)
        {
            return Some("the cluster has outgrown `each-node`, and the job is shown as degraded");
        }
        if self.records(job.number).any(|(_, it)| {
            !it.state.is_over() && !it.is_updating() && it.spec.env.contains_key(UNFETCHABLE)
        }) {
            return Some("its only version cannot be fetched");
        }
        let is_released = self.history.started.contains_key(&job.number)
            && spec.schedule.is_none()
            && !job.commands.contains("start")
            && !(job.spec.is_declarable()
                && (job.ids.iter().any(|it| it.0 != job.ids[0].0) || self.first_fault.is_some()));
        if !is_released && !spec.after.iter().all(|after| self.is_complete(&after.name)) {
            return Some("its dependency does not run");
        }
        if let Some(obstacle) = spec
            .volumes
            .first()
            .and_then(|volume| self.volume_obstacle(job, volume))
        {
            return Some(obstacle);
        }
        let has_run_on = |machine: &&Machine| {
            let starts = self.world.starts.iter();
            let mut own = starts.filter(|(task, _)| job.ids.iter().any(|(id, _)| *id == task.job));
            own.any(|(_, all)| all.iter().any(|(_, node)| *node == machine.node))
        };
        let is_full = |machine: &Machine| self.vacancies(machine, spec) == 0;
        if spec.container.is_some()
            && !spec.sharing.each_node
            && self.world.live().filter(has_run_on).any(is_full)
        {
            return Some("the machine with its local data has no capacity");
        }
        let needed = if spec.sharing.gang { spec.count } else { 1 };
        let free: u32 = self
            .world
            .live()
            .map(|machine| self.vacancies(machine, spec))
            .sum();
        (free < needed).then_some("no machine has capacity")
    }

    pub(super) fn awaits_dependency(&self, job: &Submitted) -> bool {
        // The members of a set are updated only while the others are complete.
        let set = job.spec.sharing.set.as_ref().map(|it| &it.name);
        let lacks_replicas = |other: &Submitted| {
            other.number != job.number
                && other.spec.project == job.spec.project
                && other.spec.sharing.set.as_ref().map(|it| &it.name) == set
                && self.records(other.number).any(|it| !it.1.state.is_over())
                && !self.is_complete(&other.spec.name)
                && self.obstacle(other).is_some()
        };
        self.records(job.number)
            .any(|(_, it)| it.is_updating() && it.update.is_none())
            && (!job.spec.after.iter().all(|it| self.is_complete(&it.name))
                || (set.is_some() && self.jobs.values().any(lacks_replicas)))
    }

    /// Whether a service runs as many replicas as were ever requested.
    fn is_complete(&self, name: &str) -> bool {
        let mut services = self
            .jobs
            .values()
            .filter(|job| job.spec.restart == Restart::Always);
        services.any(|job| {
            let most = job
                .counts
                .last()
                .copied()
                .max(job.spec.sizing.count.and_then(|range| range.max));
            job.spec.name == name
                && !job.spec.sharing.each_node
                && !self.may_be_lost(job)
                && Some(self.processes_of(job).count() as u32) >= most
        })
    }

    fn volume_obstacle(&self, job: &Submitted, volume: &str) -> Option<&'static str> {
        let spec = &job.spec;
        let is_full =
            |machine: &Machine| suits(machine, spec) && self.vacancies(machine, spec) == 0;

        // A machine that is restored from a backup stays the home, and gets the data back with its next task.
        let is_home = |it: &&Machine| {
            it.volumes.disk.contains_key(volume)
                || (self.erased.contains(&it.node) && it.volumes.written.contains_key(volume))
        };
        if self.world.live().filter(is_home).any(is_full) {
            return Some("the volume's machine has no capacity");
        }
        // A claim of a volume without copies makes its host the home, and no other node knows whether the process has started.
        let starts = self
            .world
            .starts
            .iter()
            .filter(|(task, _)| job.ids.iter().any(|(id, _)| *id == task.job));
        let mut hosts = starts.flat_map(|(_, all)| all).map(|(_, node)| node);
        if (spec.volume_copies.is_empty() || spec.writes_in_minority())
            && hosts.any(|node| self.destroyed.contains(node))
            && !self.was_written(volume)
        {
            return Some("the volume's home was destroyed before its first task ran");
        }
        let erased = self
            .erased
            .iter()
            .filter_map(|node| self.world.machines[node].volumes.written.get(volume));
        let last_write = *erased.max()?;
        // The last copies may not have been published.
        let is_copied = self
            .world
            .live()
            .any(|it| it.copies_of(volume).filter(|at| *at < last_write).count() > 2);
        let fails_over = spec
            .volume_copies
            .values()
            .any(|it| it.lost_after_ms.is_some())
            && spec.binding_volumes().next().is_some();
        let survives = is_copied && fails_over && self.erased.len() == 1;
        (!survives).then_some("the volume's data was destroyed")
    }

    pub(super) fn was_written(&self, volume: &str) -> bool {
        self.world
            .machines
            .iter()
            .any(|it| it.volumes.written.contains_key(volume))
    }

    /// Whether as many disks were lost as had stored the job at its acknowledgement.
    pub(super) const fn may_be_lost(&self, job: &Submitted) -> bool {
        self.erased.len() >= job.disks
    }
}
