//! This node's load: exact in replies, and coarse in gossip.

use starling_placement::{
    Admission, Capacity, ClassId, HostState, Mix, Neighbour, Pressure, Priority, Rejection,
    Resources, Terms, admit,
};
use starling_wire::jobs::JobMessage;
use starling_wire::sharing::SharingMessage;
use starling_wire::{JobSpec, Load, NodeId, Port};

use crate::context::Ctx;
use crate::demand::{Demand, sends_terms, terms_of};
use crate::host::{Host, MAX_ALLOCATIONS};
use crate::sizing::{LACKS_MEMORY, PROTECTS_SERVICE};

/// Maximum number of tasks for which one reply reports capacity.
const MAX_REPORTED_TASKS: u32 = 1_024;

impl Host {
    /// The capacity that an owner can claim unasked. While projects compete, it is given out only by offers.
    pub(super) fn open_capacity(
        &self,
        owner: NodeId,
        priority: Priority,
        ctx: &Ctx<'_>,
    ) -> Capacity {
        match self.scheduler.is_contested(priority) {
            true => Capacity::default(),
            false => self.capacity_for(Some(owner), priority, ctx),
        }
    }

    /// Whether and how many such tasks would be accepted now.
    pub(super) fn admission(&self, owner: NodeId, demand: &Demand<'_>, ctx: &Ctx<'_>) -> Admission {
        let free = self.open_capacity(owner, demand.terms.priority, ctx);
        self.admit(
            demand,
            None,
            &free,
            MAX_REPORTED_TASKS.min(self.free_slots()),
            ctx,
        )
    }

    /// Number of further placements that this host can hold.
    pub(super) fn free_slots(&self) -> u32 {
        u32::try_from(MAX_ALLOCATIONS.saturating_sub(self.held.len())).unwrap_or(u32::MAX)
    }

    /// Answers an owner's probe.
    pub(in crate::host) fn on_probe(
        &self,
        owner: NodeId,
        request: u64,
        demand: &Demand<'_>,
        ctx: &mut Ctx<'_>,
    ) {
        let admission = self.admission(owner, demand, ctx);
        let load = self.load_for(owner, demand.terms.priority, ctx);
        let reason = match &admission {
            Admission::Reject(Rejection::Capacity)
                if let Some(reason) = self.withholds(demand, &load.free, ctx) =>
            {
                Some(reason.to_owned())
            }
            Admission::Reject(rejection) if sends_terms(demand) => {
                self.explain(*rejection, demand, ctx)
            }
            _ => None,
        };
        let answer = match reason {
            Some(reason) => SharingMessage::Unfit(request, load, reason).into(),
            None => {
                let (room, taken) = (admission.tasks(), self.scheduler.ports.taken(&demand.ports));
                JobMessage::Room {
                    request,
                    room,
                    load,
                    taken,
                }
            }
        };
        ctx.send(owner, answer);
    }

