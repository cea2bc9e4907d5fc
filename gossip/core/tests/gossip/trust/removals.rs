//! Removals stay in force, and a cluster keeps an admin.

use rand::seq::IteratorRandom;
use starling_sorted::SortedSet;

use super::*;

const USER: Key = Key(40);

fn user(key: Key) -> Action {
    let kind = CredentialKind::Bearer;
    Action::Credential(Credential::new(
        id(key),
        kind,
        "user".into(),
        UserRole::Viewer,
    ))
}

fn has_user(log: &Log, key: Key) -> bool {
    log.roster().user_by_bearer(&id(key), Time(1)).is_some()
}

fn restarted(log: &Log) -> Log {
    let mut restored = without_memory(log);
    restored.recall(log.memory().clone());
    restored
}

fn upheld(log: &Log, admin: Key) -> Log {
    let actions = log.upholding().into_iter();
    actions.fold(log.clone(), |log, action| with(&log, admin, action))
}

/// The log in which B has removed X and a user and isolated a project, and the one in which A has demoted B meanwhile.
fn diverged() -> (Log, Log) {
    let log = with(&founded(), A, invite(TOKEN, None));
    let log = with(&with(&log, A, admit(X, TOKEN)), A, user(USER));
    let actions = [
        expel(X),
        Action::Revoke { key: id(USER) },
        log.roster().isolation("shop"),
    ];
    let removed = actions
        .into_iter()
        .fold(log.clone(), |log, it| with(&log, B, it));
    (removed, with(&log, A, grant(B, NodeRole::Worker)))
}

fn are_in_force(log: &Log) -> [bool; 4] {
    let roster = log.roster();
    [
        !roster.is_member(&X.node()),
        !has_user(log, USER),
        roster.invites()[&id(TOKEN)].is_revoked,
        roster.project_user("shop").is_some(),
    ]
}

#[test]
fn an_admin_that_has_applied_removals_upholds_them_for_all() {
    let (removed, demoted) = diverged();
    let (witness, unaware) = (
        restarted(&union(&removed, &demoted)),
        union(&demoted, &removed),
    );
    assert_eq!(are_in_force(&witness), [true; 4]);
    assert_eq!(witness.roster().conflicts().len(), 3);
    assert_eq!(are_in_force(&unaware), [false; 4]);
    let log = upheld(&witness, C);
    assert_eq!(log.roster(), union(&unaware, &log).roster());
    assert_eq!(are_in_force(&log), [true; 4]);
    assert_eq!(log.roster().conflicts(), []);
    assert_eq!(log.roster().suspended()[&X.node()].role, NodeRole::Admin);
    let confirmed = with(&log, A, grant(X, NodeRole::Admin));
    assert!(merged(&confirmed, &witness).is_admin(&X.node()));
}

#[test]
fn a_removed_node_cannot_confirm_itself_or_admit_another() {
    let (removed, demoted) = diverged();
    let unaware = union(&demoted, &removed);
    let thief = with(&unaware, X, grant(Y, NodeRole::Admin));
    let thief = with(&with(&thief, Y, grant(X, NodeRole::Admin)), X, expel(C));
    let witness = union(&union(&removed, &demoted), &thief);
    assert_eq!(members(witness.roster()), [1, 2, 3]);
}

#[test]
fn the_removals_of_an_admin_that_was_demoted_while_unreachable_count_once() {
    let (removed, mut demoted) = diverged();
    demoted.set_awaited(B.node(), true);
    let mut log = union(&restarted(&demoted), &with(&removed, B, expel(A)));
    assert_eq!(are_in_force(&log), [true; 4]);
    assert!(log.roster().is_admin(&A.node()));
    log.set_awaited(B.node(), false);
    let log = union(&log, &with(&removed, B, expel(C)));
    assert!(log.roster().is_admin(&C.node()));
    assert_eq!(are_in_force(&restarted(&log)), [true; 4]);
}

#[test]
fn one_of_the_last_admins_stays_if_all_demote_themselves_at_once() {
    let log = with(&founded(), A, expel(C));
    let sides = [A, B].map(|it| with(&log, it, grant(it, NodeRole::Worker)));
    let roster = merged(&sides[0], &sides[1]);
    let (admins, workers): (Vec<_>, Vec<_>) = [A, B]
        .into_iter()
        .partition(|it| roster.is_admin(&it.node()));
    let ([admin], [worker]) = (&admins[..], &workers[..]) else {
        panic!("{roster:?}");
    };
    let log = with(
        &union(&sides[0], &sides[1]),
        *admin,
        grant(*worker, NodeRole::Admin),
    );
    let log = with(&log, *worker, grant(*admin, NodeRole::Worker));
    assert!(log.roster().is_admin(&worker.node()) && !log.roster().is_admin(&admin.node()));
}

