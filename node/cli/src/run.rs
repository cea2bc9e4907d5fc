//! `starling run`: submit a job from the command line.

pub(crate) mod batch;
mod stdin;

use std::io::IsTerminal;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::{ArgGroup, Args};
use starling_api::{
    Client, FileRequest, JobPriority, JobRequest, On, OverlapPolicy, PartitionPolicy, PullPolicy,
    Quantity, ReconcilePolicy, RestartPolicy, RunsOn, TargetRequest, TaskCount, VmRequest,
};
use starling_deploy::items::{self, Separator};
use starling_jobfile::compose;
use starling_spec::CopyPolicy;

use crate::apply::deployer;
use crate::connect::Connect;
use crate::error::CliError;
use crate::{files, output, units, values, wait};

/// Submit a job
///
/// Runs a process, a container (--image) or a virtual machine (--vm) on the cluster, and prints the job ID. To submit
/// jobs from a file, use `starling apply`.
#[derive(Args, Debug)]
#[command(group(ArgGroup::new("machine").args(["vm", "kernel"]).multiple(true)))]
#[command(group(ArgGroup::new("inside").args(["image", "vm", "kernel"]).multiple(true)))]
pub struct RunArgs {
    /// Job name
    #[arg(long)]
    name: Option<String>,
    /// Project whose share and quota the job counts towards [default: none]
    #[arg(short, long, value_name = "NAME")]
    project: Option<String>,
    /// Workload class under which the job's performance is learned [default: derived from the program and the name]
    #[arg(long)]
    class: Option<String>,
    /// Number of tasks, or a range (2..8) in which --target chooses
    #[arg(long, value_name = "N", default_value = "1", allow_negative_numbers = true, value_parser = values::count)]
    count: TaskCount,
    /// CPU limit and default reservation per task, in cores (2, 0.5) or millicores (500m); with `auto` or a range
    /// (0.1..4), the cluster chooses [default: auto with --target; otherwise 100m reserved, no limit]
    #[arg(long, value_name = "CPU", allow_negative_numbers = true, value_parser = values::cpu_or_range)]
    cpu: Option<Quantity>,
    /// Memory limit and default reservation per task (64MiB, 1G); the guest memory of a virtual machine; with `auto` or
    /// a range (64MiB..2GiB), the cluster chooses [default: no limit; 256MiB for a virtual machine]
    #[arg(long, value_name = "SIZE", allow_negative_numbers = true, value_parser = values::memory_or_range)]
    memory: Option<Quantity>,
    /// Disk space to reserve per task (10GiB) [default: none]
    #[arg(long, value_name = "SIZE", allow_negative_numbers = true, value_parser = values::disk)]
    disk: Option<Quantity>,
    /// Free address of the LAN, which a node with a ready task of this service holds; may be repeated
    #[arg(long, value_name = "IP")]
    address: Vec<std::net::IpAddr>,
    /// Constraint on node labels: KEY=VALUE, KEY!=VALUE or `KEY in (A, B)`; may be repeated
    #[arg(long = "constraint", value_name = "EXPR", value_parser = values::constraint)]
    constraints: Vec<String>,
    /// Run on the node with this name; with each-node, a service or a scheduled job runs on every node [default:
    /// any-node]
    #[arg(long, value_name = "NODE")]
    on: Option<On>,
    /// Set an environment variable; KEY alone passes on the value from this shell; may be repeated
    #[arg(short, long, value_name = "KEY=VALUE", value_parser = values::env)]
    env: Vec<(String, String)>,
    /// Working directory [default: a new directory per task, or the image's]
    #[arg(long, value_name = "DIR")]
    dir: Option<String>,
    /// User to run as [default: the image's user for containers; otherwise the node's task user (normally
    /// starling-task) if the daemon runs as root, or else the daemon's user]
    #[arg(long)]
    user: Option<String>,
    /// When to restart a task that exits [default: never]
    #[arg(long, value_enum, value_name = "WHEN")]
    restart: Option<RestartPolicy>,
    /// Maximum number of times a task runs [default: 5 with --restart on-failure, no limit with always]
    #[arg(long, value_name = "N", requires = "restart", value_parser = clap::value_parser!(u32).range(1..=10_000))]
    attempts: Option<u32>,
    /// Grace period between SIGTERM and SIGKILL, or for a virtual machine to shut down [default: 5s; 30s for a virtual
    /// machine]
    #[arg(long, value_name = "TIME", allow_negative_numbers = true, value_parser = values::grace)]
    grace: Option<Quantity>,
    /// Maximum run time (90s, 10m, 2h); a task that times out is stopped and counts as failed [default: no limit]
    #[arg(long, value_name = "TIME", allow_negative_numbers = true, value_parser = values::timeout)]
    timeout: Option<Quantity>,
    /// Behaviour during a network partition: keep runs a task at least once; stop runs it at most once, on the side
    /// with a majority of the job's owners; wait lets a single task finish on its node [default: wait with --schedule,
    /// otherwise keep]
    #[arg(long, value_enum, value_name = "POLICY")]
    partition: Option<PartitionPolicy>,
    /// Which instance of a duplicated task to keep when a partition heals [default: longest-running]
    #[arg(long, value_enum, value_name = "POLICY")]
    reconcile: Option<ReconcilePolicy>,
    /// How long a node may be unreachable before its tasks are rescheduled (90s, 10m, 2h) [default: until it is marked
    /// dead]
    #[arg(long, value_name = "TIME", allow_negative_numbers = true, value_parser = values::replace_after)]
    replace_after: Option<Quantity>,
    /// Slowdown limit relative to running alone, for example 1.2; tasks that would exceed it are placed or moved
    /// elsewhere [default: no limit]
    #[arg(long, value_name = "FACTOR", allow_negative_numbers = true, value_parser = values::times)]
    max_slowdown: Option<f64>,
    /// Give each task a fencing token, in the file named by STARLING_TOKEN_FILE, so that a shared store can reject
    /// writes from other instances of the task
    #[arg(long)]
    fence: bool,
    /// Upload a file or directory to each task's directory as DEST [default: the same name]; may be repeated. In
    /// containers the task directory is /starling, and DEST may be absolute
    #[arg(long = "file", value_name = "PATH[:DEST]")]
    files: Vec<String>,
    /// Give each task a secret: NAME is a file in $STARLING_SECRETS, and NAME,env=VARIABLE a variable; may be repeated
    #[arg(long = "secret", value_name = "NAME[,OPTIONS]")]
    secrets: Vec<String>,
    /// Wait for the job, then download the files that match this pattern (out/*.{csv,png}, **) to a directory named after
    /// each task; may be repeated
    #[arg(long = "collect", value_name = "GLOB")]
    collect: Vec<String>,
    /// Start after another job has started (JOB), is ready (JOB:healthy) or has succeeded (JOB:succeeded); may be
    /// repeated
    #[arg(long, value_name = "JOB[:CONDITION]")]
    after: Vec<String>,
    /// Route ingress requests to a port of the tasks: HOST=PORT or HOST/PATH=PORT; needs a node started with `up
    /// --ingress`; may be repeated
    #[arg(long = "publish", value_name = "NAME", value_parser = values::published)]
    publish: Vec<String>,
    /// Mount a named volume or a node directory in a container: SOURCE:TARGET[:ro]. For a process, give only the
    /// volume name; `STARLING_VOLUME_<NAME>` holds its path. Tasks run on the volume's home node; may be repeated
    #[arg(long = "volume", value_name = "VOLUME", conflicts_with = "machine", value_parser = values::volume_or_name)]
    volumes: Vec<String>,
    /// Forward a node port to a container or virtual machine: [ADDRESS:]NODE_PORT:TASK_PORT[/udp]; may be repeated
    #[arg(long = "port", value_name = "PORTS", requires = "inside", value_parser = values::port)]
    ports: Vec<String>,
    /// TCP port on which a process accepts connections; with `auto`, the node chooses one and passes it in
    /// STARLING_PORT; may be repeated
    #[arg(long, value_name = "PORT", conflicts_with = "inside", value_parser = values::exposed)]
    expose: Vec<u16>,
    #[command(flatten)]
    submitting: Submitting,
    /// Read standard input to its end, and give it to each task. A container needs --entrypoint, and `sh` in its image
    #[arg(long, conflicts_with_all = ["machine", "dir"])]
    stdin: bool,
    /// Wait for the job, and print the output of each task in the order of the items
    #[arg(long, conflicts_with_all = ["json", "schedule"])]
    print: bool,
    /// Program and arguments, run without a shell. Optional with --image; not allowed with --vm or --kernel
    #[arg(
        required_unless_present_any = ["image", "vm", "kernel"],
        trailing_var_arg = true,
        value_name = "CMD"
    )]
    command: Vec<String>,
    // These come last: the help heading of a flattened struct also applies to the fields after it.
    #[command(flatten)]
    batch: batch::BatchArgs,
    #[command(flatten)]
    targets: TargetArgs,
    #[command(flatten)]
    sharing: SharingArgs,
    #[command(flatten)]
    container: ContainerArgs,
    #[command(flatten)]
    vm: VmArgs,
    #[command(flatten)]
    schedule: ScheduleArgs,
    #[command(flatten)]
    connect: Connect,
}

