//! A week of the usage of jobs and nodes. Each node records its own share, and a query adds the shares up.

mod merge;
mod store;

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use parking_lot::Mutex;
use starling_api::text::qualified;
use starling_api::usage::{MAX_HOURS, UsageHistory};
use starling_api::{ApiError, NodeRef, NodeState, choose_node, codes};
use starling_http::backend::usage::Usage;
use starling_http::{Backend as _, JobRef};
use starling_peer::{PeerRequest, UsageQuery};
use starling_sorted::SortedMap;
use starling_views::views;
use starling_wire::JobId;
use tokio::time::{Instant, sleep};

use crate::{Cluster, NodeService};
use store::{NODE, Records, STEP, Store, Sums};

starling_peer::calls! { PeerRequest: pub(crate) UsageRecords(query: UsageQuery) -> Records; }

/// Interval between writes. It bounds both the wear of the disk and the history that a crash loses.
const WRITE_INTERVAL: Duration = Duration::from_hours(1);
/// Time by which the records of two nodes may differ, in milliseconds: one and a half sample intervals.
const TOLERANCE_MS: u64 = 45_000;
/// Maximum number of steps in a range.
const MAX_STEPS: u64 = 336;

/// This node's usage history.
#[derive(Clone)]
pub struct UsageLog(Option<Arc<Mutex<Store>>>);

impl UsageLog {
    pub fn new(data_dir: &Path, is_enabled: bool) -> Self {
        Self(is_enabled.then(|| Arc::new(Mutex::new(Store::new(data_dir.join("usage"))))))
    }

    /// Uses the store on a thread that may block.
    async fn with<T: Send + 'static>(
        &self,
        work: impl FnOnce(&mut Store) -> std::io::Result<T> + Send + 'static,
    ) -> Result<T, ApiError> {
        let disabled = || ApiError::new(codes::IMPOSSIBLE, "this node keeps no history");
        let store = self.0.clone().ok_or_else(disabled)?;
        let work = move || work(&mut store.lock());
        let done = starling_spawn::spawn_blocking(work).await;
        done.unwrap_or_else(|error| Err(error.into()))
            .map_err(|error| ApiError::new(codes::STORAGE, error.to_string()))
    }

    /// Writes the samples that are only in memory.
    pub async fn flush(&self) {
        if self.0.is_some()
            && let Err(error) = self.with(Store::write).await
        {
            tracing::warn!(%error, "cannot write the usage history; it will have a gap");
        }
    }
}

/// The versions of a service share a series.
fn series(project: &str, name: &str, job: &str) -> String {
    qualified(project, name).unwrap_or_else(|| job.to_owned())
}

impl NodeService {
    /// Takes a sample after each `interval`. Never returns, unless the history is disabled.
    pub async fn record_usage(self, interval: Duration) {
        let (mut sampled, mut written) = (Instant::now(), Instant::now());
        let mut names = SortedMap::new();
        while self.usage.0.is_some() {
            sleep(interval).await;
            // The time of a stall was not measured.
            let covered = std::mem::replace(&mut sampled, Instant::now())
                .elapsed()
                .min(2 * interval);
            let millis = u64::try_from(covered.as_millis()).unwrap_or(0);
            if let Err(error) = self.sample_usage(millis, &mut names).await {
                tracing::debug!(%error, "cannot sample the usage");
            }
            if written.elapsed() >= WRITE_INTERVAL {
                written = Instant::now();
                self.usage.flush().await;
            }
        }
    }

