//! The keys of `update` that the released [`Update`](crate::Update) cannot gain: stages, and scheduled image updates.

use serde::{Deserialize, Serialize};
use starling_placement::Constraint;

use crate::container::Container;
use crate::error::SpecError;
use crate::job::{JobSpec, MAX_COUNT, Restart};
use crate::schedule::{Schedule, Times};

/// Maximum number of waves.
pub const MAX_WAVES: usize = 16;
/// Maximum time before an automatic promotion, in milliseconds (30 days).
const MAX_PROMOTE_MS: u64 = 30 * 24 * 3_600_000;
/// The end of the reason of an update that waits for a user.
pub const PROMOTION_WAIT: &str = "`starling promote` continues the update";

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct UpdateOptions {
    /// Number of new tasks in the first stage; 0 if there is no such stage.
    #[serde(rename = "c")]
    pub canary: u32,
    /// The nodes of each wave. A node belongs to the first that it matches, or else to a last one.
    #[serde(rename = "w")]
    pub waves: Vec<Constraint>,
    /// Time after which a stage is promoted, in milliseconds. `None` waits for a user.
    #[serde(rename = "p")]
    pub promote_ms: Option<u64>,
    /// The times at which newer images are deployed from their registries.
    #[serde(rename = "i")]
    pub pull: Option<Schedule>,
}

impl UpdateOptions {
    pub const fn has_stages(&self) -> bool {
        self.canary > 0 || !self.waves.is_empty()
    }
}

/// The progress of a staged update. Every field is monotonic, so that the owners' values can be merged.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Staging {
    /// Number of stages that were promoted.
    #[serde(rename = "s")]
    pub stage: u32,
    /// For a service on each node, the last position in the order of nodes that runs the new version.
    #[serde(rename = "f")]
    pub frontier: u64,
}

impl Staging {
    pub fn is_none(&self) -> bool {
        *self == Self::default()
    }

    #[must_use]
    pub fn merged(self, other: Self) -> Self {
        Self {
            stage: self.stage.max(other.stage),
            frontier: self.frontier.max(other.frontier),
        }
    }
}

impl JobSpec {
    pub fn update_options(&self) -> Option<&UpdateOptions> {
        self.group.update_options.as_deref()
    }

    pub fn set_update_options(&mut self, options: Option<UpdateOptions>) {
        let options = options.filter(|it| *it != UpdateOptions::default());
        if self.update_options() != options.as_ref() {
            (self.group.update_options, self.original) = (options.map(Box::new), None);
        }
    }

    /// The stages in which the job replaces an earlier version, if any.
    pub fn stages(&self) -> Option<&UpdateOptions> {
        let is_staged = self.replaces.is_some() && !self.group.skips_stages;
        self.update_options()
            .filter(|it| is_staged && it.has_stages())
    }

    /// Marks a restart or a rollback, whose version has run before.
    pub fn skip_stages(&mut self) {
        if self.update_options().is_some_and(UpdateOptions::has_stages) {
            (self.group.skips_stages, self.original) = (true, None);
        }
    }

    pub(crate) fn check_update_options(&self) -> Result<(), SpecError> {
        let Some(options) = self.update_options() else {
            return Ok(());
        };
        if let Some(schedule) = &options.pull {
            let checked = schedule.check().and_then(|()| Times::check(schedule));
            checked.map_err(|it| SpecError::new("update.pull", it.problem, it.remedy))?;
        }
        let is_service = self.restart == Restart::Always && self.schedule.is_none();
        let stages = if options.canary > 0 {
            "update.canary"
        } else {
            "update.waves"
        };
        let (has_stages, pulls) = (options.has_stages(), options.pull.is_some());
        #[rustfmt::skip]
        let rules = [
            (has_stages && !is_service, stages, "only services are updated in stages", "add `restart = \"always\"`, or omit it"),
            (options.canary > MAX_COUNT, "update.canary", "it is out of range", "specify 1 to 100000"),
            (options.waves.len() > MAX_WAVES, "update.waves", "there are more than 16 waves", "list fewer"),
            (!options.waves.is_empty() && !self.sharing.each_node, "update.waves", "only a service on each node has waves", "add `on = \"each-node\"`, or use `canary`"),
            (options.promote_ms.is_some() && !has_stages, "update.promote", "the update has no stages", "add `canary` or `waves`"),
            (options.promote_ms > Some(MAX_PROMOTE_MS), "update.promote", "the time is longer than 30 days", "specify at most 30d, or \"manual\""),
            (pulls && !self.containers().any(Container::follows_tag), "update.pull", "the job has no image with a tag and `pull = \"missing\"`", "omit it"),
            (pulls && self.project.is_empty() && self.run_of.is_none(), "update.pull", "the job has no project", "add `project`"),
            (pulls && !self.is_declarable() && self.run_of.is_none(), "update.pull", "only named services and schedules are updated", "add `name` and `restart = \"always\"`"),
        ];
        match rules.into_iter().find(|(is_broken, ..)| *is_broken) {
            Some((_, field, problem, remedy)) => Err(SpecError::new(field, problem, remedy)),
            None => Ok(()),
        }
    }
}
