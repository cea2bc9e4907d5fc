//! `starling inspect`: details of a job, a task or a node.

mod checks;

use std::process::ExitCode;

use clap::Args;
use serde::Serialize;
use starling_api::{
    ApiError, Client, ClientError, JobDetail, JobRequest, JobSummary, NodeRef, OriginView,
    PartitionPolicy, PerformanceView, PredictedView, ProgressView, PullPolicy, ReconcilePolicy,
    RestartPolicy, RouteRequest, RunsOn, StepRequest, TaskUsageView, TaskView, choose_node,
    clipped, codes,
};
use starling_jobfile::export;

use crate::connect::Connect;
use crate::error::CliError;
use crate::node_page::node_page;
use crate::output::{self, Page, Style};
use crate::ps::{ran, state, task_tone, tasks_table};
use crate::{performance, resolve, units, why};

/// Maximum number of tasks to list for a job.
const MAX_LISTED: usize = 20;

/// Show the details of a job, a task or a node
#[derive(Args, Debug)]
pub struct InspectArgs {
    /// Job (name or ID), task (JOB.INDEX) or node (name or ID prefix)
    id: String,
    /// Show the values of environment variables, which may be secrets
    #[arg(long)]
    show_env: bool,
    /// Print JSON, including the values of environment variables
    #[arg(long)]
    json: bool,
    /// Print the job as a job file for `apply`, including the values of environment variables
    #[arg(long, conflicts_with = "json")]
    toml: bool,
    #[command(flatten)]
    connect: Connect,
}

pub(crate) async fn inspect(args: InspectArgs) -> Result<ExitCode, CliError> {
    let client = args.connect.client()?;
    if args.toml {
        let (job, _) = resolve::job(&client, &args.id).await?;
        let text = export::job_file(client.job_without_tasks(&job).await?.spec);
        output::line(&text.map_err(|error| CliError::Other(error.to_string()))?)?;
        return Ok(ExitCode::SUCCESS);
    }
    match work(&client, &args).await {
        Err(CliError::Client(ClientError::Refused(refusal)))
            if refusal.code == codes::NOT_FOUND || refusal.field.as_deref() == Some("id") =>
        {
            node(&client, &args, refusal).await
        }
        outcome => outcome,
    }
}

/// Looks up the argument as a node. If there is none, returns the error from the job lookup.
async fn node(
    client: &Client,
    args: &InspectArgs,
    refusal: ApiError,
) -> Result<ExitCode, CliError> {
    let nodes = client.nodes().await?.items;
    let found = match choose_node(&args.id, &nodes) {
        Err(error) if error.code == codes::NOT_FOUND => {
            let missing = ClientError::Refused(refusal.clone()).into();
            resolve::project(client, &args.id, missing).await?;
            let name = clipped(&args.id);
            Err(refusal.with_remedy(format!("`starling status {name}` shows that project")))
        }
        found => found,
    };
    let found = found.map_err(ClientError::Refused)?;
    let Some(node) = nodes.iter().find(|node| node.id == found.id) else {
        return Ok(ExitCode::FAILURE);
    };
    if args.json {
        output::json(node)?;
    } else {
        output::line(&node_page(node, Style::of_stdout()))?;
    }
    Ok(ExitCode::SUCCESS)
}

/// The JSON of a job or a task with its measurements.
#[derive(Serialize)]
struct Measured<'a, T, M> {
    #[serde(flatten)]
    subject: &'a T,
    #[serde(skip_serializing_if = "Option::is_none")]
    performance: Option<M>,
}

/// A job's measurements. The job is shown without them if they are unavailable.
async fn measurements(client: &Client, job: &JobSummary) -> Option<PerformanceView> {
    if job.running == 0 && job.target.is_none() {
        return None;
    }
    client.job_performance(&job.id).await.ok()
}

