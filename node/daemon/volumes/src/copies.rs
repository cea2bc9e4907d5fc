//! Transfers volume copies. The home packs a volume as content, the target nodes fetch it, and a new home unpacks it.
//! Unchanged chunks are not transferred again. The engine decides when each step happens.

use std::io::{self, Read};
use std::time::Duration;

use futures::future::join_all;
use futures::{FutureExt, StreamExt, stream};
use serde::{Deserialize, Serialize};
use starling_content::{Hold, Store};
use starling_engine::{Inside, Unpack, VolumeEffect, VolumeEvent};
use starling_net::CallReply;
use starling_peer::content::ContentRequest;
use starling_transfer::Label;
use starling_transfer::fetch::next;
use starling_wire::volume_copies::CopyKind;
use starling_wire::{Digest, NodeId, VolumePart, codec};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, timeout};

use super::VolumeTransfers;
use crate::capture::CaptureError;
use crate::data::Progress;

/// Interval between progress reports to the volume's home.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(500);
/// Timeout for sending one report.
const SEND_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum time for which a received copy is held until it is pinned.
const HOLD_DURATION: Duration = Duration::from_secs(120);
/// How long a copy that is to be unpacked may make no progress while its missing chunks are fetched.
const FETCH_TIMEOUT: Duration = Duration::from_secs(15);
/// Maximum size of a response in bytes.
const MAX_RESPONSE: usize = 64 << 10;

/// The progress of a node that is receiving a copy.
#[derive(Clone, Debug, Serialize, Deserialize)]
enum Step {
    /// Bytes received, and the total.
    Came(u64, u64),
    /// The copy is complete and on disk.
    Done,
    /// The transfer failed, with a message for users.
    Failed(String),
}

impl VolumeTransfers {
    /// Runs a volume effect in the background. Results go to `events`, which closes with the daemon.
    pub fn change_volumes(&self, effect: VolumeEffect, events: mpsc::Sender<VolumeEvent>) {
        let (service, data) = (self.clone(), self.data.clone());
        let answer = match effect {
            VolumeEffect::Copy {
                volumes,
                to,
                before,
                kind,
            } => {
                // Registered before a client can ask for the progress.
                let transfers = to.into_iter().map(|to| (to, data.begin(&volumes, to)));
                let transfers = transfers.collect();
                starling_spawn::spawn(
                    service.copy_volumes(volumes, transfers, before, kind, events),
                );
                return;
            }
            // At once, because the next effect may use the name.
            VolumeEffect::Name { volume, task } => {
                let named = self
                    .executor
                    .containers()
                    .name_anonymous_volume(&volume, task);
                if let Err(error) = named {
                    tracing::warn!(volume, %error, "cannot record the name of an anonymous volume");
                }
                return;
            }
            VolumeEffect::CancelCopy { volume } => return data.cancel(&volume),
            VolumeEffect::Check { volume, in_engine } => {
                async move { VolumeEvent::Checked(data.check(&volume, in_engine, None).await) }
                    .boxed()
            }
            VolumeEffect::Stamp {
                volume,
                in_engine,
                from,
                to,
                ..
            } => async move {
                VolumeEvent::Checked(data.check(&volume, in_engine, Some((from, to))).await)
            }
            .boxed(),
            VolumeEffect::Verify { volume, parts, .. } => {
                starling_spawn::spawn(service.verify(volume, parts, events));
                return;
            }
            VolumeEffect::MarkDiverged { aside, .. } => {
                starling_spawn::spawn(service.mark_diverged(aside));
                return;
            }
            VolumeEffect::Unpack(copies) => async move {
                let problem = service.unpack_volumes(&copies).await.err();
                let volume = copies.first().map(|copy| copy.volume.clone());
                let volume = volume.unwrap_or_default();
                VolumeEvent::Unpacked { volume, problem }
            }
            .boxed(),
            VolumeEffect::Clear { volume, aside } => async move {
                let result = match aside {
                    Some(aside) => data.set_aside(&volume, &aside).await.map(Vec::from_iter),
                    None => data.discard(&volume).await.map(|()| Vec::new()),
                };
                VolumeEvent::Cleared { volume, result }
            }
            .boxed(),
        };
        starling_spawn::spawn(async move { events.send(answer.await).await });
    }

