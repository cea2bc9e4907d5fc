//! A thin client: one method per endpoint.

mod transport;
mod volume_archives;
mod volumes;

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
    JobSummary, LogChunk, NodeRef, NodeView, PageView, PartitionView, RemovedVolume, ResidentsView,
    ResultsView, ScaleRequest, ServiceView, Stopped, Streamed, Submitted, Target, TaskLog,
    TaskRead, TokenView, TraefikView, Triggered, VolumeDetail, VolumeProgress, VolumeView, WhyView,
};
use transport::Link;

/// A client of one daemon. It keeps one connection open between calls; calls that overlap open
/// more. Clones share it.
#[derive(Clone, Debug)]
pub struct Client {
    target: Arc<Target>,
    idle: Arc<Mutex<Option<Link>>>,
}

/// Which events to stream.
#[derive(Clone, Debug, Default)]
pub struct EventQuery {
    /// Whether to go on with what comes; otherwise the stream ends after what is remembered.
    pub follow: bool,
    /// Only this job's, by its whole id.
    pub job: Option<String>,
    /// Only of these kinds; empty is all.
    pub kinds: Vec<EventKind>,
    /// Without what is remembered, only what comes.
    pub new_only: bool,
}

/// Which output to stream.
#[derive(Clone, Copy, Debug, Default)]
pub struct LogQuery {
    /// Whether to go on until the task is over.
    pub follow: bool,
    /// Only the last so many lines.
    pub tail: Option<u64>,
}

/// Which output of a job's tasks to stream.
#[derive(Clone, Debug, Default)]
pub struct JobLogQuery {
    /// Whether to go on until the tasks are over, wherever they run.
    pub follow: bool,
    /// Only the last so many lines of each.
    pub tail: Option<u64>,
    /// Which tasks, and what of their output is known; none is all of them.
    pub tasks: Vec<TaskRead>,
}

impl Client {
    /// A client of the daemon that listens at the Unix socket `path`.
    pub fn unix(path: impl Into<PathBuf>) -> Self {
        Self::new(Target::Unix(path.into()))
    }

    /// A client of the daemon that listens at `addr` (`HOST:PORT`).
    pub fn tcp(addr: impl Into<String>, token: Option<String>) -> Self {
        Self::new(Target::Tcp {
            addr: addr.into(),
            token,
        })
    }

    /// A client of the daemon at `target`.
    pub fn new(target: Target) -> Self {
        Self {
            target: Arc::new(target),
            idle: Arc::default(),
        }
    }

    /// Where the daemon is.
    pub fn target(&self) -> &Target {
        &self.target
    }

    /// Submits a job.
    pub async fn submit(&self, job: &JobRequest) -> Result<Submitted, ClientError> {
        self.post("/v1/jobs", Some(job)).await
    }

    /// Submits a job whose output is read from its beginning on: none of it is dropped before.
    pub async fn submit_attached(&self, job: &JobRequest) -> Result<Submitted, ClientError> {
        self.post("/v1/jobs?attached=true", Some(job)).await
    }

    /// Submits a job that takes the place of another, task by task.
    pub async fn submit_in_place_of(
        &self,
        before: &str,
        job: &JobRequest,
    ) -> Result<Submitted, ClientError> {
        let path = format!("/v1/jobs?replaces={}", escape(before));
        self.post(&path, Some(job)).await
    }

    /// Has all tasks of a job started anew, one after the other.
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

    /// Has a job go on as it was before its last update, which is taken back if it is under way.
    pub async fn roll_back_job(&self, id: &str) -> Result<Changed, ClientError> {
        let path = format!("/v1/jobs/{}/rollback", escape(id));
        self.post(&path, None::<&()>).await
    }

    /// Gives a service another number of tasks.
    pub async fn scale_job(&self, id: &str, count: u32) -> Result<Changed, ClientError> {
        let path = format!("/v1/jobs/{}/scale", escape(id));
        self.post(&path, Some(&ScaleRequest { count })).await
    }

    /// Tells the daemon of a content, by its list; the answer says what of it the daemon lacks.
    pub async fn offer_content(
        &self,
        name: &str,
        list: Vec<u8>,
    ) -> Result<ContentState, ClientError> {
        let path = format!("/v1/content/{}", escape(name));
        self.call(Method::PUT, &path, list.into()).await
    }

    /// Sends a chunk of a content that the daemon was told of.
    pub async fn send_chunk(&self, hash: &str, bytes: Vec<u8>) -> Result<(), ClientError> {
        let path = format!("/v1/chunks/{}", escape(hash));
        let sent = self.exchange_whole(Method::PUT, &path, bytes.into());
        sent.await.map(drop)
    }