/// Shows a job or a task.
async fn work(client: &Client, args: &InspectArgs) -> Result<ExitCode, CliError> {
    let now = units::now_ms();
    let style = Style::of_stdout();
    let (job, index) = resolve::job(client, &args.id).await?;
    let Some(index) = index else {
        let mut job = client.job(&job).await?;
        if let Some(schedule) = &mut job.summary.schedule {
            schedule.last_run = crate::runs::last_run(client, &job.summary.id).await?;
        }
        let performance = measurements(client, &job.summary).await;
        if args.json {
            let subject = &job;
            output::json(&Measured {
                subject,
                performance,
            })?;
        } else {
            hide_env(&mut job.spec, args.show_env);
            output::line(&job_page(&job, performance.as_ref(), now, style))?;
        }
        return Ok(ExitCode::SUCCESS);
    };
    let mut job = client.job_with_task(&job, index).await?;
    if !args.json {
        hide_env(&mut job.spec, args.show_env);
    }
    let task = resolve::task(&job, index)?;
    let usage = measurements(client, &job.summary).await.unwrap_or_default();
    let performance = usage.tasks.iter().find(|usage| usage.index == index);
    if args.json {
        let subject = task;
        output::json(&Measured {
            subject,
            performance,
        })?;
    } else {
        // The prediction is optional, because the owner may be unreachable.
        let why = client.why(&task.id).await.ok();
        let predicted = why.as_ref().and_then(why::predicted);
        output::line(&task_page(&job, task, predicted, performance, now, style))?;
    }
    Ok(ExitCode::SUCCESS)
}

/// Hides the values of environment variables, and labels with password hashes, unless `shows` is set.
fn hide_env(spec: &mut JobRequest, shows: bool) {
    if !shows {
        let labels = spec.labels.iter_mut();
        let hashes = labels.filter(|(key, _)| key.to_ascii_lowercase().ends_with("auth.users"));
        let values = spec.env.values_mut().chain(hashes.map(|(_, value)| value));
        values.for_each(|value| "(hidden: --show-env)".clone_into(value));
    }
}

pub(crate) fn job_page(
    job: &JobDetail,
    measured: Option<&PerformanceView>,
    now_ms: u64,
    style: Style,
) -> String {
    let summary = &job.summary;
    let health = summary.health();
    let mut page = Page::new(style);
    page.fact("job", &summary.id)
        .fact("name", &summary.name)
        .fact("project", &summary.project)
        .fact("state", &health.label)
        .fact("reason", health.reason.as_deref().unwrap_or_default())
        .fact("tasks", &numbers(job));
    if let Some(measured) = measured {
        performance::facts(&mut page, &job.spec, measured, now_ms);
    }
    page.fact("retries", &summary.retries.to_string())
        .fact("submitted", &when(summary.submitted_at_ms, now_ms))
        .fact("last run", &last_run(summary).unwrap_or_default())
        .fact("next runs", &next_runs(summary))
        .fact("image id", &image_ids(job))
        .fact("owners", &owners(job))
        .fact("stored", &copies(job));
    request(&mut page, &job.spec);
    let listed = job.tasks.len().min(MAX_LISTED);
    if listed > 0 {
        page.block(&tasks_table(&job.tasks[..listed], now_ms, style));
    }
    if job.tasks.len() > listed {
        let rest = job.tasks.len() - listed;
        page.block(&format!("and {rest} more: `starling ps {}`", summary.id));
    }
    if let Some(measured) = measured {
        performance::usage_table(&mut page, measured, style);
    }
    page.finish()
}

fn last_run(job: &JobSummary) -> Option<String> {
    let last = job.schedule.as_ref()?.last_run.as_ref()?;
    let (at, result) = (units::zoned(last.at_ms), crate::runs::result(last));
    Some(format!("{at}, {result} ({})", last.jobs.join(", ")))
}

fn image_ids(job: &JobDetail) -> String {
    let ids = job.image_ids.iter();
    let ids = ids.map(|image| match &*image.step {
        "" => format!("{} ({})", image.id, image.arch),
        step => format!("{} ({}, step {step})", image.id, image.arch),
    });
    ids.collect::<Vec<_>>().join(", ")
}

