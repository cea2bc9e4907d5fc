//! The job that a step submits.

use std::time::Duration;

use starling_placement::{Priority, subnet};
use starling_wire::after::{After, Condition};
use starling_wire::job::{Partition, Reconcile};
use starling_wire::options::ContainerOptions;
use starling_wire::sizing::{Bounds, PerformanceTarget, TargetSource};
use starling_wire::update::Order;
use starling_wire::{
    Container, CopyPolicy, Digest, JobFile, JobSpec, Port, Readiness, Restart, Schedule, SetMember,
    Sizing, Update,
};

use super::plan::Step;
use crate::load::{App, Program, Workload};
use crate::sim::{IMAGE_VOLUME, SLOW_STOP, UNFETCHABLE};

/// With this variable, every third task fails until the first `retry`.
pub(super) const FLAKY: &str = "SIM_FLAKY";
/// The variable that has the job's number in the plan. Versions and scheduled runs inherit it.
const NUMBER: &str = "SIM_JOB";
/// Longer than any plan, because the driver cannot renew a job while all its owners are down.
const KEEP_ALIVE_MS: u64 = 3_600_000;

pub(super) fn number_of(spec: &JobSpec) -> Option<u32> {
    spec.env.get(NUMBER)?.parse().ok()
}

/// The variable that distinguishes a job's definitions.
const VERSION: &str = "SIM_VERSION";
/// The tasks of this version never become ready, and those of the next cannot be fetched.
pub(super) const NEVER_READY: u32 = 100;

pub(super) fn version_of(spec: &JobSpec) -> u32 {
    spec.env
        .get(VERSION)
        .and_then(|it| it.parse().ok())
        .unwrap_or(0)
}

pub(super) fn with_version(spec: &JobSpec, version: u32) -> JobSpec {
    let mut spec = spec.clone();
    if version > 0 {
        spec.env.insert(VERSION.into(), version.to_string());
    }
    if version == NEVER_READY {
        spec.ready = Some(readiness(None));
    } else if version > NEVER_READY {
        spec.env.insert(UNFETCHABLE.into(), "1".into());
    }
    spec
}

/// A task beside a service that writes to its named volumes, like that of `exec --new`.
pub(super) fn one_off(service: &JobSpec, step: &Step) -> JobSpec {
    let mut spec = JobSpec {
        name: format!("{}-run", service.name),
        class: "one-off".into(),
        project: service.project.clone(),
        command: command(step.number("ms")),
        count: 1,
        attempts: 1,
        constraints: service.constraints.clone(),
        secrets: service.secrets.clone(),
        volumes: service.volumes.clone(),
        volume_copies: service.volume_copies.clone(),
        ..JobSpec::default()
    };
    spec.need.cpu = 10;
    spec.set_writes_in_minority(service.writes_in_minority());
    if service.container.is_some() {
        let labels = &mut container(&mut spec).runtime.labels;
        ContainerOptions::edit(labels, |options| options.one_off.clone_from(&service.name));
    }
    spec.constraints
        .retain(|constraint| subnet::required(constraint).is_none());
    spec.imply_constraints();
    spec
}

pub(super) fn project(step: &Step) -> String {
    match step.number("project") {
        0 => String::new(),
        number => format!("p{number}"),
    }
}

pub(super) fn command(millis: u32) -> Vec<String> {
    vec!["sim".into(), millis.to_string(), "0".into()]
}

/// A check that passes after this time, or never.
pub(super) fn readiness(millis: Option<u32>) -> Box<Readiness> {
    let program = if millis.is_some() { "sim" } else { "never" };
    Box::new(Readiness {
        command: vec![program.into(), millis.unwrap_or(0).to_string()],
        interval_ms: 1_000,
        timeout_ms: 1_000,
        ..Readiness::default()
    })
}

