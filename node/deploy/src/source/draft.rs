//! Files that have been read, but not parsed. Parsing may need parts of the cluster's state.

use std::collections::BTreeSet;

use starling_api::{ClientError, codes};
use starling_jobfile::cluster_state::ClusterState;
use starling_jobfile::compose::Asked;
use starling_jobfile::kube;
use starling_request::middlewares::{shared_address, shared_labels};
use starling_sorted::SortedMap;

use super::{Input, Source};
use crate::{DeployError, Deployer};

/// The texts of one command.
#[derive(Debug)]
pub struct Draft {
    pub(super) inputs: Vec<Input>,
    /// The files of variables, unless they are those that the caller names.
    pub(super) env_files: Option<Vec<std::path::PathBuf>>,
    pub(super) warnings: Vec<String>,
}

/// The parts of the cluster's state that a draft may build on.
#[derive(Debug, Default)]
pub struct Needs {
    /// The projects whose stored manifests are merged.
    pub projects: BTreeSet<String>,
    middlewares: bool,
}

impl Draft {
    pub fn of_text(name: &str, text: &str, asked: Asked<'_>) -> Self {
        let input = Input {
            name: name.to_owned(),
            text: text.to_owned(),
            default_project: asked.default_project.map(str::to_owned),
        };
        Self {
            inputs: vec![input],
            env_files: None,
            warnings: Vec::new(),
        }
    }

    /// With `prune`, manifests replace the stored ones.
    pub fn needs(&self, asked: Asked<'_>, prune: bool) -> Needs {
        let files: Vec<_> = self
            .inputs
            .iter()
            .map(|it| (&*it.name, &*it.text))
            .collect();
        let default_project = self
            .inputs
            .first()
            .and_then(|it| it.default_project.as_deref());
        match kube::has_manifest(files.iter().map(|it| it.1)) {
            true if prune => Needs::default(),
            true => Needs {
                projects: kube::projects(
                    &files,
                    Asked {
                        default_project,
                        ..asked
                    },
                ),
                middlewares: false,
            },
            // The labels may be in a file that these include.
            false => Needs {
                middlewares: files.iter().any(|it| {
                    ["middlewares", "include:", "extends:", "label_file:"]
                        .iter()
                        .any(|word| it.1.contains(word))
                }),
                ..Needs::default()
            },
        }
    }

    pub fn parse(&self, asked: Asked<'_>) -> Result<Source, DeployError> {
        let env_files = self.env_files.as_deref().unwrap_or(asked.env_files);
        let mut source = Source::parse_all(self.inputs.clone(), Asked { env_files, ..asked })?;
        source
            .wanted
            .warnings
            .splice(..0, self.warnings.iter().cloned());
        Ok(source)
    }
}

impl Deployer<'_> {
    pub async fn cluster_state(&self, needs: &Needs) -> Result<ClusterState, ClientError> {
        let mut state = ClusterState::default();
        let mut manifests = SortedMap::new();
        for project in &needs.projects {
            // A revision between the two requests then counts as a later one.
            let declared = self.client.declared(project).await?;
            state
                .revised_ms
                .insert(project.clone(), declared.revised_ms.unwrap_or_default());
            state.in_minority |= declared.in_minority;
            let files = match self.client.source(project, None).await {
                // The command's files would replace the stored ones.
                Err(ClientError::Refused(mut error))
                    if error.code == codes::GONE && declared.has_source && !declared.taken_down =>
                {
                    error.message = format!(
                        "cannot read the stored manifests of `{project}`: {}",
                        error.message
                    );
                    let remedy = "retry when the other admin nodes are reachable, or pass all manifests with --prune";
                    return Err(ClientError::Refused(error.with_remedy(remedy)));
                }
                // Nothing is merged then, and the plan refuses to drop a name.
                Err(ClientError::Refused(error))
                    if [
                        codes::NOT_FOUND,
                        codes::GONE,
                        codes::FORBIDDEN,
                        codes::INVALID,
                    ]
                    .contains(&&*error.code) =>
                {
                    continue;
                }
                files => files?.items,
            };
            if !declared.taken_down {
                manifests.insert(project.clone(), files);
            }
        }
        state.manifests = (!needs.projects.is_empty()).then_some(manifests);
        if needs.middlewares {
            for job in self.active_jobs().await?.into_iter().map(|it| it.spec) {
                let mut labels = shared_labels(&job.labels);
                let addresses = labels
                    .iter_mut()
                    .filter(|it| it.0.to_ascii_lowercase().ends_with(".forwardauth.address"));
                addresses.for_each(|(_, url)| *url = shared_address(&job, url));
                state
                    .middlewares
                    .extend((!labels.is_empty()).then_some(labels));
            }
        }
        Ok(state)
    }
}
