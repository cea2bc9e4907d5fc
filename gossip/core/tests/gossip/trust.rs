//! The membership log: its rules, its bounds, and merging in any order.

mod expiry;
mod removals;

use std::hash::{DefaultHasher, Hash, Hasher};

use rand::seq::{IndexedRandom, SliceRandom};
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha12Rng;
use starling_gossip::trust::{
    Conflict, Log, MAX_ENTRIES, Mode, Roster, Suspension, TrustError, evaluate,
};
use starling_types::trust::{
    Action, Credential, CredentialKind, EntryError, EntryHash, GrantedLabels, Invite, KeyId,
    NodeRole, SignedEntry, UserRole,
};
use starling_types::{Ed25519, NodeId, Signature, Signer, Time, decode, encode};

/// A fast, insecure signer.
#[derive(Clone, Copy)]
struct Key(u8);

fn tag(node: &NodeId, bytes: &[u8]) -> Signature {
    let mut hasher = DefaultHasher::new();
    (node, bytes).hash(&mut hasher);
    let mut signature = [0; 64];
    signature[..8].copy_from_slice(&hasher.finish().to_be_bytes());
    Signature(signature)
}

impl Signer for Key {
    fn node(&self) -> NodeId {
        NodeId([self.0; 32])
    }

    fn sign(&self, bytes: &[u8]) -> Signature {
        tag(&self.node(), bytes)
    }

    fn verify(&self, node: &NodeId, bytes: &[u8], signature: &Signature) -> bool {
        tag(node, bytes) == *signature
    }
}

const A: Key = Key(1);
const B: Key = Key(2);
const C: Key = Key(3);
const X: Key = Key(4);
const Y: Key = Key(5);
const TOKEN: Key = Key(20);
const RECOVERY: Key = Key(30);

fn id(key: Key) -> KeyId {
    key.node().into()
}

fn genesis(admins: &[Key]) -> Action {
    Action::Genesis {
        cluster: [7; 8],
        proof: None,
        admins: admins.iter().map(Signer::node).collect(),
        locked: true,
    }
}

/// A locked cluster of the admins `A`, `B` and `C`.
fn founded() -> Log {
    with(&Log::default(), A, genesis(&[B, C]))
}

fn with(log: &Log, signer: Key, action: Action) -> Log {
    let mut log = log.clone();
    log.append(&signer, Time(1), action).unwrap();
    log
}

fn refusal(log: &Log, signer: Key, action: Action) -> TrustError {
    log.clone().append(&signer, Time(1), action).unwrap_err()
}

fn union(first: &Log, second: &Log) -> Log {
    let mut log = first.clone();
    log.merge(&second.signed(), &A);
    log
}

/// The roster of two logs, which must not depend on which came first.
fn merged(one: &Log, other: &Log) -> Roster {
    let roster = evaluate(&union(one, other));
    assert_eq!(roster, evaluate(&union(other, one)));
    roster
}

fn expel(node: Key) -> Action {
    Action::Expel {
        node: node.node(),
        name: String::new(),
    }
}

fn grant(node: Key, role: NodeRole) -> Action {
    Action::Grant {
        node: node.node(),
        role,
        labels: GrantedLabels::new(),
    }
}

fn invite(token: Key, uses: Option<u32>) -> Action {
    let mut invite = Invite::new(id(token), NodeRole::Admin);
    invite.uses = uses;
    Action::Invite(invite)
}

fn admit(node: Key, token: Key) -> Action {
    Action::Admit {
        node: node.node(),
        name: format!("n{}", node.0),
        token: id(token),
        role: NodeRole::Admin,
        labels: GrantedLabels::new(),
    }
}

fn recovery_key(key: Key) -> Action {
    Action::RecoveryKey { key: id(key) }
}

fn members(roster: &Roster) -> Vec<u8> {
    roster.members().keys().map(|node| node.0[0]).collect()
}

fn reason(roster: &Roster, node: Key) -> Suspension {
    roster.suspended()[&node.node()].reason
}