/// The behaviour of a job that has a target, is noisy or writes to the disk.
pub(super) fn workload(step: &Step) -> Option<Workload> {
    let mut workload = match &*step.verb {
        "web" => {
            let rate = if step.has("sleep") {
                0
            } else {
                step.number("rate")
            };
            Workload::requests(App::new(0.1, 0.05, 16, 1.0), rate.into())
        }
        "worker" => Workload::compute(Program {
            unit: 0.1,
            ..Program::linear(0.9, f64::INFINITY)
        }),
        "deadline" => Workload::compute(Program::linear(0.9, step.duration().as_secs_f64())),
        "batch"
            if (step.has("noisy") || step.has("writer"))
                && !step.has("flaky")
                && !step.has("max-slowdown") =>
        {
            let cores = f64::from(step.number("cpu")) / 1e3;
            Workload::compute(Program::linear(
                cores,
                cores * step.duration().as_secs_f64(),
            ))
        }
        _ => return None,
    };
    // Otherwise every machine would act as if it were full, and exceed the limit.
    workload.can_burst = step.has("max-slowdown");
    workload.clients = if step.has("sleep") {
        0
    } else {
        step.number("clients") as usize
    };
    (workload.is_noisy, workload.input_rate) = (step.has("noisy"), 1e6);
    if step.has("writer") {
        (workload.disk_wait, workload.io_rate) = (2.0, 50 << 20);
        workload.flush_interval = step.get("flush").map(f64::from);
    }
    workload.queue = step.get("backlog").map(f64::from);
    Some(workload)
}

pub(super) fn spec(step: &Step) -> JobSpec {
    let number = step.job.unwrap_or(0);
    let name = format!("j{number}");
    let mut spec = match workload(step) {
        Some(workload) => workload.spec(&name, Duration::from_secs(1)),
        None => JobSpec {
            name,
            command: command(step.get("ms").unwrap_or(u32::MAX)),
            attempts: 1,
            ..JobSpec::default()
        },
    };
    spec.class.clone_from(&spec.name);
    spec.env.insert(NUMBER.into(), number.to_string());
    (spec.count, spec.need.cpu) = (step.number("count"), step.number("cpu"));
    match &*step.verb {
        "service" | "pool" => (spec.restart, spec.attempts) = (Restart::Always, u32::MAX),
        "gang" => spec.sharing.gang = true,
        "framework" => spec.batch.offers = true,
        "schedule" => {
            spec.schedule = Some(Box::new(Schedule {
                pattern: "* * * * *".into(),
                time_zone: "UTC".into(),
                late_ms: 30_000,
                ..Schedule::default()
            }));
        }
        "web" | "worker" | "deadline" => spec.set_sizing(sizing(step)),
        _ => {}
    }
    if spec.batch.offers || step.verb == "pool" {
        spec.batch.keep_alive_ms = Some(KEEP_ALIVE_MS);
    } else if spec.restart == Restart::Always {
        let order = if step.has("stop-first") {
            Order::StopFirst
        } else {
            Order::Automatic
        };
        spec.update = Some(Box::new(Update {
            order,
            watch_ms: 2_000,
            within_ms: 40_000,
            ..Update::default()
        }));
    }
    for (key, value) in &step.options {
        set(&mut spec, step, key, value);
    }
    spec.imply_constraints();
    spec
}

fn sizing(step: &Step) -> Sizing {
    let mut sizing = Sizing {
        cpu: Some(Bounds::new(200, Some(900))),
        count: (step.verb != "deadline").then(|| Bounds::new(1, Some(3))),
        total: (step.verb == "deadline").then_some(1_000_000),
        pipe: step.verb == "worker",
        sleep_after_ms: step.get("sleep").map(|seconds| u64::from(seconds) * 1_000),
        target: Some(match &*step.verb {
            "web" => PerformanceTarget::P95(1_000_000),
            "worker" => PerformanceTarget::Rate(u64::from(step.number("rate")) * 1_000),
            _ => PerformanceTarget::Finish(60_000),
        }),
        ..Sizing::default()
    };
    if step.has("routes") {
        sizing.source.get_or_insert_default().routes = vec!["/api".into()];
    }
    if step.has("backlog") {
        (sizing.target, sizing.count) = (
            Some(PerformanceTarget::Backlog(10)),
            Some(Bounds::new(0, Some(3))),
        );
        sizing.source = Some(Box::new(TargetSource {
            service: "queue".into(),
            command: vec!["length".into()],
            ..TargetSource::default()
        }));
    }
    sizing
}

fn container(spec: &mut JobSpec) -> &mut Container {
    spec.container.get_or_insert_with(|| {
        Box::new(Container {
            image: "sim".into(),
            ..Container::default()
        })
    })
}

