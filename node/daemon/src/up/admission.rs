//! Determines the node's identity and cluster from its keys, its membership log, its saved state and a token. These are
//! separate files, and each may be lost, damaged or from another node.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

use starling_cli::CliError;
use starling_engine::{Origin, Save, Saved, StateSummary};
use starling_gossip::Seed;
use starling_gossip::trust::{Log, Mode};
use starling_local::identity::{
    CLUSTER_KEY, DataDir, IdentityError, Key, MEMBERS, NODE_KEY, leave_token,
};
use starling_net::{ClusterId, ClusterSecret};
use starling_store::{FILE, Store, StoreError};
use starling_trust::join::{Membership, Start, cluster_of, must_redeem, read_copy, write_copy};
use starling_wire::token::{Credential, Token};
use starling_wire::trust::Action;
use starling_wire::{Ed25519, NodeId, Signer as _, Time};

use super::failed;
use crate::cli::UpArgs;

/// The node's identity and cluster for this start.
pub(super) struct Admission {
    /// The seed of the node's key.
    pub(super) key: [u8; 32],
    pub(super) membership: Membership,
    /// The members that the token names.
    pub(super) seeds: Vec<Seed>,
    pub(super) entry: Entry,
    /// The file that this start has written to enter its cluster.
    pub(super) created: Option<&'static str>,
    pub(super) has_jobs: bool,
    /// Rows to save before any others.
    pub(super) saves: Vec<Save>,
}

/// The files of the data directory do not belong together.
#[derive(Debug, thiserror::Error)]
pub(super) enum InconsistentState {
    #[error(
        "{0} is missing or empty, but this node has been in a cluster. Starting would forget its jobs and stop \
         their tasks. Restore the file from a backup. In a cluster of several nodes, start with --join and a token \
         from `starling token` on another node, which restores the jobs that others own too. Otherwise start once \
         with --recover, without jobs"
    )]
    NoState(PathBuf),
    #[error(
        "{file} {fault}, and this node's cluster has other nodes. In a new cluster it would run their tasks a \
         second time. Start with --join and a token from `starling token` on another node, or restore the file \
         from a backup. Only if no other node is left, start once with --recover to continue alone with its jobs"
    )]
    LostCluster { file: PathBuf, fault: &'static str },
    #[error(
        "{file} {fault}. Restore it from a backup, or start once with --recover, which creates a new cluster \
         with the same jobs and invalidates earlier tokens"
    )]
    LostAlone { file: PathBuf, fault: &'static str },
    #[error(
        "{file} is the key of cluster {key}, but this node's state belongs to cluster {state}. Restore the \
         right file from a backup, or start with --join and a token of cluster {state}"
    )]
    OtherCluster {
        file: PathBuf,
        key: String,
        state: String,
    },
    #[error(
        "--join: the token is for cluster {token}, but {dir} belongs to cluster {known}; use another \
         --data-dir, or omit --join"
    )]
    OtherToken {
        token: String,
        dir: PathBuf,
        known: String,
    },
    #[error(
        "{file} is the key of node {key}, but {state} was written by node {writer}. Restore the wrong one \
         from a backup. If you delete {file}, the node gets a new identity and keeps the jobs that only it \
         owns; their other owners keep the rest"
    )]
    OtherNode {
        file: PathBuf,
        state: PathBuf,
        key: String,
        writer: String,
    },
}

/// Whether the directory has the secret or the membership log of a cluster.
pub(super) fn has_cluster(data: &DataDir) -> bool {
    let exists = |name: &str| data.path().join(name).exists();
    exists(CLUSTER_KEY) || exists(MEMBERS)
}

/// Opens the saved state. Fails if it is lost, since a backup or other nodes could restore it.
pub(super) fn open_store(data: &DataDir, args: &UpArgs) -> Result<(Store, Saved), CliError> {
    let path = data.path().join(FILE);
    let empty = fs::metadata(&path).map_or(true, |meta| meta.len() == 0);
    if empty && has_cluster(data) {
        if args.join.is_none() && !args.recover {
            return Err(failed(InconsistentState::NoState(path)));
        }
        tracing::warn!(
            file = %path.display(),
            "the saved state is lost; starting without jobs, which other owners will restore"
        );
    }
    let opened = match Store::open(&path) {
        Err(error @ StoreError::Damaged { .. }) if args.recover || args.join.is_some() => {
            tracing::warn!(%error, "the saved state is damaged; starting without jobs");
            put_aside(&path).map_err(failed)?;
            Store::open(&path)
        }
        opened => opened,
    };
    let (store, rows) = opened.map_err(failed)?;
    let held = Vec::new();
    Ok((store, Saved { rows, held }))
}

