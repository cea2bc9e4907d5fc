//! API views of nodes, jobs, tasks and events.

use std::collections::BTreeSet;

use starling_api::{
    Amount, ContainersView, Event, EventKind, HealthState, JobDetail, JobState, JobSummary,
    NodeRef, NodeState, NodeView, PressureView, ProgressView, ResidentView, ResidentsView,
    ScheduleView, SlowdownView, TaskState, TaskView, VmsView,
};
use starling_engine as engine;
use starling_engine::schedule::Times;
use starling_engine::{Engine, Job, Task};
use starling_gossip::{Member, MemberState};
use starling_placement::{Resources, gang};
use starling_request::request_from_spec;
use starling_sorted::{Order as _, SortedMap, SortedSet};
use starling_wire::jobs::Progress;
use starling_wire::{Health, JobId, JobSpec, NodeId};

use super::{images, names, performance, presence, runs, updates};
use crate::dates::Dates;

/// A node's ID, with its name if this node has its record.
pub fn node_ref(engine: &Engine, node: &NodeId) -> NodeRef {
    NodeRef {
        id: node.to_string(),
        name: engine.member_name(node).unwrap_or_default().to_owned(),
    }
}

/// The IP address of a node that this node is most likely to reach.
pub fn address(engine: &Engine, node: &NodeId) -> Option<String> {
    let ips = |node: &NodeId| {
        let fixed = engine.gossip().member(node).and_then(|member| member.fixed);
        let addrs = fixed.into_iter().flat_map(|fixed| &fixed.addrs);
        let ips = addrs.filter_map(|it| {
            it.strip_prefix("/ip4/")
                .or_else(|| it.strip_prefix("/ip6/"))
        });
        ips.filter_map(|rest| rest.split('/').next())
            .collect::<Vec<_>>()
    };
    // This node's own address is chosen by comparison with another member's.
    let me = engine.gossip().me();
    let mut others = engine.gossip().members().map(|member| member.node);
    let other = Some(me)
        .filter(|me| me != node)
        .or_else(|| others.find(|it| *it != me));
    let hosts = [ips(node), other.as_ref().map(ips).unwrap_or_default()];
    gang::addresses(&hosts).first()?.map(str::to_owned)
}

/// The members, sorted by name.
pub fn nodes(engine: &Engine) -> Vec<NodeView> {
    let gossip = engine.gossip();
    let members = gossip.members().chain(engine.missing_members());
    let views = members.map(|member| NodeView {
        name: node_ref(engine, &member.node).name,
        ..node(member, &gossip.me(), gossip.clock_off(&member.node))
    });
    let mut nodes: Vec<_> = views.collect();
    nodes.order_by(|a, b| (&a.name, &a.id).cmp(&(&b.name, &b.id)));
    nodes
}

pub(crate) const fn state_of(state: MemberState) -> NodeState {
    match state {
        MemberState::Alive => NodeState::Alive,
        MemberState::Suspect => NodeState::Suspect,
        MemberState::Dead => NodeState::Dead,
        MemberState::Left => NodeState::Left,
    }
}

fn node(member: Member<'_>, me: &NodeId, clock_off_s: Option<i64>) -> NodeView {
    let fixed = member.fixed.cloned().unwrap_or_default();
    let label = |key: &str| fixed.labels.get(key).cloned().unwrap_or_default();
    let share = |value: u8| f64::from(value) / 255.0;
    let pressure = member.load.pressure;
    NodeView {
        id: member.node.to_string(),
        state: state_of(member.state),
        is_self: member.node == *me,
        draining: member.load.draining,
        arch: label("arch"),
        os: label("os"),
        capacity: amount(&fixed.capacity),
        free: amount(&member.load.free),
        idle_cpu_millis: member.load.idle_cpu,
        running: member.load.running,
        pressure: PressureView {
            cpu: share(pressure.cpu),
            memory: share(pressure.memory),
            io: share(pressure.io),
            network: share(pressure.network),
        },
        record_age_ms: millis(member.age),
        incarnation: member.incarnation,
        containers: fixed.containers.map(|there| ContainersView {
            engine: there.engine,
            version: there.version,
            arch: there.arch,
        }),
        vms: fixed.vms.map(|there| VmsView {
            accelerator: there.accelerator().to_owned(),
            version: there.version,
        }),
        storage_fault: fixed.storage_fault,
        clock_off_s,
        name: fixed.name,
        platform: fixed.platform,
        labels: fixed.labels,
        addresses: fixed.addrs,
        version: fixed.version,
    }
}

