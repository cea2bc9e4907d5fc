//! Warnings for a submitted job that is less durable, available or isolated than the user may expect.

use starling_engine::Engine;
use starling_engine::declared::name_of;
use starling_placement::{ClassId, Need, NodeFacts, could_ever};
use starling_spec::labels::{MEMORY_CGROUP, MEMORY_CGROUP_REMEDY};
use starling_wire::JobSpec;
use starling_wire::job::Partition;

/// Maximum number of nodes named in a warning.
const MAX_NAMES: usize = 3;

/// The warnings for a job with `owners` owners, of which `copies` have stored it.
pub(crate) fn warnings(policy: Partition, owners: usize, copies: u32) -> Vec<String> {
    let mut warnings = Vec::new();
    if (copies as usize) < owners / 2 + 1 {
        warnings.push(format!(
            "the job is stored on only {copies} of its {owners} owners so far; it is lost if those fail"
        ));
    }
    if policy == Partition::Stop && owners < 3 {
        let what = match owners {
            0 | 1 => {
                "the job's lease depends on one node, so the job waits while that node is unreachable"
            }
            _ => {
                "the job's lease depends on two nodes, so the job waits while either is unreachable"
            }
        };
        warnings.push(format!(
            "partition = stop: {what}; a job submitted to three or more nodes tolerates the loss of one"
        ));
    }
    warnings
}

/// The warnings for a definition that has just been declared.
pub(crate) fn of_declared(engine: &Engine, spec: &JobSpec) -> Vec<String> {
    let current = engine
        .declarations()
        .service(&name_of(spec))
        .and_then(|it| it.current.as_ref());
    let mut all = current
        .map(|it| warnings(spec.partition, it.owners.len(), u32::MAX))
        .unwrap_or_default();
    all.extend(starling_views::presence::offline_warning(engine, spec));
    all.extend(unenforced_memory_limit(engine, spec));
    all.extend(ineffective_keys(engine, spec));
    all.extend(unknown_neighbours(engine, spec));
    all
}

/// The warnings for keys that cannot have their usual effect.
pub(crate) fn ineffective_keys(engine: &Engine, spec: &JobSpec) -> Vec<String> {
    let (sizing, mut all) = (&spec.sizing, Vec::new());
    let is_label = |key: &String| {
        engine
            .gossip()
            .members()
            .filter_map(|it| it.fixed)
            .any(|it| it.labels.contains_key(key))
    };
    if let Some(key) = spec.sharing.spread.as_ref().filter(|it| !is_label(it)) {
        all.push(format!(
            "spread: no node has the label `{key}`; set it with `starling up --label {key}=VALUE`"
        ));
    }
    if let Some(volume) = spec
        .binding_volumes()
        .next()
        .filter(|_| sizing.count.is_some_and(|it| it.max > Some(1)))
    {
        all.push(format!(
            "count: all tasks share the volume {volume}, so they can be added only on its node"
        ));
    }
    if let Some(path) = spec.state_paths().next().filter(|_| !spec.is_pinned()) {
        let remedy = "mount it with `ro`, or with `shared` if all nodes have its content";
        let mut policies = spec.volume_copies.values();
        if policies.any(|policy| policy.lost_after_ms.is_some()) {
            all.push(format!(
                "lost_after: the job does not fail over, because it writes to the host path {path}; {remedy}"
            ));
        }
        if spec.count > 1 || sizing.count.is_some_and(|range| range.max > Some(1)) {
            all.push(format!(
                "count: all tasks run on one node, because they write to the host path {path}; {remedy}"
            ));
        }
    }
    if sizing.target.is_some() && sizing.cpu.is_none() && sizing.count.is_none() {
        all.push("target: `cpu` and `count` are fixed, so the target is only measured; give one of them a range".to_owned());
    }
    all
}

/// The warnings for names in `near`, `apart` and `target` that belong to no declaration and to no job of this node.
fn unknown_neighbours(engine: &Engine, spec: &JobSpec) -> Vec<String> {
    let (near, apart) = (
        spec.sharing.near.iter().map(|it| ("near", it)),
        spec.sharing.apart.iter().map(|it| ("apart", it)),
    );
    let queue = spec
        .sizing
        .source
        .iter()
        .filter(|_| spec.sizing.has_backlog())
        .map(|it| ("target.service", &it.service));
    let unknown = near.chain(apart).chain(queue).filter_map(|(key, name)| {
        let full = spec.resolve_name(name);
        let (project, name) = full.rsplit_once('/').unwrap_or(("", &full));
        let exists = engine
            .declarations()
            .service(&(project.to_owned(), name.to_owned()))
            .is_some()
            || engine
                .jobs()
                .any(|it| it.spec.project == project && it.spec.name == name);
        (!exists).then(|| {
            format!("{key}: no applied service or schedule is named {full}; check the name")
        })
    });
    unknown.collect()
}

/// The warning for a job with a memory limit that could run on nodes that cannot enforce it.
pub(crate) fn unenforced_memory_limit(engine: &Engine, spec: &JobSpec) -> Option<String> {
    // A virtual machine cannot use more memory than it was given.
    spec.memory_limit.filter(|_| spec.vm.is_none())?;
    let need = Need {
        resources: spec.need,
        constraints: &spec.constraints,
        class: ClassId::default(),
        max_slowdown: f64::INFINITY,
    };
    let members = engine.gossip().members();
    let live = members.filter(|member| member.state.is_live());
    let affected = live.filter_map(|member| member.fixed).filter(|fixed| {
        let facts = NodeFacts {
            capacity: fixed.capacity,
            labels: &fixed.labels,
            platform: &fixed.platform,
        };
        fixed.labels.contains_key(MEMORY_CGROUP) && could_ever(&need, &facts).is_ok()
    });
    let mut names: Vec<&str> = affected.map(|fixed| fixed.name.as_str()).collect();
    names.sort_unstable();
    if names.len() > MAX_NAMES {
        names.splice(MAX_NAMES.., ["and others"]);
    }
    (!names.is_empty()).then(|| {
        format!(
            "the memory limit is not enforced on {}, where the memory cgroup is disabled; {MEMORY_CGROUP_REMEDY}",
            names.join(", ")
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn warns_only_about_reduced_durability_or_availability() {
        for (owners, copies) in [(1, 1), (2, 2), (3, 2), (3, 3)] {
            let found = warnings(Partition::Keep, owners, copies);
            assert!(found.is_empty(), "{owners} {copies}: {found:?}");
        }
        assert!(warnings(Partition::Stop, 3, 2).is_empty());
        let one = warnings(Partition::Keep, 3, 1);
        assert!(
            one.len() == 1 && one[0].contains("1 of its 3 owners"),
            "{one:?}"
        );
        for (owners, word) in [(1, "one node"), (2, "two nodes")] {
            let found = warnings(Partition::Stop, owners, 2);
            assert!(found.len() == 1 && found[0].contains(word), "{found:?}");
        }
    }
}
