//! Central schedulers, which know the exact state of the cluster and act without delay.

use std::cmp::Reverse;
use std::collections::{BinaryHeap, VecDeque};

use rand::SeedableRng;
use rand::seq::IndexedRandom;
use rand_chacha::ChaCha12Rng;
use starling_placement::items::WHOLE;
use starling_placement::preempt::{Cost, cheapest};
use starling_placement::{Priority, Resources};
use starling_sorted::{Order as _, SortedSet};

use super::workload::{Instance, Job, Kind, Record, Size, Workload};

/// The free capacity of a machine.
#[derive(Clone)]
struct Free {
    resources: Resources,
    /// The free part of each GPU.
    gpus: Vec<u32>,
}

/// The number of GPUs in a request, and the part of each.
fn split(need: &Size) -> (usize, u32) {
    (need.gpu.div_ceil(WHOLE) as usize, need.gpu.min(WHOLE))
}

impl Free {
    fn fits(&self, need: &Size) -> bool {
        let (count, part) = split(need);
        need.resources.fits(&self.resources)
            && self.gpus.iter().filter(|free| **free >= part).count() >= count
    }

    /// Reserves capacity, on the fullest GPUs that fit, and returns these.
    fn take(&mut self, need: &Size) -> Vec<usize> {
        let (count, part) = split(need);
        let mut gpus: Vec<usize> = (0..self.gpus.len())
            .filter(|at| self.gpus[*at] >= part)
            .collect();
        gpus.order_by_key(|at| self.gpus[*at]);
        gpus.truncate(count);
        gpus.iter().for_each(|at| self.gpus[*at] -= part);
        self.resources = self.resources.minus(&need.resources);
        gpus
    }

    fn release(&mut self, need: &Size, gpus: &[usize]) {
        gpus.iter().for_each(|at| self.gpus[*at] += split(need).1);
        self.resources = self.resources.plus(&need.resources);
    }
}

struct Host {
    free: Free,
    /// The running instances, each with its GPUs.
    running: Vec<(usize, Vec<usize>)>,
    /// Time at which its last victim exits. Tasks that are placed earlier start then.
    settles: f64,
}

struct Cluster<'a> {
    workload: &'a Workload,
    now: f64,
    hosts: Vec<Host>,
    instances: Vec<Instance>,
    /// For each job, the number of tasks that have started.
    started: Vec<u32>,
    /// The submitted jobs with a backlog.
    backlogs: Vec<usize>,
    /// The bits of a time, which order like the time, a machine, and the instance that ends then.
    events: BinaryHeap<Reverse<(u64, usize, Option<usize>)>>,
}

impl<'a> Cluster<'a> {
    fn job(&self, job: usize) -> &'a Job {
        &self.workload.jobs[job]
    }

    fn fits(&self, job: usize, machine: usize) -> bool {
        self.hosts[machine].free.fits(&self.job(job).need)
    }

    fn start_next(&mut self, job: usize, machine: usize) {
        self.started[job] += 1;
        self.start(job, self.started[job] - 1, machine);
    }

    fn start(&mut self, job: usize, index: u32, machine: usize) {
        let (spec, id) = (self.job(job), self.instances.len());
        let host = &mut self.hosts[machine];
        let gpus = host.free.take(&spec.need);
        host.running.push((id, gpus));
        let start = self.now.max(host.settles);
        let end = start + spec.durations.of(index).as_secs_f64();
        self.events
            .push(Reverse((end.to_bits(), machine, Some(id))));
        self.instances.push(Instance {
            job,
            index,
            machine,
            start,
            end,
            is_evicted: false,
        });
    }

    /// Frees an instance's capacity. Returns false if it was freed before.
    fn release(&mut self, id: usize) -> bool {
        let instance = self.instances[id];
        let need = &self.job(instance.job).need;
        let host = &mut self.hosts[instance.machine];
        let at = host.running.iter().position(|(other, _)| *other == id);
        let released = at.map(|at| host.running.swap_remove(at));
        released
            .inspect(|(_, gpus)| host.free.release(need, gpus))
            .is_some()
    }
}