    /// Retries for about nine hours, because the disk may be full.
    async fn mark_diverged(self, leftover: String) {
        for attempt in 0..16 {
            let Err(error) = self.data.mark_diverged(&leftover).await else {
                return;
            };
            tracing::warn!(leftover, %error, "cannot record that writes were set aside");
            sleep(Duration::from_secs(1 << attempt)).await;
        }
    }

    async fn verify(
        self,
        volume: String,
        parts: Vec<VolumePart>,
        events: mpsc::Sender<VolumeEvent>,
    ) {
        let mut result = Ok(());
        for part in &parts {
            result = result.and(self.complete(&volume, part.content).await);
        }
        while !events.is_closed() {
            if let Ok(to) = self.handle.read(|engine| engine.gossip().me()).await {
                let copied = result.map(|()| parts);
                return drop(
                    events
                        .send(VolumeEvent::Copied { volume, to, copied })
                        .await,
                );
            }
            sleep(PROGRESS_INTERVAL).await;
        }
    }

    /// Captures a group of volumes, and sends it to all nodes at once, so that none delays another.
    async fn copy_volumes(
        self,
        volumes: Vec<String>,
        transfers: Vec<(NodeId, Progress)>,
        before: Vec<Inside>,
        kind: CopyKind,
        events: mpsc::Sender<VolumeEvent>,
    ) {
        let cancelled = || "the copy was cancelled".to_owned();
        let capture = async {
            self.check_source_space(&volumes, kind).await?;
            let captured = self.capture(&volumes, &before, kind).await;
            captured.map_err(|error| match &error {
                // The message names only the node that was to get the copy.
                CaptureError::Content(cause) if cause.is_disk_full() => {
                    format!("the disk of the volume's own node is full: {error}")
                }
                _ => error.to_string(),
            })
        };
        let captured = tokio::select! {
            captured = capture => captured,
            _ = join_all(transfers.iter().map(|(_, transfer)| transfer.cancelled())) => Err(cancelled()),
        };
        let mut checks = Vec::new();
        for (volume, in_engine) in volumes
            .iter()
            .flat_map(|name| [(name, false), (name, true)])
        {
            checks.push(self.data.check(volume, in_engine, None).await);
        }
        let _ = events.send(VolumeEvent::Captured(checks)).await;
        let parts = |volume: &String| {
            let all = captured.iter().flatten().filter(|(name, _)| name == volume);
            let parts = all.flat_map(|(_, parts)| parts).map(|(part, _)| *part);
            parts.collect::<Vec<VolumePart>>()
        };
        let send = async |(to, transfer): (NodeId, Progress)| {
            let all = volumes.iter().flat_map(parts).collect();
            let sent = match &captured {
                Err(problem) => Err(problem.clone()),
                Ok(_) => tokio::select! {
                    biased;
                    () = transfer.cancelled() => Err(cancelled()),
                    sent = self.send_parts(volumes.join(", "), to, all, kind, &transfer) => sent,
                },
            };
            for volume in &volumes {
                let (volume, copied) = (volume.clone(), sent.clone().map(|()| parts(volume)));
                let _ = events
                    .send(VolumeEvent::Copied { volume, to, copied })
                    .await;
            }
            transfer.end(sent.err());
        };
        let mut sends = Vec::new();
        for transfer in transfers {
            sends.push(send(transfer));
        }
        join_all(sends).await;
    }

    /// Asks another node to fetch the parts of a volume.
    async fn send_parts(
        &self,
        volume: String,
        to: NodeId,
        parts: Vec<VolumePart>,
        kind: CopyKind,
        transfer: &Progress,
    ) -> Result<(), String> {
        let from = self.handle.read(|engine| engine.gossip().me()).await;
        let request = ContentRequest::Keep {
            volume,
            parts,
            from: from.map_err(|error| error.to_string())?,
            kind,
        };
        let failed = |error: starling_transfer::fetch::HolderError| error.to_string();
        let mut steps = self.contents.ask(to, request).await.map_err(failed)?;
        while let Some(step) = next(&mut steps).await.map_err(failed)? {
            match codec::decode_shared::<Step>(&step, MAX_RESPONSE) {
                Ok(Step::Came(received, total)) => transfer.received(received, total),
                Ok(Step::Done) => return Ok(()),
                Ok(Step::Failed(problem)) => return Err(problem),
                Err(error) => return Err(error.to_string()),
            }
        }
        Err("the transfer was interrupted".to_owned())
    }