#[test]
fn unlisted_peers_are_admins_until_the_lock() {
    assert!(Roster::default().is_admin(&X.node()));
    let mut action = genesis(&[B]);
    if let Action::Genesis { locked, .. } = &mut action {
        *locked = false;
    }
    let log = with(&with(&Log::default(), A, action), A, expel(Y));
    assert_eq!(log.roster().mode(), Mode::Enabled);
    assert!(log.roster().is_admin(&X.node()) && !log.roster().is_member(&Y.node()));
    assert_eq!(refusal(&log, X, Action::Lock), TrustError::NotAdmin);
    let roster = merged(&with(&log, B, Action::Lock), &with(&log, A, expel(B)));
    assert_eq!(roster.mode(), Mode::Locked);
    assert!(!roster.is_member(&X.node()));
}

#[test]
fn workers_and_strangers_add_nothing() {
    let mut log = with(&founded(), A, grant(X, NodeRole::Worker));
    for signer in [X, Y] {
        let action = grant(signer, NodeRole::Admin);
        let entries = [
            SignedEntry::sign(&signer, log.known(), Time(1), &action),
            SignedEntry::sign_for_recovery(&signer, log.known(), Time(1), &action),
        ];
        let merged = log.merge(&entries, &A);
        assert_eq!(
            (merged.added, merged.error),
            (0, Some(TrustError::NotAdmin))
        );
    }
    let other = with(&Log::default(), X, genesis(&[]));
    let error = log.merge(&other.signed(), &A).error;
    assert_eq!(error, Some(TrustError::OtherGenesis));
    let pinned = Log::from_entries(log.genesis().unwrap(), &other.signed(), &A);
    assert_eq!(pinned.unwrap_err(), TrustError::OtherGenesis);
}

#[test]
fn an_expulsion_keeps_only_the_entries_that_it_knew() {
    let known = with(
        &with(&founded(), C, invite(TOKEN, None)),
        B,
        admit(X, TOKEN),
    );
    let unseen = with(&with(&known, B, admit(Y, TOKEN)), Y, expel(C));
    let expelled = with(&known, A, expel(B));
    let roster = evaluate(&union(&expelled, &unseen));
    assert_eq!(members(&roster), [1, 3, 4]);
    // A node that had applied the expulsion of C keeps it.
    let kept = union(&unseen, &expelled);
    assert_eq!(members(kept.roster()), [1, 4]);
    assert_eq!(reason(kept.roster(), C), Suspension::Removed);
    assert_eq!(reason(&roster, Y), Suspension::SignerRemoved);
    let confirmed = with(&union(&expelled, &unseen), A, grant(Y, NodeRole::Worker));
    assert_eq!(members(confirmed.roster()), [1, 3, 4, 5]);
    let again = refusal(&confirmed, A, grant(B, NodeRole::Admin));
    assert_eq!(again, TrustError::Expelled(B.node()));
}

#[test]
fn a_demotion_voids_unseen_entries_even_after_a_promotion() {
    let log = founded();
    let demoted = with(&log, A, grant(B, NodeRole::Worker));
    assert_eq!(refusal(&demoted, B, expel(C)), TrustError::NotAdmin);
    let promoted = with(&demoted, A, grant(B, NodeRole::Admin));
    let promoted = with(&promoted, B, grant(X, NodeRole::Worker));
    let roster = evaluate(&union(&promoted, &with(&log, B, expel(C))));
    assert_eq!(members(&roster), [1, 2, 3, 4]);
    assert!(roster.is_admin(&B.node()));
    let concurrent = merged(&demoted, &with(&log, C, grant(B, NodeRole::Admin)));
    assert_eq!(concurrent.role(&B.node()), Some(NodeRole::Worker));
}