/// Determines the identity and the cluster, and the rows to save. `moves` is set after `starling join`, which abandons
/// a cluster in which the node is alone.
pub(super) fn admission(
    data: &DataDir,
    args: &UpArgs,
    moves: bool,
    saved: &mut Saved,
) -> Result<Admission, CliError> {
    let token = args.join.as_deref().map(Token::parse).transpose();
    let token = token.map_err(|error| CliError::Other(format!("--join: {error}")))?;
    let stock = saved.stock().map_err(failed)?;
    let (key, new) = data.node_key().map_err(failed)?;
    let signer = Ed25519::from_seed(&key);
    let me = signer.node();
    let mut saves = Vec::new();
    if new && !saved.rows.is_empty() {
        saves = saved.rename(me).map_err(failed)?;
        tracing::warn!(
            node = %me,
            "the node key was lost; this node has a new identity and keeps the jobs that only it owned"
        );
    } else {
        check_node(data, me, &stock).map_err(failed)?;
    }

    let stored = saved.trust_log(&signer).map_err(failed)?;
    let found = Found::read(data, key, stock, stored.clone())?;
    let (origin, has_jobs) = (found.stock.origin.clone(), found.stock.jobs > 0);
    let (start, entry, created) = match &token {
        Some(token) => found.with_token(token, moves)?,
        None => found.without_token(args, new)?,
    };
    if let Some(text) = args
        .join
        .as_ref()
        .filter(|_| entry == Entry::Joins && start.secret.is_none())
    {
        // The join continues after a reload or a restart without the flag.
        leave_token(data.path(), text).map_err(failed)?;
    }
    if (stored.genesis(), stored.len()) != (start.log.genesis(), start.log.len()) {
        saves.extend(saved.set_trust_log(&start.log));
    }
    // A node belongs to no cluster until it is admitted.
    let cluster = (entry != Entry::Joins).then(|| start.cluster.to_string());
    let current = Origin { node: me, cluster };
    if origin.as_ref() != Some(&current) {
        saves.push(current.save());
    }
    let membership = Membership::new(start, token.as_ref());
    let seeds = token.into_iter().flat_map(|token| token.seeds);
    Ok(Admission {
        key,
        membership,
        seeds: seeds.map(|(node, addrs)| Seed { node, addrs }).collect(),
        entry,
        created,
        has_jobs,
        saves,
    })
}

fn check_node(data: &DataDir, me: NodeId, stock: &StateSummary) -> Result<(), InconsistentState> {
    match &stock.origin {
        Some(origin) if origin.node != me => Err(InconsistentState::OtherNode {
            file: data.path().join(NODE_KEY),
            state: data.path().join(FILE),
            key: me.to_string(),
            writer: origin.node.to_string(),
        }),
        _ => Ok(()),
    }
}

/// How a node enters its cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Entry {
    Rejoins,
    Joins,
    Founds,
}

/// The node's cluster after this start, how it enters it, and the file that was written for that.
type Decision = (Start, Entry, Option<&'static str>);

/// The evidence in the data directory about the node's cluster.
struct Found<'a> {
    data: &'a DataDir,
    key: [u8; 32],
    stock: StateSummary,
    secret: Key,
    log: Log,
    /// The cluster of the log, or else of the secret.
    cluster: Option<ClusterId>,
    /// The cluster of the saved state.
    state: Option<String>,
}

impl<'a> Found<'a> {
    fn read(
        data: &'a DataDir,
        key: [u8; 32],
        stock: StateSummary,
        mut log: Log,
    ) -> Result<Self, CliError> {
        let verifier = Ed25519::from_seed(&key);
        let origin = stock.origin.as_ref().and_then(|it| it.cluster.clone());
        let cluster_of = |log: &Log| log.roster().cluster().map(ClusterId::from_bytes);
        let state = cluster_of(&log).map(|id| id.to_string()).or(origin);
        // The copy may be ahead of the saved state, or from another node.
        if let Some(copy) = read_copy(data.path(), &verifier)
            && (state.is_none() || state == cluster_of(&copy).map(|id| id.to_string()))
            && log.genesis().is_none_or(|it| copy.genesis() == Some(it))
        {
            log.merge(&copy.signed(), &verifier);
        }
        let secret = match log.roster().mode() {
            Mode::Locked => Key::Missing,
            _ => data.cluster().map_err(failed)?,
        };
        let cluster = cluster_of(&log).or_else(|| match secret {
            Key::Whole(secret) => Some(ClusterSecret::from_bytes(secret).cluster_id()),
            _ => None,
        });
        Ok(Self {
            data,
            key,
            stock,
            secret,
            log,
            cluster,
            state,
        })
    }

    fn me(&self) -> NodeId {
        Ed25519::from_seed(&self.key).node()
    }

    fn secret(&self) -> Option<ClusterSecret> {
        match self.secret {
            Key::Whole(secret) => Some(ClusterSecret::from_bytes(secret)),
            _ => None,
        }
    }