/// The tasks on this node, with their measurements. The caller fills in memory usage.
pub fn residents(engine: &Engine) -> ResidentsView {
    let specs: SortedMap<JobId, &JobSpec> = engine
        .hosted()
        .filter_map(|hosted| Some((hosted.job, hosted.spec?)))
        .collect();
    let now = engine.gossip().now();
    let tasks = engine.held().filter(|held| held.ended.is_none());
    let tasks = tasks.map(|held| {
        let spec = specs.get(&held.task.job);
        let text =
            |of: fn(&JobSpec) -> &String| spec.map_or_else(String::new, |spec| of(spec).clone());
        ResidentView {
            task: held.task.to_string(),
            name: text(|spec| &spec.name),
            project: text(|spec| &spec.project),
            class: held.class.to_owned(),
            state: if held.runs {
                TaskState::Running
            } else {
                TaskState::Starting
            },
            for_ms: millis(now.since(held.since)),
            cpu_millis: held.cpu.map(|cpu| cpu.millis),
            memory: None,
            slowdown: held.cpu.map(|cpu| cpu.slowdown),
            progress: held.progress.as_ref().map(progress),
        }
    });
    ResidentsView {
        tasks: tasks.collect(),
        node: node_ref(engine, &engine.gossip().me()),
    }
}

pub const fn amount(resources: &Resources) -> Amount {
    Amount {
        cpu_millis: resources.cpu,
        memory: resources.memory,
        disk: resources.disk,
    }
}

pub fn job_state(job: &Job) -> JobState {
    match job.state {
        // The record stays active until all owners have learned of the rollback.
        engine::JobState::Active if updates::is_rolled_back(job) => JobState::Stopping,
        engine::JobState::Active => JobState::Active,
        engine::JobState::Stopping => JobState::Stopping,
        engine::JobState::Finished => JobState::Finished,
        engine::JobState::Stopped => JobState::Stopped,
    }
}

/// Whether a task of a job with offers ended without a launch. Such a task is neither listed nor counted.
fn is_unused(job: &Job, task: &Task) -> bool {
    job.spec.batch.offers && task.attempts == 0 && task.state == engine::TaskState::Stopped
}

/// A job's state and task counts.
pub fn summary(engine: &Engine, job: &Job, dates: Dates) -> JobSummary {
    let retries = |task: &Task| task.moves.saturating_add(task.attempts.saturating_sub(1));
    let unused = |task: &Task| u32::from(is_unused(job, task));
    let counts = presence::counts(engine, job);
    let mut summary = JobSummary {
        id: job.id.to_string(),
        name: job.spec.name.clone(),
        project: job.spec.project.clone(),
        owner: node_ref(engine, &job.actor),
        state: job_state(job),
        submitted_at_ms: dates.millis(job.submitted),
        count: job.wanted(),
        pending: updates::pending(engine, job, counts),
        starting: counts.starting,
        running: counts.running,
        succeeded: job.counts.succeeded,
        failed: job.counts.failed,
        stopped: (job.counts.stopped).saturating_sub(job.tasks.iter().map(unused).sum()),
        retries: job.tasks.iter().map(retries).fold(0, u32::saturating_add),
        schedule: schedule(engine, job),
        run_of: runs::run_of(&job.spec),
        update: updates::view(engine, job),
        target: performance::target(engine, job, dates),
        health: None,
        nodes: host_names(engine, job),
        image: job
            .spec
            .container
            .as_ref()
            .map(|container| container.image.clone()),
        ports: job
            .spec
            .container
            .iter()
            .flat_map(|container| &container.ports)
            .map(ToString::to_string)
            .collect(),
    };
    summary.health = Some(super::health::of(engine, job, &summary, dates));
    summary
}

/// The names of the reachable nodes on which a job's tasks run or start.
fn host_names(engine: &Engine, job: &Job) -> Vec<String> {
    const MAX_NAMES: usize = 16;
    let tasks = (0..)
        .zip(&job.tasks)
        .map(|(index, task)| presence::shown(engine, job, index, task));
    let is_placed = |task: &&Task| {
        matches!(
            state(presence::state(engine, task)),
            TaskState::Starting | TaskState::Running
        )
    };
    let hosts: SortedSet<NodeId> = tasks
        .filter(is_placed)
        .filter_map(|task| task.node)
        .collect();
    let names: BTreeSet<String> = hosts
        .iter()
        .map(|node| node_ref(engine, node).label().to_owned())
        .collect();
    names.into_iter().take(MAX_NAMES).collect()
}

