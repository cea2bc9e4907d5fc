//! Reader for Kubernetes manifests. Workloads become jobs, and the other objects become keys of the jobs that they
//! refer to. Every key is used, refused, or listed in [`harmless`].
//!
//! ```text
//!   documents ─ objects ─ pods ─ Services, Ingresses, policies ─ audit of unread keys ─ validation
//! ```
//!
//! Manifests use the same YAML reader as Compose files. The types generated from the Kubernetes API ignore unknown
//! fields and carry no line numbers.

mod config;
mod container;
mod field;
mod harmless;
mod index;
mod ingress;
mod objects;
mod pod;
mod policies;
mod probes;
mod scheduling;
mod services;
#[cfg(test)]
mod tests;
mod traefik;
mod volumes;
mod workloads;

use std::collections::BTreeSet;

use starling_api::JobRequest;
use starling_request::spec_from_request;

use crate::JobFileError;
use crate::budget::Budget;
use crate::compose::yaml::{self, Value};
use crate::compose::{Asked, gathered};
use crate::desired_jobs::{DesiredJob, DesiredJobs};
use crate::validation::{MAX_ERRORS, checkable};
use field::{Field, Message, Report};
use index::PodIndex;
use objects::{Objects, WORKLOADS};
use pod::Pod;
pub use services::NETWORK;

/// Whether a file's first document is a Kubernetes manifest. A file with a syntax error is judged by its lines.
pub fn is_manifest(text: &str) -> bool {
    has_manifest([text])
}

/// Whether any of several files [is a manifest](is_manifest).
pub fn has_manifest<'a>(texts: impl IntoIterator<Item = &'a str>) -> bool {
    let budget = Budget::default();
    texts
        .into_iter()
        .any(|text| starts_with_object(text, &budget))
}

fn starts_with_object(text: &str, budget: &Budget) -> bool {
    // This saves most Compose files a second parse.
    if !text.contains("apiVersion") {
        return false;
    }
    let Ok(documents) = yaml::first_documents(text, 1, budget) else {
        return ["apiVersion:", "kind:"]
            .iter()
            .all(|key| text.lines().any(|line| line.starts_with(key)));
    };
    documents.first().is_some_and(|first| match &first.value {
        Value::Map(map) => ["apiVersion", "kind"]
            .iter()
            .all(|name| map.iter().any(|(key, _)| key.text == *name)),
        _ => false,
    })
}

/// Reads the manifests of several files, each given by its name and text. Objects may refer to those of other files.
pub fn parse_files(files: &[(&str, &str)], asked: Asked<'_>) -> Result<DesiredJobs, JobFileError> {
    let report = Report::default();
    let mut roots = Vec::new();
    for (file, (_, text)) in files.iter().enumerate() {
        match yaml::documents(text, &report.budget) {
            Ok(documents) => roots.extend(documents.into_iter().map(|root| (file, root))),
            Err(fault) if !report.budget.holds() => {
                report.excess_place.get_or_init(|| (file, fault.line));
            }
            Err(fault) => drop(
                report
                    .errors
                    .borrow_mut()
                    .insert((file, fault.line, fault.text)),
            ),
        }
    }
    let documents: Vec<_> = roots
        .iter()
        .map(|(file, root)| Field::root(root, *file, &report))
        .collect();
    let mut desired = read(&Objects::new(&documents, asked, &report.budget), asked);
    let place = |(file, line, _): &Message| {
        format!("{}:{line}", files.get(*file).map_or("", |(name, _)| name))
    };
    let mut errors = report.errors.take();
    if let Err(excess) = report.budget.check() {
        // Any other error could be a consequence.
        let (file, line) = *report.excess_place.get_or_init(|| (0, 1));
        errors = BTreeSet::from([(file, line, excess.to_string())]);
    }
    if errors.is_empty()
        && desired.jobs.is_empty()
        && desired.off.is_empty()
        && desired.quotas.is_empty()
    {
        let text = "the manifests contain no workload; add the files with the Deployment, StatefulSet or Job that uses them";
        errors.insert((0, 1, text.to_owned()));
    }
    if !errors.is_empty() {
        let invalid = |error: Message| JobFileError::Invalid {
            place: place(&error),
            problem: error.2,
        };
        return Err(JobFileError::Several(
            errors.into_iter().take(MAX_ERRORS).map(invalid).collect(),
        ));
    }
    let warnings = report.warnings.take();
    desired.warnings = warnings
        .iter()
        .map(|warning| format!("{}: {}", place(warning), warning.2))
        .collect();
    desired.size = report.budget.size();
    Ok(desired)
}

