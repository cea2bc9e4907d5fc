//! Inspecting and deleting volumes. Requests are forwarded to the volume's home.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use starling_api::{ApiError, JobState, NodeState, VolumeDetail, VolumeUser, VolumeView, codes};
use starling_engine::{Command, Engine};
use starling_http::Backend as _;
use starling_peer::{VolumeRequest, call};
use starling_request::spec_from_request;
use starling_views::volumes;
use starling_wire::local_data::is_host_path;

use super::job_logs::parse;
use super::lifecycle::{impossible, name_of};
use super::node_service::NodeService;
use crate::Cluster;

starling_peer::calls! { VolumeRequest: pub(crate) Use(volume: String) -> VolumeUse; }

/// Maximum time to delete a volume. Tasks that need it wait meanwhile.
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(600);

/// A volume's size and users, as its home reports them.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct VolumeUse {
    size: Option<u64>,
    tasks: Vec<VolumeUser>,
}

impl NodeService {
    /// A volume's home according to this node.
    pub(crate) async fn volume(&self, name: &str) -> Result<VolumeView, ApiError> {
        let known = self.read(volumes::all).await?.into_iter();
        let mut known = known.filter(|known| known.name == name);
        known
            .next()
            .ok_or_else(|| ApiError::not_found("volume", name))
    }

    /// Forgets a volume's home, abandoning its data.
    pub(crate) async fn forget_volume(&self, volume: String, force: bool) -> Result<(), ApiError> {
        self.volume(&volume).await?;
        self.protect_copies(&volume, force, "forgetting it").await?;
        self.command(Command::ForgetVolume(volume)).await.map(drop)
    }

    /// Refuses an action that would discard the copies of a volume, unless it is forced.
    pub(crate) async fn protect_copies(
        &self,
        volume: &str,
        force: bool,
        action: &str,
    ) -> Result<(), ApiError> {
        let name = volume.to_owned();
        let copies = self
            .read(move |engine| volumes::requested_copies(engine, &name))
            .await?;
        if force || copies.is_empty() {
            return Ok(());
        }
        let nodes: Vec<&str> = copies.iter().map(|copy| copy.node.label()).collect();
        let text = format!(
            "volume {volume} has a copy on {}, and {action} would discard that",
            nodes.join(", ")
        );
        Err(ApiError::new(codes::IMPOSSIBLE, text).with_remedy(format!(
            "continue from the copy with `starling volume promote {volume}`, or discard it with --force"
        )))
    }

    pub(crate) async fn volume_use(&self, volume: String) -> Result<VolumeUse, ApiError> {
        self.volume(&volume).await?;
        let size = match is_host_path(&volume) {
            true => None,
            false => self.volumes.size(&volume).await,
        };
        let tasks = move |engine: &Engine| volumes::users(engine, &volume);
        let tasks = self.read(tasks).await?;
        Ok(VolumeUse { size, tasks })
    }

    /// Deletes a volume of this node that no task uses.
    pub(crate) async fn remove_volume(&self, volume: String) -> Result<(), ApiError> {
        self.volume(&volume).await?;
        if is_host_path(&volume) {
            return Err(impossible(
                format!("{volume} is a host path, which Starling never deletes"),
                format!(
                    "to give its data up, stop the job and run `starling volume forget {volume}`"
                ),
            ));
        }
        let reserve = |span| Command::ReserveVolume {
            volume: volume.clone(),
            span,
        };
        self.command(reserve(Some(REMOVAL_TIMEOUT))).await?;
        let removed = self.volumes.remove(&volume).await;
        let forgotten = match removed {
            Ok(()) => self.command(Command::ForgetVolume(volume.clone())).await,
            Err(problem) => {
                let text = format!("cannot delete volume {volume}: {problem}");
                Err(ApiError::new(codes::STORAGE, text))
            }
        };
        self.command(reserve(None)).await?;
        forgotten.map(drop)
    }
}

impl Cluster {
    pub(crate) async fn inspect_volume(&self, name: &str) -> Result<VolumeDetail, ApiError> {
        let VolumeView {
            name,
            node,
            node_state,
        } = self.local.volume(name).await?;
        let home = parse(&node)?;
        let known = if node.id == self.me.id {
            self.local.volume_use(name.clone()).await
        } else {
            let request = Use(name.clone());
            starling_peer::ask(&self.net, home, &request).await
        };
        let (known, problem) = match known {
            Ok(known) => (known, None),
            Err(error) => (VolumeUse::default(), Some(error.message)),
        };
        let volume = name.clone();
        let copies = move |engine: &Engine| volumes::copies(engine, &volume);
        Ok(VolumeDetail {
            copies: self.local.read(copies).await?,
            name,
            node,
            node_state,
            size: known.size,
            tasks: known.tasks,
            problem,
        })
    }

    /// Refuses to forget a volume that a task uses. Its next task would start empty.
    pub(crate) async fn protect_running_tasks(&self, volume: &str) -> Result<(), ApiError> {
        if !is_reachable(self.local.volume(volume).await?.node_state) {
            return Ok(());
        }
        let detail = self.inspect_volume(volume).await?;
        let Some(user) = detail.tasks.first() else {
            return Ok(());
        };
        let (task, node) = (&user.task, detail.node.label());
        Err(impossible(
            format!(
                "task {task} uses volume {volume} on {node}, and the next one would start empty"
            ),
            "stop its job first, or add --force",
        ))
    }

    /// Refuses to delete the volume of an active job without a task, such as a sleeping service or a schedule.
    async fn protect_idle_users(&self, volume: &str, force: bool) -> Result<(), ApiError> {
        let jobs = self.jobs().await?.items.into_iter();
        for job in jobs.filter(|it| !force && it.state == JobState::Active && it.running == 0) {
            let spec = spec_from_request(self.job(job.id.parse()?, false).await?.spec);
            if spec.is_ok_and(|it| it.keeps_volume(volume)) {
                let name = name_of(&job);
                return Err(impossible(
                    format!("volume {volume} belongs to the active job {name}"),
                    format!("run `starling stop {name}` first, or add --force"),
                ));
            }
        }
        Ok(())
    }

    /// Deletes a volume and its leftovers, or only the leftovers if the volume is already deleted.
    pub(crate) async fn delete_volume(&self, name: &str, force: bool) -> Result<(), ApiError> {
        let home = match self.local.volume(name).await {
            Ok(home) => home,
            Err(unknown) => {
                let had_leftovers = self.delete_leftovers(name).await?;
                return had_leftovers.then_some(()).ok_or(unknown);
            }
        };
        self.protect_idle_users(name, force).await?;
        self.local
            .protect_copies(name, force, "deleting it")
            .await?;
        let node = &home.node;
        if node.id == self.me.id {
            self.local.remove_volume(home.name).await?;
        } else if is_reachable(home.node_state) {
            let request = call::Remove(home.name);
            starling_peer::ask(&self.net, parse(node)?, &request).await?;
        } else {
            let text = format!(
                "{}, the home of volume {name}, is unreachable",
                node.label()
            );
            return Err(ApiError::new(codes::UNAVAILABLE, text).with_remedy(format!(
                "if the node is permanently lost, run `starling volume forget {name}`"
            )));
        }
        self.delete_leftovers(name).await.map(drop)
    }
}

pub(crate) const fn is_reachable(state: Option<NodeState>) -> bool {
    matches!(state, Some(NodeState::Alive | NodeState::Suspect))
}