/// Flags by which the cluster chooses the size and count of tasks.
#[derive(Args, Debug)]
#[command(next_help_heading = "Performance targets")]
struct TargetArgs {
    /// Performance to reach: p95=200ms (latency), rate=500 (progress per second), finish=2h or backlog=10 (queued
    /// items per task). Further keys follow after commas, with `command` last: backlog=10,service=redis,command=SCRIPT
    #[arg(long, value_name = "KIND=VALUE", value_parser = values::target)]
    target: Option<TargetRequest>,
    /// Source of a task's progress: a file that it reads from start to end (file=in.tar), or the amounts that it writes
    /// to STARLING_PROGRESS, with a known sum (total=1200) or without (pipe)
    #[arg(long, value_name = "SOURCE", value_parser = values::progress)]
    progress: Option<values::Progress>,
    /// Stop a service's tasks after this idle time (15m); the next connection starts them again [default: never]
    #[arg(long, value_name = "TIME", allow_negative_numbers = true, value_parser = values::sleep_after)]
    sleep_after: Option<Quantity>,
}

/// Flags by which a job shares the cluster with others.
#[derive(Args, Debug)]
#[command(next_help_heading = "Sharing the cluster")]
struct SharingArgs {
    /// Tasks preempt tasks of a lower priority [default: service with --restart always, otherwise batch]
    #[arg(long, value_enum)]
    priority: Option<JobPriority>,
    /// CPU and memory to reserve per task, at most the limits: cpu=0.2,memory=256MiB [default: --cpu and --memory]
    #[arg(long, value_name = "NAME=AMOUNT", value_delimiter = ',', value_parser = values::reservation)]
    request: Vec<(String, Quantity)>,
    /// Named resource per task, in whole items (gpu=2) or as a fraction of one (gpu=0.5); may be repeated
    #[arg(long = "resource", value_name = "NAME=ITEMS", value_delimiter = ',', value_parser = values::named_resource)]
    resources: Vec<(String, Quantity)>,
    /// Start all tasks together, or none
    #[arg(long)]
    gang: bool,
    /// Spread the tasks evenly over the values of this node label [default: zone for services]
    #[arg(long, value_name = "LABEL")]
    spread: Option<String>,
    /// Start tasks only on nodes that run a task of this job; may be repeated
    #[arg(long, value_name = "JOB")]
    near: Vec<String>,
    /// Never share a node with a task of this job; the job's own name allows one task per node; may be repeated
    #[arg(long, value_name = "JOB")]
    apart: Vec<String>,
    /// Maximum number of replicas that drains may take down at a time [default: 1]
    #[arg(long, value_name = "N")]
    max_unavailable: Option<u32>,
}