    /// `names` has the series of the services at the previous sample, because a job may have ended since.
    async fn sample_usage(
        &self,
        millis: u64,
        names: &mut SortedMap<JobId, String>,
    ) -> Result<(), ApiError> {
        let sums = |cpu: Option<u32>, memory: Option<u64>| Sums {
            cpu: cpu.map(|it| u64::from(it) * millis),
            memory: memory.map(|it| (it / 1024).saturating_mul(millis)),
            ..Sums::default()
        };
        let machine = self.read(|engine| {
            let (capacity, load) = (
                engine.gossip().my_fixed().capacity,
                engine.gossip().my_load(),
            );
            (
                capacity.cpu.saturating_sub(load.idle_cpu),
                capacity.memory.saturating_sub(load.free.memory),
            )
        });
        let (cpu, memory) = machine.await?;
        let mut node = Sums {
            millis,
            ..sums(Some(cpu), Some(memory))
        };
        let tasks = self.residents().await?.tasks.into_iter().map(|task| {
            let job = task.task.split('.').next().unwrap_or_default();
            (
                series(&task.project, &task.name, job),
                sums(task.cpu_millis, task.memory),
            )
        });
        let mut jobs: Vec<_> = tasks.collect();
        let current = self.services.endpoints(|_| true).into_iter().map(|it| {
            let (job, it) = (it.endpoint.task.job, it.endpoint);
            (job, series(&it.project, &it.name, &job.to_string()))
        });
        let earlier = std::mem::replace(names, current.collect());
        for (job, latencies) in self.services.take_requests().await {
            node.latencies.add(&latencies);
            if let Some(name) = names.get(&job).or_else(|| earlier.get(&job)) {
                jobs.push((
                    name.clone(),
                    Sums {
                        latencies,
                        ..Sums::default()
                    },
                ));
            }
        }
        let minute = self.date_ms() / 60_000;
        let add = move |store: &mut Store| {
            store.add(minute, &node, jobs);
            Ok(())
        };
        self.usage.with(add).await
    }

    pub(crate) async fn usage_records(&self, query: UsageQuery) -> Result<Records, ApiError> {
        let UsageQuery {
            series,
            from,
            until,
            step,
        } = query;
        if step < STEP || until.saturating_sub(from) > u64::from(MAX_HOURS) * 60 {
            return Err(ApiError::new(
                codes::BAD_REQUEST,
                "the range is too long, or the step too short",
            ));
        }
        self.usage
            .with(move |store| store.read(&series, from, until, step))
            .await
    }

    fn usage_query(&self, series: String, hours: u32) -> UsageQuery {
        let minutes = u64::from(hours) * 60;
        let step = minutes.div_ceil(MAX_STEPS).next_multiple_of(STEP);
        let until = (self.date_ms() / 60_000 + 1).next_multiple_of(step);
        let from = until.saturating_sub(minutes - minutes % step);
        UsageQuery {
            series,
            from,
            until,
            step,
        }
    }
}

impl Cluster {
    /// Merges the records of some nodes. Those that do not provide theirs are listed.
    async fn gather_usage(
        &self,
        nodes: Vec<(NodeRef, NodeState)>,
        query: UsageQuery,
    ) -> UsageHistory {
        let request = &UsageRecords(query.clone());
        let asked = nodes.into_iter().map(|(node, state)| async move {
            let records = match (node.id.parse(), state) {
                _ if node.id == self.me.id => {
                    self.local.usage_records(request.0.clone()).await.ok()
                }
                (Ok(id), NodeState::Alive | NodeState::Suspect) => {
                    starling_peer::ask(&self.net, id, request).await.ok()
                }
                _ => None,
            };
            (node, records)
        });
        let (mut found, mut silent) = (Vec::new(), Vec::new());
        for (node, records) in futures::future::join_all(asked).await {
            match records {
                Some(records) => found.push((node.label().to_owned(), records)),
                None => silent.push(node),
            }
        }
        let minutes = (query.from / query.step..query.until / query.step).map(|at| at * query.step);
        UsageHistory {
            step_ms: query.step * 60_000,
            points: merge::points(minutes, &found),
            silent,
        }
    }
}

#[async_trait]
impl Usage for Cluster {
    async fn job_usage(&self, job: JobRef, hours: u32) -> Result<UsageHistory, ApiError> {
        let job = self.job(job, false).await?.summary;
        let query = self
            .local
            .usage_query(series(&job.project, &job.name, &job.id), hours);
        let nodes = self.local.read(views::nodes).await?.into_iter();
        let nodes = nodes
            .filter(|it| it.state != NodeState::Left)
            .map(|it| (it.reference(), it.state));
        Ok(self.gather_usage(nodes.collect(), query).await)
    }

    async fn node_usage(&self, node: String, hours: u32) -> Result<UsageHistory, ApiError> {
        let nodes = self.local.read(views::nodes).await?;
        let id = choose_node(&node, &nodes)?.id;
        let nodes = nodes
            .iter()
            .filter(|it| it.id == id)
            .map(|it| (it.reference(), it.state));
        let query = self.local.usage_query(NODE.to_owned(), hours);
        Ok(self.gather_usage(nodes.collect(), query).await)
    }
}
