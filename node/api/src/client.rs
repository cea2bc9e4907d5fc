//! A thin client: one method per endpoint.

mod backups;
mod batch;
mod certificates;
mod classes;
mod deploy;
mod fleet;
mod lifecycle;
mod members;
mod performance;
mod remote;
mod results;
mod secrets;
mod sharing;
mod status;
mod transport;
mod users;
mod volume_archives;
mod volumes;
mod whatif;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use hyper::Method;
use hyper::body::Bytes;
use tokio::sync::Mutex;

use crate::{
    Answer, Changed, ClassView, ClientError, ContentState, CopyVolume, Drain, Event, EventKind,
    ExecInput, ExecOutput, ExecRequest, FaultRequest, FaultView, FaultsRequest, FaultsView,
    ForgetClass, ForgetVolume, Health, ImageStatus, InterferenceView, JobDetail, JobRequest,
    JobSummary, LinkView, LogChunk, LogEntry, LogOptions, NodeRef, NodeView, PageView,
    PartitionView, RemovedVolume, ResidentsView, ResultsView, ScaleRequest, ServiceView, Stopped,
    Streamed, Submitted, Target, TaskLog, TaskRead, TokenView, TraefikView, Triggered,
    VolumeDetail, VolumeProgress, VolumeView, WhyView,
};
use transport::Link;

/// A client of one daemon. It reuses one idle connection, which clones share. Concurrent calls open more.
#[derive(Clone, Debug)]
pub struct Client {
    target: Arc<Target>,
    idle: Arc<Mutex<Option<Link>>>,
    /// Set if the client uses TLS.
    remote: Option<Arc<parking_lot::Mutex<remote::Remote>>>,
    ticket: Option<Arc<str>>,
}

/// Selects the events to stream.
#[derive(Clone, Debug, Default)]
pub struct EventQuery {
    /// Keep streaming new events. Otherwise the stream ends after the history.
    pub follow: bool,
    /// Only events of the job with this full ID.
    pub job: Option<String>,
    /// Only events of these kinds; empty selects all.
    pub kinds: Vec<EventKind>,
    /// Skip the history.
    pub new_only: bool,
}

/// Selects the output to stream.
#[derive(Clone, Copy, Debug, Default)]
pub struct LogQuery {
    /// Keep streaming until the task finishes.
    pub follow: bool,
    /// Only this many lines from the end.
    pub tail: Option<u64>,
}

/// Selects the output of a job's tasks to stream.
#[derive(Clone, Debug, Default)]
pub struct JobLogQuery {
    /// Keep streaming until the tasks finish, even if they are rescheduled.
    pub follow: bool,
    /// Only this many lines from the end of each task's output.
    pub tail: Option<u64>,
    /// The tasks to read and their resume positions; empty selects all.
    pub tasks: Vec<TaskRead>,
}

impl JobLogQuery {
    fn path(&self, job: &str, options: LogOptions) -> String {
        let mut path = format!("/v1/jobs/{}/logs?follow={}", escape(job), self.follow);
        if let Some(lines) = self.tail {
            path.push_str(&format!("&tail={lines}"));
        }
        if !self.tasks.is_empty() {
            let tasks: Vec<_> = self.tasks.iter().map(ToString::to_string).collect();
            path.push_str(&format!("&tasks={}", tasks.join(",")));
        }
        if options.previous {
            path.push_str("&previous=true");
        }
        if let Some(since_ms) = options.since_ms {
            path.push_str(&format!("&since_ms={since_ms}"));
        }
        if options.timestamps {
            path.push_str("&timestamps=true");
        }
        path
    }
}

impl Client {
    /// Creates a client for the Unix socket at `path`.
    pub fn unix(path: impl Into<PathBuf>) -> Self {
        Self::new(Target::Unix(path.into()))
    }

    /// Creates a client for the TCP address `addr` (`HOST:PORT`).
    pub fn tcp(addr: impl Into<String>, token: Option<String>) -> Self {
        Self::new(Target::Tcp {
            addr: addr.into(),
            token,
        })
    }

