//! Measures each task's CPU demand and its slowdown from contention.
//!
//! For each thread, the kernel counts the time spent running and the time spent runnable but waiting (`schedstat`). A
//! task causes some of that waiting itself, by having more threads than CPUs or by being throttled by its limit. Only
//! the rest is contention.

use std::fs;
use std::time::Duration;

use starling_sorted::SortedMap;
use starling_wire::{Epoch, JobId, TaskId};

use super::group::{Group, Throttling};
use super::members::Members;
use super::memory;
use super::position::InputFile;
use super::transfers::Transfers;
use super::trees::{Processes, ticks_of};
use crate::clock;
use crate::runner::Key;
use crate::task_pids::TaskPids;
use crate::{oom_score, procfs};

/// Maximum number of threads inspected per sample.
const MAX_THREADS: usize = 4096;
/// Tasks that are runnable for less than the interval divided by this are ignored when estimating
/// contention.
const MIN_ACTIVE_DIVISOR: u32 = 20;
/// Maximum reported slowdown factor.
const MAX_SLOWDOWN: f64 = 64.0;
/// Number of samples between two readings of a task's memory and control groups, after its first seconds.
const SLOW_PERIOD: u64 = 10;

/// A task's CPU time since it started, or since it was first observed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TaskCpu {
    /// The task.
    pub task: TaskId,
    /// Its placement's fencing number.
    pub epoch: Epoch,
    /// The measured period.
    pub over: Duration,
    /// The part of that period that was lost to CPU contention.
    pub lost: Duration,
    /// The CPU demand of all its threads during the rest of the period.
    pub wanted: Duration,
    /// Bytes read from and written to disks, if the kernel reports them.
    pub disk_bytes: Option<u64>,
}

/// The jobs with sizing settings, each with the file whose read position is the progress of its tasks.
pub type SizedJobs = SortedMap<JobId, Option<String>>;

/// The resources that a task uses, including its sidecars.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TaskUsage {
    /// The task.
    pub task: TaskId,
    /// Its placement's fencing number.
    pub epoch: Epoch,
    /// The CPU time that it has used since it started.
    pub cpu: Duration,
    /// The part of [`TaskCpu::over`] that it lost to its own CPU limit.
    pub throttled: Duration,
    /// Its working set in bytes, which excludes reclaimable file cache.
    pub memory: u64,
    /// Its read position in its job's file and the size of that file, in bytes, while the file is open.
    pub position: Option<(u64, u64)>,
    /// The bytes that it has read, written or sent. They are counted only for jobs with sizing settings.
    pub io_bytes: u64,
    /// The bytes that its processes have read from files and pipes; 0 if unknown.
    pub read_bytes: u64,
}

/// Run time and run-queue wait time of threads, in nanoseconds.
type Times = (u64, u64);

/// The measurements of one task.
#[derive(Debug)]
struct Meter {
    total: TaskCpu,
    /// By thread.
    threads: SortedMap<u32, Times>,
    /// The CPU time of its processes and their reaped children, in nanoseconds.
    used: u64,
    /// The sum of its threads' run times, in nanoseconds. It is more precise, but lacks short-lived threads.
    ran: u64,
    /// The time lost to its own CPU limit, in total and in the last interval.
    throttled: (Duration, Duration),
    group: Option<Group>,
    /// A best-effort task waits by design, so its lost time is not contention.
    is_best_effort: bool,
    /// Its processes at the last sample, and the number of samples.
    processes: Vec<u32>,
    samples: u64,
    input: InputFile,
    members: Members,
    transfers: Transfers,
    read_bytes: u64,
    /// The last reading of its working set.
    memory: u64,
}

/// Tracks the CPU time of all tasks.
#[derive(Debug, Default)]
pub(super) struct Tasks {
    meters: SortedMap<Key, Meter>,
}

