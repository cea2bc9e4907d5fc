//! The hooks of Helm and Argo CD, and Argo CD's sync waves. They decide whether a workload runs, and after which others.

use starling_api::RestartPolicy;
use starling_sorted::Order as _;
use starling_spec::Condition;

use super::objects::{Object, is_in};
use super::pod::Pod;
use super::workloads::{after, when_ready};
use crate::budget::VALUE;

pub(super) const HELM: &str = "helm.sh/hook";
pub(super) const ARGO: &str = "argocd.argoproj.io/hook";
/// The hooks that `apply` runs.
const RUN: &str = "pre-install post-install pre-upgrade post-upgrade PreSync Sync PostSync";
/// The hooks that are skipped without a warning. Neither tool runs them when it deploys.
const SILENT: &str = "test test-success test-failure Skip";

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Phase {
    Before,
    Main,
    After,
}

fn has_any(list: &str, hooks: &str) -> bool {
    list.split(',').any(|hook| is_in(hooks, hook.trim()))
}

/// Whether an object with these hooks is deployed.
pub(super) fn runs(list: Option<&str>) -> bool {
    list.is_none_or(|list| has_any(list, RUN) && !has_any(list, "Skip"))
}

/// Returns whether an object is skipped because of its hooks, with a warning unless that is usual.
pub(super) fn skip(object: &Object<'_>) -> bool {
    // Argo CD ignores Helm's hooks beside its own.
    let annotations = object.annotations();
    let hooks = annotations.get(ARGO).or(annotations.get(HELM));
    let is_skipped = !runs(hooks.text());
    if is_skipped && !has_any(hooks.string(), SILENT) {
        let tool = if hooks.key == ARGO { "Argo CD" } else { "Helm" };
        hooks.warn(format!(
            "skipped: `apply` does not run the {tool} hook `{}`",
            hooks.string()
        ));
    }
    is_skipped
}

/// The position of a workload among those of its project.
fn rank(pod: &Pod<'_>) -> (Phase, i64) {
    let annotations = pod.template.object.annotations();
    let hooks = annotations.get(ARGO).or(annotations.get(HELM)).string();
    let wave = annotations
        .get("argocd.argoproj.io/sync-wave")
        .number::<i64>();
    let weight = annotations.get("helm.sh/hook-weight").number::<i64>();
    let completes = pod.job.restart != Some(RestartPolicy::Always) && pod.job.schedule.is_none();
    // A hook that runs after an installation may need the workloads, even if it also precedes upgrades.
    let phase = if !completes {
        Phase::Main
    } else if has_any(hooks, "pre-install PreSync") {
        Phase::Before
    } else if has_any(hooks, "post-install post-upgrade PostSync") {
        Phase::After
    } else {
        Phase::Main
    };
    (
        phase,
        wave.or_else(|| weight.filter(|_| phase != Phase::Main))
            .unwrap_or(0),
    )
}

/// Lets each workload wait for those of its project with a lower rank.
pub(super) fn order(pods: &mut [Pod<'_>]) {
    pods.order_by_cached_key(rank);
    let ranks: Vec<_> = pods.iter().map(rank).collect();
    for index in 0..pods.len() {
        let is_awaited = |at: &usize| {
            let other = &pods[*at].job;
            other.project == pods[index].job.project && other.count > 0 && other.schedule.is_none()
        };
        let end = ranks.partition_point(|rank| *rank < ranks[index]);
        let root = pods[index].template.object.root;
        let earlier = (0..end)
            .take_while(|at| root.take(VALUE + pods[*at].template.name.len()))
            .filter(is_awaited)
            .map(|at| match pods[at].job.restart {
                Some(RestartPolicy::Always) => when_ready(&pods[at]),
                _ => after(&pods[at], Condition::Succeeded),
            });
        let earlier: Vec<_> = earlier.collect();
        if pods[index].job.schedule.is_none() {
            pods[index].after.extend(earlier);
        }
    }
}
