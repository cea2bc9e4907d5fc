//! Counts the bytes that a task moves, to distinguish a download from idleness.

use std::fs;

use super::network;
use crate::procfs;

/// The bytes that a task has moved. Data that passes several counters counts once.
#[derive(Debug, Default)]
pub(super) struct Transfers {
    last: [u64; 3],
    total: u64,
}

impl Transfers {
    /// Reads the counters of a task's processes, and returns its total.
    pub(super) fn measure(&mut self, processes: &[u32]) -> u64 {
        let files = processes
            .iter()
            .filter_map(|pid| fs::read_to_string(format!("/proc/{pid}/io")).ok());
        let files: Vec<_> = files.collect();
        let sum = |key| {
            files
                .iter()
                .filter_map(|text| procfs::keyed_in(text, key))
                .fold(0, u64::saturating_add)
        };
        let network = processes.first().and_then(|pid| network_bytes(*pid));
        self.add([sum("rchar:"), sum("wchar:"), network.unwrap_or(0)])
    }

    fn add(&mut self, counters: [u64; 3]) -> u64 {
        let steps = counters
            .into_iter()
            .zip(self.last)
            .map(|(now, last)| now.saturating_sub(last));
        self.total = self.total.saturating_add(steps.max().unwrap_or(0));
        self.last = counters;
        self.total
    }
}

/// The traffic of a process that has its own network namespace.
fn network_bytes(pid: u32) -> Option<u64> {
    if fs::read_link(format!("/proc/{pid}/ns/net")).ok()?
        == fs::read_link("/proc/self/ns/net").ok()?
    {
        return None;
    }
    let mut interfaces = network::parse(&fs::read_to_string(format!("/proc/{pid}/net/dev")).ok()?);
    interfaces.remove("lo");
    Some(
        interfaces
            .into_values()
            .map(|(received, sent)| received.max(sent))
            .fold(0, u64::saturating_add),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_download_counts_once_and_an_exit_takes_nothing_back() {
        let mut transfers = Transfers::default();
        let totals = [[100, 100, 110], [0, 0, 110], [5, 0, 110]].map(|it| transfers.add(it));
        assert_eq!(totals, [110, 110, 115]);
    }
}