#[test]
fn an_expulsion_ends_the_tokens_that_the_node_held() {
    let issued = Key(21);
    let log = with(
        &with(&founded(), A, invite(TOKEN, None)),
        A,
        admit(X, TOKEN),
    );
    let log = with(&log, X, invite(issued, None));
    let unaware = with(&with(&log, B, admit(Y, TOKEN)), B, admit(Key(6), issued));
    let roster = merged(&with(&log, A, expel(X)), &unaware);
    assert_eq!(members(&roster), [1, 2, 3]);
    assert_eq!(reason(&roster, Y), Suspension::TokenRevoked);
    assert_eq!(reason(&roster, Key(6)), Suspension::TokenRevoked);
    let revoked = &roster.expelled()[&X.node()].revoked;
    assert_eq!(revoked, &[id(TOKEN), id(issued)]);
}

#[test]
fn only_credentials_in_use_outlive_their_issuer() {
    let credential = |key: u8, kind, is_derived| {
        let mut it = Credential::new(id(Key(key)), kind, "user".into(), UserRole::Viewer);
        (it.is_derived, it.expires) = (is_derived, Some(Time(9)));
        Action::Credential(it)
    };
    let redeem = |credential, key| Action::Redeem {
        credential: id(Key(credential)),
        key: id(key),
    };
    let mut log = founded();
    for action in [
        credential(40, CredentialKind::Key, false),
        credential(41, CredentialKind::Key, false),
        credential(42, CredentialKind::Bearer, false),
        credential(43, CredentialKind::Bearer, true),
        redeem(40, X),
    ] {
        log = with(&log, B, action);
    }
    let roster = merged(&with(&log, A, expel(B)), &with(&log, C, redeem(41, Y)));
    let by_key = |key, at| roster.user_by_key(&id(key), Time(at)).is_some();
    assert!(by_key(X, 8) && !by_key(X, 9) && !by_key(Y, 8));
    let by_bearer = |key| roster.user_by_bearer(&id(Key(key)), Time(8)).is_some();
    assert_eq!([40, 42, 43].map(by_bearer), [false, true, false]);
}

#[test]
fn surplus_admissions_are_suspended() {
    let log = with(&founded(), A, invite(TOKEN, Some(1)));
    let roster = merged(
        &with(&log, A, admit(X, TOKEN)),
        &with(&log, B, admit(Y, TOKEN)),
    );
    assert_eq!((roster.members().len(), roster.suspended().len()), (4, 1));
    let surplus = roster.suspended().values().next().unwrap();
    assert_eq!(surplus.reason, Suspension::SurplusUse);
    let check = roster.invites()[&id(TOKEN)].check(Time(1));
    assert_eq!(check, Err(TrustError::TokenUsedUp));
}

#[test]
fn a_mutual_expulsion_keeps_what_came_first_until_the_recovery_key_decides() {
    let log = with(&founded(), C, recovery_key(RECOVERY));
    let (by_a, by_b) = (with(&log, A, expel(B)), with(&log, B, expel(A)));
    let (first, second) = (union(&by_a, &by_b), union(&by_b, &by_a));
    assert_eq!(members(first.roster()), [1, 3]);
    assert_eq!(members(second.roster()), [2, 3]);
    let [Conflict::Disputed { signer, .. }] = first.roster().conflicts() else {
        panic!("{:?}", first.roster().conflicts());
    };
    assert_eq!(*signer, B.node());
    let restored = Log::restore(&second.signed(), &A).unwrap();
    assert_eq!(restored.roster(), second.roster());
    // An admin on the other side has built on the disputed entry.
    let second = with(&second, C, grant(X, NodeRole::Worker));
    let settled = with(&union(&first, &second), RECOVERY, expel(B));
    assert_eq!(
        reason(union(&second, &settled).roster(), A),
        Suspension::Removed
    );
    let settled = with(&settled, RECOVERY, grant(A, NodeRole::Admin));
    let roster = merged(&settled, &second);
    assert_eq!(members(&roster), [1, 3, 4]);
    assert!(roster.conflicts().is_empty());
}

