//! The sessions of browsers. A session stands for the credential that signed in, on this node only, and ends with it.
//!
//! Its token is a bearer token, which the page keeps in the local storage of its origin. A cookie would be sent to every
//! port of the host, including those of tasks, and with the requests of other sites.

use std::fs::File;
use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use parking_lot::{Mutex, MutexGuard};
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};
use starling_api::authority::Proof;
use starling_api::sessions::{SessionView, SignIn};
use starling_api::{ApiError, codes};

use crate::token;

pub(crate) const PREFIX: &str = "starling-session_";
const FILE: &str = "sessions.json";
const LIFETIME: Duration = Duration::from_hours(30 * 24);
const LINK_LIFETIME: Duration = Duration::from_mins(5);
/// Maximum number of sessions of a user, and also of links. A further one ends the oldest.
const MAX_PER_USER: usize = 16;
const MAX_SESSIONS: usize = 1024;
/// Maximum length of a client's description, in characters.
const MAX_CLIENT: usize = 80;

/// The credential that a session stands for, in a form that grants no access.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Issuer {
    /// The hash of the node's `api.token`.
    Node([u8; 32]),
    /// A user's public key.
    Key([u8; 32]),
    /// The hash of a user's token.
    Token([u8; 32]),
}

impl From<Proof> for Issuer {
    fn from(proof: Proof) -> Self {
        match proof {
            Proof::Key(key) => Self::Key(key),
            Proof::TokenHash(hash) => Self::Token(hash),
        }
    }
}

#[derive(Serialize, Deserialize)]
pub(crate) struct Session {
    /// The hash of its token.
    hash: [u8; 32],
    pub(crate) issuer: Issuer,
    pub(crate) view: SessionView,
    /// Links are not stored.
    #[serde(skip)]
    pub(crate) is_link: bool,
    #[serde(skip)]
    is_ended: AtomicBool,
}

impl Session {
    pub(crate) fn is_open(&self) -> bool {
        !self.is_ended.load(Ordering::SeqCst) && now_ms() < self.view.expires_at_ms
    }

    /// Returns whether it was open. [`Sessions::save`] makes the change durable.
    pub(crate) fn end(&self) -> bool {
        !self.is_ended.swap(true, Ordering::SeqCst)
    }
}

/// The content of the file.
#[derive(Serialize, Deserialize)]
struct Stored<S = Arc<Session>> {
    /// The address of the listener that `starling open` has started.
    listener: Option<SocketAddr>,
    /// Oldest first.
    sessions: Vec<S>,
}

pub(crate) struct Sessions {
    data_dir: PathBuf,
    stored: Mutex<Stored>,
    /// Keeps the writes in order.
    writing: Mutex<()>,
}

pub(crate) fn hash(secret: impl AsRef<[u8]>) -> [u8; 32] {
    Sha256::digest(secret).into()
}