/// The next and last run times of a scheduled job.
fn schedule(engine: &Engine, job: &Job) -> Option<ScheduleView> {
    let times = Times::of(job.spec.schedule.as_ref()?).ok()?;
    let open = !job.state.is_over() && job.state != engine::JobState::Stopping;
    let now = open.then(|| engine.gossip().date().as_micros() / 1_000_000);
    let next = std::iter::successors(now, |last| times.after(*last));
    let last = job.planned > job.submitted.as_micros() / 1_000_000;
    Some(ScheduleView {
        next_at_ms: next.skip(1).take(3).map(|at| at * 1_000).collect(),
        last_at_ms: last.then_some(job.planned * 1_000),
        last_run: None,
    })
}

/// The `count` of a request for the job as it is now. A service on each node does not specify its number of replicas.
pub fn requested_count(job: &Job) -> u32 {
    match job.spec.sizing.count {
        Some(range) => range.min,
        None if job.spec.sharing.each_node => job.spec.count,
        None if job.wanted() == 0 => job.awake_count(),
        None => job.wanted(),
    }
}

/// A job with or without its tasks.
pub fn detail(engine: &Engine, job: &Job, tasks: bool, dates: Dates) -> JobDetail {
    let views = (0..)
        .zip(&job.tasks)
        .filter(|(_, task)| !is_unused(job, task))
        .map(|(index, task)| task_view(engine, job, index, task, dates));
    JobDetail {
        summary: summary(engine, job, dates),
        spec: starling_api::JobRequest {
            count: requested_count(job),
            ..request_from_spec(&job.spec)
        },
        image_ids: images::recorded(&job.spec),
        owners: job
            .owners
            .iter()
            .map(|owner| node_ref(engine, owner))
            .collect(),
        copies: engine.copies(job),
        tasks: if tasks { views.collect() } else { Vec::new() },
    }
}

/// The tasks with these indexes. Unknown indexes are skipped.
pub fn tasks(engine: &Engine, job: &Job, indexes: &[u32], dates: Dates) -> Vec<TaskView> {
    let task = |index: &u32| {
        let task = job.tasks.get(usize::try_from(*index).ok()?)?;
        Some(task_view(engine, job, *index, task, dates))
    };
    indexes.iter().filter_map(task).collect()
}

fn task_view(engine: &Engine, job: &Job, index: u32, task: &Task, dates: Dates) -> TaskView {
    let waits_for = waits_for(engine, job, index, task);
    let task = presence::shown(engine, job, index, task);
    let shown = presence::state(engine, task);
    let runs = shown == engine::TaskState::Running;
    TaskView {
        id: job.task_id(index).to_string(),
        index,
        state: state(shown),
        node: task.node.as_ref().map(|node| node_ref(engine, node)),
        address: task.node.and_then(|node| address(engine, &node)),
        offered: job.open_offer(index).is_some(),
        epoch: task.epoch,
        attempts: task.attempts,
        moves: task.moves,
        exit_code: task
            .outcome
            .as_ref()
            .and_then(starling_wire::Outcome::exit_code),
        reason: (task.outcome.as_ref().map(ToString::to_string)).or_else(|| job.skip_reason(index)),
        started_at_ms: task
            .started
            .filter(|_| shown == task.state)
            .map(|at| dates.millis(at)),
        ended_at_ms: task.ended.map(|at| dates.millis(at)),
        health: task.health.filter(|_| runs).map(health),
        ready: updates::is_ready(task).filter(|_| runs),
        waits_for,
        progress: task.progress.as_ref().map(progress),
        promise: slowdown(engine, job, task),
    }
}

/// The current slowdown of a running task that has a slowdown limit.
pub(crate) fn slowdown(engine: &Engine, job: &Job, task: &Task) -> Option<SlowdownView> {
    let most = job.spec.max_slowdown;
    let is_due = most > 0 && presence::state(engine, task) == engine::TaskState::Running;
    is_due.then(|| {
        let slowed = task.slowed;
        let age = |at| millis(engine.gossip().now().since(at));
        let broken = slowed.and_then(|(slowed, at)| Some(slowed.broken_ms? + age(at)));
        SlowdownView {
            most: f64::from(most) / 1e3,
            times: slowed.map(|(slowed, _)| f64::from(slowed.times) / 1e3),
            broken_ms: broken,
        }
    })
}

#[allow(clippy::cast_precision_loss)]
fn progress(reported: &Progress) -> ProgressView {
    let units = |milli: u64| milli as f64 / 1e3;
    ProgressView {
        done: units(reported.done),
        per_second: (reported.rate > 0).then(|| units(reported.rate)),
        ignored: reported.ignored,
    }
}

