//! Reader for Kubernetes manifests. Workloads become jobs, and the other objects become keys of the jobs that they
//! refer to. Every key is used, refused, or listed in [`harmless`].
//!
//! ```text
//!   documents ─ merge with stored ones ─ objects ─ pods ─ Services, routes, policies ─ audit of unread keys ─ validation
//! ```
//!
//! Manifests use the same YAML reader as Compose files. The types generated from the Kubernetes API ignore unknown
//! fields and carry no line numbers.

mod config;
mod container;
mod downward;
mod field;
mod gateway;
mod harmless;
mod hooks;
mod index;
mod ingress;
pub mod kustomization;
mod merge;
mod mounts;
mod objects;
mod pod;
mod policies;
mod probes;
mod scheduling;
mod secrets;
mod services;
#[cfg(test)]
mod tests;
mod traefik;
mod volumes;
mod workloads;

use std::collections::BTreeSet;

use starling_api::JobRequest;
use starling_request::spec_from_request;
use starling_sorted::SortedSet;

use crate::JobFileError;
use crate::budget::Budget;
use crate::compose::yaml::{self, Value};
use crate::compose::{Asked, elsewhere, gathered};
use crate::desired_jobs::{DesiredJob, DesiredJobs, Name};
use crate::stored::StoredSecrets;
use crate::validation::{MAX_ERRORS, checkable};
pub use config::{hidden_secret, needs_value};
use field::{Field, Message, Report};
use index::PodIndex;
pub use merge::names_of;
use merge::{Before, File, Origin};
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

/// The projects of the objects in several files, each given by its name and text.
pub fn projects(files: &[(&str, &str)], asked: Asked<'_>) -> BTreeSet<String> {
    let report = Report::default();
    let files = files
        .iter()
        .enumerate()
        .map(|(at, (name, text))| load(at, name, text, &report));
    merge::locate(&mut files.collect::<Vec<_>>(), asked)
}

fn load<'a>(at: usize, name: &'a str, text: &'a str, report: &Report) -> File<'a> {
    let documents = yaml::documents(text, &report.budget).unwrap_or_else(|fault| {
        if report.budget.holds() {
            report
                .errors
                .borrow_mut()
                .insert((at, fault.line, fault.text));
        } else {
            report.excess_place.get_or_init(|| (at, fault.line));
        }
        Vec::new()
    });
    File {
        name,
        text,
        documents,
        origin: Origin::default(),
    }
}

