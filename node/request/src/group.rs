//! Converts init steps and sidecars. Each step is converted as a job of its own, so its keys mean the same.

use starling_api::{ApiError, JobRequest, Reservation, StepRequest, clipped};
use starling_placement::Resources;
use starling_sorted::SortedMap;
use starling_spec::{CopyPolicy, Group, JobFile, JobSpec, SpecError, Step};

use crate::{convert, copies, files, from_spec_error, request_from_spec};

/// Adds the steps, their files, copy policies and reservations to an otherwise complete specification.
pub(crate) fn apply(
    init_steps: Vec<StepRequest>,
    mut sidecars: Vec<StepRequest>,
    spec: &mut JobSpec,
) -> Result<(), ApiError> {
    let mut steps = Vec::new();
    for init in init_steps {
        let early = |sidecar: &mut StepRequest| sidecar.before.as_ref() == Some(&init.name);
        for mut sidecar in sidecars.extract_if(.., early) {
            sidecar.before = None;
            steps.push(step(sidecar, true, spec)?);
        }
        steps.push(step(init, false, spec)?);
    }
    for sidecar in sidecars {
        steps.push(step(sidecar, true, spec)?);
    }
    let (writes_in_minority, without_backup) = (
        spec.writes_in_minority(),
        spec.volumes_without_backup().to_vec(),
    );
    spec.group = Group::new(steps, spec.need);
    spec.set_writes_in_minority(writes_in_minority);
    spec.set_volumes_without_backup(without_backup);
    let reserved = spec.group.reserved;
    for (key, is_conflict) in [
        ("cpu", reserved.cpu > 0 && spec.sizing.cpu.is_some()),
        (
            "memory",
            reserved.memory > 0 && spec.sizing.memory.is_some(),
        ),
    ] {
        if is_conflict {
            let problem =
                format!("the cluster cannot choose the reservation if a step reserves {key}");
            let remedy = format!(
                "set the job's `{key}` or `request.{key}` to a number, or omit it on the steps"
            );
            return Err(ApiError::invalid(key, problem, remedy));
        }
    }
    spec.need.cpu = spec.need.cpu.saturating_add(reserved.cpu);
    spec.need.memory = spec.need.memory.saturating_add(reserved.memory);
    Ok(())
}

fn step(request: StepRequest, is_sidecar: bool, job: &mut JobSpec) -> Result<Step, ApiError> {
    let mut step = Step {
        name: request.name.clone(),
        is_sidecar,
        no_wait: request.wait == Some(false),
        ..Step::default()
    };
    let reserves_cpu = request.cpu.is_some() || request.request.iter().any(|it| it.cpu.is_some());
    let own = convert_step(request, job).map_err(|error| {
        let (field, remedy) = (
            error.field.unwrap_or_default(),
            error.remedy.unwrap_or_default(),
        );
        from_spec_error(step.blame(&SpecError::new(&field, error.message, remedy)))
    })?;
    job.set_writes_in_minority(job.writes_in_minority() || own.writes_in_minority());
    job.volume_copies.extend(own.volume_copies);
    job.files.extend(own.files.into_iter().map(|file| JobFile {
        step: step.name.clone(),
        ..file
    }));
    job.secrets
        .extend(own.secrets.into_iter().map(|mut secret| {
            secret.step.clone_from(&step.name);
            secret
        }));
    (step.command, step.env, step.dir, step.user) = (own.command, own.env, own.dir, own.user);
    (step.cpu_limit, step.memory_limit) = (own.cpu_limit, own.memory_limit);
    (step.container, step.ready, step.health) = (own.container, own.ready, own.health);
    step.need = Resources {
        cpu: if reserves_cpu { own.need.cpu } else { 0 },
        ..own.need
    };
    Ok(step)
}

/// Converts a step to a job that runs only this step.
fn convert_step(step: StepRequest, job: &JobSpec) -> Result<JobSpec, ApiError> {
    if let Some(before) = &step.before {
        let problem = format!("cannot start before `{}`", clipped(before));
        let remedy = "set `before` only on a sidecar, and to the name of an init step";
        return Err(ApiError::invalid("before", problem, remedy));
    }
    let inherited = job.container.as_deref().filter(|_| step.image.is_none());
    let inherits_pull = step.pull.is_none();
    let mut own = convert(JobRequest {
        image: step
            .image
            .or_else(|| inherited.map(|main| main.image.clone())),
        pull: step.pull,
        entrypoint: step.entrypoint,
        env: step.env,
        dir: step.dir,
        user: step.user,
        volumes: step.volumes,
        files: step.files,
        secrets: step.secrets,
        tmpfs: step.tmpfs,
        shm_size: step.shm_size,
        read_only: step.read_only,
        cap_add: step.cap_add,
        cap_drop: step.cap_drop,
        privileged: step.privileged,
        no_new_privileges: step.no_new_privileges,
        devices: step.devices,
        groups: step.groups,
        host_pid: step.host_pid,
        init: step.init,
        stop_signal: step.stop_signal,
        labels: step.labels,
        engine: step.engine,
        pids: step.pids,
        cpu: step.cpu,
        memory: step.memory,
        request: step.request,
        ready: step.ready,
        health: step.health,
        ..JobRequest::new(step.command)
    })?;
    let only_containers = ("applies only to containers", "set it on the job");
    let no_range = ("a step cannot have a range", "specify a single amount");
    for (key, is_given, (problem, remedy)) in [
        ("volumes", !own.volumes.is_empty(), only_containers),
        ("pids", own.pids_limit.is_some(), only_containers),
        ("cpu", own.sizing.cpu.is_some(), no_range),
        ("memory", own.sizing.memory.is_some(), no_range),
    ] {
        if is_given {
            return Err(ApiError::invalid(key, problem, remedy));
        }
    }
    if let (Some(container), Some(main), true) = (&mut own.container, inherited, inherits_pull) {
        container.pull = main.pull;
    }
    Ok(own)
}