    /// Fetches a copy of a volume and reports progress until it is complete.
    pub async fn receive_volume(
        &self,
        (volume, parts, from): (String, Vec<VolumePart>, NodeId),
        kind: CopyKind,
        mut reply: CallReply,
    ) -> Option<()> {
        let names: Vec<Digest> = parts.iter().map(|part| part.content).collect();
        let total: u64 = parts.iter().map(|part| part.size).sum();
        let label = Label {
            job: None,
            task: None,
            what: format!("a copy of volume {volume}"),
            from: Some(from),
        };
        let fetch = async {
            let mut holds = Vec::new();
            for name in &names {
                self.contents.fetch(*name, &label).await?;
                holds.push(self.store().hold_transient(*name));
                // An equal, earlier generation may have been discarded before the hold.
                self.contents.fetch(*name, &label).await?;
            }
            self.contents.settle().await?;
            Ok::<_, starling_transfer::FetchError>(holds)
        };
        let fetched = async {
            self.check_target_space(&volume, total, kind).await?;
            if kind == CopyKind::Move {
                self.check_names_are_free(volume.clone()).await?;
            }
            fetch.await.map_err(|error| error.to_string())
        };
        tokio::pin!(fetched);
        loop {
            let step = tokio::select! {
                fetched = &mut fetched => match fetched {
                    Ok(holds) => {
                        starling_spawn::spawn(hold_until_pinned(self.store().clone(), holds));
                        Step::Done
                    }
                    Err(problem) => Step::Failed(problem),
                },
                () = sleep(PROGRESS_INTERVAL) => Step::Came(received(self.store(), &names), total),
            };
            let is_final = !matches!(step, Step::Came(..));
            let sent = timeout(SEND_TIMEOUT, reply.send(codec::encode(&step))).await;
            sent.ok()?.ok()?;
            if is_final {
                return reply.finish().await.ok();
            }
        }
    }

    /// Fails if stale data keeps one of the volumes from being unpacked here. Their names are separated by commas.
    async fn check_names_are_free(&self, volumes: String) -> Result<(), String> {
        let error = self.handle.read(move |engine| {
            let mut names = volumes.split(", ");
            names.find_map(|name| engine.stale_volume_error(name).map(str::to_owned))
        });
        let error = error.await.map_err(|error| error.to_string())?;
        error.map_or(Ok(()), Err)
    }

    /// Restores a group of volumes from their copies. After an error the volumes are unchanged.
    async fn unpack_volumes(&self, copies: &[Unpack]) -> Result<(), String> {
        let mut holds = Vec::new();
        for copy in copies {
            for part in &copy.parts {
                self.complete(&copy.volume, part.content).await?;
                holds.push(self.store().hold(part.content));
            }
        }
        let data = &self.data;
        let mut changed = Vec::new();
        let unpacked = async {
            for Unpack {
                volume,
                parts,
                aside,
                ..
            } in copies
            {
                changed.push((volume, data.set_aside(volume, aside).await?));
                for part in parts {
                    self.unpack_part(volume, part, aside).await?;
                }
            }
            Ok(())
        };
        let unpacked = unpacked.await;
        for (volume, aside) in changed.into_iter().filter(|_| unpacked.is_err()) {
            let mut undone = data.discard(volume).await;
            if let (Ok(()), Some(aside)) = (&undone, aside) {
                undone = data.rename(&aside, volume).await;
            }
            if let Err(error) = undone {
                tracing::warn!(volume, %error, "cannot remove a partly unpacked copy");
            }
        }
        unpacked
    }

