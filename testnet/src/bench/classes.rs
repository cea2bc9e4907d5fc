//! Compares the estimates of real daemons with direct timings: a program's run time alone, and its slowdown next to a
//! second instance and next to three busy loops. Each daemon and its tasks are pinned to one core.

use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use starling_api::{Client, EventKind, JobRequest, TaskState, TaskView};
use starling_fleet::fleet::Fleet;
use starling_probe::{Hardware, Kernel, Kind};
use tempfile::TempDir;

use super::report::{Aim, Measure, Report};
use super::stats::Sample;
use super::world::{EventStream, WAIT_TIMEOUT, ensure_succeeded};
use super::{BenchError, Scale};

const PART: &str = "estimates";
/// Target run time of a program alone, in seconds.
const LENGTH: f64 = 2.5;
/// Size of the programs' input file, in bytes.
const FILE: usize = 16 << 20;
/// Three busy loops that compete with a program for its core.
pub(crate) const LOOPS: &str = "for i in 1 2 3; do while :; do :; done & done; wait";
/// Compresses files and keeps the output out of the task's log.
const COMPRESS: &str = "exec xz -0 -k -c \"$@\" >/dev/null";
/// Class of the busy loops.
const HEAVY: &str = "heavy";
/// Maximum error of estimated run times and of estimated slowdowns, in percent.
const MAX_ERROR_PERCENT: (f64, f64) = (15.0, 25.0);
/// Number of runs of a program alone, in pairs, and next to the busy loops.
const RUNS: [usize; 3] = [3, 4, 3];
/// Additional runs in pairs at the end, to detect drift in the estimates.
const DRIFT_RUNS: usize = 90;
/// Interval at which a task's state is polled.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// A program that is measured.
struct Program {
    name: &'static str,
    command: Vec<String>,
}

/// Direct timings of a program. The machine's speed varies from minute to minute, so timings alternate with the tasks,
/// and each contended run is compared with a solo run just before it.
#[derive(Debug, Default)]
struct Timings {
    /// In seconds.
    alone: Vec<f64>,
    /// Slowdown factors relative to a solo run.
    beside_twin: Vec<f64>,
    beside_loops: Vec<f64>,
}

impl Timings {
    fn time_alone(&mut self, program: &Program) -> Result<f64, BenchError> {
        time(&program.command, 1).inspect(|seconds| self.alone.push(*seconds))
    }

    fn time_twins(&mut self, program: &Program) -> Result<(), BenchError> {
        let alone = self.time_alone(program)?;
        self.beside_twin.push(time(&program.command, 2)? / alone);
        Ok(())
    }

    fn time_beside(&mut self, program: &Program, loops: &[String]) -> Result<(), BenchError> {
        let alone = self.time_alone(program)?;
        // Same session as the program, like tasks under their runner: the kernel divides a core between sessions first.
        let _loops = Running::start(0, loops)?;
        self.beside_loops.push(time(&program.command, 1)? / alone);
        Ok(())
    }
}

fn median(seconds: &[f64]) -> f64 {
    seconds.iter().copied().collect::<Sample>().median()
}

/// The measured program: runs a number of steps of a probe kernel.
#[derive(clap::Args)]
pub(crate) struct Steps {
    kind: Kind,
    steps: u64,
}

impl Steps {
    pub(crate) fn work(&self) -> std::process::ExitCode {
        let worked = Kernel::new(self.kind, &Hardware::here(), &std::env::temp_dir())
            .and_then(|mut kernel| (0..self.steps).try_for_each(|_| kernel.step()));
        match worked {
            Ok(()) => std::process::ExitCode::SUCCESS,
            Err(error) => {
                eprintln!("steps: {error}");
                std::process::ExitCode::FAILURE
            }
        }
    }
}

/// Runs the benchmark for all selected programs.
pub(crate) async fn run(report: &mut Report, scale: &Scale) -> Result<(), BenchError> {
    let dir = tempfile::Builder::new()
        .prefix("starling-bench-")
        .tempdir()
        .map_err(BenchError::io("cannot create a temporary directory"))?;
    let programs = programs(dir.path())?;
    let cluster = Cluster::start(&scale.exe, &[]).await?;
    let is_selected = |program: &&Program| program.name.contains(&scale.only);
    for program in programs.iter().filter(is_selected) {
        eprintln!("  {}", program.name);
        let mut watch = Timings::default();
        cluster.learn(program, &mut watch).await?;
        cluster
            .judge(report, program, &watch, "after 10 runs")
            .await?;
        if scale.drifts && program.name == programs[0].name {
            eprintln!("  {}, {DRIFT_RUNS} more runs", program.name);
            cluster.pairs(program, DRIFT_RUNS, &mut watch).await?;
            cluster
                .judge(report, program, &watch, "after 100 runs")
                .await?;
        }
    }
    cluster.stop().await;
    Ok(())
}

