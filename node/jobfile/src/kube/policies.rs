//! The objects that apply to workloads: priority classes, autoscalers, disruption budgets, quotas and network policies.

use std::collections::BTreeMap;

use starling_api::{JobPriority, Quantity, RestartPolicy, TargetRequest};
use starling_request::amount;
use starling_sorted::SortedMap;

use super::container::resource_name;
use super::field::Field;
use super::objects::{Object, Objects, missing};
use super::pod::{Pod, Template, find_port};
use super::scheduling::select;
use super::workloads::share;
use crate::desired_jobs::Quota;

/// The target of an autoscaler without the annotation `starling/target`.
const DEFAULT_TARGET: &str = "p95=500ms";

/// Returns the priority of a PriorityClass. `None` leaves the job's default.
pub(super) fn class_priority(class: &Object<'_>) -> Option<JobPriority> {
    class.root.get("globalDefault").boolean();
    never_preempts(class.root);
    match class.root.get("value").required().number::<i64>()? {
        ..0 => Some(JobPriority::BestEffort),
        0 => None,
        1.. => Some(JobPriority::Service),
    }
}

fn never_preempts(parent: Field<'_>) -> bool {
    parent
        .get("preemptionPolicy")
        .one_of(&["PreemptLowerPriority", "Never"])
        == Some("Never")
}

pub(super) fn priority(pod: &Template<'_>) -> Option<JobPriority> {
    let (name, own_never) = (pod.spec.get("priorityClassName"), never_preempts(pod.spec));
    let class = match name.text() {
        Some("system-cluster-critical" | "system-node-critical") => {
            return Some(JobPriority::System);
        }
        Some(text) => pod.objects.find("PriorityClass", "", text).or_else(|| {
            name.warn(format!(
                "the PriorityClass `{text}` is not defined, so the default priority applies"
            ));
            None
        }),
        None => pod
            .objects
            .of("PriorityClass")
            .find(|it| it.root.get("globalDefault").is_true())
            .copied(),
    };
    let priority = class.as_ref().and_then(class_priority);
    let never = own_never || class.is_some_and(|class| never_preempts(class.root));
    if never && priority != Some(JobPriority::BestEffort) {
        name.warn("`preemptionPolicy: Never` has no effect, except that the job keeps its default priority");
        return None;
    }
    priority
}

/// Adds a ResourceQuota. Of several limits for one resource, the lowest applies.
pub(super) fn quota(object: &Object<'_>, quotas: &mut BTreeMap<String, Quota>) {
    let spec = object.spec();
    if let Some(scope) = ["scopes", "scopeSelector"]
        .map(|key| spec.get(key))
        .into_iter()
        .find(|it| !it.is_empty())
    {
        spec.accept();
        return scope.warn(format!(
            "skipped: it has `{}`, but a quota applies to a whole project",
            scope.key
        ));
    }
    for entry in spec.get("hard").entries() {
        let name = entry.key.strip_prefix("requests.").unwrap_or(entry.key);
        let limit = Quantity::from(entry.string());
        let Some(resource) = resource_name(name).filter(|_| !name.starts_with("limits.")) else {
            entry.warn(format!(
                "`{}` has no effect: a quota limits only requested resources",
                entry.key
            ));
            continue;
        };
        let Ok(new) = amount(&resource, &limit).map_err(|error| entry.refuse(error)) else {
            continue;
        };
        let quota = quotas.entry(object.project.to_owned()).or_default();
        if quota
            .get(&resource)
            .and_then(|old| amount(&resource, old).ok())
            .is_none_or(|old| new < old)
        {
            quota.insert(resource, limit);
        }
    }
}

/// Applies a PodDisruptionBudget to the services that it selects.
pub(super) fn budget(objects: &Objects<'_>, object: &Object<'_>, pods: &mut [Pod<'_>]) {
    let spec = object.spec();
    let mut selected = select(objects, pods, object.namespace, spec.get("selector"));
    selected.retain(|at| {
        pods[*at].job.restart == Some(RestartPolicy::Always) && pods[*at].job.on.is_none()
    });
    let limit = spec.get("minAvailable").or(spec.get("maxUnavailable"));
    if share(limit, 1).is_none() {
        return spec.warn("skipped: it has neither `minAvailable` nor `maxUnavailable`");
    }
    // The replicas of a StatefulSet share the budget.
    let workload = |pod: &Pod<'_>| {
        (
            pod.template.object.kind.to_owned(),
            pod.template.object.name.to_owned(),
        )
    };
    let mut counts = SortedMap::<_, u32>::new();
    for pod in selected.iter().map(|at| &pods[*at]) {
        let count = counts.entry(workload(pod)).or_default();
        *count = count.saturating_add(pod.job.count);
    }
    if counts.len() > 1 {
        spec.get("selector").warn(
            "the `selector` matches several workloads, and the budget applies to each separately",
        );
    }
    for index in selected {
        let count = counts
            .get(&workload(&pods[index]))
            .copied()
            .unwrap_or_default();
        let replicas = share(limit, count).unwrap_or_default();
        let unavailable = match limit.key {
            "minAvailable" => count.saturating_sub(replicas),
            _ => replicas,
        };
        let job = &mut pods[index].job;
        job.max_unavailable = Some(unavailable.min(job.max_unavailable.unwrap_or(u32::MAX)));
    }
}

