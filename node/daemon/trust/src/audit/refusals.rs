//! Merges the refusals of each client, so that one client cannot fill the log.

use std::net::IpAddr;

use starling_api::authority::client_address;
use starling_api::{AuditRecord, codes};
use starling_sorted::{SortedMap, SortedSet};

/// Time for which refusals are merged, in milliseconds.
const PERIOD_MS: u64 = 60_000;
/// Maximum number of different refusals of a client that are recorded individually in one period.
const MAX_DIFFERENT: usize = 20;
/// Maximum number of clients in one period. Further ones count as one.
const MAX_CLIENTS: usize = 256;
/// The action of a record that stands for different requests.
const OTHERS: &str = "other requests";

/// Whether the record is that of a request that was rejected before it changed anything.
pub(super) fn is_refusal(record: &AuditRecord) -> bool {
    use codes::{BAD_REQUEST, BUSY, FORBIDDEN, INVALID, NOT_FOUND, TOO_LARGE, UNAUTHORIZED};
    [
        UNAUTHORIZED,
        FORBIDDEN,
        BAD_REQUEST,
        INVALID,
        TOO_LARGE,
        NOT_FOUND,
        BUSY,
    ]
    .contains(&&*record.result)
}

/// An action, its object and its result.
type Kind = (String, String, String);

fn kind(record: &AuditRecord) -> Kind {
    (
        record.action.clone(),
        record.object.clone(),
        record.result.clone(),
    )
}

#[derive(Default)]
struct Client {
    recorded: SortedSet<Kind>,
    /// The latest of the refusals that are not recorded yet, with their count.
    merged: SortedMap<Kind, AuditRecord>,
}

/// The refusals of the current period.
#[derive(Default)]
pub(super) struct Refusals {
    start_ms: u64,
    clients: SortedMap<(String, Option<IpAddr>), Client>,
}

impl Refusals {
    /// Returns the records to write now: the counts of a period that has ended, and `record` unless it is merged.
    pub(super) fn add(&mut self, mut record: AuditRecord) -> Vec<AuditRecord> {
        let mut due = Vec::new();
        if record.at_ms.abs_diff(self.start_ms) >= PERIOD_MS {
            due = self.take_counts();
            (self.start_ms, self.clients) = (record.at_ms, SortedMap::new());
        }
        if !is_refusal(&record) {
            due.push(record);
            return due;
        }
        let address = record.from.as_ref().and_then(|it| it.parse().ok());
        let mut key = (record.user.clone(), address.map(client_address));
        if self.clients.len() >= MAX_CLIENTS && !self.clients.contains_key(&key) {
            // The number of users is limited, but that of addresses is not.
            (key.1, record.from) = (None, None);
        }
        let client = self.clients.entry(key).or_default();
        if !client.recorded.contains(&kind(&record)) {
            if client.recorded.len() < MAX_DIFFERENT {
                client.recorded.insert(kind(&record));
                due.push(record);
                return due;
            }
            (record.action, record.object) = (OTHERS.to_owned(), String::new());
        }
        let earlier = client.merged.get(&kind(&record)).and_then(|it| it.count);
        record.count = Some(earlier.unwrap_or_default() + 1);
        client.merged.insert(kind(&record), record);
        due
    }

    /// Returns a record for each kind of refusal that was merged since the last call.
    pub(super) fn take_counts(&mut self) -> Vec<AuditRecord> {
        let clients = self.clients.values_mut();
        clients
            .flat_map(|it| std::mem::take(&mut it.merged).into_values())
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn refusal(at_ms: u64, from: &str, object: &str) -> AuditRecord {
        let mut record = AuditRecord::new("-", "stop job", object, codes::UNAUTHORIZED);
        (record.at_ms, record.from) = (at_ms, Some(from.to_owned()));
        record
    }

    #[test]
    fn a_client_gets_few_records_per_period_and_all_refusals_are_counted() {
        let mut refusals = Refusals::default();
        let mut written = Vec::new();
        for n in 0..1_100 {
            written.extend(refusals.add(refusal(n, &format!("2001:db8::{n}"), &n.to_string())));
            written.extend(refusals.add(refusal(n, "192.0.2.1", "web")));
        }
        assert_eq!(written.len(), MAX_DIFFERENT + 1);
        assert_eq!(
            refusals
                .add(AuditRecord::new("-", "stop job", "web", "ok"))
                .len(),
            1
        );
        let due = refusals.add(refusal(PERIOD_MS, "192.0.2.1", "web"));
        let due: Vec<_> = due.iter().map(|it| (&*it.action, it.count)).collect();
        assert_eq!(
            due,
            [
                ("stop job", Some(1_099)),
                (OTHERS, Some(1_080)),
                ("stop job", None)
            ]
        );
    }

    #[test]
    fn the_number_of_clients_is_bounded() {
        let mut refusals = Refusals::default();
        let all =
            (0..10_000).flat_map(|n| refusals.add(refusal(0, &format!("2001:db8:{n}::1"), "web")));
        assert_eq!(all.count(), MAX_CLIENTS + 1);
        assert_eq!(refusals.take_counts()[0].count, Some(10_000 - 257));
    }
}