#[allow(clippy::disallowed_methods, reason = "sessions outlast the process")]
fn now_ms() -> u64 {
    millis(
        SystemTime::now()
            .duration_since(UNIX_EPOCH)
            .unwrap_or_default(),
    )
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

impl Sessions {
    /// A file that cannot be read signs all browsers out.
    pub(crate) fn load(data_dir: &Path) -> Self {
        let read = std::fs::read(data_dir.join(FILE));
        let stored = read.and_then(|bytes| Ok(serde_json::from_slice(&bytes)?));
        let Stored { listener, sessions } = stored.unwrap_or_else(|error| {
            if error.kind() != io::ErrorKind::NotFound {
                tracing::warn!(%error, "cannot read {FILE}; browsers must sign in again");
            }
            Stored::<Session> {
                listener: None,
                sessions: Vec::new(),
            }
        });
        let sessions = sessions.into_iter().map(Arc::new).collect();
        Self {
            data_dir: data_dir.to_owned(),
            stored: Mutex::new(Stored { listener, sessions }),
            writing: Mutex::default(),
        }
    }

    fn stored(&self) -> MutexGuard<'_, Stored> {
        let mut stored = self.stored.lock();
        stored.sessions.retain(|it| it.is_open());
        stored
    }

    /// The address that signed-in browsers use, unless the configuration sets one.
    pub(crate) fn listener(&self) -> Option<SocketAddr> {
        let stored = self.stored();
        stored.listener.filter(|_| !stored.sessions.is_empty())
    }

    pub(crate) fn set_listener(&self, address: Option<SocketAddr>) {
        self.stored().listener = address;
    }

    /// The token is random, so its hash needs neither a salt nor a comparison in constant time.
    pub(crate) fn find(&self, token: &str) -> Option<Arc<Session>> {
        let (hash, stored) = (hash(token), self.stored());
        stored.sessions.iter().find(|it| it.hash == hash).cloned()
    }

    /// The open sessions without the links, oldest first. Their issuers may have been revoked.
    pub(crate) fn list(&self) -> Vec<Arc<Session>> {
        let mut sessions = self.stored().sessions.clone();
        sessions.retain(|it| !it.is_link);
        sessions
    }

    /// Returns the token of a new session or link.
    pub(crate) fn begin(
        &self,
        issuer: Issuer,
        user: &str,
        from: String,
        request: &SignIn,
    ) -> Result<(String, SessionView), ApiError> {
        let random = || token::random().map_err(|error| ApiError::internal(error.to_string()));
        let (token, now) = (format!("{PREFIX}{}", random()?), now_ms());
        let view = SessionView {
            id: random()?,
            user: user.to_owned(),
            client: request.client.chars().take(MAX_CLIENT).collect(),
            from,
            created_at_ms: now,
            expires_at_ms: now
                + millis(if request.link {
                    LINK_LIFETIME
                } else {
                    LIFETIME
                }),
            current: false,
        };
        let mut stored = self.stored();
        let own = stored.sessions.iter().rev();
        let mut own = own.filter(|it| it.issuer == issuer && it.is_link == request.link);
        if let Some(oldest) = own.nth(MAX_PER_USER - 1) {
            oldest.end();
        } else if stored.sessions.len() >= MAX_SESSIONS {
            let text = format!("this node already has {MAX_SESSIONS} sessions");
            return Err(ApiError::new(codes::BUSY, text).with_remedy("ask an admin to end some"));
        }
        stored.sessions.push(Arc::new(Session {
            hash: hash(&token),
            issuer,
            view: view.clone(),
            is_link: request.link,
            is_ended: AtomicBool::default(),
        }));
        Ok((token, view))
    }

    /// Writes the open sessions to disk.
    pub(crate) async fn save(self: Arc<Self>) -> io::Result<()> {
        let write = move || {
            let _writing = self.writing.lock();
            let (listener, sessions) = (self.listener(), self.list());
            let sessions: Vec<&Session> = sessions.iter().map(Arc::as_ref).collect();
            let text = serde_json::to_string(&Stored { listener, sessions })?;
            token::write_file(&self.data_dir, FILE, &text)?;
            File::open(&self.data_dir)?.sync_all()
        };
        starling_spawn::spawn_blocking(write).await?
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_open_sessions_survive_a_restart_and_the_file_has_no_secret() {
        let directory = tempfile::tempdir().unwrap();
        let sessions = Arc::new(Sessions::load(directory.path()));
        let begin = |link| {
            let (issuer, client) = (Issuer::Token([7; 32]), String::new());
            let begun = sessions.begin(issuer, "alice", String::new(), &SignIn { client, link });
            begun.unwrap().0
        };
        let mut tokens: Vec<_> = (0..=MAX_PER_USER).map(|_| begin(false)).collect();
        tokens.push(begin(true));
        sessions.find(&tokens[1]).unwrap().end();
        let expire = |it: &mut Session| it.view.expires_at_ms = now_ms();
        expire(Arc::get_mut(&mut sessions.stored().sessions[0]).unwrap());
        Arc::clone(&sessions).save().await.unwrap();

        let loaded = Sessions::load(directory.path());
        let open = (0..tokens.len()).filter(|at| loaded.find(&tokens[*at]).is_some());
        assert!(open.eq(3..=MAX_PER_USER));
        let text = std::fs::read_to_string(directory.path().join(FILE)).unwrap();
        assert!(!text.contains(PREFIX), "{text}");
    }
}