trait Scheduler {
    fn submitted(&mut self, cluster: &mut Cluster<'_>, job: usize);
    /// Capacity has become free on a machine, because a task of `job` finished or because victims exited.
    fn freed(&mut self, cluster: &mut Cluster<'_>, machine: usize, job: Option<usize>);
}

fn run(workload: &Workload, mut scheduler: impl Scheduler) -> Record {
    let hosts = workload.machines.iter().map(|size| Host {
        free: Free {
            resources: size.resources,
            gpus: vec![WHOLE; split(size).0],
        },
        running: Vec::new(),
        settles: 0.0,
    });
    let mut cluster = Cluster {
        workload,
        now: 0.0,
        hosts: hosts.collect(),
        instances: Vec::new(),
        started: vec![0; workload.jobs.len()],
        backlogs: Vec::new(),
        events: BinaryHeap::new(),
    };
    let mut next = 0;
    loop {
        let arrival = workload.jobs.get(next).map_or(f64::INFINITY, |job| job.at);
        let event = cluster
            .events
            .peek()
            .map_or(f64::INFINITY, |event| f64::from_bits(event.0.0));
        cluster.now = arrival.min(event);
        if cluster.now > workload.until + workload.overtime {
            return Record {
                instances: cluster.instances,
                ..Record::default()
            };
        }
        if arrival <= event {
            // Backlogs that arrive together compete from the start.
            let jobs = next..next + workload.jobs[next..].partition_point(|job| job.at <= arrival);
            next = jobs.end;
            cluster.backlogs.extend(
                jobs.clone()
                    .filter(|job| workload.jobs[*job].kind == Kind::Backlog),
            );
            jobs.for_each(|job| scheduler.submitted(&mut cluster, job));
        } else if let Some(Reverse((_, machine, id))) = cluster.events.pop()
            && id.is_none_or(|id| cluster.release(id))
        {
            let job = id.map(|id| cluster.instances[id].job);
            scheduler.freed(&mut cluster, machine, job);
        }
    }
}

/// Weighted dominant resource fairness between projects that all have a backlog. `steps` is the share of one task of each.
pub(super) fn drf(workload: &Workload, steps: &[f64]) -> Record {
    let holds = vec![None; workload.machines.len()];
    run(
        workload,
        Drf {
            steps,
            tasks: vec![0; steps.len()],
            holds,
        },
    )
}

struct Drf<'a> {
    steps: &'a [f64],
    /// For each project, its running tasks and its holds.
    tasks: Vec<u32>,
    /// For each machine, the job whose task waits there until it fits.
    holds: Vec<Option<usize>>,
}

impl Drf<'_> {
    /// Capacity is held for a project whose share is below this fraction of the lowest that fits.
    const HOLD_BELOW: f64 = 0.8;

    /// Starts a task on a machine or holds capacity for it. Returns whether the machine may take another.
    fn serve(&mut self, cluster: &mut Cluster<'_>, machine: usize) -> bool {
        let project = |job: usize| cluster.job(job).project.unwrap_or_default();
        if self.holds[machine].is_none() && cluster.hosts[machine].free.resources.cpu > 0 {
            let share = |job: usize| f64::from(self.tasks[project(job)]) * self.steps[project(job)];
            let lowest = |must_fit: bool| {
                let jobs = cluster.backlogs.iter().copied();
                let jobs = jobs.filter(|job| {
                    !cluster.job(*job).is_constrained || machine < cluster.workload.pool
                });
                let jobs = jobs.filter(|job| !must_fit || cluster.fits(*job, machine));
                jobs.min_by(|a, b| {
                    share(*a)
                        .total_cmp(&share(*b))
                        .then(cluster.started[*a].cmp(&cluster.started[*b]))
                })
            };
            self.holds[machine] = match (lowest(true), lowest(false)) {
                (Some(fits), Some(any)) if share(any) >= Self::HOLD_BELOW * share(fits) => {
                    Some(fits)
                }
                (_, any) => any,
            };
            if let Some(job) = self.holds[machine] {
                self.tasks[project(job)] += 1;
            }
        }
        let ready = self.holds[machine].take_if(|job| cluster.fits(*job, machine));
        ready
            .inspect(|job| cluster.start_next(*job, machine))
            .is_some()
    }
}

impl Scheduler for Drf<'_> {
    fn submitted(&mut self, cluster: &mut Cluster<'_>, _: usize) {
        let mut open: Vec<usize> = (0..cluster.hosts.len()).collect();
        while !open.is_empty() {
            open.retain(|machine| self.serve(cluster, *machine));
        }
    }

    fn freed(&mut self, cluster: &mut Cluster<'_>, machine: usize, job: Option<usize>) {
        if let Some(project) = job.and_then(|job| cluster.job(job).project) {
            self.tasks[project] -= 1;
        }
        while self.serve(cluster, machine) {}
    }
}