/// Formats the next run times of a scheduled job.
fn next_runs(job: &JobSummary) -> String {
    let times = job
        .schedule
        .iter()
        .flat_map(|schedule| &schedule.next_at_ms);
    let times: Vec<_> = times.map(|at| units::zoned(*at)).collect();
    times.join(", ")
}

pub(crate) fn task_page(
    job: &JobDetail,
    task: &TaskView,
    predicted: Option<&PredictedView>,
    usage: Option<&TaskUsageView>,
    now_ms: u64,
    style: Style,
) -> String {
    let text = |number: Option<i32>| number.map(|n| n.to_string()).unwrap_or_default();
    let time = |at: Option<u64>| at.map(|at| when(at, now_ms)).unwrap_or_default();
    let node = task.node.as_ref().map(named).unwrap_or_default();
    let mut page = Page::new(style);
    page.fact("task", &task.id)
        .fact("job", &format!("{} {}", job.summary.id, job.summary.name))
        .fact("state", &state(task))
        .fact("waits for", task.waits_for.as_deref().unwrap_or_default())
        .fact("reason", task.reason.as_deref().unwrap_or_default())
        .fact("exit code", &text(task.exit_code))
        .fact("node", &node)
        .fact("address", task.address.as_deref().unwrap_or_default())
        .fact("attempts", &task.attempts.to_string())
        .fact("moves", &task.moves.to_string())
        .fact("epoch", &task.epoch.to_string())
        .fact("started", &time(task.started_at_ms))
        .fact("finished", &time(task.ended_at_ms))
        .fact("ran", &ran(task, now_ms).unwrap_or_default())
        .fact("predicted", &predicted.map(prediction).unwrap_or_default())
        .fact(
            "progress",
            &task.progress.as_ref().map(progress).unwrap_or_default(),
        )
        .fact(
            "slowdown",
            &task.promise.as_ref().map(why::promise).unwrap_or_default(),
        );
    if let Some(usage) = usage {
        performance::usage_facts(
            &mut page,
            &job.spec,
            std::slice::from_ref(usage),
            usage.suggested,
        );
        page.fact("node ports", &usage.ports.join(", "));
    }
    request(&mut page, &job.spec);
    let shown = style.paint(task_tone(task.state), &task.state.to_string());
    page.block(&format!(
        "{shown}: see its output with `starling logs {0}`\nand its placement with `starling why {0}`",
        task.id
    ));
    page.finish()
}

/// Formats a prediction, with a note if it uses the built-in prior.
fn prediction(predicted: &PredictedView) -> String {
    let mut text = why::expectation(predicted);
    if [Some(predicted.speed_from), predicted.slowdown_from].contains(&Some(OriginView::Prior)) {
        text += "; prior: a built-in estimate, used until this cluster has measurements";
    }
    text
}

/// Formats a task's reported progress.
pub(crate) fn progress(view: &ProgressView) -> String {
    let mut text = format!("{} units done", view.done);
    if let Some(rate) = view.per_second {
        text = format!("{rate} per second, {text}");
    }
    match view.ignored {
        0 => text,
        1 => format!("{text}; 1 invalid line ignored"),
        lines => format!("{text}; {lines} invalid lines ignored"),
    }
}