    /// Creates a client for `target`.
    pub fn new(target: Target) -> Self {
        Self {
            target: Arc::new(target),
            idle: Arc::default(),
            remote: None,
            ticket: None,
        }
    }

    /// Makes the daemon treat the requests as those of the user for whom it issued `ticket`.
    #[must_use]
    pub fn with_ticket(mut self, ticket: &str) -> Self {
        self.ticket = Some(ticket.into());
        self
    }

    /// Returns the daemon's address.
    pub fn target(&self) -> &Target {
        &self.target
    }

    /// Submits a job.
    pub async fn submit(&self, job: &JobRequest) -> Result<Submitted, ClientError> {
        self.post("/v1/jobs", Some(job)).await
    }

    /// Submits a job whose output is retained until the client has read it.
    pub async fn submit_attached(&self, job: &JobRequest) -> Result<Submitted, ClientError> {
        self.post("/v1/jobs?attached=true", Some(job)).await
    }

    /// Submits a job that replaces the job `before` in a rolling update.
    pub async fn submit_in_place_of(
        &self,
        before: &str,
        job: &JobRequest,
    ) -> Result<Submitted, ClientError> {
        let path = format!("/v1/jobs?replaces={}", escape(before));
        self.post(&path, Some(job)).await
    }

    /// Restarts all tasks of a job, one after another.
    pub async fn restart_job(&self, id: &str) -> Result<Changed, ClientError> {
        let path = format!("/v1/jobs/{}/restart", escape(id));
        self.post(&path, None::<&()>).await
    }

    /// Starts a run of a scheduled job now.
    pub async fn trigger_job(&self, id: &str) -> Result<Triggered, ClientError> {
        let path = format!("/v1/jobs/{}/trigger", escape(id));
        self.post(&path, None::<&()>).await
    }

    /// Checks whether a job's image name refers to another image by now.
    pub async fn image_status(&self, id: &str) -> Result<ImageStatus, ClientError> {
        self.get(&format!("/v1/jobs/{}/image", escape(id))).await
    }

    /// Rolls a job back to the version before its last update, which may still be in progress.
    pub async fn roll_back_job(&self, id: &str) -> Result<Changed, ClientError> {
        let path = format!("/v1/jobs/{}/rollback", escape(id));
        self.post(&path, None::<&()>).await
    }

    /// Scales a service to `count` tasks.
    pub async fn scale_job(&self, id: &str, count: u32) -> Result<Changed, ClientError> {
        let path = format!("/v1/jobs/{}/scale", escape(id));
        self.post(&path, Some(&ScaleRequest { count })).await
    }

    /// Starts an upload by sending the content's chunk list. Returns chunks that the daemon is missing.
    pub async fn offer_content(
        &self,
        name: &str,
        list: Vec<u8>,
    ) -> Result<ContentState, ClientError> {
        let path = format!("/v1/content/{}", escape(name));
        self.call(Method::PUT, &path, list.into()).await
    }

    /// Uploads a chunk of content that was offered with [`Self::offer_content`].
    pub async fn send_chunk(&self, hash: &str, bytes: Vec<u8>) -> Result<(), ClientError> {
        let path = format!("/v1/chunks/{}", escape(hash));
        let sent = self.exchange_whole(Method::PUT, &path, bytes.into());
        sent.await.map(drop)
    }

    /// Returns the status of a task's output files, and has the daemon download them.
    pub async fn results(&self, task: &str) -> Result<ResultsView, ClientError> {
        self.get(&format!("/v1/tasks/{}/results", escape(task)))
            .await
    }

    /// Downloads the chunk list of stored content.
    pub async fn content(&self, name: &str) -> Result<Vec<u8>, ClientError> {
        let path = format!("/v1/content/{}", escape(name));
        let got = self.exchange_whole(Method::GET, &path, Bytes::new());
        Ok(got.await?.into())
    }