fn set(spec: &mut JobSpec, step: &Step, key: &str, value: &str) {
    let number = step.number(key);
    match key {
        "project" => spec.project = project(step),
        "applied" if spec.project.is_empty() => spec.project = "p1".into(),
        "file" => spec.files.push(JobFile {
            hash: Digest([1; 32]),
            size: 1,
            mode: 0o644,
            dest: "input".into(),
            step: String::new(),
        }),
        "address" => spec
            .constraints
            .push(subnet::constraint(super::addresses::of_job(
                step.job.unwrap_or(0),
            ))),
        "address-port" => {
            let address = super::addresses::with_ports_of_job(step.job.unwrap_or(0));
            spec.constraints.push(subnet::constraint(address));
            container(spec).ports.extend("8080:80".parse::<Port>());
        }
        "priority" => spec.sharing.priority = Priority::ALL.get(number as usize).copied(),
        "gpu" => spec.sharing.resources = [("gpu".into(), number)].into(),
        "after" => spec.after.push(After {
            name: value.into(),
            condition: Condition::Started,
        }),
        "slow-stop" => {
            spec.grace_ms = number * 1_000;
            spec.env.insert(SLOW_STOP.into(), "1".into());
        }
        "pinned" => spec.constraints.extend(format!("name={value}").parse()),
        "secret" => {
            spec.secrets.extend("key@1-00000001".parse());
            spec.constraints.extend("rack!=2".parse());
        }
        "max-slowdown" => spec.max_slowdown = number,
        "at-most-once" => spec.partition = Partition::Stop,
        "one-time" if !step.has("at-most-once") => {
            (spec.partition, spec.count) = (Partition::Wait, 1)
        }
        "replace-after" => spec.replace_after_ms = u64::from(number) * 1_000,
        "reconcile" if number == 0 => spec.reconcile = Reconcile::Original,
        "reconcile" => spec.reconcile = Reconcile::Replacement,
        "port" => spec.expose.extend(u16::try_from(number)),
        "near" => spec.sharing.near.push(value.into()),
        "apart" => spec.sharing.apart.push(value.into()),
        "spread" => spec.sharing.spread = Some("rack".into()),
        "volume" | "existing-volume" => spec.volumes = vec![format!("{}-data", spec.name)],
        "one-attempt" => {
            spec.attempts = 1;
            spec.set_ends_on_success(true);
        }
        "host-path" => {
            let mount = format!("/srv/{}:/data", spec.name);
            container(spec).volumes.extend(mount.parse());
        }
        "image-volume" => {
            container(spec).resolved.anonymous_volumes = true;
            spec.count = 1;
            spec.env.insert(IMAGE_VOLUME.into(), "/db".into());
        }
        "copies" | "lost-after" => {
            spec.count = 1;
            spec.volumes = ["data", "log"]
                .map(|it| format!("{}-{it}", spec.name))
                .into();
            let policy = CopyPolicy {
                count: step.number("copies").max(step.number("holders")).max(1),
                every_ms: 5_000,
                before: String::new(),
                lost_after_ms: step
                    .get("lost-after")
                    .map(|seconds| u64::from(seconds) * 1_000),
            };
            spec.volume_copies = spec
                .volumes
                .iter()
                .map(|name| (name.clone(), policy.clone()))
                .collect();
        }
        "keep" => spec.set_writes_in_minority(!spec.volume_copies.is_empty()),
        "each-node" => (spec.sharing.each_node, spec.count) = (true, 1),
        "canary" | "waves" => {
            let mut options = spec.update_options().cloned().unwrap_or_default();
            options.canary = step.number("canary");
            if key == "waves" {
                options.waves.extend("rack=0".parse());
                (spec.sharing.each_node, spec.count) = (true, 1);
            }
            // Half of the jobs wait for the user.
            options.promote_ms = step
                .get("promote")
                .filter(|it| *it > 4)
                .map(|it| u64::from(it) * 1_000);
            spec.set_update_options(Some(options));
        }
        "member" if !step.has("each-node") && !step.has("waves") => {
            let (name, ordinal) = ("set".into(), step.job.unwrap_or(0));
            (spec.sharing.set, spec.count) = (Some(SetMember { name, ordinal }), 1);
            if step.number("project") == 0 {
                spec.project = "p1".into();
            }
        }
        "ready" => spec.ready = Some(readiness(Some(number))),
        "max-unavailable" => spec.sharing.max_unavailable = Some(number),
        "max-parallel" => spec.batch.max_parallel = Some(number),
        "flaky" => drop(spec.env.insert(FLAKY.into(), "1".into())),
        _ => {}
    }
}