    /// What a task left behind; asks for it to be brought to the daemon.
    pub async fn results(&self, task: &str) -> Result<ResultsView, ClientError> {
        self.get(&format!("/v1/tasks/{}/results", escape(task)))
            .await
    }

    /// The list of a content that the daemon has.
    pub async fn content(&self, name: &str) -> Result<Vec<u8>, ClientError> {
        let path = format!("/v1/content/{}", escape(name));
        let got = self.exchange_whole(Method::GET, &path, Bytes::new());
        Ok(got.await?.into())
    }

    /// The bytes of a chunk that the daemon has.
    pub async fn chunk(&self, hash: &str) -> Result<Vec<u8>, ClientError> {
        let path = format!("/v1/chunks/{}", escape(hash));
        let got = self.exchange_whole(Method::GET, &path, Bytes::new());
        Ok(got.await?.into())
    }

    /// All jobs of the cluster.
    pub async fn jobs(&self) -> Result<Answer<JobSummary>, ClientError> {
        self.get("/v1/jobs").await
    }

    /// One job, by its id or a unique beginning of it, with its tasks.
    pub async fn job(&self, id: &str) -> Result<JobDetail, ClientError> {
        self.get(&format!("/v1/jobs/{}", escape(id))).await
    }

    /// One job in numbers: as [`Self::job`], without the tasks.
    pub async fn job_summary(&self, id: &str) -> Result<JobSummary, ClientError> {
        Ok(self.job_without_tasks(id).await?.summary)
    }

    /// One job as [`Self::job`], without the tasks.
    pub async fn job_without_tasks(&self, id: &str) -> Result<JobDetail, ClientError> {
        self.get(&format!("/v1/jobs/{}?tasks=false", escape(id)))
            .await
    }

    /// One job as [`Self::job`], with one of its tasks, if it has that one.
    pub async fn job_with_task(&self, id: &str, index: u32) -> Result<JobDetail, ClientError> {
        self.get(&format!("/v1/jobs/{}?task={index}", escape(id)))
            .await
    }

    /// Stops a job's tasks; those that wait never start.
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

    /// Tells a command inside a task more.
    pub async fn exec_input(&self, session: &str, input: &ExecInput) -> Result<(), ClientError> {
        self.post(&format!("/v1/exec/{}", escape(session)), Some(input))
            .await
    }

    /// Why a task is where it is.
    pub async fn why(&self, task: &str) -> Result<WhyView, ClientError> {
        self.get(&format!("/v1/tasks/{}/why", escape(task))).await
    }

    /// Why a task was where it was at a time, in milliseconds since 1970.
    pub async fn why_at(&self, task: &str, at_ms: u64) -> Result<WhyView, ClientError> {
        self.get(&format!("/v1/tasks/{}/why?at_ms={at_ms}", escape(task)))
            .await
    }

    /// A task's output.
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

    /// The output of a job's tasks.
    pub async fn job_logs(
        &self,
        job: &str,
        query: &JobLogQuery,
    ) -> Result<Streamed<TaskLog>, ClientError> {
        let mut path = format!("/v1/jobs/{}/logs?follow={}", escape(job), query.follow);
        if let Some(lines) = query.tail {
            path.push_str(&format!("&tail={lines}"));
        }
        if !query.tasks.is_empty() {
            let tasks: Vec<_> = query.tasks.iter().map(ToString::to_string).collect();
            path.push_str(&format!("&tasks={}", tasks.join(",")));
        }
        self.stream(&path).await
    }

    /// What the cluster has learned of each class of workloads.
    pub async fn classes(&self) -> Result<Answer<ClassView>, ClientError> {
        self.get("/v1/classes").await
    }

    /// Has the whole cluster forget what it has learned of a class.
    pub async fn forget_class(&self, class: &str) -> Result<ForgetClass, ClientError> {
        let class = class.to_owned();
        self.post("/v1/classes/forget", Some(&ForgetClass { class }))
            .await
    }

    /// Which node has the data of which named volume.
    pub async fn volumes(&self) -> Result<Answer<VolumeView>, ClientError> {
        self.get("/v1/volumes").await
    }

    /// All that is known of a named volume.
    pub async fn volume(&self, volume: &str) -> Result<VolumeDetail, ClientError> {
        self.get(&format!("/v1/volumes/{}/inspect", escape(volume)))
            .await
    }

    /// Copies a volume to another node, and says how far that is until it is done; it ends with whoever listens.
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

    /// The services that can be reached by name.
    pub async fn services(&self) -> Result<Answer<ServiceView>, ClientError> {
        self.get("/v1/services").await
    }

    /// The published names, as Traefik reads them.
    pub async fn traefik(&self) -> Result<TraefikView, ClientError> {
        self.get("/v1/traefik").await
    }