    /// Verifies every chunk of a content, and fetches those that are missing or damaged.
    async fn complete(&self, volume: &str, content: Digest) -> Result<(), String> {
        let chunks = Chunks::of(self.store().clone(), content);
        // The store drops each chunk that fails its checksum.
        let verified = starling_spawn::spawn_blocking(|| chunks.for_each(drop));
        verified.await.map_err(|error| error.to_string())?;
        let label = Label {
            job: None,
            task: None,
            what: format!("a copy of volume {volume}"),
            from: None,
        };
        let fetched = self
            .contents
            .fetch_within(content, &label, FETCH_TIMEOUT)
            .await;
        fetched.map_err(|error| format!("the copy on this node is incomplete: {error}"))
    }

    async fn unpack_part(
        &self,
        volume: &str,
        part: &VolumePart,
        aside: &str,
    ) -> Result<(), String> {
        let chunks = Chunks::of(self.store().clone(), part.content);
        let data = &self.data;
        if part.in_engine {
            let pieces = stream::unfold(chunks, |mut chunks| async {
                let (piece, chunks) =
                    starling_spawn::spawn_blocking(move || (chunks.next(), chunks))
                        .await
                        .ok()?;
                Some((piece?, chunks))
            });
            data.replace_in_engine(volume, aside, pieces.boxed()).await
        } else {
            data.replace_dir(volume, aside, chunks).await
        }
    }
}

/// Keeps a received copy until the engine has recorded it.
async fn hold_until_pinned(store: Store, mut holds: Vec<Hold>) {
    let deadline = Instant::now() + HOLD_DURATION;
    while !holds.is_empty() && Instant::now() < deadline {
        sleep(PROGRESS_INTERVAL).await;
        holds.retain(|hold| !store.is_pinned(hold.name()));
    }
}

/// The number of bytes of these contents that are in the store.
fn received(store: &Store, names: &[Digest]) -> u64 {
    let here = names.iter().filter_map(|name| {
        let missing = store.missing(*name);
        let missing: u64 = missing.iter().map(|chunk| u64::from(chunk.len)).sum();
        Some(store.list(*name)?.bytes().saturating_sub(missing))
    });
    here.sum()
}

/// A content's bytes, chunk by chunk.
pub(crate) struct Chunks {
    store: Store,
    /// The remaining chunks, in reverse order.
    left: Vec<Digest>,
    piece: io::Cursor<Vec<u8>>,
}

impl Chunks {
    pub(crate) fn of(store: Store, name: Digest) -> Self {
        let list = store.list(name);
        let chunks = list.iter().flat_map(|list| list.chunks.iter().rev());
        Self {
            left: chunks.map(|chunk| chunk.hash).collect(),
            piece: io::Cursor::default(),
            store,
        }
    }
}

impl Iterator for Chunks {
    type Item = io::Result<Vec<u8>>;

    fn next(&mut self) -> Option<Self::Item> {
        let hash = self.left.pop()?;
        Some(self.store.get(hash).map_err(io::Error::other))
    }
}

impl Read for Chunks {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        loop {
            let count = self.piece.read(buffer)?;
            if count > 0 || buffer.is_empty() {
                return Ok(count);
            }
            match self.next() {
                None => return Ok(0),
                Some(piece) => self.piece = io::Cursor::new(piece?),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use starling_content::Import;

    use super::*;

    #[test]
    fn an_archive_round_trips_through_the_store() {
        let dir = tempfile::tempdir().unwrap();
        let store = Store::open(dir.path(), 1 << 30).unwrap();
        let bytes: Vec<u8> = (0..3_000_000u32).map(|n| n.to_be_bytes()[2]).collect();
        let mut import = Import::begin(&store, 0).unwrap();
        for piece in bytes.chunks(70_000) {
            import.write_all(piece).unwrap();
        }
        let (name, list) = import.finish().unwrap();
        assert_eq!(list.size(), 3_000_000);
        assert_eq!(received(&store, &[name]), 3_000_000);
        let mut read = Vec::new();
        Chunks::of(store.clone(), name)
            .read_to_end(&mut read)
            .unwrap();
        assert!(read == bytes);
        let pieces: io::Result<Vec<Vec<u8>>> = Chunks::of(store, name).collect();
        assert!(pieces.unwrap().concat() == bytes);
    }
}