impl Tasks {
    /// Measures tasks since the previous call, or since they started. Each task lists its main process first. Returns
    /// the share of their time lost to contention, in units of 1/255, or `None` if they had almost no CPU demand.
    pub(super) fn measure(
        &mut self,
        tasks: &[(Key, Processes)],
        runner: u32,
        elapsed: Duration,
        cpus: f64,
    ) -> Option<u8> {
        let mut before = std::mem::take(&mut self.meters);
        let (mut lost, mut active) = (Duration::ZERO, Duration::ZERO);
        let mut threads_left = MAX_THREADS;
        for (key, tree) in tasks {
            let processes = &tree.pids;
            if tree.is_quiet
                && let Some(mut meter) = before.remove(key)
            {
                meter.samples += 1;
                meter.total.over += elapsed;
                meter.throttled.1 = Duration::ZERO;
                self.meters.insert(*key, meter);
                continue;
            }
            let threads = threads_of(processes, threads_left);
            threads_left -= threads.len();
            if threads.is_empty() {
                // The task has just exited, or the kernel has no `schedstat`.
                continue;
            }
            let (mut meter, elapsed) = match before.remove(key) {
                Some(meter) => (meter, elapsed),
                None => match Meter::begin(*key, processes) {
                    Some(begun) => begun,
                    None => continue,
                },
            };
            meter.samples += 1;
            meter.processes.clone_from(processes);
            if meter.group.is_none() && meter.is_due() {
                // A task may join its group after its start.
                meter.group = processes.first().and_then(|pid| Group::of(*pid, runner));
            }
            let span = meter.measure(threads, nanos_of(tree.ticks), elapsed, cpus);
            let (disk, read) = io_counters(processes).unzip();
            meter.read_bytes = meter.read_bytes.max(read.unwrap_or(0));
            // A process may exit during the reading. The next one would otherwise count the whole total again.
            meter.total.disk_bytes = meter.total.disk_bytes.max(disk);
            if !meter.is_best_effort && span.lost + span.wanted >= elapsed / MIN_ACTIVE_DIVISOR {
                lost += span.lost;
                active += span.lost + span.wanted.min(elapsed - span.lost);
            }
            self.meters.insert(*key, meter);
        }
        let nanos = |time: Duration| u64::try_from(time.as_nanos()).unwrap_or(u64::MAX);
        (!active.is_zero()).then(|| super::share(nanos(lost), nanos(active)))
    }

    /// The usage of the tasks.
    pub(super) fn usage(&mut self, sized: &SizedJobs, pids: &[TaskPids]) -> Vec<TaskUsage> {
        let all = self.meters.iter_mut().map(|(&(task, epoch), meter)| {
            let file = sized.get(&task.job);
            if file.is_some() || meter.is_due() {
                meter
                    .members
                    .measure(pids.iter().flat_map(|it| it.members((task, epoch))));
                let accounted = meter.group.as_ref().and_then(Group::working_set);
                meter.memory =
                    memory::working_set(&meter.processes, accounted) + meter.members.memory;
            }
            let io_bytes = file.map_or(0, |_| meter.transfers.measure(&meter.processes));
            let file = file.and_then(Option::as_deref);
            TaskUsage {
                task,
                epoch,
                cpu: Duration::from_nanos(meter.used.max(meter.ran) + meter.members.cpu),
                throttled: meter.throttled.0,
                memory: meter.memory,
                position: file.and_then(|file| meter.input.position(file, &meter.processes)),
                io_bytes,
                read_bytes: meter.read_bytes,
            }
        });
        all.collect()
    }

    /// The bytes that tasks have read, for those that are younger than `age`.
    pub(super) fn first_reads(
        &self,
        pids: &[TaskPids],
        age: Duration,
    ) -> Vec<(TaskId, Epoch, u64)> {
        let now = Duration::from_nanos(clock::monotonic());
        let is_new = |(key, pid): &(Key, u32)| {
            self.meters.get(key).is_none_or(|it| it.total.over < age)
                && procfs::stat(*pid)
                    .is_some_and(|it| now < Duration::from_nanos(nanos_of(it.start)) + age)
        };
        let read = |((task, epoch), pid)| {
            let processes: Vec<_> = procfs::Tree::of(pid).take(super::MAX_PROCESSES).collect();
            (task, epoch, io_counters(&processes).map_or(0, |it| it.1))
        };
        pids.iter()
            .flat_map(TaskPids::all)
            .filter(is_new)
            .map(read)
            .collect()
    }

    /// The totals of the running tasks.
    pub(super) fn totals(&self) -> Vec<TaskCpu> {
        self.meters.values().map(|meter| meter.total).collect()
    }
}

/// A task's lost time and CPU demand in one interval.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
struct Span {
    lost: Duration,
    wanted: Duration,
}

