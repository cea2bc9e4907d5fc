//! Plans, deployments and job files.

use hyper::Method;
use hyper::body::Bytes;

use super::escape;
use crate::{
    Answer, CheckRequest, Checked, Client, ClientError, Declaration, DeclaredProject, DeployEvent,
    DeployRequest, JobFileView, PlanView, RevisionRef, RevisionView, SourceFile, Streamed,
    TakeOver, TakenOver,
};

impl Client {
    /// Returns the changes that applying a file would make.
    pub async fn plan(&self, request: &DeployRequest) -> Result<PlanView, ClientError> {
        self.post("/v1/plan", Some(request)).await
    }

    /// Checks that the caller may submit these jobs, without changing anything.
    pub async fn check(&self, request: &CheckRequest) -> Result<Checked, ClientError> {
        self.post("/v1/check", Some(request)).await
    }

    /// Stops the Compose projects that these jobs succeed, and makes their data that of the jobs. The one item of the
    /// stream follows when they have stopped.
    pub async fn take_over(&self, request: &TakeOver) -> Result<Streamed<TakenOver>, ClientError> {
        let body = self.encoded(request)?;
        self.stream_of(Method::POST, "/v1/take-over", body).await
    }

    /// Has the daemon apply a file, and streams the progress. Dropping the stream does not cancel the operation.
    pub async fn apply(
        &self,
        request: &DeployRequest,
    ) -> Result<Streamed<DeployEvent>, ClientError> {
        let body = self.encoded(request)?;
        self.stream_of(Method::POST, "/v1/apply", body).await
    }

    /// Has the daemon stop all jobs of a project, and streams the progress.
    pub async fn down(&self, project: &str) -> Result<Streamed<DeployEvent>, ClientError> {
        let path = format!("/v1/projects/{}/down", escape(project));
        self.stream_of(Method::POST, &path, Bytes::new()).await
    }

    /// Returns the declared services and schedules of a project.
    pub async fn declared(&self, project: &str) -> Result<DeclaredProject, ClientError> {
        self.get(&format!("/v1/projects/{}/declared", escape(project)))
            .await
    }

    /// Declares services and schedules. Returns when that is stored, and the cluster continues by itself.
    pub async fn declare(
        &self,
        project: &str,
        declaration: &Declaration,
    ) -> Result<DeclaredProject, ClientError> {
        self.post(
            &format!("/v1/projects/{}/declared", escape(project)),
            Some(declaration),
        )
        .await
    }

    /// Declares that no service or schedule of a project should run, without waiting for their tasks.
    pub async fn stop_project(&self, project: &str) -> Result<DeclaredProject, ClientError> {
        self.post(
            &format!("/v1/projects/{}/stop", escape(project)),
            None::<&()>,
        )
        .await
    }

    /// Returns the last revisions of a project, oldest first.
    pub async fn history(&self, project: &str) -> Result<Answer<RevisionView>, ClientError> {
        self.get(&format!("/v1/projects/{}/history", escape(project)))
            .await
    }

    /// Returns the files of a revision, by default of the latest one.
    pub async fn source(
        &self,
        project: &str,
        revision: Option<u32>,
    ) -> Result<Answer<SourceFile>, ClientError> {
        let query = revision
            .map(|it| format!("?revision={it}"))
            .unwrap_or_default();
        self.get(&format!("/v1/projects/{}/source{query}", escape(project)))
            .await
    }

    /// Declares the services and schedules of a revision again, and stops the project's other ones.
    pub async fn roll_back_project(
        &self,
        project: &str,
        revision: u32,
    ) -> Result<DeclaredProject, ClientError> {
        self.post(
            &format!("/v1/projects/{}/rollback", escape(project)),
            Some(&RevisionRef {
                revision: Some(revision),
            }),
        )
        .await
    }

    /// Returns a job as a TOML job file.
    pub async fn job_file(&self, id: &str) -> Result<JobFileView, ClientError> {
        self.get(&format!("/v1/jobs/{}/file", escape(id))).await
    }
}