    /// Downloads a stored chunk.
    pub async fn chunk(&self, hash: &str) -> Result<Vec<u8>, ClientError> {
        let path = format!("/v1/chunks/{}", escape(hash));
        let got = self.exchange_whole(Method::GET, &path, Bytes::new());
        Ok(got.await?.into())
    }

    /// Lists all jobs in the cluster.
    pub async fn jobs(&self) -> Result<Answer<JobSummary>, ClientError> {
        self.get("/v1/jobs").await
    }

    /// Returns a job with its tasks, by ID or unique ID prefix.
    pub async fn job(&self, id: &str) -> Result<JobDetail, ClientError> {
        self.get(&format!("/v1/jobs/{}", escape(id))).await
    }

    /// Returns the state and task counts of a job.
    pub async fn job_summary(&self, id: &str) -> Result<JobSummary, ClientError> {
        Ok(self.job_without_tasks(id).await?.summary)
    }

    /// Like [`Self::job`], but without the tasks.
    pub async fn job_without_tasks(&self, id: &str) -> Result<JobDetail, ClientError> {
        self.get(&format!("/v1/jobs/{}?tasks=false", escape(id)))
            .await
    }

    /// Like [`Self::job`], but with only the task `index`, if it exists.
    pub async fn job_with_task(&self, id: &str, index: u32) -> Result<JobDetail, ClientError> {
        self.get(&format!("/v1/jobs/{}?task={index}", escape(id)))
            .await
    }

    /// Stops a job's tasks. Pending tasks never start.
    pub async fn stop_job(&self, id: &str) -> Result<Stopped, ClientError> {
        let path = format!("/v1/jobs/{}/stop", escape(id));
        self.post(&path, None::<&()>).await
    }

    /// Stops one task.
    pub async fn stop_task(&self, id: &str) -> Result<Stopped, ClientError> {
        let path = format!("/v1/tasks/{}/stop", escape(id));
        self.post(&path, None::<&()>).await
    }

    /// Runs a command inside a task.
    pub async fn exec(
        &self,
        task: &str,
        request: &ExecRequest,
    ) -> Result<Streamed<ExecOutput>, ClientError> {
        let path = format!("/v1/tasks/{}/exec", escape(task));
        let body = self.encoded(request)?;
        self.stream_of(Method::POST, &path, body).await
    }

    /// Sends input or a terminal size to an exec session.
    pub async fn exec_input(&self, session: &str, input: &ExecInput) -> Result<(), ClientError> {
        self.post(&format!("/v1/exec/{}", escape(session)), Some(input))
            .await
    }

    /// Explains a task's placement.
    pub async fn why(&self, task: &str) -> Result<WhyView, ClientError> {
        self.get(&format!("/v1/tasks/{}/why", escape(task))).await
    }

    /// Explains a task's placement at a past time, in milliseconds since 1970.
    pub async fn why_at(&self, task: &str, at_ms: u64) -> Result<WhyView, ClientError> {
        self.get(&format!("/v1/tasks/{}/why?at_ms={at_ms}", escape(task)))
            .await
    }

    /// Streams a task's output.
    pub async fn logs(
        &self,
        task: &str,
        query: LogQuery,
    ) -> Result<Streamed<LogChunk>, ClientError> {
        let tail = query
            .tail
            .map_or_else(String::new, |n| format!("&tail={n}"));
        let path = format!(
            "/v1/tasks/{}/logs?follow={}{tail}",
            escape(task),
            query.follow
        );
        self.stream(&path).await
    }

    /// Streams the output of a job's tasks.
    pub async fn job_logs(
        &self,
        job: &str,
        query: &JobLogQuery,
    ) -> Result<Streamed<TaskLog>, ClientError> {
        self.stream(&query.path(job, LogOptions::default())).await
    }

    /// Like [`Self::job_logs`], with times or for the previous attempt.
    pub async fn job_logs_with(
        &self,
        job: &str,
        query: &JobLogQuery,
        options: LogOptions,
    ) -> Result<Streamed<LogEntry>, ClientError> {
        self.stream(&query.path(job, options)).await
    }

