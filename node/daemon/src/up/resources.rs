//! Finds this node's named resources, and publishes them as labels.

use std::collections::BTreeMap;
use std::path::PathBuf;

use starling_cli::CliError;
use starling_exec::Devices;
use starling_wire::NodeStatic;

use crate::cli::UpArgs;

/// The directory in which tests provide mock `dev`, `proc` and `sys` directories.
const TEST_ROOT: &str = "STARLING_TEST_DEVICE_ROOT";
/// Maximum length of a label's value that gossip accepts, in bytes.
const MAX_VALUE: usize = 512;
/// Maximum number of labels. Gossip accepts 64, and the executors add some when a container runtime appears.
const MAX_LABELS: usize = 60;
/// Maximum total size of the labels, in bytes. The rest of the static part's 8 KiB is for addresses and other facts.
const MAX_TOTAL: usize = 6 * 1024;

/// The named resources do not fit into the node's record. Gossip would drop labels silently.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum PublishError {
    #[error(
        "--resource: the label `{0}` would exceed {MAX_VALUE} bytes; declare fewer items, or use shorter IDs"
    )]
    List(String),
    #[error(
        "--resource: this node would have more than {MAX_LABELS} labels or {MAX_TOTAL} bytes of labels, and each resource \
         needs two; declare fewer resources or labels"
    )]
    Total,
}

/// The directory that contains `dev`, `proc` and `sys`.
pub(super) fn system_root() -> PathBuf {
    std::env::var_os(TEST_ROOT).map_or_else(|| "/".into(), PathBuf::from)
}

pub(super) fn find(args: &UpArgs) -> Result<Devices, CliError> {
    Devices::new(&args.resources, &system_root())
        .map_err(|error| CliError::Usage(format!("--resource: {error}")))
}

/// Adds the labels of the named resources to the static part.
pub(super) fn publish(
    labels: BTreeMap<String, String>,
    fixed: &mut NodeStatic,
) -> Result<(), PublishError> {
    if labels.is_empty() {
        return Ok(());
    }
    if let Some((key, _)) = labels.iter().find(|(_, value)| value.len() > MAX_VALUE) {
        return Err(PublishError::List(key.clone()));
    }
    fixed.labels.extend(labels);
    let size = starling_wire::encode(&fixed.labels).len();
    match fixed.labels.len() <= MAX_LABELS && size <= MAX_TOTAL {
        true => Ok(()),
        false => Err(PublishError::Total),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn labels_that_gossip_would_drop_are_refused() {
        let publish = |count: usize, length: usize| {
            let labels = (0..count).map(|index| (index.to_string(), "x".repeat(length)));
            publish(labels.collect(), &mut NodeStatic::default())
        };
        assert_eq!(publish(8, MAX_VALUE), Ok(()));
        assert_eq!(
            publish(1, MAX_VALUE + 1),
            Err(PublishError::List("0".to_owned()))
        );
        assert_eq!(publish(16, MAX_VALUE), Err(PublishError::Total));
        assert_eq!(publish(MAX_LABELS + 1, 1), Err(PublishError::Total));
    }
}
