//! Export and import of volumes from any node: the request goes to the volume's home.

use futures::StreamExt;
use starling_api::{
    ApiError, ArchiveProgress, ExportVolume, ImportVolume, ItemStream, NodeState, VolumeView, codes,
};
use starling_peer::call;
use starling_peer::content::ArchiveRequest;
use starling_peer::until_silent;
use starling_volumes::PEER_TIMEOUT;
use starling_wire::local_data::is_volume;
use starling_wire::{Digest, NodeId};

use super::job_logs::parse;
use crate::Cluster;

fn is_reachable(home: &VolumeView) -> bool {
    matches!(home.node_state, Some(NodeState::Alive | NodeState::Suspect))
}

fn reachable(home: &VolumeView) -> Result<NodeId, ApiError> {
    if is_reachable(home) {
        return parse(&home.node);
    }
    let (volume, node) = (&home.name, home.node.label());
    let text = format!("{node}, the home of volume {volume}, is unreachable");
    let remedy = format!("wait for it, or run `starling volume promote {volume}` first");
    Err(ApiError::new(codes::UNAVAILABLE, text).with_remedy(remedy))
}

impl Cluster {
    pub(crate) async fn export_archive(
        &self,
        volume: String,
        request: ExportVolume,
    ) -> Result<ItemStream<ArchiveProgress>, ApiError> {
        if !is_volume(&volume) {
            return Err(ApiError::not_found("volume", &volume));
        }
        let me = parse(&self.me)?;
        let node = match (&request.node, self.local.volume(&volume).await) {
            (Some(node), _) => self.member(node).await?.unwrap_or(me),
            (None, Err(error)) if error.code == codes::NOT_FOUND => me,
            (None, home) => reachable(&home?)?,
        };
        let kind = request.kind;
        let progress = self
            .archive_on(node, ArchiveRequest::Export { volume, kind })
            .await?;
        Ok(self.local.volume_transfers.fetch_archive(node, progress))
    }

    pub(crate) async fn import_archive(
        &self,
        volume: String,
        request: ImportVolume,
    ) -> Result<ItemStream<ArchiveProgress>, ApiError> {
        let content = request.content.parse::<Digest>().ok();
        let content = content.filter(|content| self.contents.store().is_whole(*content));
        let content = content.ok_or_else(|| ApiError::not_found("content", &request.content))?;
        // Before any refusal, so that an unused archive does not occupy the cache.
        let hold = self.contents.store().hold_transient(content);
        if !is_volume(&volume) {
            let remedy = "use at least two letters, digits, `_`, `.` and `-`, and begin with a letter or digit";
            return Err(ApiError::invalid("name", "invalid volume name", remedy));
        }
        let from = parse(&self.me)?;
        let wanted = match &request.node {
            Some(node) => Some(self.member(node).await?.unwrap_or(from)),
            None => None,
        };
        let node = match self.local.volume(&volume).await {
            Err(error) if error.code == codes::NOT_FOUND => wanted.unwrap_or(from),
            home => import_target(&home?, wanted, from, request.force)?,
        };
        let request = ArchiveRequest::Import {
            volume,
            content,
            from,
            kind: request.kind,
            force: request.force,
        };
        let progress = self.archive_on(node, request).await?;
        Ok(Box::pin(progress.inspect(move |_| {
            let _held = &hold;
        })))
    }

    async fn archive_on(
        &self,
        node: NodeId,
        request: ArchiveRequest,
    ) -> Result<ItemStream<ArchiveProgress>, ApiError> {
        if node == parse(&self.me)? {
            return Ok(self.local.volume_transfers.archive(request));
        }
        let request = call::Archive(request);
        let progress = starling_peer::subscribe(&self.net, node, &request).await?;
        Ok(until_silent(progress, PEER_TIMEOUT, "the volume's home"))
    }
}

/// The node on which an existing volume is replaced.
fn import_target(
    home: &VolumeView,
    wanted: Option<NodeId>,
    me: NodeId,
    force: bool,
) -> Result<NodeId, ApiError> {
    let (id, volume, name) = (parse(&home.node)?, &home.name, home.node.label());
    match (is_reachable(home), wanted) {
        (true, Some(wanted)) if wanted != id => {
            let problem = format!("volume {volume} is on {name}");
            let remedy = "import it there, then move it with `starling volume copy --move`";
            Err(ApiError::invalid("node", problem, remedy))
        }
        (true, _) => Ok(id),
        (false, _) if force => Ok(wanted.unwrap_or(me)),
        (false, _) => {
            let problem = format!("volume {volume} has data on {name}, which is unreachable");
            Err(ApiError::invalid(
                "force",
                problem,
                "use --force to replace it on another node",
            ))
        }
    }
}