/// Flags for scheduled jobs.
#[derive(Args, Debug)]
#[command(next_help_heading = "Scheduled jobs")]
struct ScheduleArgs {
    /// Run on a cron schedule: minute, hour, day of month, month, day of week (`30 3 * * *`). Each run is a separate
    /// job
    #[arg(long, value_name = "CRON", conflicts_with = "wait")]
    schedule: Option<String>,
    /// Time zone of the schedule, for example Europe/Berlin [default: this machine's]
    #[arg(long, value_name = "ZONE", requires = "schedule")]
    time_zone: Option<String>,
    /// Action to take when a run is due while the previous run is still active [default: skip]
    #[arg(long, value_enum, value_name = "POLICY", requires = "schedule")]
    overlap: Option<OverlapPolicy>,
    /// Maximum delay with which a missed run still starts [default: 1h]
    #[arg(long, value_name = "TIME", requires = "schedule", value_parser = values::late)]
    late: Option<Quantity>,
    /// Same as --on each-node
    #[arg(long, conflicts_with = "on")]
    each_node: bool,
}

/// Flags for containers.
#[derive(Args, Debug)]
#[command(next_help_heading = "Containers")]
struct ContainerArgs {
    /// Run each task in a container of this image: NAME:TAG or NAME@sha256:DIGEST
    #[arg(long, value_parser = values::image)]
    image: Option<String>,
    /// When to pull the image from its registry [default: missing]
    #[arg(long, value_enum, requires = "image")]
    pull: Option<PullPolicy>,
    /// Override the image's entrypoint; CMD gives its arguments
    #[arg(long, value_name = "PROGRAM", requires = "image")]
    entrypoint: Option<String>,
    /// Mount the root file system read-only
    #[arg(long, requires = "image")]
    read_only: bool,
    /// Add a Linux capability, for example NET_ADMIN; may be repeated
    #[arg(long = "cap-add", value_name = "CAP", requires = "image")]
    cap_add: Vec<String>,
    /// Drop a Linux capability, or ALL; may be repeated
    #[arg(long = "cap-drop", value_name = "CAP", requires = "image")]
    cap_drop: Vec<String>,
    /// Maximum number of processes and threads per task [default: no limit]
    #[arg(long, value_name = "N", requires = "image", value_parser = clap::value_parser!(u32).range(1..))]
    pids: Option<u32>,
}