const fn health(health: Health) -> HealthState {
    match health {
        Health::Starting => HealthState::Starting,
        Health::Healthy => HealthState::Healthy,
        Health::Unhealthy => HealthState::Unhealthy,
    }
}

pub const fn state(state: engine::TaskState) -> TaskState {
    match state {
        engine::TaskState::Pending => TaskState::Pending,
        engine::TaskState::Starting => TaskState::Starting,
        engine::TaskState::Running => TaskState::Running,
        engine::TaskState::Succeeded => TaskState::Succeeded,
        engine::TaskState::Failed => TaskState::Failed,
        engine::TaskState::Stopped => TaskState::Stopped,
    }
}

pub(crate) fn waits_for(engine: &Engine, job: &Job, index: u32, task: &Task) -> Option<String> {
    let placed = matches!(
        task.state,
        engine::TaskState::Starting | engine::TaskState::Running
    );
    if let Some(reason) = presence::waits_for(engine, job, index, task) {
        return Some(reason);
    }
    if placed && (task.halting || job.state == engine::JobState::Stopping) {
        return Some("the task to exit after a stop request".to_owned());
    }
    if job.open_offer(index).is_some() {
        return Some("its framework to launch or decline the offer".to_owned());
    }
    if job.waits_for_word(index, engine.gossip().now()) {
        return Some("a report from an unreachable node that may still be running it".to_owned());
    }
    if task.state == engine::TaskState::Starting && task.leasing {
        let owners = job.owners.len();
        return Some(format!(
            "a lease from a majority of its {owners} owners, because it must run at most once"
        ));
    }
    if task.state != engine::TaskState::Pending {
        return None;
    }
    if let Some(turn) = updates::waits_for(engine, job) {
        return Some(turn);
    }
    let what = if job.spec.schedule.is_some() {
        "its next scheduled run, which starts as a separate job"
    } else {
        "placement on a node"
    };
    let reason = job.waits.as_ref().map_or(what, |(_, text)| text);
    // Without a failed attempt, the history has no exit reason to show.
    let Some(last) = task.past.last().filter(|_| task.attempts > 0) else {
        return Some(reason.to_owned());
    };
    let now = engine.gossip().now();
    Some(match task.pauses_until.filter(|until| *until > now) {
        Some(until) => {
            let seconds = until.since(now).as_secs_f64().ceil();
            let delay = presence::span(std::time::Duration::from_secs_f64(seconds));
            format!("a retry in {delay} (last attempt: {})", last.why)
        }
        None => format!("{reason} (last attempt: {})", last.why),
    })
}