fn request(page: &mut Page, spec: &JobRequest) {
    let mut spec = spec.clone();
    spec.separate_addresses();
    // The cluster has validated the job.
    let _ = spec.read_update_constraints();
    let spec = &spec;
    let amount = |amount: &Option<starling_api::Quantity>| {
        let text = amount.as_ref().map(ToString::to_string).unwrap_or_default();
        // The API returns quantities in base units.
        text.parse().map_or(text, units::bytes)
    };
    let number = |number: Option<u32>| number.map(|n| n.to_string()).unwrap_or_default();
    let env: Vec<_> = spec.env.iter().map(|(k, v)| format!("{k}={v}")).collect();
    let [target, count, cpu, memory, sleep_after, total] =
        performance::settings(spec).map(|(_, value)| Some(value).filter(|it| !it.is_empty()));
    let cpu = cpu.or_else(|| spec.cpu.as_ref().map(ToString::to_string));
    let exposed = spec.expose.iter().map(|port| match port {
        0 => "auto".to_owned(),
        port => port.to_string(),
    });
    let tries = spec
        .attempts
        .map(|tries| format!(", up to {tries} attempts"));
    let tries = tries.unwrap_or_default();
    let restart = spec.restart.map(|policy| match policy {
        RestartPolicy::Never => "never".to_owned(),
        RestartPolicy::OnFailure => format!("on failure{tries}"),
        RestartPolicy::Always => format!("always{tries}"),
    });
    let reservation = spec.request.clone().unwrap_or_default();
    let reserved = [
        (
            "cpu",
            reservation
                .cpu
                .map(|cpu| cpu.to_string())
                .unwrap_or_default(),
        ),
        ("memory", amount(&reservation.memory)),
    ];
    let reserved = reserved.iter().filter(|(_, amount)| !amount.is_empty());
    let reserved: Vec<_> = reserved
        .map(|(name, amount)| format!("{name}={amount}"))
        .collect();
    let resources = spec
        .resources
        .iter()
        .map(|(name, items)| format!("{name}={items}"));
    let priority = spec.priority.map(|priority| priority.to_string());
    let on = (spec.on == Some(RunsOn::EachNode)).then_some("each node");
    let unavailable = spec
        .max_unavailable
        .map(|most| format!("at most {most} during drains"));
    let timeout = spec.timeout.as_ref().map(ToString::to_string);
    let schedule = [&spec.schedule, &spec.time_zone].into_iter().flatten();
    let schedule = schedule.cloned().collect::<Vec<_>>().join(" ");
    let grace = spec.grace.as_ref().map(ToString::to_string);
    let partition = match spec.partition {
        Some(PartitionPolicy::Stop) => {
            "stop: at most once, on the side with a majority of the owners"
        }
        Some(PartitionPolicy::Wait) => "wait: the task is not rescheduled while it may still run",
        Some(PartitionPolicy::Keep) | None => "",
    };
    let reconcile = match spec.reconcile {
        Some(ReconcilePolicy::Original) => "keep the original",
        Some(ReconcilePolicy::Replacement) => "keep the replacement",
        Some(ReconcilePolicy::LongestRunning) | None => "",
    };
    let promise = spec.max_slowdown;
    let promise = promise.map(|most| format!("at most {most}x slowdown"));
    let delay = spec.replace_after.as_ref();
    let delay = delay.and_then(|time| time.long_millis("replace_after").ok());
    let delay = delay.map(|ms| format!("after {} unreachable", units::span(ms)));
    let counter = spec.progress.as_ref();
    let counter = counter.map(|it| match it.port {
        0 => format!("{} on the dynamic port", it.metric),
        port => format!("{} on port {port}", it.metric),
    });
    let yes = |on: Option<bool>| if on == Some(true) { "yes" } else { "" };
    let pull = spec.pull.map(|pull| match pull {
        PullPolicy::Missing => "when missing",
        PullPolicy::Never => "never",
        PullPolicy::Always => "always",
    });
    let health = spec.health.as_ref().map(checks::health);
    let networks = spec
        .networks
        .iter()
        .map(|(network, names)| match &names[..] {
            [] => network.clone(),
            names => format!("{network} as {}", names.join(" and ")),
        });
    let networks = networks.collect::<Vec<_>>().join(", ");
    let labels = spec
        .labels
        .iter()
        .map(|(key, value)| format!("{key}={value}"));
    let sysctls = spec.sysctls.iter();
    let sysctls = sysctls.map(|(key, value)| format!("{key}={value}"));
    let privileges = match spec.no_new_privileges {
        Some(true) => "no new privileges",
        _ => "",
    };
    let vm = spec.vm.clone().unwrap_or_default();
    // It may hold secrets, and has many lines.
    let user_data = vm.user_data.as_ref();
    let user_data = user_data.map_or_else(String::new, |data| format!("{} bytes", data.len()));
    page.fact("disk image", vm.disk.as_deref().unwrap_or_default())
        .fact("kernel", vm.kernel.as_deref().unwrap_or_default())
        .fact("initrd", vm.initrd.as_deref().unwrap_or_default())
        .fact("cmdline", vm.append.as_deref().unwrap_or_default())
        .fact("cloud-init", &user_data)
        .fact("vcpus", &number(vm.vcpus))
        .fact("image", spec.image.as_deref().unwrap_or_default())
        .fact("pull", pull.unwrap_or_default())
        .fact(
            "entrypoint",
            &command(spec.entrypoint.as_deref().unwrap_or_default()),
        )
        .fact("command", &command(&spec.command))
        .fact("init steps", &steps(&spec.init_steps))
        .fact("sidecars", &steps(&spec.sidecars))
        .fact("secrets", &spec.secrets.join(" "))
        .fact("class", spec.class.as_deref().unwrap_or_default())
        .fact("directory", spec.dir.as_deref().unwrap_or_default())
        .fact("user", spec.user.as_deref().unwrap_or_default())
        .fact("environment", &env.join(" "))
        .fact("read-only", yes(spec.read_only))
        .fact("volumes", &spec.volumes.join(", "))
        .fact("ports", &spec.ports.join(", "))
        .fact("expose", &exposed.collect::<Vec<_>>().join(", "))
        .fact("publish", &spec.publish.join(", "))
        .fact("routes", &routes(&spec.routes))
        .fact("healthcheck", &health.unwrap_or_default())
        .fact(
            "ready",
            &spec.ready.as_ref().map(checks::ready).unwrap_or_default(),
        )
        .fact("update", &checks::update(spec))
        .fact("after", &spec.after.join(", "))
        .fact("inputs", &spec.inputs.join(", "))
        .fact("networks", &networks)
        .fact("labels", &labels.collect::<Vec<_>>().join(", "))
        .fact("caps", &capabilities(spec))
        .fact("privileges", privileges)
        .fact("tmpfs", &spec.tmpfs.join(", "))
        .fact("/dev/shm", &amount(&spec.shm_size))
        .fact("hostname", spec.hostname.as_deref().unwrap_or_default())
        .fact("hosts", &spec.extra_hosts.join(", "))
        .fact("init", yes(spec.init))
        .fact("privileged", yes(spec.privileged))
        .fact("devices", &spec.devices.join(", "))
        .fact("host net", yes(spec.host_network))
        .fact("host pid", yes(spec.host_pid))
        .fact("groups", &spec.groups.join(", "))
        .fact("sysctls", &sysctls.collect::<Vec<_>>().join(", "))
        .fact(
            "stop signal",
            spec.stop_signal.as_deref().unwrap_or_default(),
        )
        .fact("pids limit", &number(spec.pids))
        .fact(
            "run target",
            &target
                .filter(|_| spec.schedule.is_some())
                .unwrap_or_default(),
        )
        .fact("count", &spec.max_count.and(count).unwrap_or_default())
        .fact("sleep after", &sleep_after.unwrap_or_default())
        .fact("cpu", &cpu.unwrap_or_default())
        .fact("memory", &memory.unwrap_or_else(|| amount(&spec.memory)))
        .fact("disk", &amount(&spec.disk))
        .fact("request", &reserved.join(", "))
        .fact("resources", &resources.collect::<Vec<_>>().join(", "))
        .fact("priority", &priority.unwrap_or_default())
        .fact("gang", yes(spec.gang))
        .fact("on", on.unwrap_or_default())
        .fact("spread", spec.spread.as_deref().unwrap_or_default())
        .fact("near", &spec.near.join(", "))
        .fact("apart", &spec.apart.join(", "))
        .fact("unavailable", &unavailable.unwrap_or_default())
        .fact("address", &spec.address.join(", "))
        .fact("constraints", &spec.constraints.join(", "))
        .fact("restart", &restart.unwrap_or_default())
        .fact("grace", &grace.unwrap_or_default())
        .fact("timeout", &timeout.unwrap_or_default())
        .fact("batch", &checks::batch(spec))
        .fact("schedule", &schedule)
        .fact("partition", partition)
        .fact("reconcile", reconcile)
        .fact("metric", &counter.unwrap_or_default())
        .fact("total", &total.unwrap_or_default())
        .fact("reads", spec.progress_file.as_deref().unwrap_or_default())
        .fact("token file", yes(spec.fence))
        .fact("reschedule", &delay.unwrap_or_default())
        .fact("limit", &promise.unwrap_or_default());
}