impl Span {
    /// Like [`Span::of`], for a task that may have a CPU limit. Also returns the time that it lost to that limit.
    fn limited(
        (ran, waited): Times,
        throttling: Throttling,
        elapsed: Duration,
        cpus: f64,
        has_group: bool,
    ) -> (Self, Duration) {
        let contended = throttling.contended(waited);
        let span = Self::of((ran, contended), elapsed, cpus, has_group);
        let seconds = |nanos: u64| Duration::from_nanos(nanos).as_secs_f64();
        let threads = seconds(ran.saturating_add(waited)) / elapsed.as_secs_f64();
        let throttled = seconds(waited - contended) / threads.max(1.0);
        // Without the limit, the work would still have taken this long.
        let shortest = seconds(ran) / cpus;
        let most = elapsed.saturating_sub(span.lost).as_secs_f64() - shortest;
        let throttled = Duration::try_from_secs_f64(throttled.min(most));
        (span, throttled.unwrap_or_default())
    }

    /// Computes a span from the threads' total run and wait times, for a task that may use `cpus` CPUs. A task in its
    /// own group is scheduled as a unit, regardless of its thread count.
    fn of((ran, waited): Times, elapsed: Duration, cpus: f64, has_group: bool) -> Self {
        let passed = elapsed.as_secs_f64();
        if passed <= 0.0 {
            return Self::default();
        }
        let share = |nanos: u64| Duration::from_nanos(nanos).as_secs_f64() / passed;
        let (got, ready) = (share(ran), share(ran.saturating_add(waited)));
        let slowdown = if ready <= 1.0 && cpus >= 1.0 {
            1.0 / (1.0 - share(waited)).max(1.0 / MAX_SLOWDOWN)
        } else {
            ready.min(cpus) / got.max(1e-9)
        };
        let slowdown = slowdown.clamp(1.0, MAX_SLOWDOWN);
        let at_once = if (ready <= 1.0 && cpus >= 1.0) || has_group {
            got * slowdown
        } else {
            ready
        };
        let rest = elapsed.div_f64(slowdown);
        Self {
            lost: elapsed.saturating_sub(rest),
            wanted: rest.mul_f64(at_once),
        }
    }
}

impl Meter {
    /// Starts measuring a task. Also returns the task's age.
    fn begin((task, epoch): Key, processes: &[u32]) -> Option<(Self, Duration)> {
        let first = *processes.first()?;
        let ticks = procfs::stat(first)?.start;
        let began = Duration::from_nanos(nanos_of(ticks));
        let total = TaskCpu {
            task,
            epoch,
            over: Duration::ZERO,
            lost: Duration::ZERO,
            wanted: Duration::ZERO,
            disk_bytes: None,
        };
        let meter = Self {
            total,
            threads: SortedMap::new(),
            used: 0,
            ran: 0,
            throttled: Default::default(),
            group: None,
            is_best_effort: oom_score::is_best_effort(first),
            processes: Vec::new(),
            samples: 0,
            input: InputFile::default(),
            members: Members::default(),
            transfers: Transfers::default(),
            read_bytes: 0,
            memory: 0,
        };
        let age = Duration::from_nanos(clock::monotonic()).saturating_sub(began);
        Some((meter, age))
    }

    /// Whether the readings that are not needed at every sample are due.
    const fn is_due(&self) -> bool {
        matches!(self.samples, 1 | 2 | 4) || self.samples.is_multiple_of(SLOW_PERIOD)
    }

    fn measure(
        &mut self,
        threads: SortedMap<u32, Times>,
        used: u64,
        elapsed: Duration,
        cpus: f64,
    ) -> Span {
        let (ran, waited) = since(&self.threads, &threads);
        // Assume that processes that lived only between two samples had the same ratio of wait time to run time.
        let used_now = used.saturating_sub(self.used).max(ran);
        let scaled = u128::from(waited) * u128::from(used_now) / u128::from(ran.max(1));
        let waited = if ran == 0 {
            waited
        } else {
            u64::try_from(scaled).unwrap_or(u64::MAX)
        };
        let has_group = self.group.is_some();
        let throttling = self.group.as_mut().map(Group::throttling);
        let (times, throttling) = ((used_now, waited), throttling.unwrap_or_default());
        let (span, throttled) = Span::limited(times, throttling, elapsed, cpus, has_group);
        self.throttled = (self.throttled.0 + throttled, throttled);
        self.ran = self.ran.saturating_add(ran);
        self.threads = threads;
        self.used = self.used.max(used);
        self.total.over += elapsed;
        self.total.lost += span.lost;
        self.total.wanted += span.wanted;
        span
    }
}