/// Builds a command that is pinned to a core.
fn pinned(core: usize, command: &[String]) -> Command {
    let mut pinned = Command::new("taskset");
    pinned
        .args(["-c", &core.to_string()])
        .args(command)
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::null());
    pinned
}

/// A child process whose process group is killed on drop.
pub(crate) struct Running(Child);

impl Running {
    pub(crate) fn start(core: usize, command: &[String]) -> Result<Self, BenchError> {
        use std::os::unix::process::CommandExt as _;
        let mut command = pinned(core, command);
        let child = command.process_group(0).spawn();
        child
            .map(Self)
            .map_err(BenchError::io("cannot start the measured program"))
    }

    /// Waits for the process to exit.
    fn end(mut self) -> Result<(), BenchError> {
        let failed = BenchError::io("cannot wait for the measured program");
        let status = self.0.wait().map_err(failed)?;
        if status.success() {
            Ok(())
        } else {
            Err(BenchError::Wrong(format!(
                "the measured program failed: {status}"
            )))
        }
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        if let Some(pid) = rustix::process::Pid::from_raw(self.0.id().cast_signed())
            && matches!(self.0.try_wait(), Ok(None))
        {
            let _ = rustix::process::kill_process_group(pid, rustix::process::Signal::KILL);
            let _ = self.0.wait();
        }
    }
}

/// Runs `at_once` instances of a program concurrently on the first core. Returns the elapsed seconds.
fn time(command: &[String], at_once: usize) -> Result<f64, BenchError> {
    let began = Instant::now();
    let running: Result<Vec<Running>, BenchError> =
        (0..at_once).map(|_| Running::start(0, command)).collect();
    let mut seconds = 0.0;
    for running in running? {
        running.end()?;
        seconds = began.elapsed().as_secs_f64();
    }
    Ok(seconds)
}

/// Returns the programs, each sized to run for a few seconds on this machine.
fn programs(dir: &Path) -> Result<Vec<Program>, BenchError> {
    let file = dir.join("text");
    // Pseudo-random text that takes some effort to compress.
    let mut state = 0x9e37_79b9_u32;
    let text: Vec<u8> = (0..FILE)
        .map(|_| {
            state ^= state << 13;
            state ^= state >> 17;
            state ^= state << 5;
            b"eeettaoinshr dlu"[(state >> 28) as usize]
        })
        .collect();
    let written = std::fs::write(&file, text).and_then(|()| std::fs::File::open(&file)?.sync_all());
    written.map_err(BenchError::io("cannot write the input file"))?;
    let file = file.display().to_string();
    let this = std::env::current_exe().map_err(BenchError::io("cannot locate this executable"))?;
    let this = this.display().to_string();
    let steps = |kind: Kind| {
        let (this, kind) = (this.clone(), kind.to_string());
        move |size: usize| vec![this.clone(), "steps".into(), kind.clone(), size.to_string()]
    };
    let files = |command: &'static [&'static str]| {
        let file = file.clone();
        move |size: usize| {
            let command = command.iter().map(ToString::to_string);
            command.chain(vec![file.clone(); size]).collect()
        }
    };
    type Sized = Box<dyn Fn(usize) -> Vec<String>>;
    let all: [(&'static str, usize, Sized); 5] = [
        ("sha256sum", 1, Box::new(files(&["sha256sum"]))),
        ("arithmetic", 1_000, Box::new(steps(Kind::Cpu))),
        ("xz", 1, Box::new(files(&["sh", "-c", COMPRESS, "xz"]))),
        ("memory", 200, Box::new(steps(Kind::Memory))),
        ("disk", 50, Box::new(steps(Kind::Disk))),
    ];
    let mut programs = Vec::new();
    for (name, least, command) in all {
        let mut size = least;
        // Take the faster of two runs: the first may be slowed by cold caches or pending disk writes.
        let best =
            |size| Ok::<_, BenchError>(time(&command(size), 1)?.min(time(&command(size), 1)?));
        let mut took = best(size)?;
        while took < 0.4 {
            size *= 2;
            took = best(size)?;
        }
        #[allow(
            clippy::cast_possible_truncation,
            clippy::cast_precision_loss,
            clippy::cast_sign_loss
        )]
        let size = (size as f64 * LENGTH / took).ceil() as usize;
        let command = command(size);
        programs.push(Program { name, command });
    }
    Ok(programs)
}

/// Two daemons, each pinned to its own core.
pub(crate) struct Cluster {
    // Drop order: processes first, then their cgroup.
    pub(crate) fleet: Fleet,
    groups: [Group; 2],
    dir: TempDir,
}