fn steps(steps: &[StepRequest]) -> String {
    let steps = steps.iter().map(|step| match &step.image {
        Some(image) => format!("{} ({image})", step.name),
        None => step.name.clone(),
    });
    steps.collect::<Vec<_>>().join(", ")
}

/// Each route with its access rules, without password hashes.
fn routes(routes: &[RouteRequest]) -> String {
    let route = |route: &RouteRequest| {
        let rules = [
            (!route.allow.is_empty(), " [allow list]"),
            (route.basic_auth.is_some(), " [basic auth]"),
            (route.forward_auth.is_some(), " [forward auth]"),
        ];
        let rules = rules.into_iter().filter(|(is_set, _)| *is_set);
        rules.fold(route.publish.clone(), |text, (_, rule)| text + rule)
    };
    routes.iter().map(route).collect::<Vec<_>>().join(", ")
}

fn capabilities(spec: &JobRequest) -> String {
    let added = spec.cap_add.iter().map(|name| format!("+{name}"));
    let dropped = spec.cap_drop.iter().map(|name| format!("-{name}"));
    added.chain(dropped).collect::<Vec<_>>().join(" ")
}

/// Quotes a command for a shell.
fn command(words: &[String]) -> String {
    let quoted = words.iter().map(|word| {
        let safe = |c: char| c.is_alphanumeric() || "-_./=:,+@%".contains(c);
        if !word.is_empty() && word.chars().all(safe) {
            word.clone()
        } else {
            format!("'{}'", word.replace('\'', "'\\''"))
        }
    });
    quoted.collect::<Vec<_>>().join(" ")
}

