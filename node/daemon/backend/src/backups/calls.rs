//! The parts of backups that involve another node, with both ends of each call.

use std::io;
use std::path::Path;
use std::time::Duration;

use futures::{AsyncReadExt as _, AsyncWriteExt as _};
use starling_api::{ApiError, BackupProgress, BackupResult, ItemStream, codes};
use starling_backup::inventory::NodeInventory;
use starling_backup::key::Access;
use starling_backup::restic::Download;
use starling_backup::schedule::{Record, Report};
use starling_net::CallReply;
use starling_peer::backup::{BackupRequest, Confidential, Filling, Operation, Piece};
use starling_peer::reply::{respond, respond_with_stream};
use starling_peer::{ask, subscribe, until_silent};
use starling_wire::{NodeId, codec};
use tokio::sync::mpsc;
use tokio::time::timeout;

use super::not_set_up;
use super::progress::{Progress, report};
use crate::Cluster;

/// Maximum time without an item of a stream.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(60);
/// Maximum time without data for a volume, and for its result. Its tasks may take an hour to stop.
const FILL_TIMEOUT: Duration = Duration::from_hours(2);
/// Maximum size of one read, and of a result, in bytes.
const PIECE: usize = 256 << 10;

starling_peer::calls! {
    BackupRequest:
    pub(super) State -> Report;
    pub(super) Inventory -> NodeInventory;
    pub(super) Work(operation: Operation) -> ItemStream<BackupProgress>;
    pub(super) Capture { volumes: Vec<String>, copies_all: bool } -> ItemStream<Piece>;
    pub(super) HasData(volume: String) -> bool;
    pub(super) AdoptCertificate(host: String, pem: Confidential) -> ();
    pub(super) Expect(target: String) -> ();
}

fn silent() -> ApiError {
    ApiError::new(codes::UNAVAILABLE, "the node stopped responding")
}

/// Sends an archive to a channel. An error goes there too, so that the reader does not take the archive for complete.
pub(super) async fn feed(
    mut download: Download,
    to: mpsc::Sender<io::Result<Vec<u8>>>,
    progress: &Progress,
) -> Result<(), ApiError> {
    loop {
        let piece = match download.read().await {
            Ok(Some(piece)) => piece,
            Ok(None) => return Ok(()),
            Err(error) => {
                let _ = to.send(Err(io::Error::other(error.to_string()))).await;
                return Err(error.into());
            }
        };
        progress.add(piece.len());
        if to.send(Ok(piece)).await.is_err() {
            // The reader has the cause.
            return Ok(());
        }
    }
}

impl Cluster {
    pub(crate) async fn answer_backup(&self, request: BackupRequest, reply: CallReply) {
        let (local, me) = (&self.local, self.net.node());
        match request {
            BackupRequest::State => respond::<State>(reply, &Ok(local.backup_report().await)).await,
            BackupRequest::Inventory => {
                respond::<Inventory>(reply, &local.backup_inventory().await).await
            }
            BackupRequest::Work(operation) => {
                respond_with_stream::<Work, _>(reply, self.operate(operation)).await
            }
            BackupRequest::Capture {
                volumes,
                copies_all,
            } => {
                respond_with_stream::<Capture, _>(
                    reply,
                    local.volume_transfers.stream(volumes, copies_all),
                )
                .await
            }
            BackupRequest::HasData(volume) => {
                respond::<HasData>(reply, &self.has_data_on(me, volume).await).await
            }
            BackupRequest::AdoptCertificate(host, pem) => {
                respond::<AdoptCertificate>(reply, &self.certificate_to(me, host, pem).await).await
            }
            BackupRequest::Expect(target) => {
                local
                    .learn_record(Record {
                        target,
                        ..Record::default()
                    })
                    .await;
                respond::<Expect>(reply, &Ok(())).await
            }
            BackupRequest::Fill(filling) => drop(self.answer_fill(filling, reply).await),
        }
    }

    pub(super) async fn operate_on(
        &self,
        node: NodeId,
        operation: Operation,
    ) -> Result<ItemStream<BackupProgress>, ApiError> {
        if node == self.net.node() {
            return Ok(self.operate(operation));
        }
        subscribe(&self.net, node, &Work(operation))
            .await
            .map(|it| until_silent(it, SILENCE_TIMEOUT, "the node"))
    }

    fn operate(&self, operation: Operation) -> ItemStream<BackupProgress> {
        let cluster = self.clone();
        report(move |progress| {
            Box::pin(async move {
                cluster
                    .perform(operation, progress)
                    .await
                    .map_err(|mut error| {
                        error.message = format!("on {}, {}", cluster.me.label(), error.message);
                        error
                    })
            })
        })
    }

