//! The keys of `update` that the released [`UpdateRequest`] cannot gain. A [`JobRequest`] keeps them in `constraints`, as
//! `update.KEY=VALUE`, so that released clients read them and submit them again.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::{ApiError, JobRequest, Quantity, UpdateFailure, UpdateOrder, UpdateRequest};

const PREFIXES: [&str; 4] = [
    "update.canary=",
    "update.wave=",
    "update.promote=",
    "update.pull=",
];

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct UpdateKeys {
    /// Number of new tasks that run until the update is promoted. The update is rolled back if they answer requests
    /// clearly worse than the old ones. Default: none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub canary: Option<u32>,
    /// Services on each node only. One constraint for each wave of nodes, such as `ring=early`; at most 16. The
    /// remaining nodes form the last wave. Default: none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub waves: Vec<String>,
    /// Time for which the canaries or a wave must run before the update continues, in seconds or with a unit (`1h`).
    /// Default: `"manual"`, which waits for `starling promote`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub promote: Option<Quantity>,
    /// Cron schedule on which newer images are deployed from their registries, in UTC unless it begins with
    /// `CRON_TZ=ZONE`. Requires a project. Default: none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pull: Option<String>,
}

/// The table `update` of a job file or request.
#[derive(Deserialize)]
#[serde(deny_unknown_fields, expecting = "a table such as { at_once = 2 }")]
pub(crate) struct UpdateTable {
    order: Option<UpdateOrder>,
    at_once: Option<u32>,
    watch: Option<Quantity>,
    within: Option<Quantity>,
    on_failure: Option<UpdateFailure>,
    canary: Option<u32>,
    #[serde(default)]
    waves: Vec<String>,
    promote: Option<Quantity>,
    pull: Option<String>,
}

impl UpdateTable {
    pub(crate) fn apply(self, request: &mut JobRequest) {
        let Self {
            order,
            at_once,
            watch,
            within,
            on_failure,
            canary,
            waves,
            promote,
            pull,
        } = self;
        request.update = Some(UpdateRequest {
            order,
            at_once,
            watch,
            within,
            on_failure,
        });
        request.add_update_keys(UpdateKeys {
            canary,
            waves,
            promote,
            pull,
        });
    }
}

#[doc(hidden)]
impl JobRequest {
    pub fn add_update_keys(&mut self, keys: UpdateKeys) {
        let values = [
            Vec::from_iter(keys.canary.map(|it| it.to_string())),
            keys.waves,
            Vec::from_iter(keys.promote.map(|it| it.to_string())),
            Vec::from_iter(keys.pull),
        ];
        for (prefix, values) in PREFIXES.iter().zip(values) {
            self.constraints
                .extend(values.iter().map(|it| format!("{prefix}{it}")));
        }
    }

    pub fn take_update_keys(&mut self) -> Result<UpdateKeys, ApiError> {
        let [mut canary, waves, mut promote, mut pull] = PREFIXES.map(|prefix| {
            let own = self.constraints.extract_if(.., |it| it.starts_with(prefix));
            Vec::from_iter(own.map(|it| it[prefix.len()..].to_owned()))
        });
        let canary = canary.pop().map(|it| it.parse()).transpose();
        Ok(UpdateKeys {
            canary: canary.map_err(|_| {
                ApiError::invalid(
                    "update.canary",
                    "it is not a number",
                    "specify a number of tasks",
                )
            })?,
            waves,
            promote: promote.pop().map(Quantity::Text),
            pull: pull.pop(),
        })
    }
}