    /// Gives up the data of a volume whose node is gone for good.
    pub async fn forget_volume(&self, volume: &str) -> Result<ForgetVolume, ClientError> {
        let volume = volume.to_owned();
        self.post("/v1/volumes/forget", Some(&ForgetVolume { volume }))
            .await
    }

    /// Who hurts whom, as far as the cluster has learned it: by class and the class beside it.
    pub async fn interference(&self) -> Result<Answer<InterferenceView>, ClientError> {
        self.get("/v1/interference").await
    }

    /// When members were out of one another's sight and what each side did, the latest first.
    pub async fn partitions(&self) -> Result<Answer<PartitionView>, ClientError> {
        self.get("/v1/partitions").await
    }

    /// The cluster's members.
    pub async fn nodes(&self) -> Result<Answer<NodeView>, ClientError> {
        self.get("/v1/nodes").await
    }

    /// What runs on each node, as it measures it.
    pub async fn residents(&self) -> Result<Answer<ResidentsView>, ClientError> {
        self.get("/v1/residents").await
    }

    /// Makes a node take no new tasks. Those it has end by themselves; those that still run when
    /// `deadline` has passed are given up and run elsewhere. The node is named by its name or the
    /// beginning of its id.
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

    /// Makes a node take tasks again.
    pub async fn undrain(&self, node: &str) -> Result<Drain, ClientError> {
        let path = format!("/v1/nodes/{}/undrain", escape(node));
        self.post(&path, None::<&()>).await
    }

    /// Has a node leave the cluster and end: its tasks run elsewhere.
    pub async fn leave(&self, node: &str) -> Result<NodeRef, ClientError> {
        let path = format!("/v1/nodes/{}/leave", escape(node));
        self.post(&path, None::<&()>).await
    }

    /// Makes faults at nodes that allow them, all or none.
    pub async fn make_faults(&self, faults: Vec<FaultRequest>) -> Result<FaultsView, ClientError> {
        self.post("/v1/faults", Some(&FaultsRequest { faults }))
            .await
    }

    /// The faults that were asked for and are not over.
    pub async fn faults(&self) -> Result<Answer<FaultView>, ClientError> {
        self.get("/v1/faults").await
    }

    /// Ends all of them, on all nodes; the answer lists what was ended.
    pub async fn end_faults(&self) -> Result<Answer<FaultView>, ClientError> {
        self.call(Method::DELETE, "/v1/faults", Bytes::new()).await
    }

    /// What changes in the cluster.
    pub async fn events(&self, query: &EventQuery) -> Result<Streamed<Event>, ClientError> {
        self.events_since(query, 0).await
    }

    /// The same, of what is kept only what happened since a time in milliseconds since 1970. Then it is read from the
    /// nodes' disks too.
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

    /// Where a browser on the daemon's machine finds its page; only over the Unix socket.
    pub async fn page(&self) -> Result<PageView, ClientError> {
        self.post("/v1/page", None::<&()>).await
    }

    /// The line that admits another machine; only over the Unix socket.
    pub async fn token(&self) -> Result<TokenView, ClientError> {
        self.get("/v1/token").await
    }

    /// Makes the daemon's machine a member of the cluster that a token is from; only over the Unix socket. It answers
    /// before that is done, and is away for a moment.
    pub async fn join(&self, token: &str) -> Result<(), ClientError> {
        let token = TokenView {
            token: token.to_owned(),
        };
        self.post("/v1/join", Some(&token)).await
    }

    /// Whether the daemon is well.
    pub async fn health(&self) -> Result<Health, ClientError> {
        self.get("/healthz").await
    }

    /// What the daemon has done so far, in numbers, in Prometheus' text format.
    pub async fn metrics(&self) -> Result<String, ClientError> {
        let body = self
            .exchange_whole(Method::GET, "/metrics", Bytes::new())
            .await?;
        Ok(String::from_utf8_lossy(&body).into_owned())
    }
}

/// Percent-encodes what may not stand in a path or query.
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
    fn ids_with_odd_letters_stay_one_path_segment() {
        assert_eq!(escape("a.1/../ü?"), "a.1%2F..%2F%C3%BC%3F");
    }

    #[tokio::test]
    async fn a_missing_daemon_is_a_clear_word() {
        let folder = std::env::temp_dir().join("no-starling-here");
        let error = Client::unix(folder.join("api.sock")).health().await;
        let error = error
            .err()
            .map(|error| (error.is_no_daemon(), error.to_string()));
        let (no_daemon, text) = error.unwrap_or_default();
        assert!(no_daemon && text.contains("starling up"), "{text}");
    }
}