    async fn perform(
        &self,
        operation: Operation,
        progress: Progress,
    ) -> Result<BackupResult, ApiError> {
        let stored = async || self.stored_settings().await?.ok_or_else(not_set_up);
        match operation {
            Operation::Create(key) => {
                let access = Access::parse(&key.0)?;
                let path = Path::new(&access.repository);
                if path.is_absolute()
                    && (path.starts_with(&self.data_dir)
                        || path.read_dir().is_ok_and(|mut it| {
                            it.any(|it| it.is_ok_and(|it| it.file_name() != "lost+found"))
                        }))
                {
                    let remedy = "choose a new directory; `starling restore` continues an existing repository";
                    return Err(ApiError::invalid(
                        "repository",
                        "the directory is not empty, or is in the data directory",
                        remedy,
                    ));
                }
                self.repository(access, true)?.create().await?;
            }
            Operation::Probe(key) => drop(
                self.repository(Access::parse(&key.0)?, false)?
                    .snapshots()
                    .await?,
            ),
            Operation::Cancel => self.local.backups.0.cancelled.notify_waiters(),
            Operation::List => return self.list_backups(stored().await?, &progress).await,
            Operation::Verify(which) => {
                return self.verify_backup(stored().await?, &which, &progress).await;
            }
            Operation::Recover(recovery) => {
                return self.recover(stored().await?, &recovery, &progress).await;
            }
            Operation::Run => return self.back_up(progress).await,
        }
        Ok(BackupResult::default())
    }

    pub(super) async fn capture_on(
        &self,
        node: NodeId,
        volumes: Vec<String>,
        copies_all: bool,
    ) -> Result<ItemStream<Piece>, ApiError> {
        if node == self.net.node() {
            return Ok(self.local.volume_transfers.stream(volumes, copies_all));
        }
        subscribe(
            &self.net,
            node,
            &Capture {
                volumes,
                copies_all,
            },
        )
        .await
        .map(|it| until_silent(it, SILENCE_TIMEOUT, "the node"))
    }

    pub(crate) async fn has_data_on(&self, node: NodeId, volume: String) -> Result<bool, ApiError> {
        if !starling_wire::local_data::is_volume(&volume) {
            return Err(ApiError::not_found("volume", &volume));
        }
        if node == self.net.node() {
            return self
                .local
                .volumes
                .has_data(&volume)
                .await
                .map_err(|cause| ApiError::new(codes::STORAGE, cause));
        }
        ask(&self.net, node, &HasData(volume)).await
    }

    pub(super) async fn certificate_to(
        &self,
        node: NodeId,
        host: String,
        pem: Confidential,
    ) -> Result<(), ApiError> {
        match node == self.net.node() {
            true => self
                .local
                .ingress
                .restore_certificate(host, pem.0)
                .map_err(|cause| ApiError::new(codes::INVALID, cause)),
            false => ask(&self.net, node, &AdoptCertificate(host, pem)).await,
        }
    }

    pub(super) async fn fill_on(
        &self,
        node: NodeId,
        filling: Filling,
        download: Download,
        progress: &Progress,
    ) -> Result<(), ApiError> {
        let (to, mut pieces) = mpsc::channel(2);
        let fill = async move {
            if node == self.net.node() {
                return self.local.volume_transfers.fill(filling, pieces).await;
            }
            let mut call =
                starling_peer::open(&self.net, node, &BackupRequest::Fill(filling).into()).await?;
            let first = timeout(SILENCE_TIMEOUT, call.next())
                .await
                .ok()
                .flatten()
                .and_then(Result::ok)
                .ok_or_else(silent)?;
            codec::decode_shared::<Result<(), ApiError>>(&first, PIECE).map_err(|_| silent())??;
            let (input, mut output) = call.into_bytes().split();
            let send = async {
                while let Some(Ok(piece)) = pieces.recv().await {
                    if !matches!(
                        timeout(FILL_TIMEOUT, output.write_all(&piece)).await,
                        Ok(Ok(()))
                    ) {
                        return;
                    }
                }
                let _ = timeout(FILL_TIMEOUT, output.close()).await;
                tokio::time::sleep(FILL_TIMEOUT).await;
            };
            let (mut input, mut result) = (input.take(PIECE as u64), Vec::new());
            tokio::select! {
                biased;
                _ = input.read_to_end(&mut result) => {}
                () = send => {}
            }
            codec::decode_shared(&result, PIECE).map_err(|_| silent())?
        };
        let (fed, filled) = tokio::join!(feed(download, to, progress), fill);
        fed.and(filled)
    }

    async fn answer_fill(&self, filling: Filling, mut reply: CallReply) -> Option<()> {
        reply
            .send(codec::encode(&Ok::<(), ApiError>(())))
            .await
            .ok()?;
        let ((mut input, mut output), (to, pieces), mut left) =
            (reply.into_bytes().split(), mpsc::channel(2), filling.size);
        let receive = async move {
            loop {
                let mut piece = vec![0; PIECE];
                let Ok(Ok(count @ 1..)) = timeout(FILL_TIMEOUT, input.read(&mut piece)).await
                else {
                    break;
                };
                piece.truncate(count);
                left = left.saturating_sub(count as u64);
                // After a failure the rest is discarded, so that the caller can read the result.
                let _ = to.send(Ok(piece)).await;
            }
            if left > 0 {
                let _ = to.send(Err(io::ErrorKind::UnexpectedEof.into())).await;
            }
        };
        let fill = async {
            let result = self.local.volume_transfers.fill(filling, pieces).await;
            output.write_all(&codec::encode(&result)).await?;
            output.close().await
        };
        tokio::join!(receive, fill).1.ok()
    }
}