pub(crate) fn numbers(job: &JobDetail) -> String {
    let summary = &job.summary;
    let parts = [
        (summary.pending, "waiting"),
        (summary.starting, "starting"),
        (summary.running, "running"),
        (summary.succeeded, "succeeded"),
        (summary.failed, "failed"),
        (summary.stopped, "stopped"),
    ];
    let parts: Vec<_> = parts
        .iter()
        .filter(|(number, _)| *number > 0)
        .map(|(number, what)| format!("{number} {what}"))
        .collect();
    match parts.as_slice() {
        [] => summary.count.to_string(),
        parts => format!("{} ({})", summary.count, parts.join(", ")),
    }
}

/// Lists the owners in order and marks the acting one.
fn owners(job: &JobDetail) -> String {
    let one = |node: &NodeRef| {
        let acts = node.id == job.summary.owner.id;
        format!("{}{}", named(node), if acts { " acting" } else { "" })
    };
    job.owners.iter().map(one).collect::<Vec<_>>().join(", ")
}

fn copies(job: &JobDetail) -> String {
    format!("{} of {} on disk", job.copies, job.owners.len())
}

fn named(node: &NodeRef) -> String {
    let short = node.id.get(..8).unwrap_or(&node.id);
    if node.name.is_empty() {
        short.to_owned()
    } else {
        format!("{} ({short})", node.name)
    }
}

fn when(at_ms: u64, now_ms: u64) -> String {
    format!("{}, {} ago", units::zoned(at_ms), units::ago(now_ms, at_ms))
}
