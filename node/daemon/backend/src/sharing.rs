//! Projects, allocations and rebalancing across the cluster.

use serde::de::DeserializeOwned;
use starling_api::{
    AllocationsView, Answer, ApiError, ImbalanceView, ProjectList, ProjectView, SetProject,
};
use starling_engine::{Command, Engine, Job, JobState};
use starling_http::JobRef;
use starling_peer::call::{self, Call};
use starling_placement::Amounts;
use starling_placement::fairness::DEFAULT_WEIGHT;
use starling_request::project_settings;
use starling_sorted::Order as _;
use starling_views::{names, sharing};
use starling_wire::route::IpRange;
use starling_wire::{JobId, Restart};

use super::Cluster;
use super::node_service::NodeService;

/// A project with the default weight, and without a quota or usage.
fn unset(name: String) -> ProjectView {
    ProjectView {
        name,
        weight: 1.0,
        quota: Default::default(),
        usage: Default::default(),
        best_effort: Default::default(),
        share: 0.0,
        waiting: 0,
        ledger: None,
        addresses: Vec::new(),
        isolated: false,
    }
}

/// Parses the address ranges of a project.
fn address_ranges(texts: &[String]) -> Result<Vec<IpRange>, ApiError> {
    let parse = |text: &String| {
        let problem = format!(
            "`{}` is not an IP address or network",
            starling_api::clipped(text)
        );
        text.parse().map_err(|_| {
            ApiError::invalid("addresses", problem, "write, for example, 192.168.1.48/29")
        })
    };
    texts.iter().map(parse).collect()
}

fn imbalance(engine: &Engine, job: JobId) -> Option<ImbalanceView> {
    let imbalance = engine.imbalance(job);
    let view = ImbalanceView {
        job: job.to_string(),
        name: names::job(engine, job),
        moves: imbalance.moves,
        obstacle: imbalance.obstacle.map(str::to_owned),
    };
    (view.moves > 0).then_some(view)
}

impl NodeService {
    /// Rebalances one or all of the services whose acting owner is this node. Returns those that are not balanced yet.
    pub(crate) async fn rebalance(
        &self,
        job: Option<JobId>,
    ) -> Result<Vec<ImbalanceView>, ApiError> {
        if let Some(job) = job {
            self.command(Command::Rebalance(job)).await?;
            return self
                .read(move |engine| imbalance(engine, job).into_iter().collect())
                .await;
        }
        let unbalanced = |engine: &Engine| {
            let me = engine.gossip().me();
            let is_service = |job: &&Job| {
                job.actor == me
                    && job.state == JobState::Active
                    && job.spec.restart == Restart::Always
            };
            let services = engine.jobs().filter(is_service);
            services
                .filter_map(|job| Some((job.id, imbalance(engine, job.id)?)))
                .collect::<Vec<_>>()
        };
        let mut views = Vec::new();
        for (job, view) in self.read(unbalanced).await? {
            // A refusal means that the job has just finished or changed its owner.
            if self.handle.command(Command::Rebalance(job)).await?.is_ok() {
                views.push(view);
            }
        }
        Ok(views)
    }
}

impl Cluster {
    /// Sends a request to the other members, and returns their answers without their IDs.
    pub(crate) async fn gather_answers<T: DeserializeOwned>(
        &self,
        request: &impl Call<Reply = T>,
    ) -> Result<Answer<T>, ApiError> {
        let (answers, silent) = self.ask_all(request).await?;
        let items = answers.into_iter().map(|(_, answer)| answer).collect();
        Ok(Answer { items, silent })
    }

    pub(crate) async fn list_projects(&self) -> Result<ProjectList, ApiError> {
        let remote = self.gather_answers(&call::Projects).await?;
        let list = move |engine: &Engine| {
            let reports = sharing::projects(engine)
                .into_iter()
                .chain(remote.items.into_iter().flatten());
            let isolated = engine.roster().isolated();
            let reports = reports.chain(isolated.keys().map(|name| unset(name.clone())));
            let mut list = ProjectList {
                items: sharing::merge_projects(reports, &sharing::capacity(engine)),
                silent: remote.silent,
                outdated: Vec::new(),
                warnings: Vec::new(),
            };
            for project in &mut list.items {
                project.isolated = isolated.contains_key(&project.name);
            }

            list
        };
        self.local.read(list).await
    }

    pub(crate) async fn change_project(&self, change: SetProject) -> Result<ProjectList, ApiError> {
        let projects = self.local.read(Engine::projects).await?;
        let current = projects
            .into_iter()
            .find(|project| project.name == change.name);
        let (weight, quota) = current.map_or_else(
            || (DEFAULT_WEIGHT, Amounts::default()),
            |project| (project.weight, project.quota),
        );
        let (weight, quota) = project_settings(&change, (weight, &quota))?;
        let ranges = match &change.addresses {
            Some(texts) => Some(address_ranges(texts)?),
            None => None,
        };
        let warnings = match change.isolated {
            true => self.isolate(&change.name).await?,
            false => Vec::new(),
        };
        let (name, weight) = (
            change.name.clone(),
            (weight != DEFAULT_WEIGHT).then_some(weight),
        );
        self.local
            .command(Command::SetProject {
                name,
                weight,
                quota,
            })
            .await?;
        // A worker has refused the command above.
        if let Some(ranges) = ranges {
            let name = change.name.clone();
            self.local
                .handle
                .execute(Command::SetAddresses {
                    project: name,
                    ranges,
                })
                .await?;
        }
        let mut list = self.list_projects().await?;
        list.items.retain(|project| project.name == change.name);
        if list.items.is_empty() {
            // A project with neither settings nor jobs is not listed.
            list.items.push(unset(change.name));
        }
        list.warnings = warnings;
        Ok(list)
    }

    pub(crate) async fn list_allocations(&self) -> Result<Answer<AllocationsView>, ApiError> {
        let mut all = self.gather_answers(&call::Allocations).await?;
        all.items.push(self.local.read(sharing::allocations).await?);
        all.items
            .retain(|there| !there.holds.is_empty() || !there.items.is_empty());
        all.items
            .order_by(|a, b| a.node.label().cmp(b.node.label()));
        Ok(all)
    }

    pub(crate) async fn rebalance_services(
        &self,
        job: Option<JobRef>,
    ) -> Result<Answer<ImbalanceView>, ApiError> {
        if let Some(job) = job {
            let (id, owner) = self.find(&job).await?;
            let items = self.ask(&owner, call::Rebalance(Some(id))).await;
            return items.map(Answer::complete);
        }
        let mut items = self.local.rebalance(None).await?;
        let remote = self.gather_answers(&call::Rebalance(None)).await?;
        items.extend(remote.items.into_iter().flatten());
        items.order_by(|a, b| (&a.name, &a.job).cmp(&(&b.name, &b.job)));
        Ok(Answer {
            items,
            silent: remote.silent,
        })
    }
}
