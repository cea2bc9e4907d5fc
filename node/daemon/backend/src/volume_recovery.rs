//! Manual volume recovery: promoting a copy, adopting a node's data, and deleting leftovers.

use std::time::Duration;

use starling_api::{AdoptVolume, ApiError, PromoteVolume, VolumeStatus, VolumeView, codes};
use starling_engine::Command;
use starling_http::VolumeChange;
use starling_peer::call;
use starling_sorted::Order as _;
use starling_wire::NodeId;
use starling_wire::local_data::{is_host_path, is_volume, plain_name};
use tokio::time::{Instant, sleep};

use super::job_logs::parse;
use super::node_service::NodeService;
use super::volume_status::parse_leftover;
use super::volumes::is_reachable;
use crate::Cluster;

/// Maximum time to wait until stale data has been set aside, which is shorter than the timeout of a request, and the
/// interval at which that is checked.
const SET_ASIDE_TIMEOUT: Duration = Duration::from_secs(20);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

fn storage(volume: &str, problem: &str) -> ApiError {
    ApiError::new(codes::STORAGE, format!("volume {volume}: {problem}"))
}

impl NodeService {
    pub(crate) async fn promote_volume(
        &self,
        volume: String,
        older: bool,
    ) -> Result<VolumeView, ApiError> {
        let name = volume.clone();
        self.command(Command::PromoteVolume { volume, older })
            .await?;
        self.volume(&name).await
    }

    /// Makes this node the home of a volume, with the data that it has under that name, or else with its latest leftover.
    pub(crate) async fn adopt_volume(
        &self,
        volume: String,
        force: bool,
    ) -> Result<VolumeView, ApiError> {
        if is_host_path(&volume) {
            // Only the user knows whether the data is here. A mistyped name must not become a row.
            let name = volume.clone();
            let is_known =
                self.read(move |engine| engine.volumes().any(|home| home.volume == name));
            if !is_known.await? {
                return Err(ApiError::not_found("volume", &volume));
            }
            self.command(Command::AdoptVolume(volume.clone())).await?;
            return self.volume(&volume).await;
        }
        if !is_volume(&volume) {
            return Err(ApiError::not_found("volume", &volume));
        }
        let me = self.read(|engine| engine.gossip().me().to_string()).await?;
        let is_home = self
            .volume(&volume)
            .await
            .is_ok_and(|home| home.node.id == me);
        let mut leftovers = self.leftovers_of(&volume).await?;
        leftovers.order_by_key(|name| parse_leftover(name).map(|(_, numbers)| numbers));
        let has_data = self.volumes.has_data(&volume).await;
        if !has_data.map_err(|problem| storage(&volume, &problem))? {
            let leftover = leftovers.pop().filter(|_| !is_home);
            if leftover.is_none() && !is_home {
                let text = format!("the node has no data of volume {volume}");
                return Err(ApiError::new(codes::NOT_FOUND, text).with_remedy(
                    "`starling volume ls` shows the nodes with copies and leftovers",
                ));
            }
            let action = if is_home {
                "adopting no data"
            } else {
                "adopting old data"
            };
            self.protect_copies(&volume, force, action).await?;
            if let Some(leftover) = leftover {
                let restored = async {
                    self.volumes.discard(&volume).await?;
                    self.volumes.rename(&leftover, &volume).await
                };
                restored
                    .await
                    .map_err(|problem| storage(&volume, &problem))?;
            }
        }
        self.command(Command::AdoptVolume(volume.clone())).await?;
        self.volume(&volume).await
    }

