//! Merges manifests with those that their projects have stored, as `kubectl apply` does: an object replaces the stored one
//! of its kind, namespace and name, and the others remain.

use std::collections::BTreeSet;

use starling_api::{JobRequest, RestartPolicy, SourceContext, SourceFile};
use starling_sorted::{SortedMap, SortedSet};
use starling_spec::runtime::{Alias, CLUSTER_DOMAIN};

use super::config::{HIDDEN, hidden_value};
use super::hooks;
use super::objects::is_global;
use crate::budget::Budget;
use crate::compose::Asked;
use crate::compose::yaml::{Node, Value};
use crate::desired_jobs::{DesiredJob, DesiredJobs, Name, SecretPlace};
use crate::redact::{rewritten, without_secrets};

const DEFAULT_NAMESPACE: &str = "default";

/// How the objects of a file are read.
#[derive(Clone, Default)]
pub(super) struct Origin {
    pub(super) context: SourceContext,
    /// The project that has stored the file. `None` for a file of the command.
    pub(super) stored_by: Option<String>,
    /// The project of all objects, and that of those without a namespace.
    project: Option<String>,
    directory: Option<String>,
}

impl Origin {
    /// The project of an object with this namespace.
    pub(super) fn project_of<'a>(&'a self, namespace: Option<&'a str>) -> &'a str {
        let given = self
            .stored_by
            .as_ref()
            .or(self.project.as_ref())
            .map(String::as_str);
        given
            .or(namespace)
            .or(self.directory.as_deref())
            .unwrap_or(&self.context.namespace)
    }
}

/// A file and its documents.
pub(super) struct File<'a> {
    pub(super) name: &'a str,
    pub(super) text: &'a str,
    pub(super) documents: Vec<Node>,
    pub(super) origin: Origin,
}

/// The kind, namespace and name of an object.
pub(super) type Identity<'a> = (&'a str, &'a str, &'a str);

fn text<'a>(node: &'a Node, path: &[&str]) -> Option<&'a str> {
    match &path.iter().try_fold(node, |node, key| node.get(key))?.value {
        Value::Scalar(text) if !text.is_empty() => Some(text),
        _ => None,
    }
}

fn kind(object: &Node) -> &str {
    text(object, &["kind"]).unwrap_or_default()
}

fn namespace(object: &Node) -> Option<&str> {
    text(object, &["metadata", "namespace"]).filter(|_| !is_global(kind(object)))
}

fn flatten<'a>(document: &'a Node, objects: &mut Vec<&'a Node>) {
    match document.get("items").map(|it| &it.value) {
        Some(Value::List(items)) if kind(document).ends_with("List") => {
            items.iter().for_each(|it| flatten(it, objects))
        }
        _ => objects.push(document),
    }
}

impl File<'_> {
    /// The documents, with lists replaced by their items.
    pub(super) fn objects(&self) -> Vec<&Node> {
        let mut objects = Vec::new();
        self.documents
            .iter()
            .for_each(|it| flatten(it, &mut objects));
        objects
    }

    pub(super) fn identity<'n>(&'n self, object: &'n Node) -> Identity<'n> {
        let implied = if is_global(kind(object)) {
            ""
        } else {
            &self.origin.context.namespace
        };
        (
            kind(object),
            namespace(object).unwrap_or(implied),
            text(object, &["metadata", "name"]).unwrap_or_default(),
        )
    }

    /// The project of an object that Starling uses and that belongs to a namespace.
    fn project<'n>(&'n self, object: &'n Node) -> Option<&'n str> {
        super::objects::is_namespaced(kind(object))
            .then(|| self.origin.project_of(namespace(object)))
    }
}

