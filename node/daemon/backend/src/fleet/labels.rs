//! The labels that admins set remotely. The node stores them, and they override those of its configuration.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use starling_api::fleet::LabelChange;
use starling_api::{ApiError, CHAOS_LABEL, NodeView, clipped, codes};
use starling_engine::Engine;
use starling_engine::addresses::STANDBY_LABEL;
use starling_gossip::{FAILURE_TIMEOUT_LABEL, LINK_LABEL};
use starling_placement::items::LABEL_PREFIX;
use starling_replace::{Durability, replace};
use starling_sorted::SortedMap;
use starling_spec::labels;
use starling_wire::record::MAX_STATIC;
use starling_wire::{NodeId, codec};

use crate::NodeService;

/// The file in the data directory.
const FILE: &str = "labels.json";
/// The bytes of a node's record that remain for its conditions and addresses.
const RESERVE: usize = 2_048;
/// Maximum wait for the driver, which publishes labels with its next sensor reading, and for gossip.
const PUBLISH_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The conditions that the daemon reports at times, and the labels by which the machine's own configuration permits something.
const RESERVED: [&str; 9] = [
    CHAOS_LABEL,
    NodeView::BLOCKED_PORT,
    NodeView::RUNTIME_PROBLEM,
    NodeView::UNISOLATED_TASKS,
    labels::CLOCK_SYNC,
    labels::CPU_THROTTLED,
    labels::INGRESS_ADDRESS,
    labels::MEMORY_CGROUP,
    labels::INGRESS_GRANT,
];

/// A value for each key, or `None` for a label that was removed.
pub(super) type Overrides = SortedMap<String, Option<String>>;

#[derive(Clone, Debug)]
pub struct Labels {
    file: PathBuf,
    configured: BTreeMap<String, String>,
    overrides: Arc<tokio::sync::Mutex<Overrides>>,
}

/// Whether a label of a node is from its users, and describes neither the machine nor the daemon's state.
pub(super) fn is_from_users(key: &str) -> bool {
    let own = [LINK_LABEL, FAILURE_TIMEOUT_LABEL, STANDBY_LABEL];
    !RESERVED.contains(&key)
        && !own.contains(&key)
        && !key.starts_with(LABEL_PREFIX)
        && labels::built_in().all(|built_in| built_in != key)
}

fn merged(
    configured: &BTreeMap<String, String>,
    overrides: &Overrides,
) -> BTreeMap<String, String> {
    let kept = configured
        .clone()
        .into_iter()
        .filter(|it| !overrides.contains_key(&it.0));
    kept.chain(
        overrides
            .clone()
            .into_iter()
            .filter_map(|(key, value)| Some((key, value?))),
    )
    .collect()
}

impl Labels {
    /// Reads the stored changes, and applies them to the labels of the configuration.
    pub fn open(data_dir: &Path, labels: &mut Vec<(String, String)>) -> io::Result<Self> {
        let file = data_dir.join(FILE);
        let overrides = match std::fs::read(&file) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Overrides::new()),
            read => read.and_then(|it| Ok(serde_json::from_slice(&it)?)),
        };
        let overrides = overrides.map_err(|error| {
            io::Error::other(format!(
                "{}: {error}; delete the file to use the configured labels",
                file.display()
            ))
        })?;
        let configured = labels.drain(..).collect();
        labels.extend(merged(&configured, &overrides));
        Ok(Self {
            file,
            configured,
            overrides: Arc::new(overrides.into()),
        })
    }
}

fn save(file: &Path, overrides: &Overrides) -> io::Result<()> {
    replace(file, &serde_json::to_vec(overrides)?, Durability::Synced)
}

impl NodeService {
    /// Returns the labels that users have given this node.
    pub(crate) async fn change_labels(
        &self,
        change: LabelChange,
    ) -> Result<BTreeMap<String, String>, ApiError> {
        let Labels {
            file,
            configured,
            overrides,
        } = &self.labels;
        let mut overrides = overrides.lock().await;
        let mut fixed = self
            .read(|engine| engine.gossip().my_fixed().clone())
            .await?;
        for (key, value) in &change.labels {
            let refuse = |problem: &str, remedy: &str| {
                ApiError::invalid("labels", format!("`{}`: {problem}", clipped(key)), remedy)
            };
            labels::check(key, value.as_deref().unwrap_or("-"))
                .map_err(|problem| ApiError::new(codes::INVALID, problem).with_field("labels"))?;
            let is_own = fixed.labels.contains_key(key)
                && !configured.contains_key(key)
                && !self.handle.notes().labels.contains_key(key)
                && !overrides.contains_key(key);
            if is_own || RESERVED.contains(&&**key) || labels::built_in().any(|it| it == key) {
                return Err(refuse(
                    "only the node's own daemon or configuration sets this label",
                    "choose another key",
                ));
            }
        }
        let mut next = if change.reset {
            Overrides::new()
        } else {
            overrides.clone()
        };
        next.extend(change.labels);
        next.retain(|key, value| value.is_some() || configured.contains_key(key));
        let labels = merged(configured, &next);
        fixed.labels.extend(labels.clone());
        if codec::encode(&fixed).len() + RESERVE > MAX_STATIC
            && codec::encode(&next).len() > codec::encode(&*overrides).len()
        {
            return Err(ApiError::invalid(
                "labels",
                "the node would have too many labels",
                "remove some",
            ));
        }
        let (file, stored) = (file.clone(), next.clone());
        let saved = starling_spawn::spawn_blocking(move || save(&file, &stored)).await;
        saved.map_err(io::Error::other).flatten().map_err(|error| {
            ApiError::new(codes::STORAGE, format!("cannot store the labels: {error}"))
        })?;
        let changed: Overrides = overrides
            .keys()
            .chain(next.keys())
            .map(|key| (key.clone(), labels.get(key).cloned()))
            .collect();
        *overrides = next;
        self.handle.notes().labels.extend(changed.clone());
        self.await_labels(None, changed).await?;
        Ok(labels)
    }

    /// `None` if this node has never seen the member.
    pub(crate) async fn last_labels(
        &self,
        node: NodeId,
    ) -> Result<Option<BTreeMap<String, String>>, ApiError> {
        self.read(move |engine| engine.member_labels(&node).cloned())
            .await
    }

    /// Waits until this node's view has these labels of a member, or of itself. A job that is submitted before could be
    /// refused, because no node meets its constraints.
    pub(super) async fn await_labels(
        &self,
        node: Option<NodeId>,
        expected: Overrides,
    ) -> Result<(), ApiError> {
        let seen = move |engine: &Engine| {
            let node = node.unwrap_or_else(|| engine.gossip().me());
            engine.member_labels(&node).cloned().unwrap_or_default()
        };
        let deadline = tokio::time::Instant::now() + PUBLISH_TIMEOUT;
        while tokio::time::Instant::now() < deadline {
            let (labels, mut expected) = (self.read(seen).await?, expected.iter());
            if expected.all(|(key, value)| labels.get(key) == value.as_ref()) {
                break;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }
}
