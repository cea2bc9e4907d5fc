//! Measures the utilization of the busiest physical interface with a known speed. One file provides the byte counters
//! of all interfaces. The speeds are refreshed periodically.

use std::fs;
use std::time::Duration;

use starling_sorted::SortedMap;

use crate::procfs::Counters;

/// Number of samples between refreshes of the link speeds.
const LOOKUP_EVERY: u32 = 60;

/// Tracks the byte counters of the machine's links.
#[derive(Debug)]
pub(super) struct Network {
    counters: Counters,
    /// Bytes per second of each physical interface whose speed is known.
    speeds: SortedMap<String, u64>,
    before: SortedMap<String, (u64, u64)>,
    samples: u32,
}

impl Network {
    pub(super) fn new() -> Self {
        let (counters, speeds) = (Counters::open("/proc/net/dev"), speeds());
        Self {
            before: read(&counters, &speeds),
            counters,
            speeds,
            samples: 0,
        }
    }

    /// Utilization since the previous call, in units of 1/255. It is 0 if no speed is known.
    pub(super) fn pressure(&mut self, elapsed: Duration) -> u8 {
        self.samples += 1;
        if self.samples.is_multiple_of(LOOKUP_EVERY) {
            self.speeds = speeds();
        }
        if self.speeds.is_empty() {
            return 0;
        }
        let now = read(&self.counters, &self.speeds);
        let used = |(name, (received, sent)): (&String, &(u64, u64))| {
            let (received_before, sent_before) = self.before.get(name)?;
            let more = received
                .saturating_sub(*received_before)
                .max(sent.saturating_sub(*sent_before));
            let most = u128::from(*self.speeds.get(name)?) * elapsed.as_millis() / 1000;
            Some(super::share(more, u64::try_from(most).unwrap_or(u64::MAX)))
        };
        let most = now.iter().filter_map(used).max();
        self.before = now;
        most.unwrap_or(0)
    }
}

/// The physical interfaces whose driver knows their speed.
fn speeds() -> SortedMap<String, u64> {
    let mut found = SortedMap::new();
    for entry in fs::read_dir("/sys/class/net")
        .into_iter()
        .flatten()
        .flatten()
    {
        let path = entry.path();
        if !path.join("device").exists() {
            continue;
        }
        let megabits = fs::read_to_string(path.join("speed")).ok();
        let megabits = megabits.and_then(|text| text.trim().parse::<i64>().ok());
        if let (Some(megabits @ 1..), Ok(name)) = (megabits, entry.file_name().into_string()) {
            found.insert(name, megabits.unsigned_abs().saturating_mul(125_000));
        }
    }
    found
}

fn read(counters: &Counters, wanted: &SortedMap<String, u64>) -> SortedMap<String, (u64, u64)> {
    if wanted.is_empty() {
        return SortedMap::new();
    }
    let mut counted = parse(&counters.read().unwrap_or_default());
    counted.retain(|name, _| wanted.contains_key(name));
    counted
}

/// Bytes received and sent per interface.
pub(super) fn parse(text: &str) -> SortedMap<String, (u64, u64)> {
    let line = |line: &str| {
        let (name, numbers) = line.split_once(':')?;
        let numbers: Vec<&str> = numbers.split_whitespace().collect();
        let received = numbers.first()?.parse().ok()?;
        Some((
            name.trim().to_owned(),
            (received, numbers.get(8)?.parse().ok()?),
        ))
    };
    text.lines().filter_map(line).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_counters_are_read() {
        let text = "Inter-|   Receive  |  Transmit\n face |bytes packets\n  \
                    eth0: 189 7 0 0 0 0 0 0 586 4 0 0 0 0 0 0\nbad: 1\n";
        assert_eq!(
            parse(text),
            SortedMap::from([("eth0".to_owned(), (189, 586))])
        );
    }
}