/// Sets the origin of the command's files. Returns the projects of their objects.
pub(super) fn locate(files: &mut [File<'_>], asked: Asked<'_>) -> BTreeSet<String> {
    let used = files.iter().flat_map(File::objects).filter(|it| {
        super::objects::is_used(
            kind(it),
            [hooks::ARGO, hooks::HELM]
                .into_iter()
                .find_map(|key| text(it, &["metadata", "annotations", key])),
        )
    });
    let namespaces: SortedSet<&str> = used.filter_map(namespace).collect();
    let mut origin = Origin {
        project: asked.project.map(str::to_owned),
        directory: asked.default_project.map(str::to_owned),
        ..Origin::default()
    };
    // Helm charts often set the namespace on some objects only.
    let only = namespaces.first().filter(|_| namespaces.len() == 1);
    only.copied()
        .unwrap_or(DEFAULT_NAMESPACE)
        .clone_into(&mut origin.context.namespace);
    origin.context.renamed = match namespaces.len() {
        0 => asked.project.or(asked.default_project),
        1 => asked.project,
        _ => None,
    }
    .map(str::to_owned);
    // A part of a project's manifests is read as the whole was.
    let stored = asked
        .cluster
        .and_then(|it| it.manifests.as_ref()?.get(origin.project_of(only.copied())));
    let mut contexts = stored
        .into_iter()
        .flatten()
        .rev()
        .filter_map(|it| it.context.as_ref());
    if let Some(earlier) = contexts
        .next()
        .filter(|it| namespaces.is_empty() || (only.is_some() && it.renamed.is_none()))
    {
        origin.context.renamed.clone_from(&earlier.renamed);
        if namespaces.is_empty() {
            origin.context.namespace.clone_from(&earlier.namespace);
        }
    }
    (origin.context.on, origin.context.ignore) =
        (asked.on.map(str::to_owned), asked.ignore.to_vec());
    files
        .iter_mut()
        .for_each(|file| file.origin = origin.clone());
    let projects = files
        .iter()
        .flat_map(|file| file.objects().into_iter().filter_map(|it| file.project(it)));
    let mut projects: BTreeSet<String> = projects.map(str::to_owned).collect();
    if projects.is_empty() {
        projects.insert(origin.project_of(None).to_owned());
    }
    projects
}

/// The files that each project stores next: what remains of the stored ones, and its part of the command's.
pub(super) fn sources(
    files: &[File<'_>],
    projects: &BTreeSet<String>,
    given: &SortedSet<Identity<'_>>,
) -> SortedMap<String, Vec<SourceFile>> {
    let budget = Budget::default();
    let source_of = |project: &String| {
        let mut sources = Vec::new();
        let (stored, own): (Vec<_>, Vec<_>) =
            files.iter().partition(|it| it.origin.stored_by.is_some());
        for file in stored.into_iter().chain(own) {
            let all = file.objects();
            // A deployer of one project must not read the objects of another.
            let is_kept = |object: &&Node| match &file.origin.stored_by {
                Some(owner) => owner == project && !given.contains(&file.identity(object)),
                None => {
                    projects.len() == 1
                        || is_global(kind(object))
                        || file.project(object) == Some(project)
                }
            };
            let kept: Vec<&Node> = all.iter().copied().filter(is_kept).collect();
            if !budget.work(all.len()) {
                return None;
            }
            let text = match kept.len() {
                0 => continue,
                count if count == all.len() => file.text.to_owned(),
                _ => rewritten(kept.into_iter(), &budget)?,
            };
            let mut source = SourceFile {
                text: if file.origin.stored_by.is_some() {
                    text
                } else {
                    without_secrets(&text, &budget)?
                },
                name: String::new(),
                context: None,
            };
            file.name
                .rsplit('/')
                .next()
                .unwrap_or_default()
                .clone_into(&mut source.name);
            source.context = Some(file.origin.context.clone());
            sources.push(source);
        }
        Some(sources)
    };
    projects
        .iter()
        .map(|project| (project.clone(), source_of(project).unwrap_or_default()))
        .collect()
}

/// The Service names and the routes of a job.
pub fn names_of(job: &JobRequest) -> BTreeSet<String> {
    let aliases = job
        .networks
        .values()
        .flatten()
        .filter_map(|it| Alias::parse(it));
    let services =
        aliases.filter_map(|it| it.name.strip_suffix(CLUSTER_DOMAIN)?.strip_suffix(".svc."));
    let routes = job
        .publish
        .iter()
        .chain(job.routes.iter().map(|it| &it.publish));
    let routes = routes.map(|it| it.rsplit_once('=').map_or(&**it, |it| it.0));
    services
        .chain(routes)
        .map(|it| it.trim_end_matches('/').to_ascii_lowercase())
        .collect()
}

/// The jobs that the stored manifests define by themselves.
pub(super) struct Before {
    jobs: SortedMap<Name, DesiredJob>,
    /// The jobs without the objects that the command replaces.
    bare: SortedMap<Name, DesiredJob>,
}

impl Before {
    pub(super) fn new(jobs: DesiredJobs, bare: DesiredJobs) -> Self {
        let [jobs, bare] = [jobs, bare].map(|it| {
            let all = it.jobs.into_iter().chain(it.off);
            all.map(|it| (it.key(), it)).collect()
        });
        Self { jobs, bare }
    }

    /// Whether the command's objects shape the job of a stored workload, or did so. An unchanged object counts, because
    /// the job may have missed its change. One that runs to completion is not run again.
    pub(super) fn is_affected(&self, one: &DesiredJob) -> bool {
        let lasts = one.job.restart == Some(RestartPolicy::Always) || one.job.schedule.is_some();
        let mut others = [&self.jobs, &self.bare].into_iter();
        lasts && others.any(|it| it.get(&one.key()).is_none_or(|it| it.job != one.job))
    }

    /// Completes the jobs of a command. `all` has the names of all jobs that the merged manifests define.
    pub(super) fn complete(
        self,
        desired: &mut DesiredJobs,
        all: &SortedSet<Name>,
        files: &[File<'_>],
    ) {
        let applied: SortedSet<Name> = desired.jobs.iter().map(DesiredJob::key).collect();
        for one in &mut desired.jobs {
            let project = one.key().0;
            one.after
                .retain(|it| applied.contains(&(project.clone(), it.name.clone())));
        }
        let mut versions = SortedMap::new();
        for Origin {
            context, stored_by, ..
        } in files.iter().map(|it| &it.origin)
        {
            let named = stored_by.iter().flat_map(|project| {
                context
                    .secrets
                    .iter()
                    .map(move |it| ((project.clone(), it.0.clone()), it.1))
            });
            versions.extend(named);
        }
        let mut remember = |name: Name, text: String| {
            desired.merged.hidden.extend(
                versions
                    .get(&name)
                    .map(|version| ((name.clone(), text), (*version).clone())),
            );
        };
        for name in versions.keys() {
            remember(name.clone(), hidden_value(&name.1));
        }
        for (key, one) in &self.jobs {
            // A variable that was built from secret values has its own secret.
            for secret in &one.secrets {
                let env = one
                    .job
                    .steps()
                    .find(|it| it.name == secret.step)
                    .map_or(&one.job.env, |it| &it.env);
                if let SecretPlace::Variable(variable) = &secret.place
                    && let Some(text) = env.get(variable).filter(|it| it.contains(HIDDEN))
                {
                    remember((key.0.clone(), secret.name.clone()), text.clone());
                }
            }
        }
        for (key, one) in self.jobs {
            desired
                .merged
                .known_names
                .insert(key.clone(), names_of(&one.job));
            // For example, a replica that a StatefulSet no longer has.
            if !all.contains(&key) {
                desired.off.push(one);
            }
        }
    }
}
