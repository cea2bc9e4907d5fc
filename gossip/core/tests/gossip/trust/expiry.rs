//! Expiry with wrong clocks.

use super::*;

const HOUR: u64 = 3_600_000_000;

fn at(hours: u64) -> Time {
    Time(hours * HOUR)
}

fn append(log: &mut Log, hours: u64, action: Action) {
    log.append(&A, at(hours), action).unwrap();
}

/// Adds a token and a user with this key and the next, for an hour.
fn issue(log: &mut Log, key: u8, hours: u64) {
    let mut invite = Invite::new(id(Key(key)), NodeRole::Admin);
    let user = id(Key(key + 1));
    let mut user = Credential::new(user, CredentialKind::Bearer, "u".into(), UserRole::Viewer);
    (invite.expires, user.expires) = (Some(at(hours + 1)), Some(at(hours + 1)));
    append(log, hours, Action::Invite(invite));
    append(log, hours, Action::Credential(user));
}

fn check(log: &Log, key: u8, hours: u64) -> Result<(), TrustError> {
    let checked = log.roster().invites()[&id(Key(key))].check(at(hours));
    let user = log.roster().user_by_bearer(&id(Key(key + 1)), at(hours));
    assert_eq!(user.is_some(), checked.is_ok());
    checked
}

#[test]
fn a_clock_from_before_a_token_refuses_it_unless_it_never_expires() {
    let mut log = founded();
    issue(&mut log, 40, 100);
    append(&mut log, 100, invite(TOKEN, None));
    assert_eq!(check(&log, 40, 0), Err(TrustError::ClockBehind));
    assert_eq!(check(&log, 40, 100), Ok(()));
    assert_eq!(log.roster().invites()[&id(TOKEN)].check(at(0)), Ok(()));
}

#[test]
fn a_later_entry_ends_the_earlier_tokens_but_no_later_one() {
    let mut log = founded();
    issue(&mut log, 40, 100);
    append(&mut log, 1_000_000, invite(TOKEN, None));
    issue(&mut log, 50, 100);
    assert_eq!(check(&log, 40, 100), Err(TrustError::TokenExpired));
    assert_eq!(check(&log, 50, 100), Ok(()));
}

#[test]
fn a_void_entry_ends_no_token() {
    let mut log = founded();
    issue(&mut log, 40, 100);
    let mut forged = log.clone();
    forged.append(&B, at(200), invite(TOKEN, None)).unwrap();
    append(&mut log, 100, expel(B));
    assert_eq!(check(&union(&log, &forged), 40, 100), Ok(()));
}

#[test]
fn a_node_remembers_a_deadline_that_it_has_seen_pass() {
    let mut log = founded();
    issue(&mut log, 40, 100);
    assert_eq!(log.next_expiry(), Some(at(101)));
    log.expire(at(101));
    assert_eq!(log.next_expiry(), None);
    let mut restored = without_memory(&log);
    assert_eq!(check(&restored, 40, 100), Ok(()));
    restored.recall(log.memory().clone());
    assert_eq!(check(&restored, 40, 100), Err(TrustError::TokenExpired));
}
