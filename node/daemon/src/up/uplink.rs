//! The labels that describe a node's network connection to the failure detectors of all nodes.

use std::fs;
use std::path::Path;

use starling_gossip::{FAILURE_TIMEOUT_LABEL, LINK_LABEL, METERED, WIRELESS};

use crate::cli::UpArgs;

pub(super) fn labels(args: &UpArgs) -> impl Iterator<Item = (String, String)> + use<> {
    let link = match args.metered {
        true => Some(METERED),
        false => is_wireless(Path::new("/sys/class/net")).then_some(WIRELESS),
    };
    let timeout = args.failure_timeout.map(|it| it.as_secs().to_string());
    let all = [
        (LINK_LABEL, link.map(str::to_owned)),
        (FAILURE_TIMEOUT_LABEL, timeout),
    ];
    all.into_iter()
        .filter_map(|(key, value)| Some((key.to_owned(), value?)))
}

/// Whether some physical interfaces are connected, and all of those are Wi-Fi.
fn is_wireless(interfaces: &Path) -> bool {
    let all = fs::read_dir(interfaces).into_iter().flatten().flatten();
    let is_connected = |path: &Path| {
        let carrier = fs::read_to_string(path.join("carrier"));
        path.join("device").exists() && carrier.is_ok_and(|text| text.trim() == "1")
    };
    let connected = all.map(|it| it.path()).filter(|path| is_connected(path));
    connected.map(|path| path.join("phy80211").exists()).min() == Some(true)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_is_wireless_until_a_cable_is_connected() {
        let root = tempfile::tempdir().unwrap();
        let add = |name: &str, entries: &[&str], carrier: &str| {
            let path = root.path().join(name);
            for entry in entries {
                fs::create_dir_all(path.join(entry)).unwrap();
            }
            fs::write(path.join("carrier"), carrier).unwrap();
            is_wireless(root.path())
        };
        assert!(!add("docker0", &["bridge"], "1\n"));
        assert!(add("wlan0", &["device", "phy80211"], "1\n"));
        assert!(add("eth0", &["device"], "0\n"));
        assert!(!add("eth0", &["device"], "1\n"));
    }
}