    /// The reason why measurements keep a task out of the `free` capacity.
    fn withholds(
        &self,
        demand: &Demand<'_>,
        free: &Resources,
        ctx: &Ctx<'_>,
    ) -> Option<&'static str> {
        if self.is_refused(demand.class, demand.terms.priority) {
            return Some(PROTECTS_SERVICE);
        }
        (self.tasks_by_memory(demand, free.memory, 1, ctx) == 0).then_some(LACKS_MEMORY)
    }

    /// Describes a rejection whose reason the load does not show.
    fn explain(&self, rejection: Rejection, demand: &Demand<'_>, ctx: &Ctx<'_>) -> Option<String> {
        let terms = &demand.terms;
        let hold = self.scheduler.holds.barring(terms.priority, true).next();
        Some(match (rejection, hold) {
            (Rejection::Near, _) => format!("the task must run near {}", terms.near.join(" and ")),
            (Rejection::Apart, _) => {
                let conflicts = |other: &Terms| {
                    terms.apart.contains(&other.name) || other.apart.contains(&terms.name)
                };
                format!(
                    "the task must run apart from {}",
                    self.neighbours().find(conflicts)?.name
                )
            }
            (Rejection::Capacity, _)
                if self.tasks_beside_sleepers(demand, 1, ctx) == 0
                    && demand
                        .resources
                        .fits(&self.free(&ctx.gossip.my_fixed().capacity)) =>
            {
                crate::sizing::RESERVED_FOR_SLEEPER.to_owned()
            }
            (Rejection::Capacity, _) if self.scheduler.is_contested(terms.priority) => {
                "several projects wait for its capacity, which goes to the lowest share".to_owned()
            }
            (Rejection::Capacity, _) if terms.priority == Priority::BestEffort => {
                "not enough idle capacity".to_owned()
            }
            (Rejection::Capacity | Rejection::Items, Some(hold)) => {
                format!("its capacity is held for {}", hold.name)
            }
            (Rejection::Items, None) => {
                let names: Vec<&str> = terms.items.keys().map(String::as_str).collect();
                format!("not enough of {} is free", names.join(" or "))
            }
            _ => return None,
        })
    }

    fn tasks_beside_sleepers(&self, demand: &Demand<'_>, most: u32, ctx: &Ctx<'_>) -> u32 {
        self.left_by_sleepers(demand.class, demand.terms.priority, ctx)
            .map_or(most, |left| left.room_for(&demand.resources, most))
    }

    /// The terms of the jobs that have an unfinished task here.
    fn neighbours(&self) -> impl Iterator<Item = Terms> {
        let open = self
            .jobs
            .iter()
            .filter(|(job, _)| self.held.of_job(**job).any(|(_, held)| !held.is_finished()));
        open.filter_map(|(_, job)| Some(terms_of(job.spec.as_ref()?, true)))
    }

    /// Applies the admission policy to this host's current state.
    ///
    /// Only a claim carries the job's `spec`. Without it, volumes are not checked.
    pub(super) fn admit(
        &self,
        demand: &Demand<'_>,
        spec: Option<&JobSpec>,
        free: &Capacity,
        max_tasks: u32,
        ctx: &Ctx<'_>,
    ) -> Admission {
        let is_port_taken = |port: &Port| self.scheduler.ports.is_taken(port);
        let limits = self.monitor.slowdown_limits();
        let has_limits = demand.max_slowdown > 0 || !limits.is_empty();
        let colocation = has_limits.then(|| self.contention_model(ctx)).flatten();
        let terms = &demand.terms;
        let mut specs = self.jobs.iter().filter_map(|(_, job)| job.spec.as_ref());
        let has_affinity = !(terms.near.is_empty() && terms.apart.is_empty())
            || (!terms.name.is_empty() && specs.any(|spec| spec.sharing.has_affinity()));
        let others: Vec<Terms> = if has_affinity {
            self.neighbours().collect()
        } else {
            Vec::new()
        };
        let neighbours: Vec<_> = others
            .iter()
            .map(|it| Neighbour::new(it.name.clone(), &it.apart))
            .collect();
        let mut state = HostState::new(free.resources);
        state.items = &free.items;
        state.neighbours = &neighbours;
        state.labels = &ctx.gossip.my_fixed().labels;
        let max_tasks = match self.is_refused(demand.class, terms.priority) {
            true => 0,
            false => self.tasks_by_memory(demand, free.resources.memory, max_tasks, ctx),
        };
        state.max_tasks = self.tasks_beside_sleepers(demand, max_tasks, ctx);
        state.draining = !self.drain.accepts_tasks();
        state.volumes_available = spec.is_none_or(|spec| {
            ctx.volumes.elsewhere(spec, ctx.me).is_none()
                && ctx.volumes.unavailable_for(spec).is_none()
                && !ctx.volumes.is_reserved(spec, ctx.now)
        });
        state.is_port_taken = &is_port_taken;
        state.slowdown_limits = &limits;
        state.colocation = colocation.as_ref();
        admit(demand, &state)
    }

    /// The exact load for an owner's tasks of this priority. Reclaimed capacity is not part of any load.
    pub(super) fn load_for(&self, owner: NodeId, priority: Priority, ctx: &Ctx<'_>) -> Load {
        let priority = priority.max(Priority::Batch);
        let mut free = self.capacity_for(Some(owner), priority, ctx);
        // This makes the owner wait for an offer. Memory and disk stay true, because users see them too.
        if self.scheduler.is_contested(priority) {
            free.resources.cpu = 0;
        }
        self.load_with(&free, ctx)
    }

    /// The exact load, excluding all capacity that is offered or held.
    pub(in crate::host) fn unoffered_load(&self, ctx: &Ctx<'_>) -> Load {
        self.load_with(&self.capacity_for(None, Priority::Batch, ctx), ctx)
    }

    pub(super) fn load_with(&self, free: &Capacity, ctx: &Ctx<'_>) -> Load {
        Load {
            free: free.resources,
            ..self.load(&ctx.gossip.my_fixed().capacity)
        }
    }

    /// This node's load, exact.
    pub(super) fn load(&self, capacity: &Resources) -> Load {
        Load {
            free: self.free(capacity),
            idle_cpu: self.monitor.idle_cpu(capacity.cpu),
            running: self.held.running(),
            queue: u32::try_from(self.scheduler.waitlist.len()).unwrap_or(u32::MAX),
            waiting: self.scheduler.published.waiting,
            mix: self.mix(),
            pressure: self.monitor.pressure(),
            draining: !self.drain.accepts_tasks(),
        }
    }

    /// Up to four of the classes that run, the most frequent first, each as often as it runs. Services with a noisy
    /// neighbour come before all others, so that placement sees them.
    pub(super) fn mix(&self) -> Mix {
        let mut classes: Vec<(u32, ClassId)> = self
            .held
            .classes()
            .iter()
            .map(|(class, count)| (*count, *class))
            .collect();
        classes.sort_unstable_by(|a, b| b.cmp(a));
        let each = classes
            .into_iter()
            .flat_map(|(count, class)| std::iter::repeat_n(class, count as usize));
        let victims = self.protection.victims();
        let first = victims
            .iter()
            .copied()
            .filter(|it| self.held.classes().contains_key(it));
        Mix::of(first.chain(each.filter(|it| !victims.contains(it))))
    }

    /// The load to publish by gossip. Measured values are updated only after a significant change, so that an idle node
    /// causes no traffic. Reservations change only with tasks, and are exact.
    pub(crate) fn rough_load(&mut self, capacity: &Resources, waiting: u32) -> Load {
        let exact = Load {
            waiting,
            ..self.load(capacity)
        };
        let last = &self.scheduler.published;
        let sticky = |exact: u64, last: u64, whole: u64| {
            if exact.abs_diff(last) > whole / STEPS {
                exact
            } else {
                last
            }
        };
        // The last part of a disk matters more than its share of the whole.
        let (disk, last_disk) = (exact.free.disk, last.free.disk);
        let free_disk = match disk.max(last_disk) > 2 * disk.min(last_disk) + DISK_STEP {
            true => disk,
            false => sticky(disk, last_disk, capacity.disk),
        };
        let pressure = |exact: u8, last: u8| {
            if exact.abs_diff(last) > PRESSURE_STEP {
                exact
            } else {
                last
            }
        };
        let (now, then) = (exact.pressure, last.pressure);
        self.scheduler.published = Load {
            free: Resources {
                cpu: exact.free.cpu,
                memory: sticky(exact.free.memory, last.free.memory, capacity.memory),
                disk: free_disk,
            },
            idle_cpu: if exact.idle_cpu.abs_diff(last.idle_cpu) > capacity.cpu / IDLE_STEPS {
                exact.idle_cpu
            } else {
                last.idle_cpu
            },
            pressure: Pressure {
                cpu: pressure(now.cpu, then.cpu),
                memory: pressure(now.memory, then.memory),
                io: pressure(now.io, then.io),
                network: pressure(now.network, then.network),
            },
            ..exact
        };
        self.scheduler.published
    }
}

