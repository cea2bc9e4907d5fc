//! The inputs of a pipeline step: the merged output files of earlier jobs. Each host assembles them once per job.

use std::error::Error;
use std::future::ready;

use futures::{StreamExt, stream};
use starling_api::{JobDetail, TaskResults, TaskState};
use starling_content::{Merge, Part, TreeFile, digest, read_tree};
use starling_engine::Engine;
use starling_peer::ask;
use starling_peer::call::{self, Call};
use starling_sorted::SortedMap;
use starling_trust::members::check_job_lists;
use starling_views::views;
use starling_wire::content::DEFAULT_MODE;
use starling_wire::{Digest, JobFile, JobId, JobSpec, NodeId, TaskId};

use super::{Contents, FETCHES};

/// The name and size of the merged output of jobs that have succeeded. It never changes.
pub(crate) type Merged = tokio::sync::Mutex<SortedMap<JobId, (Digest, u64)>>;
/// A message for users.
type Problem = Box<dyn Error + Send + Sync>;

impl Contents {
    /// Returns the inputs of a job as directories that are complete on this node. The error is a message for users.
    pub(crate) async fn inputs(&self, spec: &JobSpec) -> Result<Vec<JobFile>, String> {
        let mut files = Vec::new();
        for input in &spec.pipeline.inputs {
            let merged = self.merged_output(spec, &input.name).await;
            let (hash, size) =
                merged.map_err(|error| format!("input `{}`: {error}", input.name))?;
            files.push(JobFile {
                hash,
                size,
                mode: DEFAULT_MODE,
                dest: input.dest.clone(),
                step: String::new(),
            });
        }
        Ok(files)
    }

    async fn merged_output(&self, spec: &JobSpec, name: &str) -> Result<(Digest, u64), Problem> {
        let job = match spec.pipeline.jobs.get(name) {
            Some(job) => *job,
            None => self.newest_job(&spec.project, name).await?,
        };
        // Tasks that need the same input wait for the first one.
        let turn = self.turn(digest(&job.0.to_be_bytes()));
        let _mine = turn.lock().await;
        let mut merged = self.shared.merged.lock().await;
        merged.retain(|_, (content, _)| self.store().is_whole(*content));
        if let Some(known) = merged.get(&job) {
            drop(self.store().hold(known.0));
            return Ok(*known);
        }
        drop(merged);
        let detail = self.succeeded_job(job).await?;
        if detail.spec.collect.is_empty() {
            return Err("that job has no output files; set its `collect`".into());
        }
        let tasks = self.locate_results(job, &detail.tasks).await?;
        let trees = stream::iter(tasks).map(|found| self.fetch_tree(job, found));
        let (mut trees, mut merge) = (trees.buffered(FETCHES), Merge::default());
        let mut holds = Vec::new();
        while let Some(tree) = trees.next().await {
            let (index, content, files) = tree?;
            holds.push(self.store().hold(content));
            for file in &files {
                let remedy = |error| format!("{error}; give each task's files their own names");
                merge.add(file, index).map_err(remedy)?;
            }
        }
        let content = merge.keep_in(self.store())?;
        self.shared.merged.lock().await.insert(job, content);
        Ok(content)
    }

    async fn fetch_tree(
        &self,
        job: JobId,
        found: TaskResults,
    ) -> Result<(u32, Digest, Vec<TreeFile>), Problem> {
        let (index, problem) = (found.index, found.problem.as_deref().unwrap_or_default());
        let remedy = "`starling apply` runs that step again";
        let missing = || format!("no output files of its task {index}: {problem}; {remedy}");
        let name = found.hash.as_ref().ok_or_else(missing)?.parse()?;
        self.fetch_results(TaskId { job, index }, &found, name)
            .await?;
        let read = |part: Part| ready(part.read(self.store()));
        Ok((index, name, read_tree(name, read, |error| error).await?))
    }

    /// Finds a record of the job in which all tasks have succeeded. The record of some owners may lag.
    async fn succeeded_job(&self, id: JobId) -> Result<JobDetail, Problem> {
        let is_done = |job: &JobDetail| job.tasks.iter().all(|it| it.state == TaskState::Succeeded);
        let dates = self.shared.clock.dates();
        let own = move |it: &Engine| Some(views::detail(it, it.job(id)?, true, dates));
        if let Some(job) = self.shared.handle.read(own).await?.filter(is_done) {
            return Ok(job);
        }
        let request = call::Job { id, tasks: true };
        let mut answers = self.ask_others(&request).await;
        // A worker's record counts only if no admin has one.
        let (mut of_worker, mut admin_knows) = (None, false);
        while let Some((node, answer)) = answers.next().await {
            admin_knows |= answer.is_some() && self.is_admin(&node);
            match answer.filter(is_done) {
                Some(job) if self.is_admin(&node) => return Ok(job),
                found => of_worker = of_worker.or(found),
            }
        }
        let found = of_worker.filter(|_| !admin_knows);
        found.ok_or_else(|| format!("job {id} has expired or has not succeeded").into())
    }

    async fn newest_job(&self, project: &str, name: &str) -> Result<JobId, Problem> {
        let request = call::Find(name.to_owned());
        let others = self.ask_others(&request).await;
        let mut lists: Vec<_> = others.collect().await;
        let (wanted, dates) = (name.to_owned(), self.shared.clock.dates());
        let own = self.shared.handle.read(move |engine| {
            let named = engine.jobs().filter(|job| job.spec.name == wanted);
            Vec::from_iter(named.map(|job| views::summary(engine, job, dates)))
        });
        let mut jobs = own.await?;
        check_job_lists(&self.shared.handle.roster().borrow(), &jobs, &mut lists);
        jobs.extend(lists.into_iter().flat_map(|(_, jobs)| jobs));
        jobs.retain(|job| job.project == project && job.name == name && job.schedule.is_none());
        let newest = jobs.iter().max_by_key(|job| (job.submitted_at_ms, &job.id));
        Ok(newest.ok_or("no reachable node has that job")?.id.parse()?)
    }

    /// The answers of the other nodes as they arrive. A node that fails gives the default value.
    async fn ask_others<'a, T: serde::de::DeserializeOwned + Default + 'a>(
        &'a self,
        request: &'a impl Call<Reply = T>,
    ) -> stream::FuturesUnordered<impl Future<Output = (NodeId, T)> + 'a> {
        let net = &*self.shared.net;
        let answer =
            |node| async move { (node, ask(net, node, request).await.unwrap_or_default()) };
        self.holders(None).await.into_iter().map(answer).collect()
    }
}