#[test]
fn a_mutual_demotion_is_settled_by_an_expulsion_and_not_by_promotions() {
    let log = with(&founded(), C, recovery_key(RECOVERY));
    let by_a = with(&log, A, grant(B, NodeRole::Worker));
    let by_b = with(&log, B, grant(A, NodeRole::Worker));
    let (first, second) = (union(&by_a, &by_b), union(&by_b, &by_a));
    for signer in [A, C, RECOVERY] {
        let refused = refusal(&first, signer, grant(B, NodeRole::Admin));
        assert_eq!(refused, TrustError::Disputed(B.node()));
    }
    let first = with(&first, A, grant(X, NodeRole::Worker));
    let settled = with(&with(&first, C, expel(B)), C, grant(A, NodeRole::Admin));
    let roster = merged(&settled, &second);
    assert_eq!(members(&roster), [1, 3, 4]);
    assert!(roster.is_admin(&A.node()) && roster.conflicts().is_empty());
}

#[test]
fn an_admin_replaces_a_lost_recovery_key_but_cannot_lock_its_holder_out() {
    let log = with(&founded(), A, grant(X, NodeRole::Worker));
    let first = with(&log, A, recovery_key(RECOVERY));
    let second = Key(31);
    let replaced = with(&first, B, recovery_key(second));
    assert_eq!(replaced.roster().recovery_key(), Some(id(second)));
    let stolen = with(&replaced, second, expel(A));
    let stolen = with(&stolen, second, recovery_key(Key(32)));
    assert_eq!(members(stolen.roster()), [2, 3, 4]);
    // The holder of the first key may or may not have seen the replacement.
    let unaware = with(&first, RECOVERY, expel(B));
    for log in [
        with(&stolen, RECOVERY, expel(B)),
        union(&stolen, &unaware),
        union(&unaware, &stolen),
    ] {
        assert_eq!(log.roster().recovery_keys(), [id(RECOVERY)]);
        assert!(log.roster().is_expelled(&B.node()));
    }
}

#[test]
fn the_recovery_key_outranks_a_thief_who_backdates() {
    let root = founded();
    let log = with(&root, A, grant(X, NodeRole::Worker));
    let log = with(&log, A, recovery_key(RECOVERY));
    let thief = with(&with(&root, B, expel(A)), B, expel(C));
    let log = union(&log, &with(&thief, B, recovery_key(Key(31))));
    assert_eq!(members(log.roster()), [2]);
    let log = with(
        &with(&log, RECOVERY, expel(B)),
        RECOVERY,
        grant(X, NodeRole::Admin),
    );
    assert!(log.roster().is_admin(&X.node()));
    // This node had applied the thief's expulsions, so their subjects need confirmation.
    assert_eq!(members(log.roster()), [4]);
    let log = with(
        &with(&log, X, grant(A, NodeRole::Admin)),
        X,
        grant(C, NodeRole::Admin),
    );
    assert_eq!(members(log.roster()), [1, 3, 4]);
    let log = with(&log, RECOVERY, recovery_key(Key(32)));
    assert_eq!(log.roster().recovery_key(), Some(id(Key(32))));
    assert_eq!(refusal(&log, RECOVERY, expel(A)), TrustError::NotAdmin);
}

#[test]
fn the_last_admin_stays() {
    let log = with(&with(&founded(), A, expel(B)), A, expel(C));
    for action in [expel(A), grant(A, NodeRole::Worker)] {
        assert_eq!(refusal(&log, A, action), TrustError::LastAdmin(A.node()));
    }
}

#[test]
fn an_unknown_action_is_kept_and_has_no_effect() {
    #[derive(serde::Serialize)]
    struct Body {
        s: NodeId,
        r: bool,
        p: Vec<EntryHash>,
        t: Time,
        a: serde_bytes::ByteBuf,
        later: u8,
    }
    #[derive(serde::Serialize)]
    struct Signed {
        b: serde_bytes::ByteBuf,
        s: Signature,
    }
    let mut log = founded();
    let body = encode(&Body {
        s: A.node(),
        r: false,
        p: log.known(),
        t: Time(1),
        a: encode(&starling_sorted::SortedMap::from([("rotate", 1)])).into(),
        later: 1,
    });
    let s = A.sign(&[b"starling membership entry 1\0".as_slice(), &body].concat());
    let bytes = encode(&Signed { b: body.into(), s });
    let entry: SignedEntry = decode(&bytes, bytes.len()).unwrap();
    assert_eq!(log.merge(std::slice::from_ref(&entry), &A).added, 1);
    assert_eq!(log.roster(), founded().roster());
    assert_eq!(encode(&log.signed()[1]), bytes);
    let log = with(&log, B, expel(C));
    assert_eq!(log.entries().last().unwrap().parents, [entry.hash()]);
}