fn read<'a>(objects: &'a Objects<'a>, asked: Asked<'_>) -> DesiredJobs {
    let mut desired = DesiredJobs::default();
    let mut pods: Vec<_> = objects
        .of(WORKLOADS)
        .take_while(|object| object.root.take(0))
        .flat_map(|object| workloads::pods(objects, *object))
        .collect();
    workloads::order_hooks(&mut pods);
    objects.pods.replace(PodIndex::new(&pods));
    for index in 0..pods.len() {
        pods[index].job.priority = policies::priority(&pods[index].template);
        scheduling::apply(&mut pods, index);
    }
    for object in &objects.all {
        match object.kind {
            "Service" => services::apply(objects, object, &mut pods),
            "Ingress" => ingress::apply(objects, object, &mut pods),
            "IngressRoute" => traefik::apply(objects, object, &mut pods),

            "ConfigMap" | "Secret" => drop(objects.data(object)),
            "PersistentVolumeClaim" => volumes::read_claim(object.root),
            "PersistentVolume" => drop(volumes::persistent_volume(object.spec())),
            "PriorityClass" => drop(policies::class_priority(object)),
            "RuntimeClass" => object.root.get("handler").accept(),
            "LimitRange" => policies::limit_range(object),
            "ResourceQuota" => policies::quota(object, &mut desired.quotas),
            "NetworkPolicy" => policies::network_policy(objects, object, &pods),
            _ => {}
        }
    }
    for object in objects.of("Ingress IngressRoute") {
        ingress::certificates(objects, object, &mut desired);
    }
    for object in objects.of("HorizontalPodAutoscaler") {
        policies::autoscale(objects, object, &mut pods);
    }
    for object in objects.of("PodDisruptionBudget") {
        policies::budget(objects, object, &mut pods);
    }
    for middleware in objects.of("Middleware").filter(|it| !it.spec().was_read()) {
        middleware.spec().accept();
        middleware
            .spec()
            .warn("skipped: no route of these files uses it");
    }
    for object in &objects.all {
        object.root.audit(object.kind);
    }
    let mut names = BTreeSet::new();
    for Pod {
        template,
        mut job,
        after,
        claims,
        ..
    } in pods
    {
        let root = template.object.root;
        if !root.take(0) {
            break;
        }
        job.constraints
            .extend(asked.on.map(|on| format!("name={on}")));
        if !names.insert((job.project.clone(), job.name.clone())) {
            root.error(format!(
                "the project already has a job named `{}`; rename one of the workloads",
                template.name
            ));
        }
        validate(&mut job, root);
        desired.claims.extend(claims);
        let list = if job.count == 0 {
            &mut desired.off
        } else {
            &mut desired.jobs
        };
        list.push(DesiredJob {
            after,
            secrets: template.secrets.into_inner(),
            ..DesiredJob::alone(job)
        });
    }
    desired
}

/// Reports the problems of a complete job at the line of its workload.
fn validate(job: &mut JobRequest, workload: Field<'_>) {
    if let Some(warning) = gathered(job) {
        workload.warn(warning);
    }
    // A pod without an image has been reported.
    if job.image.as_ref().is_none_or(String::is_empty) {
        return;
    }
    let spec =
        checkable(job).and_then(|job| spec_from_request(job).map_err(|error| error.to_string()));
    if let Err(error) = spec {
        workload.error(error);
    }
}