/// Returns the init steps and the sidecars. Takes the policies of the volumes that they mount out of `policies`.
pub(crate) fn into_request(
    spec: &JobSpec,
    policies: &mut SortedMap<String, CopyPolicy>,
) -> (Vec<StepRequest>, Vec<StepRequest>) {
    let (mut init_steps, mut sidecars) = (Vec::new(), Vec::new());
    for (at, step) in spec.group.steps.iter().enumerate() {
        let mut request = StepRequest::from_job(&step.name, request_from_spec(&step.as_job()));
        let mut reservation = request.request.take().unwrap_or_default();
        // Unlike a job, a step has no default reservation.
        let is_specified = step.need.cpu != step.cpu_limit.unwrap_or(0);
        reservation.cpu = is_specified.then(|| format!("{}m", step.need.cpu).into());
        request.request = (reservation != Reservation::default()).then_some(reservation);
        request.files = files::of_step(&spec.files, &step.name);
        request.secrets = crate::secrets::of_step(&spec.secrets, &step.name);
        request.wait = step.no_wait.then_some(false);
        copies::into_request(policies, spec.writes_in_minority(), &mut request.volumes);
        if step.is_sidecar {
            let next_init = spec.group.steps[at..].iter().find(|step| !step.is_sidecar);
            request.before = next_init.map(|init| init.name.clone());
            sidecars.push(request);
        } else {
            init_steps.push(request);
        }
    }
    (init_steps, sidecars)
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};
    use starling_placement::Capability;

    use super::*;
    use crate::spec_from_request;

    fn spec(request: Value) -> Result<JobSpec, ApiError> {
        spec_from_request(serde_json::from_value(request).unwrap())
    }

    #[test]
    fn the_reservation_covers_the_largest_set_of_steps_that_run_together() {
        let spec = spec(json!({
            "image": "app", "cpu": 1, "memory": "100MiB",
            "init_steps": [{"name": "one", "cpu": 4}, {"name": "two", "memory": "500MiB"}],
            "sidecars": [
                {"name": "late", "cpu": 2, "request": {"cpu": 0.5}},
                {"name": "early", "before": "two", "memory": "50MiB"},
            ],
        }))
        .unwrap();
        let order: Vec<_> = spec.group.steps.iter().map(|step| &step.name).collect();
        assert_eq!(order, ["one", "early", "two", "late"]);
        assert_eq!((spec.need.cpu, spec.need.memory), (4_000, 550 << 20));
        assert_eq!((spec.main_need().cpu, spec.cpu_limit), (1_000, Some(1_000)));
    }

    #[test]
    fn the_volumes_of_steps_bind_the_task_and_older_nodes_are_excluded() {
        let volumes = ["db:/a:subpath=a", "db:/b", "work:/work:scope=task"];
        let spec = spec(json!({"image": "app", "init_steps": [{"name": "a", "volumes": volumes}]}))
            .unwrap();
        assert!(spec.binding_volumes().eq(["db"]));
        for capability in [Capability::TASK_GROUPS, Capability::MOUNT_OPTIONS] {
            assert!(
                spec.implied_constraints()
                    .contains(&capability.constraint())
            );
        }
    }

    #[test]
    fn keys_that_a_step_cannot_honour_are_refused() {
        let (process, container) = (json!({"command": ["x"]}), json!({"image": "app"}));
        let vm = json!({"vm": {"disk": "/disk"}});
        let auto = json!({"image": "app", "cpu": "auto"});
        let file =
            json!([{"hash": starling_types::Digest([1; 32]).to_string(), "size": 1, "dest": "a"}]);
        for (job, key, value, field) in [
            (&vm, "env", json!({}), "init_steps"),
            (&container, "name", json!("a b"), "init_steps"),
            (&container, "name", json!("side"), "sidecars"),
            (&container, "ready", json!({"port": 80}), "init_steps.ready"),
            (&container, "before", json!("a"), "init_steps.before"),
            (&container, "cpu", json!("auto"), "init_steps.cpu"),
            (&container, "image", json!("No Image"), "init_steps.image"),
            (
                &container,
                "engine",
                json!({"dns": ["10.0.0.1"]}),
                "init_steps.engine",
            ),
            (&container, "files", file, "files"),
            (&auto, "cpu", json!(2), "cpu"),
            (&process, "image", json!("app"), "init_steps.image"),
            (&process, "command", json!([]), "init_steps.command"),
            (&process, "user", json!("root"), "init_steps.user"),
            (&process, "memory", json!("1GiB"), "init_steps.memory"),
            (&process, "volumes", json!(["db"]), "init_steps.volumes"),
        ] {
            let mut job = job.clone();
            job["init_steps"] = json!([{"name": "a", "command": ["x"]}]);
            job["sidecars"] = json!([{"name": "side", "command": ["x"]}]);
            job["init_steps"][0][key] = value;
            let error = spec(job).unwrap_err();
            assert_eq!(error.field.as_deref(), Some(field), "{error}");
        }
    }
}