/// Converts an event and writes its message. The event log assigns the sequence number.
///
/// In the messages for finished jobs and tasks, the outcome must follow the first `: `, because followers deduplicate
/// by it.
pub fn event(engine: &Engine, at_ms: u64, event: &engine::Event) -> Event {
    let me = engine.gossip().me();
    let subject = event.node.as_ref().map(|node| node_ref(engine, node));
    let host = subject
        .as_ref()
        .map_or("an unknown node", |node| node.label());
    let task = event.task.map_or_else(
        || "a task".to_owned(),
        |task| format!("task {}", names::task(engine, task)),
    );
    let job = event.job.map_or_else(
        || "a job".to_owned(),
        |job| format!("job {}", names::job(engine, job)),
    );
    let detail = &event.detail;
    let because = if detail.is_empty() {
        String::new()
    } else {
        format!(": {detail}")
    };
    use engine::EventKind as Kind;
    let (kind, message) = match event.kind {
        Kind::JobSubmitted => (EventKind::JobSubmitted, accepted(engine, event, &job)),
        Kind::JobFinished => (EventKind::JobFinished, format!("{job} finished: {detail}")),
        Kind::JobStopping => (
            EventKind::JobStopped,
            format!("{job} is stopping: {detail}"),
        ),
        Kind::JobUpdated => (EventKind::JobUpdated, format!("{job} updated: {detail}")),
        Kind::UpdateTakenBack => (
            EventKind::UpdateTakenBack,
            format!("update of {job} rolled back: {detail}"),
        ),
        Kind::UpdatePaused => (
            EventKind::UpdatePaused,
            format!("update of {job} paused: {detail}"),
        ),
        Kind::RunMissed => (
            EventKind::RunMissed,
            format!("scheduled run skipped: {detail}"),
        ),
        Kind::TargetMissed => (EventKind::TargetMissed, format!("{job}{because}")),
        Kind::TargetMet => (EventKind::TargetMet, format!("{job}{because}")),
        Kind::JobScaled => (EventKind::JobScaled, format!("{job}{because}")),
        Kind::JobAsleep => (EventKind::JobAsleep, format!("{job}{because}")),
        Kind::JobAwake => (EventKind::JobAwake, format!("{job}{because}")),
        Kind::VolumeMoved => (EventKind::VolumeMoved, detail.clone()),
        Kind::VolumeCopyOverdue => (EventKind::VolumeCopyOverdue, detail.clone()),
        Kind::VolumeDataLost => (EventKind::VolumeDataLost, detail.clone()),
        Kind::VolumeRestored => (EventKind::VolumeRestored, detail.clone()),
        Kind::VolumeSetAside => (EventKind::VolumeSetAside, detail.clone()),
        Kind::VolumeNotCopied => (EventKind::VolumeNotCopied, detail.clone()),
        Kind::TaskPlaced if has_offers(engine, event) => {
            (EventKind::TaskPlaced, format!("{task} offered on {host}"))
        }
        Kind::TaskPlaced => (EventKind::TaskPlaced, format!("{task} placed on {host}")),
        Kind::TaskStarted if detail.is_empty() => {
            (EventKind::TaskStarted, format!("{task} started on {host}"))
        }
        Kind::TaskStarted => (
            EventKind::TaskStarted,
            format!("{task} started on {host}: {detail}"),
        ),
        Kind::TaskEnded if event.node.is_none() => (
            EventKind::TaskEnded,
            format!("{task} finished before it was placed: {detail}"),
        ),
        Kind::TaskEnded => (
            EventKind::TaskEnded,
            format!("{task} finished on {host}: {detail}"),
        ),
        Kind::TaskRetried => (
            EventKind::TaskRetried,
            format!("{task} failed on {host}: {detail}"),
        ),
        Kind::TaskDisplaced => (
            EventKind::TaskDisplaced,
            format!("{task} displaced from {host}: {detail}"),
        ),
        Kind::TaskPreempted => (
            EventKind::TaskPreempted,
            format!("{task} is stopping on {host}: {detail}"),
        ),
        Kind::PromiseBroken => (
            EventKind::PromiseBroken,
            format!("{task} on {host} exceeds its slowdown limit: {detail}"),
        ),
        Kind::PromiseKept => (
            EventKind::PromiseKept,
            format!("{task} on {host} is within its slowdown limit again: {detail}"),
        ),
        Kind::TaskReconciled => (
            EventKind::TaskReconciled,
            format!("{task} continues on {host}: {detail}"),
        ),
        Kind::NodeAlive => (EventKind::NodeAlive, format!("node {host} is alive")),
        Kind::NodeSuspect => (
            EventKind::NodeSuspect,
            format!("node {host} is not responding"),
        ),
        Kind::NodeDead => (EventKind::NodeDead, format!("node {host} was marked dead")),
        Kind::PeerRefused => (EventKind::PeerRefused, detail.to_string()),
        Kind::NodeLeft => (EventKind::NodeLeft, format!("node {host} left the cluster")),
        Kind::Draining => (
            EventKind::Draining,
            format!("node {host} is draining{because}"),
        ),
        Kind::Undrained => (
            EventKind::Undrained,
            format!("node {host} accepts tasks again{because}"),
        ),
    };
    Event {
        seq: 0,
        at_ms,
        node: node_ref(engine, &me),
        kind,
        job: event.job.map(|job| job.to_string()),
        task: event.task.map(|task| task.to_string()),
        subject,
        message,
    }
}

fn has_offers(engine: &Engine, event: &engine::Event) -> bool {
    let job = event.job.and_then(|id| engine.job(id));
    job.is_some_and(|job| job.spec.batch.offers)
}

/// The message for an accepted job. It includes the ID, because later events show only the name.
fn accepted(engine: &Engine, event: &engine::Event, name: &str) -> String {
    let Some(job) = event.job.and_then(|id| engine.job(id)) else {
        return format!("{name} accepted: {}", event.detail);
    };
    let tasks = match job.spec.count {
        _ if job.spec.sharing.each_node => "1 task on each node".to_owned(),
        1 => "1 task".to_owned(),
        count => format!("{count} tasks"),
    };
    match job.spec.name.as_str() {
        "" => format!("{name} accepted: {tasks}"),
        _ => format!("{name} ({}) accepted: {tasks}", job.id),
    }
}

pub fn millis(duration: std::time::Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
