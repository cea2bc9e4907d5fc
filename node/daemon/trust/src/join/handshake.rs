//! The exchange on a connection that the secret does not cover. Noise has already proved both node IDs.
//!
//! ```text
//! dialer -> listener   Hello: its verdict on the listener, and a request to join if it has a token
//! listener -> dialer   Hello: its verdict on the dialer, after serving that request
//! ```
//!
//! Two members are finished then. If only one node knows the other, it presents the entries that the other lacks, and
//! gets a new verdict after each batch. Thus a newcomer receives the log, and a node that was off learns of newer members.
//! Entries are sent only to members, and are stored only if they show that their sender is a member.

use std::sync::Arc;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use starling_engine::trust::TrustCommand;
use starling_engine::{Command, Engine};
use starling_gossip::trust::Log;
use starling_net::{Channel, Rejection};
use starling_wire::trust::{Action, EntryHash, InviteProof, SignedEntry};
use starling_wire::{Ed25519, NodeId, codec};

use super::{Daemon, Denial, Membership};

/// Maximum size of a hello or a verdict, in bytes.
const MAX_HELLO: usize = 16 * 1024;
/// Maximum size of the entries in a batch, in bytes. An unknown peer may send another batch only if this one was valid
/// and added to the log.
const MAX_BATCH: usize = 64 * 1024;

/// A node's judgement of its peer.
#[derive(Serialize, Deserialize)]
enum Verdict {
    Member,
    /// The log, which contains these entries and their ancestors, does not mention the peer.
    Unknown(Vec<EntryHash>),
    Denied(Denial),
    /// The entry that expels the peer.
    Expelled(SignedEntry),
}

#[derive(Serialize, Deserialize)]
struct Hello {
    verdict: Verdict,
    /// The proof of a token, and the sender's name.
    join: Option<(InviteProof, String)>,
}

#[derive(Serialize, Deserialize)]
struct Batch {
    entries: Vec<SignedEntry>,
    has_more: bool,
}

struct Handshake<'a> {
    membership: &'a Membership,
    daemon: &'a Daemon,
    peer: NodeId,
    channel: Channel<'a>,
}

pub(super) async fn run<'a>(
    membership: &'a Membership,
    peer: NodeId,
    channel: Channel<'a>,
) -> Result<(), Rejection> {
    let is_dialer = channel.is_dialer();
    let mut handshake = Handshake {
        membership,
        daemon: membership.0.daemon.wait().await,
        peer,
        channel,
    };
    let turn = match is_dialer && membership.application().is_some() {
        true => Some(membership.0.joining.lock().await),
        false => None,
    };
    let _turn = turn.filter(|_| membership.application().is_some());
    let verdicts = match is_dialer {
        true => handshake.greet().await?,
        false => handshake.respond().await?,
    };
    let is_listed = membership.is_listed(&membership.0.me);
    let outcome = match verdicts {
        (Verdict::Denied(denial), _) => Err(handshake.refusing(denial)),
        (Verdict::Expelled(_), _) => Err(handshake.refusing(Denial::Expelled)),
        (_, Verdict::Denied(denial)) => Err(handshake.refused(denial)),
        (_, Verdict::Expelled(entry)) => Err(handshake.expelled(entry).await),
        (Verdict::Member, Verdict::Member) => Ok(()),
        (Verdict::Unknown(_), Verdict::Member) => handshake.catch_up().await,
        (Verdict::Member, Verdict::Unknown(known)) if is_listed => handshake.present(known).await,
        (_, Verdict::Unknown(_)) if is_listed => Err(handshake.refusing(Denial::NotListed)),
        (_, Verdict::Unknown(_)) => Err(handshake.refused(Denial::NotListed)),
    };
    outcome.inspect(|()| handshake.daemon.handle.notes().refusal = None)
}