/// Free memory and disk are published when they have changed by more than one part in this.
const STEPS: u64 = 32;
/// Free disk is also published when it has halved or doubled, and changed by more than this many bytes besides.
const DISK_STEP: u64 = 1 << 20;
/// The threshold like [`STEPS`] for idle CPU, which fluctuates more.
const IDLE_STEPS: u32 = 8;
/// The threshold for pressure, in 1/255.
const PRESSURE_STEP: u8 = 32;

#[cfg(test)]
mod tests {
    use starling_wire::Time;

    use super::*;
    use crate::input::HostSample;

    #[test]
    fn a_disk_that_fills_is_published_as_full() {
        let capacity = Resources {
            disk: 100 << 30,
            ..Resources::default()
        };
        let mut host = Host::default();
        for disk_free in [50 << 30, 95 << 20, 0, 200 << 20] {
            let sample = HostSample {
                disk_free,
                ..HostSample::default()
            };
            host.sample(sample, false, Time::ZERO);
            assert_eq!(host.rough_load(&capacity, 0).free.disk, disk_free);
        }
    }

    #[test]
    fn small_changes_in_measurements_are_not_published() {
        let capacity = Resources {
            cpu: 4_000,
            memory: 8 << 30,
            disk: 0,
        };
        let mut host = Host::default();
        let mut publish = |cpu_used, memory_available| {
            host.sample(
                HostSample {
                    cpu_used,
                    memory_available,
                    ..HostSample::default()
                },
                false,
                Time::ZERO,
            );
            host.rough_load(&capacity, 0)
        };
        let first = publish(100, 7 << 30);
        for noise in [130, 60, 300, 0, 250] {
            assert_eq!(publish(noise, (7 << 30) + u64::from(noise)), first);
        }
        let (mut last, mut changes) = (first, 0);
        for _ in 0..10 {
            let next = publish(4_000, 5 << 30);
            changes += u32::from(next != last);
            last = next;
        }
        assert!(changes <= 4, "{changes} changes on the way to a busy node");
        assert!(
            last.idle_cpu < 600 && last.free.memory == 5 << 30,
            "{last:?}"
        );
    }
}
