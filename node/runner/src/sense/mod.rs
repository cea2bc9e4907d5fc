//! Measures the host's capacity and load. A sample costs a few small reads regardless of the number of processes on the
//! machine; only Starling's own tasks are inspected individually. sysinfo measures CPU and memory. The file system and
//! the network are queried directly, because sysinfo would query every mount and interface.

mod contention;
mod group;
mod limits;
mod members;
mod memory;
mod network;
mod own;
mod position;
mod pressure;
mod tasks;
mod transfers;
mod trees;

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use starling_placement::resources::Pressure;
use starling_sorted::{SortedMap, SortedSet};
use starling_wire::{Epoch, TaskId};
use sysinfo::{CpuRefreshKind, MemoryRefreshKind, RefreshKind, System};

pub use crate::cgroup::lacks_memory_cgroup;
use crate::client::RunnerPid;
use crate::clock;
use crate::procfs::Tree;
use crate::runner::Key;
use crate::task_pids::TaskPids;
use crate::user_spawner::is_spawner;
use contention::Contention;
use limits::Limits;
pub use memory::task_memory;
use network::Network;
use own::OwnCpu;
use pressure::Stalls;
use tasks::Tasks;
pub use tasks::{SizedJobs, TaskCpu, TaskUsage};
use trees::{Processes, Trees};

/// Minimum interval between samples. A faster call repeats the previous sample, because the counters are too coarse.
const MIN_SAMPLE_INTERVAL: Duration = Duration::from_millis(200);

/// Maximum number of task processes inspected per sample.
const MAX_PROCESSES: usize = 4096;

/// The load of the host. CPU is in millicores (1000 is one core), memory and disk in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HostSample {
    /// CPU capacity, within the limits of the tasks' control group and CPU set.
    pub cpu_total_millis: u32,
    /// Total CPU usage since the previous sample.
    pub cpu_used_millis: u32,
    /// CPU usage of the runner and all task processes since the previous sample. The rest of the total is foreign load.
    pub own_cpu_used_millis: u32,
    /// Memory capacity, within the limits of the tasks' control group.
    pub memory_total: u64,
    /// Memory available without swapping.
    pub memory_available: u64,
    /// The size of the data directory's file system.
    pub disk_total: u64,
    /// Free space on it for this user.
    pub disk_free: u64,
    /// The pressure on each resource, in units of 1/255.
    pub pressure: Pressure,
}

/// Static properties of the host.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HostFacts {
    /// The instruction set, for example `x86_64` or `aarch64`.
    pub arch: String,
    /// The operating system, for example `linux`.
    pub os: String,
    /// The CPU model name, or the names of its types of cores joined by `+`; empty if unknown.
    pub cpu_model: String,
    /// The cores available to tasks, rounded down but at least one.
    pub cores: u32,
    /// The memory available to tasks, in bytes.
    pub memory: u64,
    /// The size of the data directory's file system, in bytes.
    pub disk: u64,
    /// The machine's name; empty if it has none.
    pub host_name: String,
}

/// Measures the host. Each daemon has one, and samples it about once per second.
#[derive(Debug)]
pub struct Sensor {
    data_dir: PathBuf,
    runner: RunnerPid,
    pids: Vec<TaskPids>,
    /// `None` on a system that sysinfo does not support.
    system: Option<System>,
    limits: Limits,
    /// The speed of each CPU by number, in thousandths of the fastest. Empty if all are alike.
    speeds: SortedMap<usize, u32>,
    own: OwnCpu,
    stalls: Stalls,
    contention: Contention,
    tasks: Tasks,
    trees: Trees,
    network: Network,
    taken: Instant,
    last: HostSample,
}

impl Sensor {
    /// A sensor for the host and for the file system of `data_dir`. `runner` identifies Starling's own processes; see
    /// [`crate::Processes::runner_pid`].
    pub fn new(data_dir: &Path, runner: RunnerPid) -> Self {
        let system = System::new_with_specifics(refreshed()).ok();
        let (cpus, memory) = system
            .as_ref()
            .map_or((1, 0), |it| (it.cpus().len(), it.total_memory()));
        let holder = runner.get().unwrap_or_else(std::process::id);
        let limits = Limits::of(holder, cpus, memory);
        Self {
            data_dir: data_dir.to_owned(),
            runner,
            pids: Vec::new(),
            system,
            own: OwnCpu::default(),
            stalls: Stalls::new(limits.stalls()),
            contention: Contention::new(),
            tasks: Tasks::default(),
            trees: Trees::default(),
            limits,
            speeds: SortedMap::new(),
            network: Network::new(),
            taken: clock::now(),
            last: HostSample::default(),
        }
    }

    /// Measures each of these tasks as well, see `Executors::task_pids`.
    pub fn follow(&mut self, tasks: impl IntoIterator<Item = TaskPids>) {
        self.pids.extend(tasks);
    }