/// Returns the namespace, kind and name of the workload of a HorizontalPodAutoscaler.
pub(super) fn scale_target<'a>(autoscaler: &Object<'a>) -> (&'a str, &'a str, &'a str) {
    let target = autoscaler.spec().get("scaleTargetRef");
    (
        autoscaler.namespace,
        target.get("kind").string(),
        target.get("name").string(),
    )
}

/// Whether a workload has a HorizontalPodAutoscaler.
pub(super) fn is_autoscaled(pod: &Template<'_>) -> bool {
    let Object {
        namespace,
        kind,
        name,
        ..
    } = pod.object;
    pod.objects.autoscaled.contains(&(namespace, kind, name))
}

/// Applies a HorizontalPodAutoscaler. Routes must be complete, because the ingress measures the target.
pub(super) fn autoscale(objects: &Objects<'_>, object: &Object<'_>, pods: &mut [Pod<'_>]) {
    let spec = object.spec();
    let min = spec.get("minReplicas").number().unwrap_or(1);
    let max = spec.get("maxReplicas").required().number().unwrap_or(min);
    let annotation = object.annotations().get("starling/target");
    let target = annotation
        .text()
        .unwrap_or(DEFAULT_TARGET)
        .parse::<TargetRequest>();
    let target = target.map_err(|error| annotation.refuse(error)).ok();
    let metrics = spec
        .get("metrics")
        .or(spec.get("targetCPUUtilizationPercentage"));
    metrics.accept();
    let reference = spec.get("scaleTargetRef");
    let (kind, name) = (
        reference.get("kind").required(),
        reference.get("name").required(),
    );
    name.accept();
    let kinds = ["Deployment", "ReplicaSet", "ReplicationController"];
    let Some(kind) = kind.one_of(&kinds) else {
        return;
    };
    let at = objects
        .pods
        .borrow()
        .workload(object.namespace, kind, name.string());
    let Some(Pod { job, .. }) = at.map(|at| &mut pods[at]) else {
        return name.error(missing(kind, name.string()));
    };
    // As in Kubernetes, a workload that is scaled to zero stays off.
    if job.count == 0 {
        return;
    }
    if min == max {
        job.count = min;
    } else if job.publish.is_empty() && job.routes.is_empty() {
        job.count = job.count.min(max).max(min);
        metrics.warn(format!(
            "the count stays at {}: Starling scales on response times, so the workload needs an Ingress",
            job.count
        ));
    } else {
        (job.count, job.max_count, job.target) = (min, Some(max), target);
        if job.cpu.is_none() {
            // With a target, the CPU would otherwise be chosen automatically.
            job.request
                .get_or_insert_default()
                .cpu
                .get_or_insert_with(|| "100m".into());
        }
        if annotation.is_empty() {
            metrics.warn(format!(
                "the count follows the target {DEFAULT_TARGET} instead of these metrics; the annotation \
                 `starling/target` sets another"
            ));
        }
    }
}

/// Refuses a NetworkPolicy unless it admits all traffic to the ports of its pods that Services lead to.
pub(super) fn network_policy(objects: &Objects<'_>, object: &Object<'_>, pods: &[Pod<'_>]) {
    let spec = object.spec();
    let selected = select(objects, pods, object.namespace, spec.get("podSelector"));
    let types = spec.get("policyTypes").texts();
    let has = |kind: &str| types.iter().any(|it| it == kind);
    let open = |rules, peers| {
        spec.get(rules)
            .items()
            .filter(move |rule| rule.get(peers).is_empty())
    };
    let admits = |pod: &Pod<'_>| {
        let ports = pod.template.ports();
        let lists = |rule: Field<'_>, number| {
            rule.get("ports")
                .items()
                .take_while(|it| it.budget().search(ports.len()))
                .any(|it| find_port(&ports, it.get("port").string()) == Some(number))
        };
        let is_open = |number| {
            open("ingress", "from").any(|rule| rule.get("ports").is_empty() || lists(rule, number))
        };
        match pod.served_ports.is_empty() {
            true => ports.iter().all(|port| is_open(port.number)),
            false => pod.served_ports.iter().all(|port| is_open(*port)),
        }
    };
    let limits_ingress = (types.is_empty() || has("Ingress"))
        && (open("ingress", "from").count() == 0 || !selected.iter().all(|at| admits(&pods[*at])));
    let limits_egress = (has("Egress") || (types.is_empty() && !spec.get("egress").is_empty()))
        && !open("egress", "to").any(|rule| rule.get("ports").is_empty());
    spec.accept();
    if limits_ingress || limits_egress {
        spec.unsupported("traffic between pods is not filtered; remove the policy");
    } else if !selected.is_empty() {
        spec.warn("skipped: it admits all clients to the ports of the Services, and other ports are not filtered");
    }
}

/// Reads a LimitRange. Containers take their defaults from it.
pub(super) fn limit_range(object: &Object<'_>) {
    for range in object.spec().get("limits").items() {
        range.get("default").pairs();
        range.get("defaultRequest").pairs();
    }
}