    /// The names of this node's leftovers of a volume, once its stale data has been set aside.
    async fn leftovers_of(&self, volume: &str) -> Result<Vec<String>, ApiError> {
        let deadline = Instant::now() + SET_ASIDE_TIMEOUT;
        loop {
            let all = self.local_volumes().await?.leftovers.into_iter();
            let names = all.filter(|one| one.volume == volume).map(|one| one.name);
            let names: Vec<String> = names.collect();
            if names.iter().all(|name| name != volume) {
                return Ok(names);
            }
            if Instant::now() >= deadline {
                let text =
                    format!("the stale data of volume {volume} is still in use or being set aside");
                return Err(ApiError::new(codes::BUSY, text)
                    .with_remedy("stop the tasks that use it, or see that node's log, and retry"));
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    pub(crate) async fn remove_leftovers(&self, volume: &str) -> Result<(), ApiError> {
        for name in self.leftovers_of(volume).await? {
            let removed = self.volumes.discard_leftover(&name).await;
            removed.map_err(|problem| storage(&name, &format!("cannot delete it: {problem}")))?;
        }
        Ok(())
    }
}

impl Cluster {
    pub(crate) async fn apply_volume_change(
        &self,
        volume: String,
        change: VolumeChange,
    ) -> Result<Option<VolumeView>, ApiError> {
        match change {
            VolumeChange::Promote(request) => return self.promote(volume, request).await.map(Some),
            VolumeChange::Adopt(request) => return self.adopt(volume, request).await.map(Some),
            VolumeChange::ForceRemove => self.delete_volume(&volume, true).await?,
            VolumeChange::ForceForget => self.local.forget_volume(volume, true).await?,
            VolumeChange::RemoveLeftovers => {
                if !self.delete_leftovers(&volume).await? {
                    self.local.volume(&volume).await?;
                }
            }
        }
        Ok(None)
    }

    async fn status_of(&self, volume: &str) -> Result<Option<VolumeStatus>, ApiError> {
        let mut all = self.list_volumes().await?.items.into_iter();
        Ok(all.find(|status| status.name == volume))
    }

    /// Resolves a node name or ID.
    async fn named_node(&self, text: &str) -> Result<NodeId, ApiError> {
        self.member(text).await?.map_or_else(|| parse(&self.me), Ok)
    }

    async fn promote(
        &self,
        volume: String,
        request: PromoteVolume,
    ) -> Result<VolumeView, ApiError> {
        let status = self.status_of(&volume).await?;
        let status = status.ok_or_else(|| ApiError::not_found("volume", &volume))?;
        let older = request.older;
        let copies = if older {
            &status.older_copies
        } else {
            &status.copies
        };
        let Some(copy) = copies.iter().find(|copy| is_reachable(copy.node_state)) else {
            let which = if older { "an older copy" } else { "a copy" };
            let text = format!("no reachable node has {which} of volume {volume}");
            return Err(ApiError::new(codes::UNAVAILABLE, text).with_remedy(format!(
                "`starling volume inspect {volume}` lists its copies"
            )));
        };
        protect_home(&status, request.force)?;
        let node = match &request.node {
            Some(node) => self.named_node(node).await?,
            None if is_reachable(status.node_state) && !older => parse(&status.node)?,
            None if !older && let Some(node) = self.next_home(&volume).await? => node,
            None => parse(&copy.node)?,
        };
        if node == parse(&self.me)? {
            return self.local.promote_volume(volume, older).await;
        }
        starling_peer::ask(&self.net, node, &call::Promote { volume, older }).await
    }

    /// The best home for the largest job that uses a volume, preferably with copies. Only its owners know that job.
    async fn next_home(&self, volume: &str) -> Result<Option<NodeId>, ApiError> {
        let jobs = self.take_snapshot().await?.jobs.into_iter();
        let specs = jobs.filter_map(|job| starling_request::spec_from_request(job.spec).ok());
        let name = plain_name(volume);
        let users = specs.filter(|spec| spec.keeps_volume(&name));
        let largest =
            users.max_by_key(|it| (!it.volume_copies.is_empty(), it.need.cpu, it.need.memory));
        let Some(spec) = largest else {
            return Ok(None);
        };
        let volume = volume.to_owned();
        self.local
            .read(move |it| it.next_home(&volume, &spec))
            .await
    }

    async fn adopt(&self, volume: String, request: AdoptVolume) -> Result<VolumeView, ApiError> {
        let (node, force) = (self.named_node(&request.node).await?, request.force);
        if let Some(status) = self.status_of(&volume).await?
            && parse(&status.node)? != node
        {
            protect_home(&status, force)?;
        }
        if node == parse(&self.me)? {
            return self.local.adopt_volume(volume, force).await;
        }
        starling_peer::ask(&self.net, node, &call::Adopt { volume, force }).await
    }

    /// Deletes the leftovers of a volume on all reachable nodes. Returns whether there were any.
    pub(crate) async fn delete_leftovers(&self, volume: &str) -> Result<bool, ApiError> {
        let list = self.list_volumes().await?;
        let all = list.items.iter().flat_map(|status| &status.leftovers);
        let all = all
            .chain(&list.leftovers)
            .filter(|one| one.volume == volume);
        let mut nodes = all
            .map(|one| parse(&one.node))
            .collect::<Result<Vec<_>, _>>()?;
        nodes.dedup();
        for node in &nodes {
            if *node == parse(&self.me)? {
                self.local.remove_leftovers(volume).await?;
            } else {
                let request = call::RemoveLeftovers(volume.to_owned());
                starling_peer::ask(&self.net, *node, &request).await?;
            }
        }
        Ok(!nodes.is_empty())
    }
}

/// Refuses to replace a home that is reachable and has its data, unless that is forced.
fn protect_home(status: &VolumeStatus, force: bool) -> Result<(), ApiError> {
    if force || !is_reachable(status.node_state) || status.unavailable.is_some() {
        return Ok(());
    }
    let (name, home) = (&status.name, status.node.label());
    let text = format!("{home} is reachable and has the current data of volume {name}");
    let remedy = match is_host_path(name) {
        true => "stop its job, copy the data to the other node, and add --force".to_owned(),
        false => format!(
            "move it with `starling volume copy {name} NODE --move`, or set that data aside with --force"
        ),
    };
    Err(ApiError::new(codes::IMPOSSIBLE, text).with_remedy(remedy))
}
