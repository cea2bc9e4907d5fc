//! Lets content cross a slow link once. A holder remembers the nodes that download from it. A later node that is much
//! nearer to one of them than to the holder waits for that node to finish, and downloads from it.
//!
//! A node waits only for nodes that registered earlier at the same holder, so no two wait for each other.

use std::collections::VecDeque;
use std::time::Duration;

use futures::FutureExt;
use futures::future::select_ok;
use starling_api::ApiError;
use starling_net::{CallReply, CallStream};
use starling_peer::content::ContentRequest;
use starling_wire::{Digest, NodeId, codec};
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

use super::Contents;
use super::fetch::{HolderError, next};

/// Maximum number of downloads that a holder remembers.
const MAX_DOWNLOADS: usize = 256;
/// Maximum number of earlier downloaders in a response.
const MAX_LISTED: usize = 16;
/// Maximum size of a response in bytes.
const MAX_RESPONSE: usize = 4 << 10;
/// A holder that responds within this time is on the same LAN.
const NEAR: Duration = Duration::from_millis(10);
/// Number of attempts to find a nearer node. A busy node may respond late once.
const PROBE_ROUNDS: usize = 3;
/// Maximum time to wait for another node's download.
const WAIT_TIMEOUT: Duration = Duration::from_secs(3600);

/// Earlier downloaders, each with whether it is still downloading.
type Earlier = Vec<(NodeId, bool)>;

#[derive(Debug)]
struct Download {
    number: u64,
    name: Digest,
    node: NodeId,
    is_active: bool,
}

/// The recent downloads from this node, oldest first.
#[derive(Debug, Default)]
pub(crate) struct Downloads(watch::Sender<VecDeque<Download>>);

impl Downloads {
    /// Registers a download and returns its number.
    fn begin(&self, name: Digest, node: NodeId) -> u64 {
        let mut number = 0;
        self.0.send_modify(|all| {
            number = all.back().map_or(0, |last| last.number + 1);
            all.retain(|old| (old.name, old.node) != (name, node));
            if all.len() == MAX_DOWNLOADS {
                all.pop_front();
            }
            all.push_back(Download {
                number,
                name,
                node,
                is_active: true,
            });
        });
        number
    }

    fn end(&self, number: u64) {
        self.0.send_modify(|all| {
            if let Some(download) = all.iter_mut().find(|it| it.number == number) {
                download.is_active = false;
            }
        });
    }

    fn before(&self, number: u64, name: Digest) -> Earlier {
        let all = self.0.borrow();
        let earlier = all
            .iter()
            .filter(|it| it.number < number && it.name == name);
        let listed = earlier.take(MAX_LISTED);
        listed.map(|it| (it.node, it.is_active)).collect()
    }

    /// Serves [`ContentRequest::Download`] until the caller disconnects.
    pub(crate) async fn serve(&self, name: Digest, node: NodeId, mut reply: CallReply) {
        let number = self.begin(name, node);
        let (mut changes, mut sent) = (self.0.subscribe(), None);
        loop {
            let earlier = self.before(number, name);
            if sent.as_ref() != Some(&earlier) {
                let response = codec::encode(&Ok::<_, ApiError>(&earlier));
                if reply.send(response).await.is_err() {
                    break;
                }
                sent = Some(earlier);
            }
            tokio::select! {
                _ = changes.changed() => {}
                () = reply.caller_gone() => break,
            }
        }
        self.end(number);
    }
}

/// This node's download, as registered at a holder. It ends when this is dropped.
pub(crate) struct Registration {
    updates: CallStream,
    earlier: Earlier,
    /// The time that the holder took to respond.
    response_time: Duration,
}

impl Registration {
    /// Waits until `node` has stopped downloading, or the holder is gone.
    pub(crate) async fn wait_for(&mut self, node: NodeId) {
        let finished = async {
            while self.earlier.contains(&(node, true)) {
                let update = self.updates.next().await.and_then(Result::ok);
                self.earlier = update.as_deref().and_then(decode).unwrap_or_default();
            }
        };
        // After the timeout the caller takes what that node has, and the rest from the holder.
        let _ = timeout(WAIT_TIMEOUT, finished).await;
    }
}

fn decode(response: &[u8]) -> Option<Earlier> {
    let earlier = codec::decode_shared::<Result<Earlier, ApiError>>(response, MAX_RESPONSE);
    earlier.ok()?.ok()
}

impl Contents {
    /// Registers a download at its holder. Returns `None` if the holder does not accept it.
    pub(crate) async fn register(
        &self,
        holder: NodeId,
        name: Digest,
    ) -> Result<Option<Registration>, HolderError> {
        let start = Instant::now();
        let mut updates = self.ask(holder, ContentRequest::Download(name)).await?;
        let earlier = next(&mut updates).await?.as_deref().and_then(decode);
        Ok(earlier.map(|earlier| Registration {
            updates,
            earlier,
            response_time: start.elapsed(),
        }))
    }

    /// An earlier downloader that responds at least twice as fast as the holder.
    pub(crate) async fn nearer_downloader(
        &self,
        registration: &mut Registration,
    ) -> Option<NodeId> {
        if registration.response_time < NEAR || registration.earlier.is_empty() {
            return None;
        }
        for _ in 0..PROBE_ROUNDS {
            let nodes = registration.earlier.iter().take(MAX_LISTED);
            let probes: Vec<_> = nodes.map(|(node, _)| self.probe(*node).boxed()).collect();
            if let Ok(first) = timeout(registration.response_time / 2, select_ok(probes)).await {
                return first.ok().map(|(node, _)| node);
            }
        }
        None
    }

    /// Makes a request with an empty response, because no content has this name.
    async fn probe(&self, node: NodeId) -> Result<NodeId, HolderError> {
        let request = ContentRequest::List(Digest([0; 32]));
        next(&mut self.ask(node, request).await?).await?;
        Ok(node)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_earlier_downloads_of_the_same_content_are_listed() {
        let downloads = Downloads::default();
        let (name, [a, b]) = (Digest([1; 32]), [NodeId([1; 32]), NodeId([2; 32])]);
        downloads.begin(Digest([2; 32]), b);
        let (first, second) = (downloads.begin(name, a), downloads.begin(name, b));
        assert_eq!(downloads.before(first, name), []);
        assert_eq!(downloads.before(second, name), [(a, true)]);
        downloads.end(first);
        assert_eq!(downloads.before(second, name), [(a, false)]);
        // A node that starts again goes to the end, so the two do not wait for each other.
        let again = downloads.begin(name, a);
        assert_eq!(downloads.before(second, name), []);
        assert_eq!(downloads.before(again, name), [(b, true)]);
        for tag in 0..=u8::MAX {
            downloads.begin(Digest([3; 32]), NodeId([tag; 32]));
        }
        assert_eq!(downloads.0.borrow().len(), MAX_DOWNLOADS);
    }
}
