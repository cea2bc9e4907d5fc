//! The kinds that become jobs.

use starling_api::{
    OverlapPolicy, PartitionPolicy, RestartPolicy, RunsOn, UpdateOrder, UpdateRequest,
};
use starling_spec::sharing::SetMember;
use starling_spec::{After, Condition};

use super::field::Field;
use super::objects::{Object, Objects};
use super::pod::{Pod, Template, seconds};

/// Default for a Job's `backoffLimit`.
const BACKOFF_LIMIT: u32 = 6;
/// Maximum number of jobs that one StatefulSet or Job becomes.
const MAX_JOBS: u32 = 100;

/// Returns the jobs of a workload.
pub(super) fn pods<'a>(objects: &'a Objects<'a>, object: Object<'a>) -> Vec<Pod<'a>> {
    let spec = object.spec().required();
    let template =
        |parent: Field<'a>| Template::new(objects, object, parent.get("template").required());
    match object.kind {
        "Pod" => vec![bare_pod(Template::new(objects, object, object.root))],
        "Job" => job(spec, || template(spec)),
        "CronJob" => {
            let job_spec = spec.get("jobTemplate").get("spec");
            cron_job(spec, job(job_spec, || template(job_spec)))
        }
        "DaemonSet" => vec![daemon_set(spec, template(spec))],
        "StatefulSet" => stateful_set(spec, || template(spec)),
        _ => vec![deployment(spec, template(spec))],
    }
}

