//! The files of a submitted job. They must be on the accepting node, and the submit waits a limited time for a second
//! owner to store them.

use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use starling_api::{ApiError, codes};
use starling_content::Hold;
use starling_peer::content::ContentRequest;
use starling_peer::{PeerRequest, open};
use starling_wire::{JobFile, JobId, JobSpec, NodeId, codec};
use tokio::time::timeout;

use super::Contents;
use super::fetch::Label;

/// Maximum time that a submit waits for a second copy of the files.
const REPLICATION_TIMEOUT: Duration = Duration::from_secs(15);
/// Maximum size of a response in bytes.
const MAX_RESPONSE: usize = 64 << 10;

impl Contents {
    /// Checks that all files of a job are complete on this node and have the declared sizes, and flushes them to disk.
    /// The returned holds protect them from eviction.
    pub async fn check_files(&self, spec: &JobSpec) -> Result<Vec<Hold>, ApiError> {
        if spec.contents().next().is_none() {
            return Ok(Vec::new());
        }
        let mut held = Vec::new();
        for JobFile {
            hash, size, dest, ..
        } in spec.contents()
        {
            held.push(self.store().hold(*hash));
            // An exported job file has only hashes, and the node that applies it may never have had the content. Each
            // node is asked once; a failure is reported below.
            let label = Label {
                job: spec.replaces,
                task: None,
                what: format!("file {dest}"),
                from: None,
            };
            let _ = self.fetch_within(*hash, &label, Duration::ZERO).await;
            let list = self.store().list(*hash);
            let whole = list.filter(|_| self.store().is_whole(*hash));
            let refuse = |problem: String| {
                let remedy = "upload it to this node first, as `starling run --file` does";
                Err(ApiError::invalid("files", problem, remedy))
            };
            match whole {
                None => return refuse(format!("the content of {dest} is not on this node")),
                Some(list) if list.size() != *size => {
                    let has = list.size();
                    return refuse(format!(
                        "the content of {dest} has {has} bytes, expected {size}"
                    ));
                }
                Some(_) => {}
            }
        }
        self.check_items(spec).await?;
        let settled = self.settle().await;
        settled.map_err(|error| ApiError::new(codes::STORAGE, error.to_string()))?;
        Ok(held)
    }

    /// Asks the other owners to fetch a job's files, and waits for the first to finish. Returns the number of nodes
    /// known to have them.
    pub async fn spread(&self, job: JobId) -> u32 {
        let owners = self.shared.handle.read(move |engine| {
            let me = engine.gossip().me();
            let owners = engine
                .job(job)
                .map(|job| job.owners.clone())
                .unwrap_or_default();
            let live = |node: &NodeId| {
                let member = engine.gossip().member(node);
                *node != me && member.is_some_and(|member| member.state.is_live())
            };
            owners.into_iter().filter(live).collect::<Vec<_>>()
        });
        let owners = owners.await.unwrap_or_default();
        let mut asked: FuturesUnordered<_> = owners
            .into_iter()
            .map(|owner| self.has(owner, job))
            .collect();
        let second = async {
            while let Some(has) = asked.next().await {
                if has {
                    return 2;
                }
            }
            1
        };
        timeout(REPLICATION_TIMEOUT, second).await.unwrap_or(1)
    }

    /// Asks an owner to fetch a job's files, and returns whether it succeeded.
    pub async fn has(&self, owner: NodeId, job: JobId) -> bool {
        let request = PeerRequest::Content(ContentRequest::Hold(job));
        let Ok(mut stream) = open(&*self.shared.net, owner, &request).await else {
            return false;
        };
        let mut answer = Vec::new();
        while let Some(Ok(piece)) = stream.next().await {
            answer.extend(piece);
        }
        match codec::decode_shared::<Result<(), ApiError>>(&answer, MAX_RESPONSE) {
            Ok(Ok(())) => true,
            Ok(Err(error)) => {
                tracing::warn!(%job, owner = %owner.short(), "an owner could not fetch the job's files: {error}");
                false
            }
            Err(_) => false,
        }
    }
}