/// Priorities with preemption. A task gets the fullest machine on which it fits, or else the cheapest victims of the whole
/// cluster. Remaining capacity goes to a random backlog that fits.
pub(super) fn preempting(workload: &Workload) -> Record {
    let rng = ChaCha12Rng::seed_from_u64(workload.seed);
    run(
        workload,
        Preempting {
            waiting: SortedSet::new(),
            rng,
        },
    )
}

struct Preempting {
    /// Priority, job and index of each waiting task.
    waiting: SortedSet<(Reverse<Priority>, usize, u32)>,
    rng: ChaCha12Rng,
}

impl Preempting {
    /// The cheapest victims for a job's task on a machine, unless they cannot cost less than `limit`.
    fn victims(
        cluster: &Cluster<'_>,
        job: &Job,
        machine: usize,
        limit: Option<Cost>,
    ) -> Option<(Cost, Vec<usize>)> {
        let host = &cluster.hosts[machine];
        let (mut candidates, mut costs) = (Vec::new(), Vec::new());
        for (id, gpus) in &host.running {
            let instance = &cluster.instances[*id];
            let victim = cluster.job(instance.job);
            let age = ((cluster.now - instance.start) * 1e3) as u64;
            let cost = Cost::of_task(victim.priority, victim.need.resources.cpu, age, 1);
            if victim.priority < job.priority && limit.is_none_or(|limit| cost < limit) {
                candidates.push((*id, &victim.need, gpus));
                costs.push(cost);
            }
        }
        let (set, cost) = cheapest(&costs, |set| {
            let mut free = host.free.clone();
            set.iter()
                .for_each(|at| free.release(candidates[*at].1, candidates[*at].2));
            free.fits(&job.need)
        })?;
        let victims = set.into_iter().map(|at| candidates[at].0);
        limit
            .is_none_or(|limit| cost < limit)
            .then(|| (cost, victims.collect()))
    }

    /// Frees capacity for a job's task, and returns its machine.
    fn preempt(&mut self, cluster: &mut Cluster<'_>, job: &Job) -> Option<usize> {
        let mut best: Option<(usize, (Cost, Vec<usize>))> = None;
        for machine in 0..cluster.hosts.len() {
            let limit = best.as_ref().map(|(_, (cost, _))| *cost);
            best = Self::victims(cluster, job, machine, limit)
                .map(|found| (machine, found))
                .or(best);
        }
        let (machine, (_, victims)) = best?;
        for id in victims {
            cluster.release(id);
            let victim = cluster.job(cluster.instances[id].job);
            let (instance, host) = (&mut cluster.instances[id], &mut cluster.hosts[machine]);
            instance.end = instance
                .end
                .min(cluster.now + victim.stop_time(instance.index))
                .max(instance.start);
            instance.is_evicted = true;
            host.settles = host.settles.max(instance.end);
            if victim.kind != Kind::Backlog {
                self.waiting
                    .insert((Reverse(victim.priority), instance.job, instance.index));
            }
        }
        cluster.events.push(Reverse((
            cluster.hosts[machine].settles.to_bits(),
            machine,
            None,
        )));
        Some(machine)
    }

    fn serve(&mut self, cluster: &mut Cluster<'_>) {
        for task @ (_, job, index) in self.waiting.clone() {
            let fitting = (0..cluster.hosts.len()).filter(|machine| cluster.fits(job, *machine));
            let fullest = fitting.min_by_key(|machine| {
                let free = &cluster.hosts[*machine].free;
                (free.gpus.iter().sum::<u32>(), free.resources.cpu)
            });
            let spec = cluster.job(job);
            if let Some(machine) = fullest.or_else(|| self.preempt(cluster, spec)) {
                self.waiting.remove(&task);
                cluster.start(job, index, machine);
            }
        }
    }

    fn fill(&mut self, cluster: &mut Cluster<'_>, machine: usize) {
        while cluster.hosts[machine].settles <= cluster.now {
            let mut fitting = cluster.backlogs.clone();
            fitting.retain(|job| cluster.fits(*job, machine));
            let Some(job) = fitting.choose(&mut self.rng) else {
                return;
            };
            cluster.start_next(*job, machine);
        }
    }
}

impl Scheduler for Preempting {
    fn submitted(&mut self, cluster: &mut Cluster<'_>, job: usize) {
        let spec = cluster.job(job);
        if spec.kind == Kind::Backlog {
            return (0..cluster.hosts.len()).for_each(|machine| self.fill(cluster, machine));
        }
        self.waiting
            .extend((0..spec.tasks).map(|index| (Reverse(spec.priority), job, index)));
        self.serve(cluster);
    }