    /// Lists the workload classes and their estimates.
    pub async fn classes(&self) -> Result<Answer<ClassView>, ClientError> {
        self.get("/v1/classes").await
    }

    /// Discards the measurements of a class on all nodes.
    pub async fn forget_class(&self, class: &str) -> Result<ForgetClass, ClientError> {
        let class = class.to_owned();
        self.post("/v1/classes/forget", Some(&ForgetClass { class }))
            .await
    }

    /// Lists the named volumes and their homes.
    pub async fn volumes(&self) -> Result<Answer<VolumeView>, ClientError> {
        self.get("/v1/volumes").await
    }

    /// Returns the details of a named volume.
    pub async fn volume(&self, volume: &str) -> Result<VolumeDetail, ClientError> {
        self.get(&format!("/v1/volumes/{}/inspect", escape(volume)))
            .await
    }

    /// Copies a volume to another node and streams the progress. Dropping the stream cancels the copy.
    pub async fn copy_volume(
        &self,
        volume: &str,
        request: &CopyVolume,
    ) -> Result<Streamed<VolumeProgress>, ClientError> {
        let path = format!("/v1/volumes/{}/copy", escape(volume));
        let body = self.encoded(request)?;
        self.stream_of(Method::POST, &path, body).await
    }

    /// Deletes a volume that no task uses, with its data.
    pub async fn remove_volume(&self, volume: &str) -> Result<RemovedVolume, ClientError> {
        let path = format!("/v1/volumes/{}/remove", escape(volume));
        self.post(&path, None::<&()>).await
    }

    /// Lists the services that are reachable by name.
    pub async fn services(&self) -> Result<Answer<ServiceView>, ClientError> {
        self.get("/v1/services").await
    }

    /// Returns the ingress routes as a Traefik dynamic configuration.
    pub async fn traefik(&self) -> Result<TraefikView, ClientError> {
        self.get("/v1/traefik").await
    }

    /// Abandons the data of a volume whose home is permanently lost.
    pub async fn forget_volume(&self, volume: &str) -> Result<ForgetVolume, ClientError> {
        let volume = volume.to_owned();
        self.post("/v1/volumes/forget", Some(&ForgetVolume { volume }))
            .await
    }

    /// Lists the estimated slowdown for each pair of classes.
    pub async fn interference(&self) -> Result<Answer<InterferenceView>, ClientError> {
        self.get("/v1/interference").await
    }

    /// Lists network partitions and what each side did, newest first.
    pub async fn partitions(&self) -> Result<Answer<PartitionView>, ClientError> {
        self.get("/v1/partitions").await
    }

    /// Lists the cluster's nodes.
    pub async fn nodes(&self) -> Result<Answer<NodeView>, ClientError> {
        self.get("/v1/nodes").await
    }

    /// Lists the daemon's links to other nodes, and the nodes that it has failed to dial.
    pub async fn links(&self) -> Result<Answer<LinkView>, ClientError> {
        self.get("/v1/links").await
    }

    /// Lists the tasks on each node with their measured usage.
    pub async fn residents(&self) -> Result<Answer<ResidentsView>, ClientError> {
        self.get("/v1/residents").await
    }

    /// Stops placing new tasks on a node, given by name or ID prefix. Existing tasks keep running; those that remain
    /// after `deadline` are evicted and rescheduled.
    pub async fn drain(
        &self,
        node: &str,
        deadline: Option<Duration>,
    ) -> Result<Drain, ClientError> {
        let deadline =
            deadline.map_or_else(String::new, |d| format!("?deadline_ms={}", d.as_millis()));
        let path = format!("/v1/nodes/{}/drain{deadline}", escape(node));
        self.post(&path, None::<&()>).await
    }

    /// Lets a drained node accept tasks again.
    pub async fn undrain(&self, node: &str) -> Result<Drain, ClientError> {
        let path = format!("/v1/nodes/{}/undrain", escape(node));
        self.post(&path, None::<&()>).await
    }