/// Run and wait times of threads between two samples. A new thread counts from its start.
fn since(before: &SortedMap<u32, Times>, now: &SortedMap<u32, Times>) -> Times {
    let each = now.iter().map(|(thread, (ran, waited))| {
        let (old_ran, old_waited) = before.get(thread).copied().unwrap_or_default();
        // The thread ID may have been reused.
        let again = old_ran > *ran || old_waited > *waited;
        let (old_ran, old_waited) = if again { (0, 0) } else { (old_ran, old_waited) };
        (ran - old_ran, waited - old_waited)
    });
    each.fold((0, 0), |(ran, waited), (r, w)| {
        (ran.saturating_add(r), waited.saturating_add(w))
    })
}

fn threads_of(processes: &[u32], most: usize) -> SortedMap<u32, Times> {
    let threads = processes
        .iter()
        .flat_map(|pid| {
            fs::read_dir(format!("/proc/{pid}/task"))
                .into_iter()
                .flatten()
        })
        .flatten();
    let times = threads.take(most).filter_map(|thread| {
        let number = thread.file_name().to_str()?.parse().ok()?;
        let text = fs::read_to_string(thread.path().join("schedstat")).ok()?;
        Some((number, parse_times(&text)?))
    });
    times.collect()
}

/// `RAN WAITED SLICES`.
fn parse_times(text: &str) -> Option<Times> {
    let mut fields = text.split_ascii_whitespace();
    Some((fields.next()?.parse().ok()?, fields.next()?.parse().ok()?))
}

/// The CPU time of processes and their reaped children, in nanoseconds.
pub(super) fn used_by(processes: &[u32]) -> u64 {
    nanos_of(ticks_of(processes))
}

/// The disk traffic of processes and their reaped children, and all that they have read, in bytes. Only root can read
/// this for other users.
fn io_counters(processes: &[u32]) -> Option<(u64, u64)> {
    processes
        .iter()
        .try_fold((0_u64, 0_u64), |(disk, read), pid| {
            let text = fs::read_to_string(format!("/proc/{pid}/io")).ok()?;
            let bytes = |key| procfs::keyed_in(&text, key);
            Some((
                disk.saturating_add(bytes("read_bytes:")?)
                    .saturating_add(bytes("write_bytes:")?),
                read.saturating_add(bytes("rchar:")?),
            ))
        })
}

