//! Errors. No message contains a value.

use std::io;
use std::path::PathBuf;

use starling_api::{ApiError, codes};
use starling_local::identity::IdentityError;
use starling_peer::secrets::SecretId;

/// A failure to store, read or provide a secret on this node.
#[derive(Debug, thiserror::Error)]
pub enum SecretError {
    #[error("{}: {source}", path.display())]
    Io { path: PathBuf, source: io::Error },
    #[error("{}", starling_api::text::report(.0))]
    Write(#[from] IdentityError),
    #[error("the sealed value is damaged, or was sealed to another node key")]
    Unsealable,
    #[error("it is damaged, or no admin has signed it")]
    Forged,
    #[error("it is sealed to an earlier recovery key")]
    OtherRecoveryKey,
    #[error("{0} did not take all restored secrets")]
    Handover(String),
    #[error("the node does not store version {} of the secret {}", .0.version, .0)]
    Missing(SecretId),
    #[error("version {} of the secret {} was removed; store a value and submit the job again", .0.version, .0)]
    Removed(SecretId),
    #[error("the node stores too many versions of secrets; remove some with `starling secret rm`")]
    Full,
    #[error(
        "no tmpfs for secrets; set the daemon's STARLING_SECRETS_DIR to a directory in one (tried {0})"
    )]
    NoTmpfs(String),
    #[error(
        "the secret {0} cannot be a variable, because it is not text or is longer than 64 KiB; use it as a file"
    )]
    NotText(String),
    #[error(transparent)]
    User(#[from] starling_exec::UserError),
    #[error("cannot get random numbers from the operating system")]
    NoRandomness,
}

impl SecretError {
    pub(crate) fn io(path: impl Into<PathBuf>) -> impl FnOnce(io::Error) -> Self {
        let path = path.into();
        |source| Self::Io { path, source }
    }
}

impl From<SecretError> for ApiError {
    fn from(error: SecretError) -> Self {
        let code = match error {
            SecretError::Missing(_) => codes::NOT_FOUND,
            SecretError::Removed(_) => codes::GONE,
            _ => codes::STORAGE,
        };
        Self::new(code, error.to_string())
    }
}
