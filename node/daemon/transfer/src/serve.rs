//! Serves content requests from other nodes.

use std::time::Duration;

use starling_api::{ApiError, codes};
use starling_content::CHUNK;
use starling_net::CallReply;
use starling_peer::call::{self, Call};
use starling_peer::content::ContentRequest;
use starling_wire::{Digest, JobId, NodeId, codec};
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout};

use super::{Contents, Label};

/// Maximum size of a response piece, except on fast links. Most links deliver it within [`SEND_TIMEOUT`].
const PIECE: usize = 256 * 1024;
/// Maximum time for the caller to accept one piece.
const SEND_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum time for the caller to confirm a response. Other uploads may wait for a caller that has died.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(3);
/// Number of chunks read ahead of sending.
const READ_AHEAD: usize = 2;
/// Maximum number of chunks per request.
pub(crate) const MAX_CHUNKS_PER_REQUEST: usize = 512;
/// Maximum number of bytes per request.
const MAX_BYTES: usize = 64 << 20;
/// Maximum time to fetch a job's files for a `Hold` request.
const HOLD_TIMEOUT: Duration = Duration::from_secs(60);

impl Contents {
    /// Serves a request from another node.
    pub async fn answer(&self, caller: NodeId, request: ContentRequest, mut reply: CallReply) {
        let sent = match request {
            ContentRequest::List(name) => self.send_list(name, &mut reply).await,
            ContentRequest::Chunks { hashes, skip, most } => {
                return self
                    .serve_chunks(caller, &hashes, (skip, most), reply)
                    .await;
            }
            ContentRequest::Download(name) => {
                return self.shared.downloads.serve(name, caller, reply).await;
            }
            ContentRequest::Hold(job) => {
                let answer = codec::encode(&self.have_files(job).await);
                self.send(&answer, &mut reply).await
            }
            ContentRequest::Have(wanted) => {
                let answer = codec::encode(&self.offer(&wanted).await);
                self.send(&answer, &mut reply).await
            }
            ContentRequest::Export { wanted, id } => self.export(wanted, id, &mut reply).await,
            // The volumes serve these.
            ContentRequest::Keep { .. } | ContentRequest::Archive(_) => None,
            ContentRequest::JobResults { job, first, last } => {
                let found = Ok(self.shared.results.range(job, first, last));
                self.send(&call::JobResults::reply(&found), &mut reply)
                    .await
            }
            ContentRequest::KeepResults(task, epoch, content) => {
                let kept = self.keep_results(caller, (task, epoch), content).await;
                self.send(&call::KeepResults::reply(&kept), &mut reply)
                    .await
            }
        };
        if sent.is_some() {
            let _ = reply.finish().await;
        }
    }

    async fn send_list(&self, name: Digest, reply: &mut CallReply) -> Option<()> {
        let bytes = self.store().list(name).map(|list| list.to_bytes());
        self.send(&bytes.unwrap_or_default(), reply).await
    }

    /// Sends as much of the requested data as the upload budget allows, and measures the delay of its delivery.
    async fn serve_chunks(
        &self,
        caller: NodeId,
        hashes: &[Digest],
        (skip, most): (u32, u32),
        mut reply: CallReply,
    ) {
        let grant = tokio::select! {
            grant = self.shared.budget.acquire(caller, most) => grant,
            () = reply.caller_gone() => return,
        };
        let sent = self.send_chunks(hashes, skip, grant.bytes(), &mut reply);
        if let Some(sent) = sent.await {
            let start = Instant::now();
            match timeout(CONFIRM_TIMEOUT, reply.finish_and_wait()).await {
                Ok(Ok(())) if sent > 0 => grant.delivered(sent, start.elapsed()),
                Ok(_) => {}
                Err(_) => grant.expired(),
            }
        }
    }

    /// Returns the number of bytes sent.
    async fn send_chunks(
        &self,
        hashes: &[Digest],
        skip: u32,
        most: u32,
        reply: &mut CallReply,
    ) -> Option<u32> {
        let _turn = self.shared.served.acquire().await;
        let most = (most as usize).min(MAX_BYTES);
        // Read and verify chunks while earlier ones are being sent.
        let (read, mut chunks) = mpsc::channel(READ_AHEAD);
        let store = self.store().clone();
        let hashes: Vec<_> = hashes
            .iter()
            .take(MAX_CHUNKS_PER_REQUEST)
            .copied()
            .collect();
        starling_spawn::spawn_blocking(move || {
            let (mut skip, mut left) = (skip, most);
            for hash in hashes {
                match store.get_part(hash, std::mem::take(&mut skip), left) {
                    Ok(part) => {
                        left -= part.len();
                        if read.blocking_send(part).is_err() || left == 0 {
                            break;
                        }
                    }
                    // The caller detects the missing chunk from the short response.
                    Err(error) => {
                        tracing::debug!(%error, "cannot read a requested chunk");
                        break;
                    }
                }
            }
        });
        // A large request implies a fast link, so send whole chunks, which need no reassembly.
        let piece = (most / 4).clamp(PIECE, CHUNK);
        let mut sent = 0;
        while let Some(part) = chunks.recv().await {
            sent += part.len();
            self.send_by(piece, &part, reply).await?;
        }
        u32::try_from(sent).ok()
    }

    async fn send(&self, bytes: &[u8], reply: &mut CallReply) -> Option<()> {
        self.send_by(PIECE, bytes, reply).await
    }

    async fn send_by(&self, most: usize, bytes: &[u8], reply: &mut CallReply) -> Option<()> {
        for piece in bytes.chunks(most) {
            self.shared.rate_limit.wait(piece.len()).await;
            timeout(SEND_TIMEOUT, reply.send(piece.to_vec()))
                .await
                .ok()?
                .ok()?;
        }
        Some(())
    }

    /// Fetches all files of an owned job and flushes them to disk.
    async fn have_files(&self, job: JobId) -> Result<(), ApiError> {
        let files = self.shared.handle.read(move |engine| {
            engine
                .job(job)
                .map(|job| job.spec.contents().cloned().collect::<Vec<_>>())
        });
        let files = files
            .await?
            .ok_or_else(|| ApiError::not_found("job", &job.to_string()))?;
        let fetched = async {
            for file in &files {
                self.fetch(file.hash, &Label::of(job, &file.dest)).await?;
            }
            self.settle().await
        };
        let problem = match timeout(HOLD_TIMEOUT, fetched).await {
            Ok(Ok(())) => return Ok(()),
            Ok(Err(error)) => error.to_string(),
            Err(_) => "fetching the job's files timed out".to_owned(),
        };
        Err(ApiError::new(codes::UNAVAILABLE, problem))
    }
}
