//! Copying and moving volumes on request. The volume's home does the work and reports progress to the client.

use std::time::Duration;

use futures::StreamExt;
use starling_api::{ApiError, ItemStream, VolumeProgress, VolumeView, codes};
use starling_engine::Command;
use starling_peer::call;
use starling_volumes::data::Progress;
use starling_wire::NodeId;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, timeout};
use tokio_stream::wrappers::ReceiverStream;

use super::job_logs::parse;
use super::node_service::NodeService;
use super::volumes::is_reachable;
use crate::Cluster;

/// Duration of the reservation that keeps tasks off a volume during a move.
const RESERVATION_TTL: Duration = Duration::from_secs(60);
/// Interval at which the reservation is renewed and the handover request is repeated.
const RENEW_INTERVAL: Duration = Duration::from_secs(10);
/// Maximum time for the new home to unpack the copy.
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(3600);
/// Maximum time for a cancelled default copy to end.
const CANCEL_TIMEOUT: Duration = Duration::from_secs(30);
/// Interval between checks for a completed handover.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

type ProgressSender = mpsc::Sender<Result<VolumeProgress, ApiError>>;

impl NodeService {
    /// Copies a volume from this node to another, which becomes its home if `moves` is set.
    pub(crate) async fn copy_volume(
        &self,
        volume: String,
        to: NodeId,
        moves: bool,
    ) -> Result<ItemStream<VolumeProgress>, ApiError> {
        if moves {
            self.reserve(&volume, Some(RESERVATION_TTL)).await?;
        }
        let begun = self.begin_copy(&volume, to).await;
        let transfer = self.volumes.transfer(&volume, to);
        let transfer = transfer.ok_or_else(|| ApiError::internal("the copy did not start"));
        let transfer = match begun.and(transfer) {
            Ok(transfer) => transfer,
            Err(error) => {
                if moves {
                    self.reserve(&volume, None).await?;
                }
                return Err(error);
            }
        };
        let (reports, progress) = mpsc::channel(4);
        let local = self.clone();
        starling_spawn::spawn(async move {
            let mut done = local
                .follow_copy(&volume, (&transfer, moves), &reports)
                .await;
            if moves {
                if done.is_ok() {
                    done = local.hand_over(&volume, to).await;
                }
                // On failure, the reservation expires soon.
                let _ = local.reserve(&volume, None).await;
            }
            let last = done.map(|()| VolumeProgress {
                done: true,
                ..progress_of(&transfer)
            });
            // The client may have disconnected.
            let _ = reports.send(last).await;
        });
        Ok(ReceiverStream::new(progress).boxed())
    }