impl Handshake<'_> {
    /// The dialer's side of the first exchange. Returns this node's verdict and the peer's.
    async fn greet(&mut self) -> Result<(Verdict, Verdict), Rejection> {
        let application = self.membership.application();
        let ours = Hello {
            verdict: self.verdict(),
            join: application.map(|it| (it.proof, self.daemon.name.clone())),
        };
        self.channel.send(&codec::encode(&ours)).await?;
        let theirs: Hello = self.receive(MAX_HELLO).await?;
        Ok((ours.verdict, theirs.verdict))
    }

    /// The listener's side of the first exchange. Returns this node's verdict and the peer's.
    async fn respond(&mut self) -> Result<(Verdict, Verdict), Rejection> {
        let theirs: Hello = self.receive(MAX_HELLO).await?;
        let verdict = match (self.verdict(), theirs.join) {
            (Verdict::Unknown(_), Some((proof, name))) => {
                let served = self
                    .membership
                    .serve_join(self.daemon, self.peer, proof, name);
                served
                    .await
                    .map_or_else(Verdict::Denied, |()| Verdict::Member)
            }
            (verdict, _) => verdict,
        };
        let ours = Hello {
            verdict,
            join: None,
        };
        self.channel.send(&codec::encode(&ours)).await?;
        Ok((ours.verdict, theirs.verdict))
    }

    fn verdict(&self) -> Verdict {
        let roster = self.membership.roster();
        if roster.member(&self.peer).is_some() {
            Verdict::Member
        } else if let Some(expulsion) = roster.expelled().get(&self.peer) {
            let log = self.membership.0.log.lock();
            let entry = log.get(&expulsion.entry).map(|entry| entry.signed.clone());
            entry.map_or(Verdict::Denied(Denial::Expelled), Verdict::Expelled)
        } else if roster.suspended().contains_key(&self.peer) {
            Verdict::Denied(Denial::Suspended)
        } else {
            Verdict::Unknown(self.membership.0.log.lock().known())
        }
    }

    /// Sends a member the entries that it lacks, until it has reached a verdict.
    async fn present(&mut self, mut known: Vec<EntryHash>) -> Result<(), Rejection> {
        loop {
            let missing = move |engine: &Engine| engine.trust_log().missing(&known, MAX_BATCH);
            let (entries, has_more) = self.daemon.handle.read(missing).await.map_err(failed)?;
            let batch = codec::encode(&Batch { entries, has_more });
            self.channel.send(&batch).await?;
            known = match self.receive(MAX_HELLO).await? {
                Verdict::Member => return Ok(()),
                Verdict::Denied(denial) => return Err(self.refused(denial)),
                Verdict::Expelled(entry) => return Err(self.expelled(entry).await),
                Verdict::Unknown(known) => known,
            };
        }
    }

    /// Receives entries from an unknown peer, and stores them if they make it a member.
    async fn catch_up(&mut self) -> Result<(), Rejection> {
        let mut log = self.membership.0.log.lock().clone();
        let is_first = log.genesis().is_none();
        let mut received = Vec::new();
        loop {
            let Batch { entries, has_more } = self.receive(MAX_BATCH + MAX_HELLO).await?;
            let Some(longer) = self.extend(log, entries.clone()).await else {
                return self.conclude().await;
            };
            log = longer;
            received.extend(entries);
            if !has_more {
                break;
            }
            let verdict = codec::encode(&Verdict::Unknown(log.known()));
            self.channel.send(&verdict).await?;
        }
        let before = self.membership.0.log.lock().roster().clone();
        let reinstates = starling_engine::trust::reinstates(&before, log.roster());
        if log.roster().member(&self.peer).is_some() && !reinstates {
            let command = match is_first {
                true => TrustCommand::Adopt(received),
                false => TrustCommand::Merge(received),
            };
            let stored = self.daemon.handle.command(Command::Trust(command)).await;
            stored.map_err(failed)?.map_err(failed)?;
        }
        self.conclude().await
    }

    /// Sends the final verdict.
    async fn conclude(&mut self) -> Result<(), Rejection> {
        let verdict = match self.verdict() {
            Verdict::Unknown(_) => Verdict::Denied(Denial::NotListed),
            verdict => verdict,
        };
        self.channel.send(&codec::encode(&verdict)).await?;
        match verdict {
            Verdict::Member => Ok(()),
            Verdict::Denied(denial) => Err(self.refusing(denial)),
            _ => Err(self.refusing(Denial::Expelled)),
        }
    }

    /// A copy of the log with the entries, if all are valid and some are new.
    async fn extend(&mut self, log: Arc<Log>, entries: Vec<SignedEntry>) -> Option<Arc<Log>> {
        let _turn = self.membership.0.unknown_peers.acquire().await;
        if log.genesis().is_none() && !self.is_own_genesis(entries.first()?) {
            return None;
        }
        let verifier = Ed25519::from_seed(&self.membership.0.key);
        let merge = starling_spawn::spawn_blocking(move || {
            let mut log = Arc::unwrap_or_clone(log);
            let merged = log.merge(&entries, &verifier);
            (merged.added > 0 && merged.error.is_none()).then(|| Arc::new(log))
        });
        merge.await.ok()?
    }

    /// Whether this node's token names the entry, or a holder of this node's secret has signed it.
    fn is_own_genesis(&self, entry: &SignedEntry) -> bool {
        if let Some(application) = &self.membership.0.application {
            return entry.hash() == application.genesis;
        }
        let entry = entry.open(&Ed25519::from_seed(&self.membership.0.key));
        let (Ok(entry), Some(secret)) = (entry, self.membership.secret()) else {
            return false;
        };
        matches!(entry.action, Action::Genesis { proof: Some(proof), .. }
            if secret.has_endorsed(&entry.signer, &proof))
    }

    async fn receive<T: DeserializeOwned>(&mut self, limit: usize) -> Result<T, Rejection> {
        codec::decode_shared(&self.channel.receive(limit).await?, limit).map_err(failed)
    }

    /// This node refuses the peer.
    fn refusing(&self, denial: Denial) -> Rejection {
        let reason = format!(
            "node {} was refused: {}",
            self.peer.short(),
            denial.for_member()
        );
        // A permanent rejection would end this node's own attempt to join.
        rejection(
            reason,
            denial.is_permanent() && self.membership.application().is_none(),
        )
    }

    /// The peer claims that this node was expelled. The engine verifies the entry, and then stops this node's tasks.
    async fn expelled(&mut self, entry: SignedEntry) -> Rejection {
        if self.membership.is_listed(&self.peer) {
            // This fails if the node lacks earlier entries, which it may no longer receive.
            let merge = Command::Trust(TrustCommand::Merge(vec![entry]));
            let _ = self.daemon.handle.command(merge).await;
        }
        self.refused(Denial::Expelled)
    }

    /// The peer refuses this node. The peer may lie, so nothing is changed but the report.
    fn refused(&self, denial: Denial) -> Rejection {
        let roster = self.membership.roster();
        let member = roster.member(&self.peer);
        if member.is_some() && matches!(denial, Denial::Suspended | Denial::Expelled) {
            let text = format!("node {} refuses this node: {denial}", self.peer.short());
            self.daemon.handle.notes().refusal = Some(text);
        }
        match member {
            Some(_) if denial == Denial::Expelled => self.membership.report_expulsion(),
            None if roster.genesis().is_some() => return self.refusing(Denial::NotListed),
            _ => {}
        }
        let is_believed = self.membership.application().is_none_or(|application| {
            self.channel.is_dialer() && application.seeds.contains(&self.peer)
        });
        rejection(denial.to_string(), denial.is_permanent() && is_believed)
    }
}

fn rejection(reason: String, is_permanent: bool) -> Rejection {
    match is_permanent {
        true => Rejection::permanent(reason),
        false => Rejection::temporary(reason),
    }
}

fn failed(error: impl std::fmt::Display) -> Rejection {
    Rejection::temporary(format!("the handshake failed: {error}"))
}
