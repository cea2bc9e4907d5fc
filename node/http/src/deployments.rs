//! Limits the plans, applies and downs that the daemon runs for its clients.

use std::collections::BTreeSet;
use std::sync::Arc;

use parking_lot::Mutex;
use starling_api::{ApiError, Client, CredentialKind, UserRole, UserView, codes};
use starling_sorted::SortedMap;
use tokio_util::sync::CancellationToken;

use crate::access::{Caller, Identity};
use crate::backend::fleet::{Delegate, Ticket};
use crate::memory::Reservation;

/// Maximum number of concurrent operations.
const MAX_OPERATIONS: usize = 16;
/// Maximum number of those of one deployer.
const MAX_PER_DEPLOYER: usize = 8;

pub(crate) struct Deployments {
    /// A client of the daemon's own socket, so that these operations take the same path as the command line's.
    client: Client,
    /// The users of the running operations, by ticket.
    running: Mutex<SortedMap<Vec<u8>, Identity>>,
    /// The projects that an operation is changing, each with the token that cancels it.
    changing: Mutex<SortedMap<String, Arc<CancellationToken>>>,
}

/// A running operation.
pub(crate) struct Operation {
    /// Its requests have the role of the operation's user, and are audited under that name.
    pub(crate) client: Client,
    /// The memory of its file.
    pub(crate) memory: Option<Reservation>,
    deployments: Arc<Deployments>,
    ticket: Vec<u8>,
}

impl Drop for Operation {
    fn drop(&mut self) {
        self.deployments.running.lock().remove(&self.ticket);
    }
}

/// The exclusive right to change projects. Concurrent applies would each submit the missing jobs.
pub(crate) struct ProjectLock {
    deployments: Arc<Deployments>,
    token: Arc<CancellationToken>,
}

impl Deployments {
    pub(crate) fn new(client: Client) -> Self {
        Self {
            client,
            running: Mutex::default(),
            changing: Mutex::default(),
        }
    }

    pub(crate) fn admit(self: &Arc<Self>, caller: &Caller) -> Result<Operation, ApiError> {
        let ticket =
            crate::token::random().map_err(|error| ApiError::internal(error.to_string()))?;
        let mut running = self.running.lock();
        if running.len() >= MAX_OPERATIONS {
            let text = format!("this node is already running {MAX_OPERATIONS} deployments");
            return Err(ApiError::new(codes::BUSY, text).with_remedy("retry when one has finished"));
        }
        let own = running.values().filter(|it| it.user.name == caller.name());
        if caller.user().access.role != UserRole::Admin && own.count() >= MAX_PER_DEPLOYER {
            let text = format!(
                "user {} is already running {MAX_PER_DEPLOYER} deployments on this node",
                caller.name()
            );
            return Err(ApiError::new(codes::BUSY, text).with_remedy("retry when one has finished"));
        }
        running.insert(ticket.clone().into_bytes(), caller.identity().clone());
        Ok(Operation {
            client: self.client.clone().with_ticket(&ticket),
            memory: None,
            deployments: Arc::clone(self),
            ticket: ticket.into_bytes(),
        })
    }

    /// Admits an operation for a user who is not connected, with the permissions that the user has now.
    pub(crate) fn admit_delegate(
        self: &Arc<Self>,
        delegate: &Delegate,
        users: Vec<UserView>,
    ) -> Result<Ticket, ApiError> {
        let mut identity = Identity::of_node(&delegate.name, None);
        if !delegate.is_local {
            let is_valid =
                |it: &UserView| it.name == delegate.name && it.kind != CredentialKind::Invite;
            identity.user = users.into_iter().find(is_valid).ok_or_else(|| {
                ApiError::new(
                    codes::FORBIDDEN,
                    format!("the user {} was removed or has expired", delegate.name),
                )
                .with_remedy("run `starling follow` as another user")
            })?;
        }
        let operation = self.admit(&Caller::new(identity, true))?;
        Ok(Ticket {
            text: String::from_utf8_lossy(&operation.ticket).into_owned(),
            _operation: operation,
        })
    }

    /// The user of the running operation with this ticket.
    pub(crate) fn identity(&self, ticket: &[u8]) -> Option<Identity> {
        self.running.lock().get(ticket).cloned()
    }

    /// Locks projects, unless another operation is changing one of them.
    pub(crate) fn lock(
        self: &Arc<Self>,
        projects: &BTreeSet<String>,
    ) -> Result<ProjectLock, ApiError> {
        let mut changing = self.changing.lock();
        if let Some(project) = projects.iter().find(|name| changing.contains_key(*name)) {
            let text = match project.as_str() {
                "" => "another request is changing a job without a project".to_owned(),
                project => format!("another request is changing project {project}"),
            };
            let remedy = "wait until it has finished, or roll its update back";
            return Err(ApiError::new(codes::BUSY, text).with_remedy(remedy));
        }
        let token = Arc::default();
        changing.extend(
            projects
                .iter()
                .map(|name| (name.clone(), Arc::clone(&token))),
        );
        let deployments = Arc::clone(self);
        Ok(ProjectLock { deployments, token })
    }

    /// Locks a project and cancels the operation that is changing it.
    pub(crate) fn take_over(self: &Arc<Self>, project: &str) -> ProjectLock {
        let token = Arc::default();
        let earlier = self
            .changing
            .lock()
            .insert(project.to_owned(), Arc::clone(&token));
        if let Some(earlier) = earlier {
            earlier.cancel();
        }
        let deployments = Arc::clone(self);
        ProjectLock { deployments, token }
    }
}

impl ProjectLock {
    /// Runs `work` until it ends or another operation takes a project over, and then releases the lock.
    pub(crate) async fn during<T>(self, work: impl Future<Output = T>) -> Result<T, ApiError> {
        tokio::select! {
            biased;
            () = self.token.cancelled() => {
                Err(ApiError::new(codes::FAILED, "cancelled by a request to take the project down"))
            }
            outcome = work => Ok(outcome),
        }
    }
}

impl Drop for ProjectLock {
    fn drop(&mut self) {
        let mut changing = self.deployments.changing.lock();
        changing.retain(|_, token| !Arc::ptr_eq(token, &self.token));
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {

    use super::*;

    #[tokio::test]
    async fn a_project_has_one_operation_at_a_time_and_down_cancels_it() {
        let deployments = Arc::new(Deployments::new(Client::unix("unused")));
        let lock = |project: &str| deployments.lock(&BTreeSet::from([project.to_owned()]));
        let apply = lock("shop").unwrap();
        assert!(lock("shop").is_err() && lock("blog").is_ok());
        let down = deployments.take_over("shop");
        assert!(apply.during(std::future::pending::<()>()).await.is_err());
        assert!(lock("shop").is_err());
        drop(down);
        assert!(lock("shop").is_ok());

        let mut deployer = Identity::of_node("ci", None);
        deployer.user.access.role = UserRole::Deployer;
        let deployer = Caller::new(deployer, true);
        let operations: Vec<_> = std::iter::from_fn(|| deployments.admit(&deployer).ok()).collect();
        assert_eq!(operations.len(), MAX_PER_DEPLOYER);
        drop(operations);

        let caller = Caller::new(Identity::of_node("unix:root", None), true);
        let operations: Vec<_> = std::iter::from_fn(|| deployments.admit(&caller).ok()).collect();
        assert_eq!(operations.len(), MAX_OPERATIONS);
        let ticket = operations[0].ticket.clone();
        assert!(deployments.identity(&ticket).is_some());
        drop(operations);
        assert!(deployments.identity(&ticket).is_none());
    }
}