    /// Removes a node from the cluster and stops its daemon. Its tasks are rescheduled.
    pub async fn leave(&self, node: &str) -> Result<NodeRef, ClientError> {
        let path = format!("/v1/nodes/{}/leave", escape(node));
        self.post(&path, None::<&()>).await
    }

    /// Injects faults on nodes that allow them: either all of the faults or none.
    pub async fn make_faults(&self, faults: Vec<FaultRequest>) -> Result<FaultsView, ClientError> {
        self.post("/v1/faults", Some(&FaultsRequest { faults }))
            .await
    }

    /// Lists pending and active faults.
    pub async fn faults(&self) -> Result<Answer<FaultView>, ClientError> {
        self.get("/v1/faults").await
    }

    /// Ends all faults on all nodes and returns them.
    pub async fn end_faults(&self) -> Result<Answer<FaultView>, ClientError> {
        self.call(Method::DELETE, "/v1/faults", Bytes::new()).await
    }

    /// Streams cluster events.
    pub async fn events(&self, query: &EventQuery) -> Result<Streamed<Event>, ClientError> {
        self.events_since(query, 0).await
    }

    /// Like [`Self::events`], but with the history since `since_ms` (milliseconds since 1970), including events stored
    /// on disk.
    pub async fn events_since(
        &self,
        query: &EventQuery,
        since_ms: u64,
    ) -> Result<Streamed<Event>, ClientError> {
        let mut path = format!(
            "/v1/events?follow={}&new_only={}",
            query.follow, query.new_only
        );
        if let Some(job) = &query.job {
            path.push_str(&format!("&job={}", escape(job)));
        }
        if !query.kinds.is_empty() {
            let kinds: Vec<_> = query.kinds.iter().map(|kind| kind.name()).collect();
            path.push_str(&format!("&kinds={}", kinds.join(",")));
        }
        if since_ms > 0 {
            path.push_str(&format!("&since_ms={since_ms}"));
        }
        self.stream(&path).await
    }

    /// Returns the local address and token of the web UI. Unix socket only.
    pub async fn page(&self) -> Result<PageView, ClientError> {
        self.post("/v1/page", None::<&()>).await
    }

    /// Returns the join token. Unix socket only.
    pub async fn token(&self) -> Result<TokenView, ClientError> {
        self.get("/v1/token").await
    }

    /// Joins the daemon to the cluster that issued `token`. Unix socket only. The daemon responds before it has joined,
    /// and is then briefly unavailable. If it already belongs to that cluster, it only dials the token's addresses.
    pub async fn join(&self, token: &str) -> Result<(), ClientError> {
        let token = TokenView {
            token: token.to_owned(),
        };
        self.post("/v1/join", Some(&token)).await
    }

    /// Returns the daemon's health.
    pub async fn health(&self) -> Result<Health, ClientError> {
        self.get("/healthz").await
    }

    /// Returns the daemon's metrics in the Prometheus text format.
    pub async fn metrics(&self) -> Result<String, ClientError> {
        let body = self
            .exchange_whole(Method::GET, "/metrics", Bytes::new())
            .await?;
        Ok(String::from_utf8_lossy(&body).into_owned())
    }
}

/// Percent-encodes a path segment or query value.
fn escape(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    for byte in text.bytes() {
        if byte.is_ascii_alphanumeric() || b"-._~".contains(&byte) {
            escaped.push(char::from(byte));
        } else {
            escaped.push_str(&format!("%{byte:02X}"));
        }
    }
    escaped
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn escaped_ids_stay_one_path_segment() {
        assert_eq!(escape("a.1/../ü?"), "a.1%2F..%2F%C3%BC%3F");
    }

    #[tokio::test]
    async fn a_missing_daemon_error_suggests_starling_up() {
        let directory = std::env::temp_dir().join("no-starling-here");
        let error = Client::unix(directory.join("api.sock")).health().await;
        let error = error
            .err()
            .map(|error| (error.is_no_daemon(), error.to_string()));
        let (no_daemon, text) = error.unwrap_or_default();
        assert!(no_daemon && text.contains("starling up"), "{text}");
    }
}