    fn freed(&mut self, cluster: &mut Cluster<'_>, machine: usize, _: Option<usize>) {
        self.serve(cluster);
        self.fill(cluster, machine);
    }
}

/// Gangs in strict order, with one member per machine. No task of a backlog starts while a gang waits.
pub(super) fn gangs_in_order(workload: &Workload) -> Record {
    run(workload, InOrder(VecDeque::new()))
}

struct InOrder(VecDeque<usize>);

impl InOrder {
    fn serve(&mut self, cluster: &mut Cluster<'_>) {
        while let Some(gang) = self.0.front().copied() {
            let members = cluster.job(gang).tasks as usize;
            let fitting = (0..cluster.hosts.len()).filter(|machine| cluster.fits(gang, *machine));
            let machines: Vec<usize> = fitting.take(members).collect();
            if machines.len() < members {
                return;
            }
            machines
                .into_iter()
                .for_each(|machine| cluster.start_next(gang, machine));
            self.0.pop_front();
        }
        (0..cluster.hosts.len()).for_each(|machine| Self::fill(cluster, machine));
    }

    fn fill(cluster: &mut Cluster<'_>, machine: usize) {
        while let Some(job) = cluster
            .backlogs
            .iter()
            .copied()
            .find(|job| cluster.fits(*job, machine))
        {
            cluster.start_next(job, machine);
        }
    }
}

impl Scheduler for InOrder {
    fn submitted(&mut self, cluster: &mut Cluster<'_>, job: usize) {
        self.0
            .extend((cluster.job(job).kind == Kind::Gang).then_some(job));
        self.serve(cluster);
    }

    fn freed(&mut self, cluster: &mut Cluster<'_>, machine: usize, _: Option<usize>) {
        match self.0.is_empty() {
            true => Self::fill(cluster, machine),
            false => self.serve(cluster),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use starling_testnet::sim::Durations;

    use super::*;

    fn job(at: f64, cores: u32, tasks: u32, seconds: u64) -> Job {
        Job::new(
            at,
            0,
            Size::new(cores, 0),
            tasks,
            Durations::Fixed(Duration::from_secs(seconds)),
        )
    }

    #[test]
    fn the_cheapest_victim_is_preempted_and_restarts() {
        let mut workload = Workload::new(1, 2, Size::new(2, 0), 200.0);
        let slow = Job {
            stops_slowly: true,
            ..job(20.0, 2, 1, 100)
        };
        let urgent = Job {
            priority: Priority::Service,
            ..job(30.0, 2, 1, 10)
        };
        workload.jobs = vec![job(0.0, 1, 2, 100), slow, urgent];
        let record = preempting(&workload);
        assert_eq!(record.waits(&workload), [0.0, 0.0, 5.0]);
        let of_slow = record.instances.iter().filter(|it| it.job == 1);
        let lost: Vec<_> = of_slow
            .map(|it| (it.start, it.lost_work(&workload.jobs[1])))
            .collect();
        assert_eq!(lost, [(20.0, 20.0), (45.0, 0.0)]);
    }

    #[test]
    fn fractions_of_different_gpus_do_not_add_up() {
        let size = |gpu| Size {
            gpu,
            ..Size::default()
        };
        let mut workload = Workload::new(1, 1, size(2 * WHOLE), 100.0);
        workload.jobs = [600, 600, 500, 400]
            .map(|gpu| Job {
                need: size(gpu),
                ..job(0.0, 0, 1, 10)
            })
            .to_vec();
        assert_eq!(
            preempting(&workload).waits(&workload),
            [0.0, 0.0, 10.0, 0.0]
        );
    }

    #[test]
    fn a_waiting_gang_blocks_later_gangs_and_single_tasks() {
        let mut workload = Workload::new(1, 2, Size::new(2, 0), 100.0);
        let gang = |at, cores, members| Job {
            kind: Kind::Gang,
            ..job(at, cores, members, 20)
        };
        let singles = Job {
            kind: Kind::Backlog,
            ..job(1.0, 1, 99, 5)
        };
        workload.jobs = vec![gang(0.0, 2, 1), singles, gang(2.0, 2, 2), gang(3.0, 1, 1)];
        assert_eq!(
            gangs_in_order(&workload).waits(&workload)[2..],
            [18.0, 37.0]
        );
    }
}
