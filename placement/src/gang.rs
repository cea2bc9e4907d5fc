//! The distribution of a gang's members over hosts.

/// A gang holds capacity for this multiple of its members, so that it starts on the hosts that are free first.
const HOLD_FACTOR: u32 = 4;
/// Minimum number of members for which a gang holds capacity.
const MIN_HOLDS: u32 = 8;

/// The number of members for which a gang of `count` holds capacity while it gathers.
pub fn hold_count(count: u32) -> u32 {
    count.saturating_mul(HOLD_FACTOR).max(MIN_HOLDS)
}

/// Deals `total` members to hosts in turn, each up to its limit. The sum is less than `total` if the limits are too low.
pub fn distribute(total: u32, limits: &[u32]) -> Vec<u32> {
    let mut given = vec![0; limits.len()];
    let mut left = total;
    loop {
        let before = left;
        for (given, limit) in given.iter_mut().zip(limits) {
            if left > 0 && *given < *limit {
                *given += 1;
                left -= 1;
            }
        }
        if left == before {
            return given;
        }
    }
}

/// Chooses an address for each host from its candidates: the one that shares the longest prefix with an address of another
/// host. Addresses that several hosts have, such as those of container bridges, and loopback addresses are a last resort.
pub fn addresses<'a>(hosts: &[Vec<&'a str>]) -> Vec<Option<&'a str>> {
    let chosen = hosts.iter().enumerate().map(|(at, own)| {
        let others = || {
            hosts
                .iter()
                .enumerate()
                .filter(|(other, _)| *other != at)
                .flat_map(|(_, it)| it)
        };
        own.iter().rev().copied().max_by_key(|address| {
            let is_loopback = address.starts_with("127.") || *address == "::1";
            let common = |other: &&str| {
                other
                    .bytes()
                    .zip(address.bytes())
                    .take_while(|(a, b)| a == b)
                    .count()
            };
            let is_unique = others().all(|other| other != address);
            (
                !is_loopback && is_unique,
                is_loopback,
                !address.contains(':'),
                others().map(common).max(),
            )
        })
    });
    chosen.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_gang_holds_spare_capacity() {
        assert_eq!([1, 30, 300].map(hold_count), [8, 120, 1_200]);
    }

    #[test]
    fn members_are_spread_before_a_host_gets_more() {
        assert_eq!(distribute(3, &[4, 4, 4, 4]), [1, 1, 1, 0]);
        assert_eq!(distribute(8, &[1, 0, 9, 2]), [1, 0, 5, 2]);
        assert_eq!(distribute(8, &[1, 2]), [1, 2]);
    }

    #[test]
    fn members_get_the_addresses_of_their_common_network() {
        let hosts = [
            vec!["127.0.0.1", "172.17.0.1", "100.64.3.1", "192.168.1.10"],
            vec!["172.17.0.1", "fd00::2", "192.168.1.21", "127.0.0.1"],
            vec!["172.17.0.1", "127.0.0.1"],
            vec![],
        ];
        assert_eq!(
            addresses(&hosts),
            [
                Some("192.168.1.10"),
                Some("192.168.1.21"),
                Some("127.0.0.1"),
                None
            ]
        );
    }
}
