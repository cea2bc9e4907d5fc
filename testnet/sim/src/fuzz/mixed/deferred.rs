//! The one list of open faults. A run that meets one ends there, and the report counts it. `--strict` fails it instead.

use super::{Failure, Plan};

struct OpenFault {
    description: &'static str,
    oracle: &'static str,
    /// A part of the failure's message.
    symptom: &'static str,
    /// The plan must use one feature of each group.
    features: &'static [&'static str],
}

/// The faults that can keep a change from some nodes.
const SEPARATING: &str = "partition one-way loss stall pause crash power-off kill-daemon leave restore reinstall destroy disk-stall disk-full";

const OPEN: &[OpenFault] = &[
    // Commands name one job ID if the job has no project, or a member is of an older version.
    OpenFault {
        description: "an older node lets two versions of an exclusive replica overlap",
        oracle: "exclusive",
        symptom: "",
        features: &["update bad-update start", "old", SEPARATING],
    },
    OpenFault {
        description: "an earlier command for an undeclared job wins",
        oracle: "last-command",
        symptom: "is undeclared",
        features: &["scale stop", SEPARATING],
    },
    OpenFault {
        description: "an undeclared job is started twice",
        oracle: "replicas",
        symptom: "is undeclared, and runs in several versions",
        features: &["start", SEPARATING],
    },
    OpenFault {
        description: "a command during an update reaches only one version of an undeclared job",
        oracle: "last-command",
        symptom: "is undeclared",
        features: &["scale stop", "update bad-update"],
    },
    // Volumes without a lease.
    OpenFault {
        description: "both sides of a partition create a volume",
        oracle: "invariant",
        symptom: "with an empty volume",
        features: &["copies lost-after", SEPARATING],
    },
    OpenFault {
        description: "a home with a partial view keeps writing in a minority",
        oracle: "one-writer",
        symptom: "",
        features: &["large"],
    },
    OpenFault {
        description: "an older node neither holds nor grants the lease of a volume",
        oracle: "one-writer",
        symptom: "",
        features: &["old"],
    },
];

/// The open fault that explains a failure.
pub(super) fn find(plan: &Plan, failure: &Failure) -> Option<&'static str> {
    let uses = |group: &&str| group.split(' ').any(|name| plan.uses(name));
    let fault = OPEN.iter().find(|it| {
        it.oracle == failure.oracle
            && failure.detail.contains(it.symptom)
            && it.features.iter().all(uses)
    });
    fault.map(|it| it.description)
}