    fn with_token(mut self, token: &Token, moves: bool) -> Result<Decision, CliError> {
        let cluster = cluster_of(token);
        // The saved state decides, since the key may be from another node. After `starling join`, only jobs prevent a
        // change of cluster.
        let others = if moves { 0 } else { self.stock.others };
        let state = self.state.take().filter(|_| self.stock.jobs + others > 0);
        let known = state.or_else(|| self.cluster.filter(|_| !moves).map(|id| id.to_string()));
        if let Some(known) = known.filter(|known| *known != cluster.to_string()) {
            return Err(failed(InconsistentState::OtherToken {
                token: cluster.to_string(),
                dir: self.data.path().to_owned(),
                known,
            }));
        }
        if self.cluster != Some(cluster) {
            // The files of the former cluster stay until the node is admitted, so that it can return if it is not.
            self.log = Log::default();
        }
        let mut secret = self
            .secret()
            .filter(|secret| secret.cluster_id() == cluster);
        let (mut entry, mut created) = (Entry::Rejoins, None);
        if must_redeem(token, self.log.roster(), &self.me()) {
            (entry, self.log) = (Entry::Joins, Log::default());
        }
        if let Credential::Secret(bytes) = token.credential
            && secret.is_none()
            && self.log.roster().mode() != Mode::Locked
        {
            if self.log.is_empty() {
                self.data.remove(MEMBERS).map_err(failed)?;
            }
            let given = secret.insert(ClusterSecret::from_bytes(bytes));
            self.data.set_cluster(given).map_err(failed)?;
            (entry, created) = (Entry::Joins, Some(CLUSTER_KEY));
        }
        Ok((self.start(cluster, secret), entry, created))
    }

    fn without_token(self, args: &UpArgs, has_new_key: bool) -> Result<Decision, CliError> {
        let file = self.data.path().join(CLUSTER_KEY);
        let StateSummary { jobs, others, .. } = self.stock;
        let Some(cluster) = self.cluster else {
            let fault = match self.secret {
                Key::Missing if jobs + others == 0 => return self.found(args),
                Key::Missing => "is missing",
                _ => "is damaged",
            };
            if args.recover {
                tracing::warn!(
                    jobs,
                    others,
                    "the cluster key was lost; creating a new cluster"
                );
                return self.found(args);
            }
            return Err(failed(match others {
                0 => InconsistentState::LostAlone { file, fault },
                _ => InconsistentState::LostCluster { file, fault },
            }));
        };
        let secret = self.secret();
        let key = secret
            .as_ref()
            .map_or(cluster, ClusterSecret::cluster_id)
            .to_string();
        if let Some(state) = self.state.clone().filter(|state| *state != key) {
            return Err(failed(InconsistentState::OtherCluster { file, key, state }));
        }
        if secret.is_none() && self.log.roster().member(&self.me()).is_none() {
            if args.recover || (has_new_key && self.log.roster().members().len() == 1) {
                tracing::warn!(
                    "creating a new cluster, because the membership log does not list this node; earlier tokens and users are invalid"
                );
                return self.found(args);
            }
            tracing::error!(
                "the membership log does not list this node, so other nodes refuse it; run `starling join` with a \
                 token from a member"
            );
        }
        Ok((self.start(cluster, secret), Entry::Rejoins, None))
    }

    /// Creates a cluster.
    fn found(mut self, args: &UpArgs) -> Result<Decision, CliError> {
        let secret = ClusterSecret::generate();
        let cluster = secret.cluster_id();
        self.log = Log::default();
        if args.shared_secret {
            self.data.remove(MEMBERS).map_err(failed)?;
            self.data.set_cluster(&secret).map_err(failed)?;
            return Ok((
                self.start(cluster, Some(secret)),
                Entry::Founds,
                Some(CLUSTER_KEY),
            ));
        }
        let genesis = Action::Genesis {
            cluster: *cluster.as_bytes(),
            admins: Vec::new(),
            locked: true,
            proof: None,
        };
        let now = Time::from_millis(0) + UNIX_EPOCH.elapsed().unwrap_or_default();
        self.log
            .append(&Ed25519::from_seed(&self.key), now, genesis)
            .map_err(failed)?;
        write_copy(self.data.path(), &self.log).map_err(failed)?;
        Ok((self.start(cluster, None), Entry::Founds, Some(MEMBERS)))
    }

    fn start(self, cluster: ClusterId, secret: Option<ClusterSecret>) -> Start {
        let Self { key, log, .. } = self;
        Start {
            key,
            cluster,
            secret,
            log,
        }
    }
}

/// Renames a damaged file, so that it is not overwritten.
fn put_aside(path: &Path) -> Result<(), IdentityError> {
    let aside = path.with_added_extension("damaged");
    fs::rename(path, &aside).map_err(|source| IdentityError::Io {
        path: path.to_owned(),
        doing: "cannot rename the damaged file",
        source,
    })?;
    tracing::warn!(file = %aside.display(), "renamed the damaged file");
    Ok(())
}