    /// Weights the capacity and usage of each CPU by its speed, in thousandths of the fastest. `speeds` is indexed by
    /// CPU number.
    pub fn weigh_cpus(&mut self, speeds: SortedMap<usize, u32>) {
        self.speeds = speeds;
    }

    /// Whether any task is running now.
    pub fn has_tasks(&self) -> bool {
        self.pids.iter().any(|pids| !pids.all().is_empty())
    }

    /// The CPU time of the tasks that ran at the last measurement.
    pub fn tasks(&self) -> Vec<TaskCpu> {
        self.tasks.totals()
    }

    /// The usage of the tasks at the last measurement. Memory and sidecars are read each time for `sized` jobs, and
    /// after every tenth measurement for the others.
    pub fn usage(&mut self, sized: &SizedJobs) -> Vec<TaskUsage> {
        self.tasks.usage(sized, &self.pids)
    }

    /// The bytes that tasks have read by now, for those that are younger than `age`; 0 if unknown.
    pub fn first_reads(&self, age: Duration) -> Vec<(TaskId, Epoch, u64)> {
        self.tasks.first_reads(&self.pids, age)
    }

    /// Takes a sample. CPU, stalls and network are measured since the previous call, or since [`Sensor::new`].
    pub fn sense(&mut self) -> HostSample {
        let elapsed = self.taken.elapsed();
        if elapsed < MIN_SAMPLE_INTERVAL && self.last.memory_total > 0 {
            return self.last;
        }
        self.taken = clock::now();
        if let Some(system) = &mut self.system {
            system.refresh_specifics(refreshed());
        }
        let weighted: u32 = self.own_cpus().map(|(_, speed)| speed).sum();
        let cpu_total = match self.speeds.is_empty() {
            true => self.limits.cpu_millis(),
            false => self.limits.cpu_millis().min(weighted.max(1)),
        };
        let cpu_used = self.cpu_used(cpu_total, elapsed);
        let (memory_total, memory_available) = self.memory();
        let (disk_total, disk_free) = self.disk();
        let (own, tasks) = self.processes();
        let stalled = self.stalls.over(elapsed);
        let pressure = Pressure {
            cpu: self.cpu_pressure(&tasks, stalled.cpu, elapsed),
            network: self.network.pressure(elapsed),
            ..stalled
        };
        self.last = HostSample {
            cpu_total_millis: cpu_total,
            cpu_used_millis: cpu_used,
            own_cpu_used_millis: self.own.millis(own, elapsed).min(cpu_used),
            memory_total,
            memory_available,
            disk_total,
            disk_free,
            pressure,
        };
        self.last
    }

    /// The static properties of the host.
    pub fn facts(&self) -> HostFacts {
        // Only ARM machines mix types of cores under different names.
        let is_arm = cfg!(any(target_arch = "aarch64", target_arch = "arm"));
        let named = self.cpus().iter().take(if is_arm { usize::MAX } else { 1 });
        HostFacts {
            arch: std::env::consts::ARCH.to_owned(),
            os: std::env::consts::OS.to_owned(),
            cpu_model: core_types(named.map(sysinfo::Cpu::brand)),
            cores: (self.limits.cpu_millis() / 1000).max(1),
            memory: self.memory().0,
            disk: self.disk().0,
            host_name: rustix::system::uname()
                .nodename()
                .to_string_lossy()
                .into_owned(),
        }
    }

    /// CPU usage in millicores. Under a quota only this process's group counts, since other groups do not consume it.
    /// Otherwise only the CPUs in this process's CPU set count.
    fn cpu_used(&mut self, total: u32, elapsed: Duration) -> u32 {
        if let Some(used) = self.limits.group_cpu_millis(elapsed) {
            return used.min(total);
        }
        let (usage, machine) = self
            .own_cpus()
            .fold((0.0, 0), |(usage, machine), (cpu, speed)| {
                (usage + cpu.usage() / 100.0 * speed as f32, machine + speed)
            });
        // Scale the usage of these CPUs to the capacity that this process may use.
        let scale = (total as f32 / machine.max(1) as f32).min(1.0);
        ((usage * scale).max(0.0) as u32).min(total)
    }

    /// The CPUs in this process's CPU set, each with its capacity in millicores.
    fn own_cpus(&self) -> impl Iterator<Item = (&sysinfo::Cpu, u32)> {
        self.cpus().iter().filter_map(|cpu| {
            let number = cpu.name().strip_prefix("cpu");
            let number: Option<usize> = number.and_then(|number| number.parse().ok());
            let speed = number.and_then(|number| self.speeds.get(&number));
            let is_own = number.is_none_or(|number| self.limits.has_cpu(number));
            is_own.then(|| (cpu, speed.copied().unwrap_or(1_000)))
        })
    }

