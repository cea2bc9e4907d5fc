//! The parent control group of a project's containers.

use serde::{Deserialize, Serialize};
use starling_runner::cgroup::{self, IDLE_SLICE};
use starling_runner::project::ProjectLimits;

use super::{IsolationError, programs};

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Slice {
    /// The name of its unit. For systemd, a dash separates it from the name of its parent.
    unit: String,
    is_idle: bool,
    /// Whether systemd manages it. It would then undo changes to the group's files.
    has_systemd: bool,
}

impl Slice {
    /// `parent` is `None` for a slice at the top. Without systemd, the only other parent is [`IDLE_SLICE`].
    pub(super) fn new(tag: &str, user: u32, parent: Option<&str>, has_systemd: bool) -> Self {
        let prefix = match parent {
            Some(parent) => parent.replace(".slice", "-"),
            None => "starling_".to_owned(),
        };
        Self {
            unit: format!("{prefix}{tag}_{user}.slice"),
            is_idle: parent == Some(IDLE_SLICE),
            has_systemd,
        }
    }

    fn path(&self) -> String {
        match self.is_idle {
            true => format!("{IDLE_SLICE}/{}", self.unit),
            false => self.unit.clone(),
        }
    }

    /// The value for the container runtime's `CgroupParent`.
    pub(crate) fn parent(&self) -> String {
        match self.has_systemd {
            true => self.unit.clone(),
            false => format!("/{}", self.path()),
        }
    }

    /// Creates the slice if it is missing, and sets its limits.
    pub(super) async fn limit(&self, limits: ProjectLimits) -> Result<(), IsolationError> {
        if !self.has_systemd {
            let path = self.path();
            return super::blocking(move || cgroup::limit_slice(&path, limits))
                .await
                .map_err(IsolationError::Limits);
        }
        let properties = [
            format!("MemoryMax={}", limits.memory),
            "MemorySwapMax=0".to_owned(),
            format!("TasksMax={}", limits.pids),
            format!("CPUWeight={}", limits.weight.div_ceil(10).clamp(1, 10_000)),
        ];
        let mut args = vec!["set-property", "--runtime", &self.unit];
        args.extend(properties.iter().map(String::as_str));
        programs::run("systemctl", &["start", &self.unit], "").await?;
        programs::run("systemctl", &args, "").await.map(drop)
    }

    /// Removes a slice that has no containers. One that remains is empty, and ends with the next boot.
    pub(super) async fn remove(&self) {
        if !self.has_systemd {
            return cgroup::remove_slice(&self.path());
        }
        let _ = programs::run("systemctl", &["stop", &self.unit], "").await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_drivers_get_the_same_group() {
        let parents =
            |parent| [true, false].map(|systemd| Slice::new("n", 7, parent, systemd).parent());
        assert_eq!(parents(None), ["starling_n_7.slice", "/starling_n_7.slice"]);
        let idle = [
            "starling_idle-n_7.slice",
            "/starling_idle.slice/starling_idle-n_7.slice",
        ];
        assert_eq!(parents(Some(IDLE_SLICE)), idle);
        let own = Slice::new("n", 7, Some("starling-containers.slice"), true);
        assert_eq!(own.parent(), "starling-containers-n_7.slice");
    }
}