    /// Begins a copy. The request cancels a default copy in progress, and is repeated until that has ended.
    async fn begin_copy(&self, volume: &str, to: NodeId) -> Result<(), ApiError> {
        let is_copying = || {
            let volume = volume.to_owned();
            self.read(move |engine| engine.is_copying_by_default(&volume))
        };
        let deadline = Instant::now() + CANCEL_TIMEOUT;
        loop {
            let was_copying = is_copying().await?;
            let volume = volume.to_owned();
            let begun = self.command(Command::CopyVolume { volume, to }).await;
            if begun.is_ok() || Instant::now() > deadline || !(was_copying || is_copying().await?) {
                return begun.map(drop);
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    async fn reserve(&self, volume: &str, span: Option<Duration>) -> Result<(), ApiError> {
        let volume = volume.to_owned();
        let reserve = Command::ReserveVolume { volume, span };
        self.command(reserve).await.map(drop)
    }

    /// Reports progress until the copy is complete. Cancels the copy if the client disconnects.
    async fn follow_copy(
        &self,
        volume: &str,
        (transfer, moves): (&Progress, bool),
        reports: &ProgressSender,
    ) -> Result<(), ApiError> {
        let mut state = transfer.follow();
        let mut reserved = Instant::now();
        let mut has_client = true;
        loop {
            if let Some(ended) = state.borrow_and_update().ended.clone() {
                return ended.map_err(|problem| {
                    let text = format!("cannot copy volume {volume}: {problem}");
                    ApiError::new(codes::UNAVAILABLE, text)
                });
            }
            if moves && reserved.elapsed() > RENEW_INTERVAL {
                self.reserve(volume, Some(RESERVATION_TTL)).await?;
                reserved = Instant::now();
            }
            tokio::select! {
                () = reports.closed(), if has_client => {
                    transfer.cancel();
                    has_client = false;
                }
                changed = timeout(RENEW_INTERVAL, state.changed()) => {
                    if changed.is_ok() {
                        // A slow client gets the next report.
                        let _ = reports.try_send(Ok(progress_of(transfer)));
                    }
                }
            }
        }
    }

    /// Hands a volume over to a node that has an up-to-date copy.
    async fn hand_over(&self, volume: &str, to: NodeId) -> Result<(), ApiError> {
        let begun = Instant::now();
        let mut asked: Option<Instant> = None;
        loop {
            if asked.is_none_or(|asked| asked.elapsed() > RENEW_INTERVAL) {
                self.reserve(volume, Some(RESERVATION_TTL)).await?;
                let volume = volume.to_owned();
                self.command(Command::GiveVolume { volume, to }).await?;
                asked = Some(Instant::now());
            }
            let name = volume.to_owned();
            let (moved, there) = self
                .read(move |engine| {
                    let mut homes = engine.volumes().filter(|home| home.volume == name);
                    let moved = homes.any(|home| home.node == Some(to));
                    let mut copies = engine.volume_copies();
                    let there = copies.any(|copy| copy.volume == name && copy.node == to);
                    (moved, there)
                })
                .await?;
            if moved {
                return Ok(());
            }
            if !there || begun.elapsed() > HANDOVER_TIMEOUT {
                let text = format!(
                    "volume {volume} was copied but not moved: the target node could not restore the copy"
                );
                return Err(ApiError::new(codes::STORAGE, text)
                    .with_remedy("see `starling events --since 1h` for the cause"));
            }
            sleep(POLL_INTERVAL).await;
        }
    }
}

fn progress_of(transfer: &Progress) -> VolumeProgress {
    let state = transfer.follow().borrow().clone();
    VolumeProgress {
        came: state.received,
        total: state.total,
        done: false,
    }
}

impl Cluster {
    pub(crate) async fn send_volume(
        &self,
        name: &str,
        to: &str,
        moves: bool,
    ) -> Result<ItemStream<VolumeProgress>, ApiError> {
        let VolumeView {
            name,
            node,
            node_state,
        } = self.local.volume(name).await?;
        if starling_wire::local_data::is_host_path(&name) {
            let text = format!("{name} is a host path, and cannot be copied");
            return Err(ApiError::new(codes::IMPOSSIBLE, text).with_remedy(format!(
                "stop its job, copy the data yourself, and run `starling volume adopt {name} NODE --force`"
            )));
        }
        let to = match self.member(to).await? {
            Some(to) => to,
            None => parse(&self.me)?,
        };
        let home = parse(&node)?;
        if home == to {
            let text = format!("volume {name} is already on {}", node.label());
            return Err(ApiError::new(codes::ALREADY_FINISHED, text));
        }
        if node.id == self.me.id {
            return self.local.copy_volume(name, to, moves).await;
        }
        if !is_reachable(node_state) {
            let text = format!(
                "{}, the home of volume {name}, is unreachable",
                node.label()
            );
            return Err(ApiError::new(codes::UNAVAILABLE, text).with_remedy(format!(
                "to continue from an existing copy: `starling volume promote {name}`"
            )));
        }
        let request = call::Copy {
            volume: name,
            to,
            moves,
        };
        starling_peer::subscribe(&self.net, home, &request).await
    }
}
