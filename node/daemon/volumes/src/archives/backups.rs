//! The archives of backups. They are streamed, so they may be larger than the cache.

use std::io::{self, BufWriter, Seek as _, Write};
use std::time::Duration;

use starling_api::{ApiError, ItemStream, VolumeArchive, VolumeKind, codes};
use starling_content::{ContentError, IdleFiles};
use starling_peer::backup::{Filling, Piece};
use starling_wire::local_data::is_volume;
use starling_wire::volume_copies::CopyKind;
use tokio::sync::mpsc;
use tokio::time::sleep;
use tokio_stream::wrappers::ReceiverStream;

use super::{Counted, PieceReader, Plan, Reporter, kind_of};
use crate::VolumeTransfers;
use crate::capture::{CaptureError, Frozen, before_commands, blocking};

/// Maximum size of a piece in bytes.
const MAX_PIECE: usize = 256 << 10;
/// Interval between signs of life during a capture.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(5);

type Pieces = mpsc::Sender<Result<Piece, ApiError>>;

struct Output(Pieces);

impl Write for Output {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let bytes = &bytes[..bytes.len().min(MAX_PIECE)];
        self.0
            .blocking_send(Ok(Piece::Data(bytes.to_vec())))
            .map_err(|_| io::ErrorKind::BrokenPipe)?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl VolumeTransfers {
    /// Streams volumes as they are at one instant. After an error with the code `busy`, retry with `copies_all`.
    pub fn stream(&self, volumes: Vec<String>, copies_all: bool) -> ItemStream<Piece> {
        let (service, (to, pieces)) = (self.clone(), mpsc::channel(4));
        starling_spawn::spawn(async move {
            let keep_alive = async {
                while to.send(Ok(Piece::Alive)).await.is_ok() {
                    sleep(KEEPALIVE_INTERVAL).await;
                }
            };
            let result = tokio::select! {
                result = service.send_archives(volumes, copies_all, &to) => result,
                () = keep_alive => return,
                () = to.closed() => return,
            };
            let last = result.map(|()| Piece::Done).map_err(|error| {
                let has_changed = matches!(&error, CaptureError::Content(ContentError::Io { source, .. }) if source.kind() == io::ErrorKind::ResourceBusy);
                ApiError::new(if has_changed { codes::BUSY } else { codes::STORAGE }, error.to_string())
            });
            let _ = to.send(last).await;
        });
        Box::pin(ReceiverStream::new(pieces))
    }

    async fn send_archives(
        &self,
        mut volumes: Vec<String>,
        copies_all: bool,
        to: &Pieces,
    ) -> Result<(), CaptureError> {
        let present = self.data.names().await.map_err(CaptureError::Engine)?;
        volumes.retain(|it| present.contains(it));
        let names = volumes.clone();
        let before = self.handle.read(move |engine| {
            Vec::from_iter(names.iter().flat_map(|it| before_commands(engine, it)))
        });
        let before = before.await.map_err(|_| CaptureError::ShuttingDown)?;
        let idle = if copies_all {
            IdleFiles::Copied
        } else {
            IdleFiles::InPlace
        };
        let (_capture, parts) = self
            .freeze(&volumes, &before, idle, CopyKind::Requested)
            .await?;
        let send = |piece| async move {
            to.send(Ok(piece))
                .await
                .map_err(|_| CaptureError::ShuttingDown)
        };
        for (id, part) in parts {
            send(Piece::Begin(
                volumes[id.volume].clone(),
                kind_of(id.in_engine),
            ))
            .await?;
            let mut output = BufWriter::with_capacity(MAX_PIECE, Output(to.clone()));
            blocking(move || match part {
                Frozen::Snapshot(snapshot) => snapshot.stream(output).map(Ok),
                Frozen::File(mut file) => Ok(file
                    .rewind()
                    .and_then(|()| io::copy(&mut file, &mut output))
                    .and_then(|_| output.flush())),
                Frozen::Stored(..) => Ok(Err(io::ErrorKind::Unsupported.into())),
            })
            .await??;
            send(Piece::End).await?;
        }
        Ok(())
    }

    /// Replaces a volume. If the archive is invalid or ends early, the volume keeps its data.
    pub async fn fill(
        &self,
        filling: Filling,
        pieces: mpsc::Receiver<io::Result<Vec<u8>>>,
    ) -> Result<(), ApiError> {
        if !is_volume(&filling.volume) {
            return Err(ApiError::not_found("volume", &filling.volume));
        }
        if filling.kind == VolumeKind::Container && self.executor.container_engine().is_none() {
            return Err(ApiError::new(
                codes::IMPOSSIBLE,
                format!("{} has no container runtime", self.me.label()),
            ));
        }
        let archive = VolumeArchive {
            volume: filling.volume,
            kind: filling.kind,
            size: filling.size,
            node: String::new(),
            content: String::new(),
            replaced: false,
        };
        let (service, plan) = (
            self.clone(),
            Plan {
                archive,
                force: filling.force,
                is_home: filling.is_home,
            },
        );
        // The reservation of the volume must end also if the caller is dropped.
        let filled = starling_spawn::spawn(async move {
            let (reporter, _progress) = Reporter::new();
            service
                .import_volume(plan, Counted::new(PieceReader::new(pieces)), &reporter)
                .await
        });
        filled
            .await
            .map_err(|error| ApiError::internal(error.to_string()))?
            .map(drop)
    }
}