#[test]
fn a_full_log_still_takes_the_expulsion_of_an_admin() {
    let mut log = founded();
    let mut parent = log.genesis().unwrap();
    let chain = (0..MAX_ENTRIES + 10).map(|_| {
        let entry = SignedEntry::sign(&B, vec![parent], Time(1), &grant(X, NodeRole::Admin));
        parent = entry.hash();
        entry
    });
    let error = log.merge(&chain.collect::<Vec<_>>(), &A).error;
    assert_eq!((log.len(), error), (MAX_ENTRIES, Some(TrustError::Full)));
    assert_eq!(refusal(&log, A, invite(TOKEN, None)), TrustError::Full);
    assert!(with(&log, A, expel(B)).roster().is_expelled(&B.node()));
}

fn random_action(rng: &mut ChaCha12Rng) -> Action {
    let node = Key(rng.random_range(1..9));
    let token = Key(rng.random_range(20..23));
    match rng.random_range(0..12) {
        0 | 1 => invite(token, rng.random_bool(0.6).then(|| rng.random_range(1..3))),
        2..6 => admit(node, token),
        6 => grant(node, NodeRole::Admin),
        7 => grant(node, NodeRole::Worker),
        8 => Action::Revoke { key: id(token) },
        9 => recovery_key(Key(rng.random_range(30..32))),
        _ => expel(node),
    }
}

fn random_signer(rng: &mut ChaCha12Rng) -> Key {
    Key(*[1, 1, 2, 2, 3, 3, 4, 5, 6, 30, 31].choose(rng).unwrap())
}

/// Three logs that diverge and sometimes exchange their entries.
fn random_logs(rng: &mut ChaCha12Rng) -> [Log; 3] {
    let mut logs = [(); 3].map(|()| founded());
    for step in 0..rng.random_range(5..40) {
        let (at, other) = (rng.random_range(0..3), rng.random_range(0..3));
        if rng.random_bool(0.2) {
            logs[at] = union(&logs[at], &logs[other]);
        } else {
            let _ = logs[at].append(&random_signer(rng), Time(step), random_action(rng));
        }
    }
    logs
}

/// The same entries, on a node that has received them all at once.
fn without_memory(log: &Log) -> Log {
    Log::restore(&log.signed(), &A).unwrap()
}

#[test]
fn logs_merged_in_any_order_give_the_same_roster() {
    let (mut disputes, mut suspensions) = (0, 0);
    for seed in 0..400 {
        let mut rng = ChaCha12Rng::seed_from_u64(seed);
        let logs = random_logs(&mut rng);
        let whole = without_memory(&union(&union(&logs[2], &logs[0]), &logs[1]));
        let is_disputed = !whole.roster().conflicts().is_empty();
        disputes += usize::from(is_disputed);
        suspensions += usize::from(!whole.roster().suspended().is_empty());
        for _ in 0..3 {
            let (mut log, mut entries) = (Log::default(), whole.signed());
            entries.shuffle(&mut rng);
            for _ in 0..whole.len() {
                for batch in entries.chunks(rng.random_range(1..8)) {
                    log.merge(batch, &A);
                }
            }
            assert_eq!(
                (log.len(), log.sum()),
                (whole.len(), whole.sum()),
                "seed {seed}"
            );
            let log = without_memory(&log);
            assert_eq!(
                !log.roster().conflicts().is_empty(),
                is_disputed,
                "seed {seed}"
            );
            assert!(is_disputed || log.roster() == whole.roster(), "seed {seed}");
        }
    }
    assert!(
        disputes < 200 && suspensions > 50,
        "{disputes} {suspensions}"
    );
}