/// Puts a daemon in a cgroup with less memory, if possible, so that its machine counts as a different platform.
const SMALLER: &str = "\
for limit in memory/$name/memory.limit_in_bytes $name/memory.max; do
  group=/sys/fs/cgroup/${limit%/*}
  [ -e \"${group%/*}/cgroup.procs\" ] || continue
  mkdir -p \"$group\" && echo 4294967296 >\"/sys/fs/cgroup/$limit\" && echo $$ >\"$group/cgroup.procs\" && break
done 2>/dev/null
";

/// Returns the name of the cgroup that `SMALLER` creates.
fn group_of(dir: &Path) -> String {
    let name = dir.file_name().unwrap_or_default();
    name.to_string_lossy().into_owned()
}

/// Writes a script that runs the shell lines `setup`, and then the daemon on one core. Returns its path.
pub(crate) fn pinned_daemon(
    exe: &Path,
    dir: &Path,
    core: usize,
    setup: &str,
) -> Result<PathBuf, BenchError> {
    let (path, exe) = (dir.join(format!("starling-on-{core}")), exe.display());
    let script = format!("#!/bin/sh\n{setup}exec taskset -c {core} '{exe}' \"$@\"\n");
    let made = std::fs::write(&path, script)
        .and_then(|()| std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o755)));
    made.map_err(BenchError::io(
        "cannot write the script that pins a daemon to a core",
    ))?;
    Ok(path)
}

/// A cgroup that is removed on drop, including its child groups.
struct Group(PathBuf);

impl Drop for Group {
    fn drop(&mut self) {
        let below = std::fs::read_dir(&self.0).into_iter().flatten().flatten();
        for entry in below.filter(|entry| entry.path().is_dir()) {
            drop(Self(entry.path()));
        }
        let _ = std::fs::remove_dir(&self.0);
    }
}

impl Cluster {
    /// Starts the cluster, passing `flags` to each daemon.
    pub(crate) async fn start(exe: &Path, flags: &[&str]) -> Result<Self, BenchError> {
        Self::start_with(exe, flags, &[], "").await
    }

    /// Like [`Self::start`], with further flags for the first machine, and shell lines to run before each daemon.
    pub(crate) async fn start_with(
        exe: &Path,
        flags: &[&str],
        first: &[&str],
        setup: &str,
    ) -> Result<Self, BenchError> {
        let dir = tempfile::Builder::new()
            .prefix("starling-bench-")
            .tempdir()
            .map_err(BenchError::io("cannot create a temporary directory"))?;
        let on_core = |core, setup: &str| pinned_daemon(exe, dir.path(), core, setup);
        let smaller = format!("{setup}name={}\n{SMALLER}", group_of(dir.path()));
        let flags = [flags, &["--no-containers", "--no-vms"]].concat();
        let mut fleet = Fleet::start(
            &on_core(0, setup)?,
            dir.path(),
            1,
            &[&flags, first].concat(),
        )
        .await?;
        fleet.set_flags(&flags);
        fleet.set_program(&on_core(1, &smaller)?);
        fleet.add().await?;
        fleet.formed(2).await?;
        let groups = ["/sys/fs/cgroup/memory", "/sys/fs/cgroup"];
        let groups = groups.map(|place| Group(Path::new(place).join(group_of(dir.path()))));
        Ok(Self { fleet, groups, dir })
    }

    pub(crate) async fn stop(self) {
        self.fleet.stop().await;
        drop(self.groups);
        drop(self.dir);
    }

    /// Returns whether the machines count as different platforms.
    pub(crate) async fn has_distinct_platforms(&self) -> Result<bool, BenchError> {
        let nodes = self.client().nodes().await?.items;
        let mut platforms = nodes.iter().map(|node| &node.platform);
        let first = platforms.next();
        Ok(platforms.any(|other| Some(other) != first))
    }

    pub(crate) fn client(&self) -> &Client {
        &self.fleet.members[0].client
    }

    /// Runs `count` instances of a program concurrently on the first machine.
    async fn run(&self, program: &Program, count: usize) -> Result<(), BenchError> {
        let mut news = EventStream::of(self.client(), &[EventKind::JobFinished]).await?;
        let job = self.submit(program.name, &program.command, count).await?;
        news.finished(&job).await?;
        ensure_succeeded(self.client(), &job).await.map(drop)
    }

    async fn submit(
        &self,
        class: &str,
        command: &[String],
        count: usize,
    ) -> Result<String, BenchError> {
        let request = JobRequest {
            class: Some(class.to_owned()),
            count: u32::try_from(count).unwrap_or(1),
            constraints: vec![format!("name={}", self.fleet.members[0].name)],
            ..JobRequest::new(command)
        };
        Ok(self.client().submit(&request).await?.job)
    }

    /// Submits one task of a class, which may run on either machine.
    pub(crate) async fn submit_anywhere(
        &self,
        class: &str,
        command: &[String],
        max_slowdown: Option<f64>,
    ) -> Result<String, BenchError> {
        let request = JobRequest {
            class: Some(class.to_owned()),
            max_slowdown,
            ..JobRequest::new(command)
        };
        Ok(self.client().submit(&request).await?.job)
    }

    /// Waits until the job's only task satisfies the predicate, and returns the task.
    pub(crate) async fn task(
        &self,
        job: &str,
        predicate: impl Fn(&TaskView) -> bool,
    ) -> Result<TaskView, BenchError> {
        let began = Instant::now();
        loop {
            let mut tasks = self.client().job(job).await?.tasks;
            if let Some(task) = tasks.pop().filter(&predicate) {
                return Ok(task);
            }
            if began.elapsed() > WAIT_TIMEOUT {
                let problem =
                    format!("timed out waiting for task {job}.0 to reach the expected state");
                return Err(BenchError::Wrong(problem));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Stops a job and waits for its task to exit.
    pub(crate) async fn end(&self, job: &str) -> Result<(), BenchError> {
        self.client().stop_job(job).await?;
        self.task(job, |task| task.ended_at_ms.is_some())
            .await
            .map(drop)
    }

    /// Runs a program in pairs, `runs` instances in total. At least every tenth pair is preceded by a direct timing.
    async fn pairs(
        &self,
        program: &Program,
        runs: usize,
        watch: &mut Timings,
    ) -> Result<(), BenchError> {
        for pair in 0..runs / 2 {
            if pair < RUNS[1] / 2 || pair % 10 == 0 {
                watch.time_twins(program)?;
            }
            self.run(program, 2).await?;
        }
        Ok(())
    }

    /// Ten runs: alone, in pairs, and beside busy loops.
    async fn learn(&self, program: &Program, watch: &mut Timings) -> Result<(), BenchError> {
        for _ in 0..RUNS[0] {
            watch.time_alone(program)?;
            self.run(program, 1).await?;
        }
        self.pairs(program, RUNS[1], watch).await?;
        watch.time_twins(program)?;
        let loops = ["sh", "-c", LOOPS].map(str::to_owned);
        for _ in 0..RUNS[2] {
            watch.time_beside(program, &loops)?;
        }
        let heavy = self.submit(HEAVY, &loops, 1).await?;
        self.task(&heavy, |task| task.state == TaskState::Running)
            .await?;
        for _ in 0..RUNS[2] {
            self.run(program, 1).await?;
        }
        self.end(&heavy).await
    }

    /// Reports the error of the current estimates against the direct timings.
    async fn judge(
        &self,
        report: &mut Report,
        program: &Program,
        watch: &Timings,
        when: &str,
    ) -> Result<(), BenchError> {
        let name = program.name;
        let classes = self.client().classes().await?.items;
        let class = classes.iter().find(|class| class.name == name);
        let cells = class.iter().flat_map(|class| &class.cells);
        let mut alone = cells.filter(|cell| cell.column.starts_with("platform:"));
        let alone = alone.next().map_or(f64::NAN, |cell| cell.value);
        let pairs = self.client().interference().await?.items;
        let beside = |other: &str| {
            let mut pairs = pairs.iter();
            let pair = pairs.find(|pair| pair.class == name && pair.beside == other);
            pair.map_or(f64::NAN, |pair| pair.slowdown)
        };
        let (twin, loops) = (median(&watch.beside_twin), median(&watch.beside_loops));
        let seconds = watch.alone.iter().map(|seconds| format!("{seconds:.2}"));
        eprintln!(
            "    measured alone: {} s",
            seconds.collect::<Vec<_>>().join(", ")
        );
        let rows = [
            (
                "alone",
                "s",
                median(&watch.alone),
                alone,
                MAX_ERROR_PERCENT.0,
            ),
            (
                "with a second instance",
                "x",
                twin,
                beside(name),
                MAX_ERROR_PERCENT.1,
            ),
            (
                "with busy loops",
                "x",
                loops,
                beside(HEAVY),
                MAX_ERROR_PERCENT.1,
            ),
        ];
        for (what, unit, truth, estimated, most) in rows {
            let what =
                format!("{name} {what} {when}: {truth:.2}{unit}, estimated {estimated:.2}{unit}");
            let off = 100.0 * (estimated / truth - 1.0).abs();
            report.add(Measure::one(PART, what, 2, "% error", off).aim(Aim::Below(most)));
        }
        Ok(())
    }
}