fn bare_pod(template: Template<'_>) -> Pod<'_> {
    let mut pod = template.read();
    match pod.template.spec.get("restartPolicy").text() {
        Some("OnFailure") => {
            pod.job.restart = Some(RestartPolicy::OnFailure);
            pod.job.attempts = Some(starling_request::MAX_ATTEMPTS);
        }
        Some("Never") => {}
        _ => pod.job.restart = Some(RestartPolicy::Always),
    }
    check_completion(&pod);
    pod
}

/// Refuses further containers in a pod that runs to completion, because the end of the first would stop them.
fn check_completion(pod: &Pod<'_>) {
    let second = pod.template.spec.get("containers").items().nth(1);
    if let Some(second) = second.filter(|_| pod.job.restart != Some(RestartPolicy::Always)) {
        second.error(
            "the task ends with the first container, so the others might not complete; move them to \
             `initContainers`, with `restartPolicy: Always` for a sidecar",
        );
    }
}

fn service<'a>(spec: Field<'a>, template: Template<'a>, mut update: UpdateRequest) -> Pod<'a> {
    template.spec.get("restartPolicy").one_of(&["Always"]);
    let mut pod = template.read();
    pod.job.restart = Some(RestartPolicy::Always);
    update.watch = spec
        .get("minReadySeconds")
        .number()
        .filter(|it| *it > 0)
        .map(seconds);
    pod.job.update = (update != UpdateRequest::default()).then_some(update);
    pod
}

fn deployment<'a>(spec: Field<'a>, mut template: Template<'a>) -> Pod<'a> {
    let replicas = spec.get("replicas").number().unwrap_or(1);
    template.is_single = replicas <= 1 && !super::policies::is_autoscaled(&template);
    spec.get("paused")
        .forbid_true("apply the manifest when it should take effect");
    let mut update = UpdateRequest {
        within: spec.get("progressDeadlineSeconds").number().map(seconds),
        ..UpdateRequest::default()
    };
    let strategy = spec.get("strategy");
    let [surge, unavailable] = ["maxSurge", "maxUnavailable"]
        .map(|key| share(strategy.get("rollingUpdate").get(key), replicas));
    if strategy.get("type").one_of(&["RollingUpdate", "Recreate"]) == Some("Recreate") {
        (update.order, update.at_once) = (Some(UpdateOrder::StopFirst), Some(replicas.max(1)));
    } else if surge == Some(0) {
        (update.order, update.at_once) = (
            Some(UpdateOrder::StopFirst),
            unavailable.map(|it| it.max(1)),
        );
    } else {
        update.at_once = surge;
    }
    let mut pod = service(spec, template, update);
    pod.job.count = replicas;
    if !pod.template.is_single {
        pod.template.warn_of_address(&pod.job);
    }
    pod
}

/// Parses a number, or a percentage of `of` rounded up.
pub(super) fn share(field: Field<'_>, of: u32) -> Option<u32> {
    let Some(percent) = field.text()?.strip_suffix('%') else {
        return field.number();
    };
    match percent.parse() {
        Ok(percent) => Some(of.saturating_mul(percent).div_ceil(100)),
        Err(_) => field.refused("expected a number or a percentage such as 25%"),
    }
}

fn daemon_set<'a>(spec: Field<'a>, mut template: Template<'a>) -> Pod<'a> {
    template.is_single = false;
    update_strategy(spec);
    let mut pod = service(spec, template, UpdateRequest::default());
    pod.job.on = Some(RunsOn::EachNode);
    for volume in pod.template.spec.get("volumes").items() {
        let claim = volume.get("persistentVolumeClaim").get("claimName");
        let is_local =
            |(volume, name): (&String, &String)| name == claim.string() && !volume.starts_with('/');
        if pod.claims.iter().any(is_local) {
            claim.warn(format!(
                "each node gets its own volume for the claim `{}`; to share one, use an `nfs` volume or a Deployment",
                claim.string()
            ));
        }
    }
    pod.template.warn_of_address(&pod.job);
    pod
}

fn update_strategy(spec: Field<'_>) {
    let kind = spec.get("updateStrategy").get("type");
    if kind.one_of(&["RollingUpdate", "OnDelete"]) == Some("OnDelete") {
        kind.warn("`type: OnDelete` is treated as `RollingUpdate`: applying a changed manifest replaces the replicas");
    }
}

/// Limits the number of jobs that a workload becomes.
fn limited(field: Field<'_>, count: u32) -> u32 {
    if count > MAX_JOBS {
        field.error(format!(
            "each of the {count} pods would become a job; specify at most {MAX_JOBS}"
        ));
        return 1;
    }
    count
}

/// Returns one service per replica, so that each has its own name and volumes. Together they are a set.
fn stateful_set<'a>(spec: Field<'a>, template: impl Fn() -> Template<'a>) -> Vec<Pod<'a>> {
    let replicas = limited(
        spec.get("replicas"),
        spec.get("replicas").number().unwrap_or(1),
    );
    let start: u32 = spec.get("ordinals").get("start").number().unwrap_or(0);
    let is_ordered = spec
        .get("podManagementPolicy")
        .one_of(&["OrderedReady", "Parallel"])
        != Some("Parallel");
    update_strategy(spec);
    spec.get("updateStrategy")
        .get("rollingUpdate")
        .get("partition")
        .one_of(&["0"]);
    let mut pods: Vec<Pod<'a>> = Vec::new();
    for ordinal in start..start.saturating_add(replicas.max(1)) {
        let mut template = template();
        template.name = format!("{}-{ordinal}", template.name);
        template.labels.insert(
            "statefulset.kubernetes.io/pod-name".to_owned(),
            template.name.clone(),
        );
        template.labels.insert(
            "apps.kubernetes.io/pod-index".to_owned(),
            ordinal.to_string(),
        );
        let update = UpdateRequest {
            order: Some(UpdateOrder::StopFirst),
            ..UpdateRequest::default()
        };
        let mut pod = service(spec, template, update);
        pod.job.count = replicas.min(1);
        let name = pod.template.object.name.to_owned();
        crate::options::edit(&mut pod.job, |it| {
            it.set = Some(SetMember { name, ordinal })
        });
        if replicas > 1 {
            pod.template.warn_of_address(&pod.job);
        }
        pod.job.hostname = pod
            .job
            .host_network
            .is_none()
            .then(|| pod.template.name.clone());
        pod.subdomain = spec.get("serviceName").text();
        pod.after
            .extend(pods.last().filter(|_| is_ordered).map(when_ready));
        pods.push(pod);
    }
    pods
}

pub(super) fn after(pod: &Pod<'_>, condition: Condition) -> After {
    let name = pod.template.name.clone();
    After { name, condition }
}

pub(super) fn when_ready(pod: &Pod<'_>) -> After {
    match pod.job.ready {
        Some(_) => after(pod, Condition::Healthy),
        None => after(pod, Condition::Started),
    }
}

/// Returns one job, or one per completion if the pods have indexes or may not all run at once.
fn job<'a>(spec: Field<'a>, template: impl Fn() -> Template<'a>) -> Vec<Pod<'a>> {
    let parallelism: u32 = spec.get("parallelism").number().unwrap_or(1);
    let completions = spec.get("completions").number().unwrap_or(parallelism);
    let is_indexed = spec
        .get("completionMode")
        .one_of(&["NonIndexed", "Indexed"])
        == Some("Indexed");
    let is_off = spec.get("suspend").is_true() || parallelism == 0 || completions == 0;
    let retries = spec
        .get("backoffLimitPerIndex")
        .or(spec.get("backoffLimit"))
        .number()
        .unwrap_or(BACKOFF_LIMIT);
    let deadline = spec.get("activeDeadlineSeconds");
    if deadline.exists() && (retries > 0 || parallelism < completions) {
        deadline.warn("`activeDeadlineSeconds` applies to each attempt, not to the whole Job");
    }
    let is_split = is_indexed || parallelism < completions;
    let (jobs, count) = match is_split {
        true => (limited(spec.get("completions"), completions).max(1), 1),
        false => (1, completions),
    };
    let mut pods: Vec<Pod<'a>> = Vec::new();
    for index in 0..jobs {
        let mut template = template();
        if jobs > 1 {
            template.name = format!("{}-{index}", template.name);
        }
        (template.is_single, template.completion_index) = (count <= 1, is_indexed.then_some(index));
        let own_deadline = template.spec.get("activeDeadlineSeconds").number::<u32>();
        let mut pod = template.read();
        pod.job.count = if is_off { 0 } else { count };
        let partition = pod.template.object.annotations().get("starling/partition");
        pod.job.partition = partition.one_of(&["keep"]).map(|_| PartitionPolicy::Keep);
        pod.job.timeout = own_deadline
            .into_iter()
            .chain(deadline.number())
            .min()
            .map(seconds);
        if retries > 0 {
            pod.job.restart = Some(RestartPolicy::OnFailure);
            pod.job.attempts = Some(
                retries
                    .saturating_add(1)
                    .min(starling_request::MAX_ATTEMPTS),
            );
        }
        if is_indexed && pod.job.host_network.is_none() {
            pod.job.hostname = Some(format!("{}-{index}", pod.template.object.name));
        }
        let previous = index
            .checked_sub(parallelism)
            .and_then(|at| pods.get(at as usize));
        pod.after
            .extend(previous.map(|previous| after(previous, Condition::Succeeded)));
        check_completion(&pod);
        pods.push(pod);
    }
    pods
}

fn cron_job<'a>(spec: Field<'a>, mut pods: Vec<Pod<'a>>) -> Vec<Pod<'a>> {
    for Pod { job, after, .. } in &mut pods {
        if !after.is_empty() {
            spec.get("jobTemplate").error(
                "all pods of a scheduled run start at once; set `parallelism` to `completions`",
            );
        }
        job.schedule = spec.get("schedule").required().owned();
        // Kubernetes uses the controller's time zone, which is nearly always UTC.
        job.time_zone = Some(spec.get("timeZone").text().unwrap_or("UTC").to_owned());
        job.late = spec.get("startingDeadlineSeconds").number().map(seconds);
        job.overlap = Some(
            match spec
                .get("concurrencyPolicy")
                .one_of(&["Allow", "Forbid", "Replace"])
            {
                Some("Forbid") => OverlapPolicy::Skip,
                Some("Replace") => OverlapPolicy::Replace,
                _ => OverlapPolicy::Allow,
            },
        );
        if spec.get("suspend").is_true() {
            job.count = 0;
        }
    }
    pods
}
