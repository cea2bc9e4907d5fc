//! Names of jobs and tasks in messages.

pub use starling_api::text::qualified;
use starling_engine::Engine;
use starling_wire::{JobId, JobSpec, TaskId};

/// A job's qualified name, or its ID if it has no name.
pub fn of_spec(id: JobId, spec: &JobSpec) -> String {
    qualified(&spec.project, &spec.name).unwrap_or_else(|| id.to_string())
}

/// A job's qualified name, or its ID if it has no name or this node neither owns nor hosts it.
pub fn job(engine: &Engine, id: JobId) -> String {
    let owned = engine.job(id).map(|job| &*job.spec);
    let spec = owned.or_else(|| engine.hosted().find(|hosted| hosted.job == id)?.spec);
    spec.map_or_else(|| id.to_string(), |spec| of_spec(id, spec))
}

/// A task's name, such as `home/web.1`. Falls back to the job's ID as [`job`] does.
pub fn task(engine: &Engine, id: TaskId) -> String {
    format!("{}.{}", job(engine, id.job), id.index)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_job_is_named_by_project_and_name_or_else_by_id() {
        let id = JobId(7);
        let name = |project: &str, name: &str| {
            let spec = JobSpec {
                project: project.to_owned(),
                name: name.to_owned(),
                ..JobSpec::default()
            };
            of_spec(id, &spec)
        };
        assert_eq!(name("home", "web"), "home/web");
        assert_eq!(name("", "web"), "web");
        assert_eq!(name("home", ""), id.to_string());
    }
}