/// Flags for virtual machines.
#[derive(Args, Debug)]
#[command(next_help_heading = "Virtual machines")]
struct VmArgs {
    /// Run each task in a virtual machine with this disk image (qcow2 or raw, a path on the node); writes are discarded
    /// with the task
    #[arg(long, value_name = "DISK", conflicts_with_all = ["image", "command"])]
    vm: Option<String>,
    /// Boot this kernel (a path on the node), with or without a disk
    #[arg(long, value_name = "FILE", conflicts_with_all = ["image", "command"])]
    kernel: Option<String>,
    /// Initial RAM disk (a path on the node)
    #[arg(
        long,
        value_name = "FILE",
        requires = "kernel",
        conflicts_with = "command"
    )]
    initrd: Option<String>,
    /// Kernel command line
    #[arg(
        long,
        value_name = "TEXT",
        requires = "kernel",
        conflicts_with = "command",
        allow_hyphen_values = true
    )]
    append: Option<String>,
    /// Local file with user data for cloud-init
    #[arg(long, value_name = "FILE", requires = "machine", value_parser = values::user_data)]
    user_data: Option<String>,
    /// Number of virtual CPUs [default: --cpu rounded up, at least 1]
    #[arg(long, value_name = "N", requires = "machine", value_parser = clap::value_parser!(u32).range(1..=255))]
    vcpus: Option<u32>,
}

impl VmArgs {
    fn into_request(self) -> Option<VmRequest> {
        let request = VmRequest {
            disk: self.vm,
            kernel: self.kernel,
            initrd: self.initrd,
            append: self.append,
            user_data: self.user_data,
            vcpus: self.vcpus,
        };
        (request != VmRequest::default()).then_some(request)
    }
}

/// Flags shared by the commands that submit a job.
#[derive(Args, Clone, Debug, Default)]
pub(crate) struct Submitting {
    /// Wait for the job to finish and exit with its exit code. Shows the output of a single task, or else progress.
    /// Ctrl-C stops the job
    #[arg(long)]
    pub(crate) wait: bool,
    /// Print the result as JSON; with --wait, print the finished job
    #[arg(long)]
    pub(crate) json: bool,
    /// Directory to download collected files into
    #[arg(long, value_name = "DIR", default_value = ".")]
    pub(crate) into: PathBuf,
    #[command(flatten)]
    pub(crate) layout: crate::collect::Layout,
    /// Whether to print the output of several tasks, instead of their progress.
    #[arg(skip)]
    pub(crate) print: bool,
}

pub(crate) async fn run(args: RunArgs) -> Result<ExitCode, CliError> {
    let mut submitting = args.submitting.clone();
    submitting.wait |= args.print || !args.collect.is_empty();
    submitting.print = args.print;
    let (has_stdin, is_null) = (args.stdin, args.batch.null);
    let client = args.connect.client()?;
    let mut job = args.into_request();
    let is_mounted = |volume: &&String| {
        // The flag's parser has already reported other errors.
        CopyPolicy::split(volume).is_ok_and(|(rest, _)| rest.contains(':'))
    };
    if let Some(volume) = job.volumes.iter().find(is_mounted)
        && job.image.is_none()
    {
        let text = format!(
            "--volume `{volume}`: only containers can mount a volume at a path; add --image, or give only the volume name"
        );
        return Err(CliError::Usage(text));
    }
    batch::check(&job)?;
    let mut contents = Vec::from_iter(stdin::attach(&mut job, has_stdin, submitting.wait)?);
    if is_null {
        contents.extend(items::prepare(&mut job, Some(Path::new("")), Separator::Null).await?);
    }
    files::send_all(&client, contents).await?;
    if let Some(text) = compose::gathered(&job) {
        output::note(&format!("warning: {}", output::plain(&text)));
    }
    crate::volume_status::warn_of_two_nodes(&client, [&job]).await;
    files::send(&client, &mut job, Path::new("")).await?;
    submit(&client, &job, &submitting).await
}

