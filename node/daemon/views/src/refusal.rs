//! Converts the engine's command errors to API errors.

use starling_api::{ApiError, NodeRef, codes};
use starling_engine::CommandError;

/// The API error for a refused command.
pub fn refused(error: CommandError) -> ApiError {
    let message = error.to_string();
    match error {
        CommandError::Spec(error) => {
            ApiError::invalid(&error.field, error.problem.clone(), error.remedy)
        }
        CommandError::Impossible(misses) => {
            let error = ApiError::new(codes::IMPOSSIBLE, message)
                .with_remedy("request fewer resources, or add a node that can run the job");
            misses.into_iter().fold(error, |error, miss| {
                let node = NodeRef {
                    id: miss.node.to_string(),
                    name: miss.name,
                };
                error.with_detail(Some(node), miss.miss.to_string())
            })
        }
        CommandError::Full { .. } => ApiError::new(codes::BUSY, message),
        CommandError::UnknownJob(_) | CommandError::UnknownTask(_) => {
            ApiError::new(codes::NOT_FOUND, message)
        }
        CommandError::Over { .. } => ApiError::new(codes::ALREADY_FINISHED, message),
        CommandError::NotCopied { .. } | CommandError::Volume { .. } => {
            ApiError::new(codes::IMPOSSIBLE, message)
        }
        CommandError::VolumeUsed { task, .. } => ApiError::new(codes::BUSY, message)
            .with_remedy(format!("stop its job first: `starling stop {}`", task.job)),
        CommandError::Storage(_) => ApiError::new(codes::STORAGE, message)
            .with_remedy("free disk space on the file system of the data directory"),
        CommandError::Apart(_) => ApiError::new(codes::UNAVAILABLE, message).with_remedy(
            "retry when the nodes are reachable; `starling inspect JOB` lists the job's owners",
        ),
        CommandError::Trust(_) => ApiError::new(codes::IMPOSSIBLE, message),
        CommandError::Leaving => ApiError::new(codes::UNAVAILABLE, message),
    }
}