#[test]
fn an_expelled_admin_changes_nothing_by_backdating_and_cannot_fill_the_log() {
    for seed in 0..150 {
        let mut rng = ChaCha12Rng::seed_from_u64(seed);
        // The expeller owes its rights to the expelled admin, and to a token with few uses.
        let log = with(
            &with(&founded(), B, invite(TOKEN, Some(1))),
            B,
            admit(X, TOKEN),
        );
        let mut log = with(&log, C, invite(Key(21), Some(2)));
        if rng.random_bool(0.5) {
            log = with(&log, A, recovery_key(Key(32)));
        }
        let end = [expel(B), grant(B, NodeRole::Worker)];
        let mut honest = with(&log, X, end.choose(&mut rng).unwrap().clone());
        let mut log = honest.clone();
        for round in 0..8 {
            let mut hashes: Vec<EntryHash> = log.entries().map(|it| it.hash).collect();
            let forged = (0..rng.random_range(1..30)).map(|_| {
                let parents = vec![*hashes.choose(&mut rng).unwrap()];
                let action = random_action(&mut rng);
                let entry = match *[2, 2, 2, 5, 6, 30].choose(&mut rng).unwrap() {
                    30 => SignedEntry::sign_for_recovery(&Key(30), parents, Time(0), &action),
                    key => SignedEntry::sign(&Key(key), parents, Time(0), &action),
                };
                hashes.push(entry.hash());
                entry
            });
            log.merge(&forged.collect::<Vec<_>>(), &A);
            let later = [
                grant(Key(50 + round), NodeRole::Admin),
                expel(Key(49 + round)),
            ];
            for action in later {
                let entry = honest.append(&X, Time(2), action).unwrap();
                assert_eq!(log.merge(&[entry], &A).added, 1);
            }
            let (roster, expected) = (log.roster(), honest.roster());
            assert_eq!(roster.members(), expected.members(), "seed {seed}");
            assert_eq!(roster.invites(), expected.invites(), "seed {seed}");
            assert_eq!(
                roster.recovery_key(),
                expected.recovery_key(),
                "seed {seed}"
            );
            assert!(log.len() <= honest.len() + 40, "seed {seed}");
        }
    }
}

#[test]
fn diverged_logs_synchronise_in_small_batches() {
    for seed in 0..50 {
        let [mut one, other, _] = random_logs(&mut ChaCha12Rng::seed_from_u64(seed));
        let (expected, mut start) = (union(&one, &other), Some(0));
        while let Some(at) = start {
            let (entries, next) = other.missing_from(&one.known(), at, 500);
            assert_eq!(one.merge(&entries, &A).error, None, "seed {seed}");
            start = next;
        }
        assert_eq!(one.sum(), expected.sum(), "seed {seed}");
        assert_eq!(one.missing(&one.known(), 500), (vec![], false));
    }
}

#[test]
fn a_changed_entry_is_refused_without_a_panic() {
    let mut rng = ChaCha12Rng::seed_from_u64(1);
    let signer = Ed25519::from_seed(&[1; 32]);
    let entry = SignedEntry::sign(&signer, Vec::new(), Time(1), &genesis(&[B]));
    assert_eq!(entry.open(&signer).unwrap().action, genesis(&[B]));
    assert_eq!(entry.open(&A), Err(EntryError::Signature));
    let samples: Vec<SignedEntry> = random_logs(&mut rng).iter().flat_map(Log::signed).collect();
    for _ in 0..20_000 {
        let mut bytes = encode(samples.choose(&mut rng).unwrap());
        for _ in 0..rng.random_range(1..4) {
            let at = rng.random_range(0..bytes.len());
            match rng.random_range(0..4) {
                0 => bytes.insert(at, rng.random()),
                1 => drop(bytes.remove(at)),
                _ => bytes[at] = rng.random(),
            }
        }
        if let Ok(changed) = decode::<SignedEntry>(&bytes, bytes.len()) {
            assert!(changed.open(&A).is_err() || samples.contains(&changed));
        }
    }
}
