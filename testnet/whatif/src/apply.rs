//! Applies a job file to a simulated cluster, with the commands that `starling apply` causes.

use std::sync::Arc;
use std::time::Duration;

use starling_api::whatif::FileChanges;
use starling_engine::{Command, CommandError, Reply, Target};
use starling_wire::{JobId, JobSpec, NodeId, Restart};

use crate::Invalid;
use crate::cluster::Job;
use crate::trial::Trial;

const POLL_INTERVAL: Duration = Duration::from_millis(5);
const REPLY_TIMEOUT: Duration = Duration::from_secs(10);

impl Trial<'_> {
    pub(crate) fn apply(&mut self, file: &FileChanges) -> Result<(), Invalid> {
        let refused = |job: &str, reason| Invalid::Refused {
            job: job.to_owned(),
            reason,
        };
        for (project, quota) in &file.quotas {
            let known = self.cluster.projects.iter().find(|it| it.name == *project);
            let command = Command::SetProject {
                name: project.clone(),
                weight: known.and_then(|it| it.weight),
                quota: quota.clone().into_iter().collect(),
            };
            let set = self.command(None, command);
            set.map_err(|reason| refused(project, reason))?;
        }
        for at in 0..self.jobs.len() {
            if file.stopped.contains(&self.jobs[at].label) {
                self.stop(self.jobs[at].id);
                self.stopped.insert(at);
            }
        }
        for (position, wanted) in (0..).zip(&file.jobs) {
            // The job gets its real ID when it is submitted.
            let job = Job::unplaced(wanted, JobId(position));
            let mut job = job.map_err(|(label, reason)| refused(&label, reason))?;
            job.shorten_waits();
            let label = job.label.clone();
            let applied = self.apply_job(job, file.replaced.contains(&label));
            applied.map_err(|reason| refused(&label, reason))?;
        }
        Ok(())
    }

    fn apply_job(&mut self, mut job: Job, is_replaced: bool) -> Result<(), String> {
        let Some(at) = self.jobs.iter().rposition(|it| it.label == job.label) else {
            return self.submit(self.jobs.len(), job);
        };
        let old = self.jobs[at].clone();
        job.startup = old.startup;
        let spec = Arc::make_mut(&mut job.spec);
        (spec.ready, spec.class) = (old.spec.ready.clone(), old.spec.class.clone());
        let settings = |spec: &JobSpec| JobSpec {
            count: 0,
            after: Vec::new(),
            constraints: Vec::new(),
            ..spec.clone()
        };
        // The order of implied constraints varies.
        let implies =
            |a: &JobSpec, b: &JobSpec| b.constraints.iter().all(|it| a.constraints.contains(it));
        let is_same = !is_replaced
            && settings(&old.spec) == settings(&job.spec)
            && implies(&old.spec, &job.spec)
            && implies(&job.spec, &old.spec);
        let is_service = |job: &Job| job.spec.restart == Restart::Always && job.is_simulated();
        let is_update = is_service(&old) && is_service(&job);
        if is_same && (!is_update || job.spec.sharing.each_node || job.spec.count == old.spec.count)
        {
            self.jobs[at].is_published = job.is_published;
            return Ok(());
        }
        if is_same {
            let count = job.spec.count;
            self.command(Some(old.id), Command::Scale { job: old.id, count })?;
            self.changed.insert(at);
            self.jobs[at] = Job {
                spec: job.spec,
                ..old
            };
            return Ok(());
        }
        if is_update {
            let spec = Arc::make_mut(&mut job.spec);
            (spec.replaces, spec.after) = (Some(old.id), Vec::new());
        } else {
            self.stop(old.id);
        }
        self.submit(at, job)
    }

    /// Submits a job, which becomes the latest version at a position.
    fn submit(&mut self, at: usize, mut job: Job) -> Result<(), String> {
        if job.is_simulated() {
            let command = Command::Submit(Box::new((*job.spec).clone()));
            if let Reply::Submitted { job: id, .. } = self.command(job.spec.replaces, command)? {
                job.id = id;
                self.positions.insert(id, at);
            }
        }
        self.changed.insert(at);
        match self.jobs.get_mut(at) {
            Some(old) => *old = job,
            None => self.jobs.push(job),
        }
        Ok(())
    }

    fn stop(&mut self, job: JobId) {
        // A job without tasks is not in the simulation.
        let _ = self.command(Some(job), Command::Stop(Target::Job(job)));
    }

    /// Sends a command to the acting owner of a job, or else to any node, and waits for the reply.
    fn command(&mut self, job: Option<JobId>, command: Command) -> Result<Reply, String> {
        let owner = job
            .and_then(|job| self.acting(job))
            .map(|(engine, _)| engine);
        let engine = owner.or_else(|| self.engines().next());
        let node: NodeId = engine.ok_or("no node is up")?.gossip().me();
        let (request, sent) = (self.world.command(node, command), self.world.now());
        while self.world.now().since(sent) < REPLY_TIMEOUT {
            self.world.run_unchecked(POLL_INTERVAL);
            if let Some(reply) = self.world.replies.remove(&request) {
                return reply.map_err(|error| describe(&error));
            }
        }
        Err("its owners do not respond".to_owned())
    }
}

fn describe(error: &CommandError) -> String {
    match error {
        CommandError::Impossible(misses) if !misses.is_empty() => {
            format!("{error} ({}: {})", misses[0].name, misses[0].miss)
        }
        other => other.to_string(),
    }
}