fn nanos_of(ticks: u64) -> u64 {
    let per_second = rustix::param::clock_ticks_per_second().max(1);
    ticks.saturating_mul(1_000_000_000 / per_second)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::io::Read;
    use std::process::{Command, Stdio};

    use starling_wire::JobId;

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn span(ran: f64, waited: f64, cpus: f64, has_group: bool) -> (f64, f64) {
        let nanos = |seconds: f64| Duration::from_secs_f64(seconds).as_nanos() as u64;
        let span = Span::of((nanos(ran), nanos(waited)), SECOND, cpus, has_group);
        let rest = (SECOND - span.lost).as_secs_f64();
        let slowdown = 1.0 / rest;
        let round = |value: f64| (value * 100.0).round() / 100.0;
        (round(slowdown), round(span.wanted.as_secs_f64() / rest))
    }

    #[test]
    fn contention_is_distinguished_from_self_inflicted_waiting() {
        // Alone; beside another; a program that sleeps half of its time, beside a busy one.
        assert_eq!(span(1.0, 0.0, 1.0, false), (1.0, 1.0));
        assert_eq!(span(0.5, 0.5, 1.0, false), (2.0, 1.0));
        assert_eq!(span(0.33, 0.33, 1.0, false), (1.49, 0.49));
        // Three threads on one CPU, alone and beside one more.
        assert_eq!(span(1.0, 2.0, 1.0, false), (1.0, 3.0));
        assert_eq!(span(0.75, 2.25, 1.0, false), (1.33, 3.0));
        // In their own group, three threads get the share of one.
        assert_eq!(span(0.5, 2.5, 1.0, true), (2.0, 1.0));
        // Four threads on four CPUs, with one more beside them.
        assert_eq!(span(3.2, 0.8, 4.0, false), (1.25, 4.0));
        // Only half a CPU is available.
        assert_eq!(span(0.5, 0.5, 0.5, false), (1.0, 1.0));
        // Asleep.
        assert_eq!(span(0.0, 0.0, 2.0, false), (1.0, 0.0));
    }

    #[test]
    fn threads_come_and_go_between_samples() {
        let sample = |all: &[(u32, u64, u64)]| -> SortedMap<u32, Times> {
            all.iter()
                .map(|(n, ran, waited)| (*n, (*ran, *waited)))
                .collect()
        };
        let before = sample(&[(1, 100, 100), (2, 50, 0), (3, 900, 9)]);
        // One thread continued, one is new, one exited, and one ID was reused.
        let now = sample(&[(1, 160, 140), (3, 10, 20), (4, 30, 40)]);
        assert_eq!(since(&before, &now), (100, 100));
        assert_eq!(parse_times("12 34 5\n"), Some((12, 34)));
        assert_eq!((parse_times(""), parse_times("1 x")), (None, None));
    }

    #[test]
    fn a_cpu_limit_is_not_contention() {
        // Returns the lost and the throttled milliseconds of a second on two CPUs.
        let limited = |ran: u64, waited: u64, throttled: u64, exhausted| {
            let throttling = Throttling {
                nanos: throttled * 1_000_000,
                periods: 10,
                exhausted,
            };
            let times = (ran * 1_000_000, waited * 1_000_000);
            let (span, throttled) = Span::limited(times, throttling, SECOND, 2.0, true);
            [span.lost, throttled].map(|time| (time.as_secs_f64() * 1e3).round() as u64)
        };
        // One thread with a quarter of a core, alone and beside others.
        assert_eq!(limited(250, 750, 750, 10), [0, 750]);
        assert_eq!(limited(250, 750, 500, 10), [0, 750]);
        // Four threads with half a core. The kernel counts throttled time per CPU, and waiting per thread.
        assert_eq!(limited(500, 3_500, 1_500, 10), [0, 750]);
        // Contention keeps a task below its limit.
        assert_eq!(limited(500, 500, 0, 0), [500, 0]);
    }

    #[test]
    fn a_child_that_exits_during_a_sample_does_not_reset_the_disk_traffic() {
        let job = JobId(7);
        let key = (TaskId { job, index: 0 }, 1);
        let me = std::process::id();
        let mut measured = Tasks::default();
        for pids in [vec![me], vec![me, u32::MAX]] {
            let mut tree = Processes::default();
            tree.pids = pids;
            measured.measure(&[(key, tree)], me, SECOND, 1.0);
            assert!(measured.meters[&key].total.disk_bytes.is_some());
        }
    }

    #[test]
    fn tasks_that_share_cpus_report_lost_time() {
        if fs::read("/proc/self/schedstat").is_err() {
            return;
        }
        let cpus = std::thread::available_parallelism().unwrap().get();
        let key = |index| {
            let job = JobId(7);
            (TaskId { job, index }, 1)
        };
        let mut children: Vec<_> = (0..cpus * 3)
            .map(|_| {
                let mut shell = Command::new("sh");
                shell.args(["-c", "while :; do :; done"]).spawn().unwrap()
            })
            .collect();
        let (mut measured, mut trees) = (Tasks::default(), super::super::trees::Trees::default());
        let begin = clock::now();
        let mut last = begin;
        let mut lost = 0;
        while lost < 100 && begin.elapsed() < Duration::from_secs(20) {
            std::thread::sleep(Duration::from_millis(200));
            let now = clock::now();
            let elapsed = now - std::mem::replace(&mut last, now);
            trees.update(children.iter().map(std::process::Child::id));
            let tasks: Vec<_> = (0..).map(key).zip(trees.0.values().cloned()).collect();
            let share = measured.measure(&tasks, std::process::id(), elapsed, cpus as f64);
            lost = share.unwrap_or(0);
        }
        for child in &mut children {
            child.kill().unwrap();
            child.wait().unwrap();
        }
        assert!(
            lost >= 100,
            "three busy loops per CPU lost only {lost} of 255"
        );
        let totals = measured.totals();
        assert_eq!(totals.len(), cpus * 3);
        assert!(
            totals
                .iter()
                .all(|task| task.lost > Duration::ZERO && task.lost < task.over),
            "{totals:?}"
        );
    }

    #[test]
    fn the_input_of_a_new_task_is_read_before_its_first_sample() {
        let mut child = Command::new("sh")
            .args(["-c", "head -c 3000000 /dev/zero >/dev/null; echo; read _"])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        child.stdout.take().unwrap().read_exact(&mut [0]).unwrap();
        let (pids, job) = ([TaskPids::default()], JobId(7));
        pids[0].begin((TaskId { job, index: 0 }, 1), child.id());
        let [new, old] =
            [3_600, 0].map(|age| Tasks::default().first_reads(&pids, Duration::from_secs(age)));
        child.wait().unwrap();
        assert!(matches!(new[..], [(_, 1, 3_000_000..3_200_000)]), "{new:?}");
        assert_eq!(old, []);
    }
}