/// Reads the manifests of several files, each given by its name and text. Objects may refer to those of other files, and
/// to those that their projects have stored.
pub fn parse_files(given: &[(&str, &str)], asked: Asked<'_>) -> Result<DesiredJobs, JobFileError> {
    let mut report = Report::default();
    report.stored = asked.stored.cloned();
    let files = given
        .iter()
        .enumerate()
        .map(|(at, (name, text))| load(at, name, text, &report));
    let mut files: Vec<_> = files.collect();
    let projects = merge::locate(&mut files, asked);
    let stored = asked.cluster.and_then(|it| it.manifests.as_ref());
    for (project, sources) in stored
        .into_iter()
        .flatten()
        .filter(|it| projects.contains(it.0))
    {
        for (source, context) in sources
            .iter()
            .filter_map(|it| Some((it, it.context.as_ref()?)))
        {
            let mut file = load(files.len(), &source.name, &source.text, &report);
            (file.origin.context, file.origin.stored_by) = (context.clone(), Some(project.clone()));
            files.push(file);
        }
    }
    report.origins = files.iter().map(|it| it.origin.clone()).collect();
    let mut desired = read_merged(&files, &projects, &report);
    let place = |(file, line, _): &Message| match files.get(*file) {
        Some(File {
            name,
            origin:
                Origin {
                    stored_by: Some(project),
                    ..
                },
            ..
        }) => format!("{name}:{line} (stored by `{project}`; --prune drops it)"),
        file => format!("{}:{line}", file.map_or("", |it| it.name)),
    };
    let mut errors = report.errors.take();
    if let Err(excess) = report.budget.check() {
        // Any other error could be a consequence.
        let (file, line) = *report.excess_place.get_or_init(|| (0, 1));
        errors = SortedSet::from([(file, line, excess.to_string())]);
    }
    let is_empty = desired.jobs.is_empty() && desired.off.is_empty() && desired.quotas.is_empty();
    if errors.is_empty() && is_empty && stored.is_none() {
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
    let causes = report.warnings.take().into_values();
    let warnings: SortedSet<_> = causes
        .filter_map(|mut places| Some((places.pop_first()?, places.len())))
        .collect();
    let shown = |(warning, others): &(Message, usize)| {
        format!("{}: {}{}", place(warning), warning.2, elsewhere(*others))
    };
    desired.warnings = warnings.iter().map(shown).collect();
    desired.size = report.budget.size();
    Ok(desired)
}

/// Reads the command's objects, and the stored ones that they do not replace.
fn read_merged(files: &[File<'_>], projects: &BTreeSet<String>, report: &Report) -> DesiredJobs {
    let count = files
        .iter()
        .filter(|it| it.origin.stored_by.is_none())
        .count();
    let given: SortedSet<_> = files[..count]
        .iter()
        .flat_map(|file| file.objects().into_iter().map(|it| file.identity(it)))
        .collect();
    // Several projects may have stored one object without a namespace.
    let stored = || {
        let (mut seen, all) = (SortedSet::new(), files.iter().enumerate().skip(count));
        let all = all.flat_map(|(at, file)| {
            file.objects()
                .into_iter()
                .map(move |it| (file.identity(it), at, it))
        });
        all.filter(move |it| seen.insert(it.0))
    };
    let unchecked = |with_replaced: bool| {
        let own = Report::beside(report);
        let roots = stored().filter(|it| with_replaced || !given.contains(&it.0));
        let documents: Vec<_> = roots
            .map(|(_, at, root)| Field::root(root, at, &own))
            .collect();
        read(&Objects::new(&documents, &own.budget), None).0
    };
    let before = Before::new(unchecked(true), unchecked(false));
    let kept: Vec<_> = stored().filter(|it| !given.contains(&it.0)).collect();
    let own = files[..count]
        .iter()
        .enumerate()
        .flat_map(|(at, file)| file.documents.iter().map(move |it| (at, it)));
    let roots = own.chain(kept.iter().map(|it| (it.1, it.2)));
    let documents: Vec<_> = roots
        .map(|(at, root)| Field::root(root, at, report))
        .collect();
    let (mut desired, all) = read(&Objects::new(&documents, &report.budget), Some(&before));
    if report.errors.borrow().is_empty() && report.budget.holds() {
        before.complete(&mut desired, &all, files);
        desired.merged.sources = merge::sources(files, projects, &given);
        desired.merged.kept = kept
            .iter()
            .map(|it| format!("{} {}", it.0.0, it.0.2))
            .collect();
    }
    desired
}

/// Returns the jobs that are in the command's files or affected by them, and the names of all jobs. Without
/// `before`, it returns all jobs, unchecked.
fn read<'a>(objects: &'a Objects<'a>, before: Option<&Before>) -> (DesiredJobs, SortedSet<Name>) {
    let mut desired = DesiredJobs::default();
    let mut pods: Vec<_> = objects
        .of(WORKLOADS)
        .take_while(|object| object.root.take(0))
        .flat_map(|object| workloads::pods(objects, *object))
        .collect();
    hooks::order(&mut pods);
    volumes::unite_claims(&mut pods);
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
            "HTTPRoute" => gateway::apply(objects, object, &mut pods),
            "Gateway" => gateway::read(objects, object, &mut desired),
            "ConfigMap" => drop(objects.data(object)),
            "Secret" => config::keep_secret(objects, object, &mut desired),
            "PersistentVolumeClaim" => volumes::read_claim(object.root),
            "PersistentVolume" => drop(volumes::persistent_volume(object.spec())),
            "PriorityClass" => drop(policies::class_priority(object)),
            "RuntimeClass" => object.root.get("handler").accept(),
            "LimitRange" => policies::limit_range(object),
            "ResourceQuota" => policies::quota(object, &mut desired.quotas),
            _ => {}
        }
    }
    pods.iter_mut().for_each(services::keep_node_ports);
    for object in objects.of("Ingress IngressRoute") {
        ingress::certificates(objects, object, &mut desired);
    }
    // A stored quota must not undo a later `starling quota`.
    desired.quotas.retain(|project, _| {
        objects
            .of("ResourceQuota")
            .any(|it| it.project == project && !it.is_stored())
    });
    for object in objects.of("NetworkPolicy") {
        policies::network_policy(objects, object, &pods);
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
    let names = collect(pods, before, &mut desired);
    (desired, names)
}