impl RunArgs {
    fn into_request(self) -> JobRequest {
        let progress = self.targets.progress.unwrap_or_default();
        let mut request = JobRequest {
            name: self.name,
            project: self.project,
            class: self.class,
            priority: self.sharing.priority,
            resources: self.sharing.resources.into_iter().collect(),
            gang: self.sharing.gang.then_some(true),
            spread: self.sharing.spread,
            near: self.sharing.near,
            apart: self.sharing.apart,
            max_unavailable: self.sharing.max_unavailable,
            count: self.count.min,
            max_count: self.count.max,
            target: self.targets.target,
            sleep_after: self.targets.sleep_after,
            expose: self.expose,
            image: self.container.image,
            pull: self.container.pull,
            entrypoint: self.container.entrypoint.map(|program| vec![program]),
            read_only: self.container.read_only.then_some(true),
            pids: self.container.pids,
            cap_add: self.container.cap_add,
            cap_drop: self.container.cap_drop,
            volumes: self.volumes,
            ports: self.ports,
            publish: self.publish,
            vm: self.vm.into_request(),
            env: self.env.into_iter().collect(),
            dir: self.dir,
            user: self.user,
            cpu: self.cpu,
            memory: self.memory,
            disk: self.disk,
            constraints: self.constraints,
            restart: self.restart,
            attempts: self.attempts,
            grace: self.grace,
            timeout: self.timeout,
            partition: self.partition,
            reconcile: self.reconcile,
            replace_after: self.replace_after,
            max_slowdown: self.max_slowdown,
            progress_pipe: progress.pipe,
            progress_total: progress.total,
            progress_file: progress.file,
            fence: self.fence.then_some(true),
            secrets: self.secrets,
            files: self.files.into_iter().map(FileRequest::Short).collect(),
            collect: self.collect,
            schedule: self.schedule.schedule,
            time_zone: self.schedule.time_zone,
            overlap: self.schedule.overlap,
            late: self.schedule.late,
            on: self.schedule.each_node.then_some(RunsOn::EachNode),
            after: self.after,
            ..JobRequest::new(self.command)
        };
        self.batch.apply(&mut request);
        for address in &self.address {
            request.add_address(&address.to_string());
        }
        match self.on {
            Some(On::Nodes(nodes)) => request.on = Some(nodes),
            Some(On::Node(name)) => request.add_constraints([format!("name={name}")]),
            None => {}
        }
        for (resource, amount) in self.sharing.request {
            let reservation = request.request.get_or_insert_default();
            match resource.as_str() {
                "cpu" => reservation.cpu = Some(amount),
                _ => reservation.memory = Some(amount),
            }
        }
        starling_request::fill_in_time_zone(&mut request);
        request
    }
}

/// Submits a job, and waits for it if asked.
pub(crate) async fn submit(
    client: &Client,
    job: &JobRequest,
    flags: &Submitting,
) -> Result<ExitCode, CliError> {
    if flags.wait && job.schedule.is_some() {
        let text =
            "cannot wait for a scheduled job because it never finishes; omit --wait or --schedule";
        return Err(CliError::Usage(text.to_owned()));
    }
    if flags.wait {
        return wait::submit(client, job, flags).await;
    }
    let submitted = client.submit(job).await?;
    deployer(client).submitted(&submitted);
    if flags.json {
        output::json(&submitted)?;
    } else {
        // Standard output has only the ID, for use in scripts. The hint goes to standard error.
        output::line(&submitted.job)?;
        if std::io::stderr().is_terminal() {
            let tasks = output::count(submitted.tasks.into(), "task");
            output::note(&format!(
                "{tasks} submitted; watch with `starling ps {}`",
                submitted.job
            ));
        }
        if job.schedule.is_some() {
            let summary = client.job_summary(&submitted.job).await?;
            let times = summary.schedule.map(|schedule| schedule.next_at_ms);
            let times = times.unwrap_or_default().into_iter().map(units::zoned);
            output::note(&format!(
                "next runs: {}",
                times.collect::<Vec<_>>().join(", ")
            ));
        }
    }
    Ok(ExitCode::SUCCESS)
}
