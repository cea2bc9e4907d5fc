//! Conversions between the types of the engine and of the executors.

use starling_engine::sizing::Resize;
use starling_engine::{RecoveredTask, TaskEvent};
use starling_exec::{Allocation, ExecEvent, Isolation, Launch, Machine, TaskLimits, Throttle};
use starling_wire::{Epoch, JobSpec, TaskId};

/// Converts an executor's event about a running task.
pub(crate) fn to_task_event(event: ExecEvent) -> Option<TaskEvent> {
    Some(match event {
        ExecEvent::Started { task, epoch, .. } => TaskEvent::Started { task, epoch },
        ExecEvent::Progress {
            task,
            epoch,
            progress,
        } => TaskEvent::Progress {
            task,
            epoch,
            progress,
        },
        ExecEvent::Health {
            task,
            epoch,
            health,
        } => TaskEvent::Health {
            task,
            epoch,
            health,
        },
        ExecEvent::Ready { task, epoch, ready } => TaskEvent::Ready { task, epoch, ready },
        ExecEvent::Found(held) => TaskEvent::Found(held_task(held)),
        _ => return None,
    })
}

/// Converts an allocation that an executor has recovered.
pub fn held_task(held: Allocation) -> RecoveredTask {
    RecoveredTask {
        task: held.task,
        epoch: held.epoch,
        ended: held.ended,
        note: held.note,
    }
}

pub(crate) const fn task_limits(resize: Resize) -> TaskLimits {
    TaskLimits {
        cpu_request: resize.weight,
        cpu_limit: resize.cpu_limit,
        memory_limit: resize.memory_limit,
        throttle: Throttle {
            disk: resize.disk_limit,
            cache: resize.cache_limit,
        },
    }
}

/// Builds a task's launch request. The caller sets the engine's `note` and `lease`.
pub(crate) fn launch(task: TaskId, epoch: Epoch, spec: &JobSpec, node: &str) -> Launch {
    let mut env = spec.env.clone();
    env.extend(
        [
            ("STARLING_JOB", task.job.to_string()),
            ("STARLING_TASK", task.to_string()),
            ("STARLING_INDEX", task.index.to_string()),
            ("STARLING_COUNT", spec.count.to_string()),
            ("STARLING_EPOCH", epoch.to_string()),
            ("STARLING_NODE", node.to_owned()),
        ]
        .map(|(key, value)| (key.to_owned(), value)),
    );
    let addresses = starling_placement::subnet::list(spec.addresses());
    env.extend(addresses.map(|it| ("STARLING_ADDRESS".to_owned(), it)));
    let machine = spec.vm.as_deref();
    // A guest can use more than its request, up to its limit.
    let cpu = spec.cpu_limit.unwrap_or(spec.need.cpu);
    let machine = machine.map(|vm| Machine::new(vm.clone(), cpu));
    let mut launch = Launch {
        task,
        epoch,
        command: spec.command.clone(),
        env,
        dir: spec.dir.clone(),
        user: spec.user.clone(),
        cpu_limit: spec.cpu_limit,
        memory_limit: spec.memory_limit,
        pids_limit: spec.pids_limit,
        isolation: Isolation::of(spec),
        grace_ms: spec.grace_ms,
        lease: None,
        fence: spec.fence,
        progress: spec.container.is_none() && machine.is_none(),
        attached: spec.attached,
        container: spec.container.clone(),
        steps: spec.group.steps.clone(),
        machine: machine.map(Box::new),
        note: Vec::new(),
    };
    launch.keep_anonymous_volumes(spec);
    launch
}