/// Turns the pods into jobs. See [`read`].
fn collect(
    pods: Vec<Pod<'_>>,
    before: Option<&Before>,
    desired: &mut DesiredJobs,
) -> SortedSet<Name> {
    let mut names = SortedSet::new();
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
        job.add_constraints(
            root.origin()
                .context
                .on
                .iter()
                .map(|on| format!("name={on}")),
        );
        let secrets = template.secrets.take();
        let has_stored = |stored: &StoredSecrets| !stored.requested().0.is_empty();
        let mut one = DesiredJob {
            after,
            has_stored_values: !secrets.is_empty() && root.stored_secrets().is_some_and(has_stored),
            secrets,
            ..DesiredJob::alone(job)
        };
        if !names.insert(one.key()) {
            root.error(format!(
                "the project already has a job named `{}`; rename one of the workloads",
                template.name
            ));
        }
        if let Some(before) = before {
            if template.object.is_stored() {
                if !before.is_affected(&one) {
                    continue;
                }
                desired.merged.implied.insert(one.key());
            }
            validate(&mut one.job, root);
        }
        desired.claims.extend(claims);
        if one.job.count == 0 {
            &mut desired.off
        } else {
            &mut desired.jobs
        }
        .push(one);
    }
    names
}

/// The keys of a manifest that become each job key.
const MANIFEST_KEYS: [(&str, &str); 12] = [
    ("update.watch", "minReadySeconds"),
    ("update.within", "progressDeadlineSeconds"),
    ("update", "strategy"),
    ("health", "livenessProbe"),
    ("ready", "readinessProbe"),
    ("grace", "terminationGracePeriodSeconds"),
    ("timeout", "activeDeadlineSeconds"),
    ("late", "startingDeadlineSeconds"),
    ("count", "replicas"),
    ("dir", "workingDir"),
    ("volumes", "volumeMounts"),
    ("extra_hosts", "hostAliases"),
];

/// Reports the problems of a complete job at the line of its workload.
fn validate(job: &mut JobRequest, workload: Field<'_>) {
    if let Some(warning) = gathered(job) {
        workload.warn(warning);
    }
    // A pod without an image has been reported.
    if job.image.as_ref().is_none_or(String::is_empty) {
        return;
    }
    let mut users = job
        .routes
        .iter()
        .flat_map(|it| &it.basic_auth)
        .flat_map(|it| &it.users);
    if let Some(secret) = users.find_map(|it| hidden_secret(it)) {
        return workload.error(needs_value(secret));
    }
    let spec = checkable(job).and_then(|job| {
        spec_from_request(job).map_err(|mut error| {
            let field = error.field.as_deref().unwrap_or_default();
            let own = MANIFEST_KEYS.iter().find(|it| {
                field
                    .split('.')
                    .take(it.0.split('.').count())
                    .eq(it.0.split('.'))
            });
            error.field = own.map(|it| it.1.to_owned()).or(error.field);
            error.to_string()
        })
    });
    if let Err(error) = spec {
        workload.error(error);
    }
}
