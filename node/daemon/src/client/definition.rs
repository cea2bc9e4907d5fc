//! The job builder.

use starling_api::{Client, ClientError, JobRequest, Quantity, RestartPolicy, Submitted};

/// A job to submit. Values are written as in a job file, and the daemon validates them.
///
/// The common keys have methods, and [`with`](Self::with) sets the others. Keys of later versions get methods here,
/// because [`JobRequest`] gains no more fields.
#[derive(Clone, Debug, PartialEq)]
#[must_use]
pub struct JobDefinition {
    request: JobRequest,
}

impl JobDefinition {
    /// A job that runs a program with its arguments, without a shell.
    pub fn process(command: impl IntoIterator<Item = impl Into<String>>) -> Self {
        JobRequest::new(command).into()
    }

    /// A job that runs a container image.
    pub fn container(image: impl Into<String>) -> Self {
        Self::process([""; 0]).with(|job| job.image = Some(image.into()))
    }

    /// Sets the name by which commands and other jobs refer to the job.
    pub fn name(mut self, name: impl Into<String>) -> Self {
        self.request.name = Some(name.into());
        self
    }

    /// Puts the job into a project.
    pub fn project(mut self, project: impl Into<String>) -> Self {
        self.request.project = Some(project.into());
        self
    }

    /// Sets the program and its arguments. A container runs its image's command by default.
    pub fn command(mut self, words: impl IntoIterator<Item = impl Into<String>>) -> Self {
        self.request.command = words.into_iter().map(Into::into).collect();
        self
    }

    /// Sets the number of tasks. The default is 1.
    pub fn count(mut self, count: u32) -> Self {
        self.request.count = count;
        self
    }

    /// Adds an environment variable.
    pub fn env(mut self, name: impl Into<String>, value: impl Into<String>) -> Self {
        self.request.env.insert(name.into(), value.into());
        self
    }

    /// Reserves and limits the CPU of each task, for example `"0.5"` cores.
    pub fn cpu(mut self, cpu: impl Into<Quantity>) -> Self {
        self.request.cpu = Some(cpu.into());
        self
    }

    /// Reserves and limits the memory of each task, for example `"256MiB"`.
    pub fn memory(mut self, memory: impl Into<Quantity>) -> Self {
        self.request.memory = Some(memory.into());
        self
    }

    /// Adds a condition on the labels of a node, for example `"name!=nas"`.
    pub fn constraint(mut self, constraint: impl Into<String>) -> Self {
        self.request.add_constraints([constraint.into()]);
        self
    }

    /// Sets when a task runs again. [`RestartPolicy::Always`] makes the job a service.
    pub fn restart(mut self, policy: RestartPolicy) -> Self {
        self.request.restart = Some(policy);
        self
    }

    /// Limits the run time of each task, for example to `"10m"`.
    pub fn timeout(mut self, timeout: impl Into<Quantity>) -> Self {
        self.request.timeout = Some(timeout.into());
        self
    }

    /// Adds a volume: `"data:/var/lib/db"` for a container, or `"data"` for a process.
    pub fn volume(mut self, volume: impl Into<String>) -> Self {
        self.request.volumes.push(volume.into());
        self
    }

    /// Adds an entry to the job key `secrets`.
    pub fn secret(mut self, secret: impl Into<String>) -> Self {
        self.request.secrets.push(secret.into());
        self
    }

    /// Adds an entry to the job key `publish`, which serves the job through the ingress.
    pub fn publish(mut self, host: impl Into<String>) -> Self {
        self.request.publish.push(host.into());
        self
    }

    /// Adds a floating address, which a node with a ready task holds.
    pub fn address(mut self, address: std::net::IpAddr) -> Self {
        self.request.add_address(&address.to_string());
        self
    }

    /// Sets any keys of a [`JobRequest`].
    pub fn with(mut self, change: impl FnOnce(&mut JobRequest)) -> Self {
        change(&mut self.request);
        self
    }

    /// Submits the job. Returns when its owners have stored it.
    pub async fn submit(&self, client: &Client) -> Result<Submitted, ClientError> {
        client.submit(&self.request).await
    }
}

impl From<JobRequest> for JobDefinition {
    fn from(request: JobRequest) -> Self {
        Self { request }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_method_sets_its_job_key() {
        let built = JobDefinition::container("nginx")
            .name("web")
            .project("shop")
            .command(["nginx", "-q"])
            .count(2)
            .env("A", "b")
            .cpu("0.5")
            .memory("1GiB")
            .constraint("name!=nas")
            .restart(RestartPolicy::Always)
            .timeout("1h")
            .volume("data:/data")
            .secret("key")
            .address([10, 0, 0, 9].into())
            .publish("shop.example.org");
        let keys = serde_json::json!({
            "image": "nginx", "name": "web", "project": "shop", "command": ["nginx", "-q"], "count": 2,
            "env": {"A": "b"}, "cpu": "0.5", "memory": "1GiB", "constraints": ["name!=nas"], "restart": "always",
            "timeout": "1h", "volumes": ["data:/data"], "secrets": ["key"], "publish": "shop.example.org",
            "address": "10.0.0.9",
        });
        assert_eq!(built.request, serde_json::from_value(keys).unwrap());
    }
}