#[test]
fn isolated_projects_get_different_users_that_no_entry_can_change() {
    let log = founded();
    let Action::Isolate { user, .. } = log.roster().isolation("shop") else {
        panic!("no isolation");
    };
    let isolate = |project: &str, user| Action::Isolate {
        project: project.into(),
        user,
    };
    let log = with(
        &with(&log, A, isolate("shop", user)),
        A,
        isolate("bank", user),
    );
    let log = with(
        &with(&log, A, isolate("shop", user + 9)),
        A,
        isolate("root", 0),
    );
    let users: Vec<_> = log.roster().isolated().values().copied().collect();
    assert_eq!(users, [user + 1, user]);
}

/// A node's log, and the removals that it has seen in force.
#[derive(Clone)]
struct Observer {
    log: Log,
    /// The nodes, each with the entry that removed it.
    nodes: SortedSet<(NodeId, EntryHash)>,
    users: SortedSet<KeyId>,
    /// Number of checks at which the entries alone would have readmitted a subject.
    rescues: usize,
}

impl Observer {
    fn follows(&self, entry: EntryHash, earlier: EntryHash) -> bool {
        let (mut open, mut seen) = (vec![entry], SortedSet::new());
        while let Some(hash) = open.pop() {
            let parents = self.log.get(&hash).unwrap().parents.iter();
            open.extend(parents.filter(|it| seen.insert(**it)));
        }
        seen.contains(&earlier)
    }

    /// `decisions` are the grants that users have made. Upholding is no decision.
    fn check(&mut self, decisions: &[(NodeId, EntryHash)], seed: u64) {
        let (roster, plain) = (self.log.roster().clone(), without_memory(&self.log));
        for (node, removal) in &self.nodes {
            let mut known = decisions.iter().filter(|it| self.log.get(&it.1).is_some());
            let is_decided = known.any(|it| it.0 == *node && self.follows(it.1, *removal));
            assert!(
                is_decided || !roster.is_member(node),
                "seed {seed}: {node:?}"
            );
            self.rescues += usize::from(!is_decided && plain.roster().is_member(node));
        }
        for key in &self.users {
            assert!(
                roster.user_by_bearer(key, Time(1)).is_none(),
                "seed {seed}: {key:?}"
            );
            self.rescues += usize::from(plain.roster().user_by_bearer(key, Time(1)).is_some());
        }
        let expelled = roster.expelled().iter();
        self.nodes
            .extend(expelled.map(|(node, it)| (*node, it.entry)));
        let users = roster.credentials().iter().filter(|(_, it)| it.is_revoked);
        self.users.extend(users.map(|(key, _)| *key));
    }
}

#[test]
fn no_order_of_entries_readmits_a_node_or_user_without_a_later_decision() {
    let mut rescues = 0;
    for seed in (0..1000).chain([1813]) {
        let mut rng = ChaCha12Rng::seed_from_u64(seed);
        let log = (40..43).fold(founded(), |log, key| with(&log, A, user(Key(key))));
        let log = [X, Y]
            .into_iter()
            .fold(log, |log, it| with(&log, A, grant(it, NodeRole::Admin)));
        let (nodes, users, mut decisions) = (SortedSet::new(), SortedSet::new(), Vec::new());
        let mut all = vec![
            Observer {
                log,
                nodes,
                users,
                rescues: 0
            };
            4
        ];
        for _ in 0..rng.random_range(10..70) {
            let (at, other) = (rng.random_range(0..4), rng.random_range(0..4));
            let mut entries = all[other].log.signed();
            let log = &mut all[at].log;
            let admins = (1..9)
                .map(Key)
                .filter(|it| log.roster().is_admin(&it.node()));
            let signer = admins.choose(&mut rng).filter(|_| rng.random_bool(0.8));
            let signer = signer.unwrap_or_else(|| random_signer(&mut rng));
            match rng.random_range(0..20) {
                0..4 => drop(log.merge(&entries, &A)),
                4..8 => {
                    entries.shuffle(&mut rng);
                    entries.truncate(rng.random_range(1..=entries.len()));
                    log.merge(&entries, &A);
                }
                8 => *log = restarted(log),
                9 => {
                    for action in log.upholding() {
                        let _ = log.append(&signer, Time(1), action);
                    }
                }
                10 | 11 => {
                    let key = id(Key(rng.random_range(40..43)));
                    let _ = log.append(&signer, Time(1), Action::Revoke { key });
                }
                _ => {
                    let action = random_action(&mut rng);
                    let entry = log.append(&signer, Time(1), action.clone());
                    if let (Ok(entry), Action::Grant { node, .. }) = (entry, action) {
                        decisions.push((node, entry.hash()));
                    }
                }
            }
            all[at].check(&decisions, seed);
        }
        rescues += all.iter().filter(|it| it.rescues > 0).count();
    }
    assert!(rescues > 200, "{rescues}");
}