    /// The runner with the clock ticks of it and all task processes, and the processes of each task.
    fn processes(&mut self) -> ((u32, u64), Vec<(Key, Processes)>) {
        let Some(runner) = self.runner.get() else {
            return Default::default();
        };
        let known = Vec::from_iter(self.pids.iter().flat_map(TaskPids::all));
        // Containers are children of their runtime, not of the runner.
        let mains = SortedSet::from_iter(known.iter().map(|(_, pid)| *pid));
        let children = Tree::children_of(runner).into_iter();
        let (mut parents, mut roots): (Vec<u32>, Vec<u32>) =
            children.partition(|pid| !mains.contains(pid) && is_spawner(*pid));
        roots.extend(parents.iter().copied().flat_map(Tree::children_of));
        parents.push(runner);
        self.trees.update(mains.into_iter().chain(roots));
        let ticks = self.trees.0.values().map(|it| it.ticks);
        let ticks = ticks.fold(trees::ticks_of(&parents), u64::saturating_add);
        let tasks = known
            .into_iter()
            .filter_map(|(key, pid)| Some((key, self.trees.0.get(&pid)?.clone())));
        ((runner, ticks), tasks.collect())
    }

    /// The share of time that work waits for a CPU because of contention. An estimate from thread counts is capped by
    /// the stall time.
    fn cpu_pressure(&mut self, tasks: &[(Key, Processes)], stalled: u8, elapsed: Duration) -> u8 {
        let runner = self.runner.get().unwrap_or(0);
        let may_use = f64::from(self.limits.cpu_millis()) / 1e3;
        let tasks = self.tasks.measure(tasks, runner, elapsed, may_use);
        let cpus = self.cpus().len();
        let machine = self.contention.of_machine(cpus.max(1));
        tasks.unwrap_or_else(|| machine.map_or(stalled, |machine| machine.min(stalled)))
    }

    fn memory(&self) -> (u64, u64) {
        let (total, available) = self.system.as_ref().map_or((0, 0), |system| {
            (system.total_memory(), system.available_memory())
        });
        match self.limits.memory() {
            Some((limit, used)) if limit < total => {
                (limit, limit.saturating_sub(used).min(available))
            }
            _ => (total, available.min(total)),
        }
    }

    fn cpus(&self) -> &[sysinfo::Cpu] {
        self.system.as_ref().map_or(&[], System::cpus)
    }

    fn disk(&self) -> (u64, u64) {
        rustix::fs::statvfs(&self.data_dir).map_or((0, 0), |file_system| {
            let bytes = |blocks: u64| blocks.saturating_mul(file_system.f_frsize);
            (bytes(file_system.f_blocks), bytes(file_system.f_bavail))
        })
    }
}

/// The distinct names of cores, for example `Cortex-A55+Cortex-A76`.
fn core_types<'a>(names: impl Iterator<Item = &'a str>) -> String {
    let names: SortedSet<&str> = names.map(str::trim).collect();
    Vec::from_iter(names).join("+")
}

fn refreshed() -> RefreshKind {
    RefreshKind::nothing()
        .with_cpu(CpuRefreshKind::nothing().with_usage())
        .with_memory(MemoryRefreshKind::nothing().with_ram())
}

/// `part` of `whole` in 1/255.
fn share(part: u64, whole: u64) -> u8 {
    let share = u128::from(part) * 255 / u128::from(whole.max(1));
    u8::try_from(share).unwrap_or(u8::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_share_saturates() {
        assert_eq!(
            (share(0, 0), share(1, 2), share(9, 3), share(u64::MAX, 1)),
            (0, 127, 255, 255)
        );
    }

    #[test]
    fn each_type_of_core_is_named_once() {
        let names = ["Cortex-A55", "Cortex-A55", "Cortex-A76"];
        assert_eq!(core_types(names.into_iter()), "Cortex-A55+Cortex-A76");
        assert_eq!(core_types([" AMD EPYC "].into_iter()), "AMD EPYC");
    }

    #[test]
    fn the_host_is_plausible() {
        let dir = std::env::temp_dir();
        let mut sensor = Sensor::new(&dir, RunnerPid::default());
        let facts = sensor.facts();
        assert!(facts.cores > 0 && facts.memory > 1 << 20 && facts.disk > 0);
        assert!(!facts.arch.is_empty() && facts.os == "linux");
        std::thread::sleep(MIN_SAMPLE_INTERVAL);
        let sample = sensor.sense();
        assert!(sample.cpu_total_millis >= 1 && sample.cpu_used_millis <= sample.cpu_total_millis);
        assert!(sample.memory_available <= sample.memory_total);
        assert!(sample.disk_free <= sample.disk_total && sample.own_cpu_used_millis == 0);
        assert_eq!(sensor.sense(), sample);
    }
}
