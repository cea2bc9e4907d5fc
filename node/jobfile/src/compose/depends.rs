//! `depends_on`: the conditions that must hold before a service is submitted.

use std::collections::HashMap;

use starling_sorted::SortedSet;
use starling_spec::{After, Condition};

use super::merge::one_or_more;
use super::problems::Problems;
use super::read::{boolean, scalar};
use super::yaml::{Fault, Node, Value};

/// A dependency on another service.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Dependency {
    pub(super) line: usize,
    pub(super) after: After,
    /// Whether a missing service is an error.
    pub(super) required: bool,
}

impl Dependency {
    /// Creates a required dependency on the start of a service.
    pub(super) fn started(line: usize, name: &str) -> Self {
        let (name, condition) = (name.to_owned(), Condition::Started);
        let after = After { name, condition };
        Self {
            line,
            after,
            required: true,
        }
    }
}

pub(super) fn depends_on(node: &Node, problems: &mut Problems) -> Result<Vec<Dependency>, Fault> {
    let Value::Map(map) = &node.value else {
        let started = |node: &Node| Ok(Dependency::started(node.line, &scalar(node)?));
        return one_or_more(node).iter().map(started).collect();
    };
    let all = map.iter().map(|(name, node)| {
        let mut dependency = Dependency::started(name.line, &name.text);
        problems.section(node, "depends_on", |key, node, _| {
            match key {
                "condition" => dependency.after.condition = condition(node)?,
                "required" => dependency.required = boolean(node)?,
                "restart" if !boolean(node)? => {}
                _ => return Ok(false),
            }
            Ok(true)
        });
        dependency
    });
    Ok(all.collect())
}

fn condition(node: &Node) -> Result<Condition, Fault> {
    match scalar(node)?.as_str() {
        "service_started" => Ok(Condition::Started),
        "service_healthy" => Ok(Condition::Healthy),
        "service_completed_successfully" => Ok(Condition::Succeeded),
        other => {
            let text = format!(
                "`{other}`: expected service_started, service_healthy or service_completed_successfully"
            );
            Err(Fault::new(node.line, text))
        }
    }
}

/// Returns service indices in submission order: dependencies first, otherwise in file order. For a cycle, the error
/// lists its services and has the line of one of its edges.
pub(super) fn order(names: &[&str], dependencies: &[Vec<Dependency>]) -> Result<Vec<usize>, Fault> {
    let positions: HashMap<&str, usize> = names.iter().copied().zip(0..).collect();
    let mut dependents = vec![Vec::new(); names.len()];
    // The number of each service's dependencies that are not yet in the order.
    let mut waits = vec![0_usize; names.len()];
    for (at, own) in dependencies.iter().enumerate() {
        for on in own.iter().filter_map(|one| positions.get(&*one.after.name)) {
            dependents[*on].push(at);
            waits[at] += 1;
        }
    }
    let mut ready: SortedSet<usize> = (0..names.len()).filter(|at| waits[*at] == 0).collect();
    let mut ordered = Vec::new();
    while let Some(next) = ready.pop_first() {
        ordered.push(next);
        for &at in &dependents[next] {
            waits[at] -= 1;
            ready.extend((waits[at] == 0).then_some(at));
        }
    }
    if ordered.len() < names.len() {
        let done: Vec<bool> = waits.iter().map(|waits| *waits == 0).collect();
        return Err(cycle(names, &positions, dependencies, &done));
    }
    Ok(ordered)
}

/// Reports a cycle among the services that are not done. Following dependencies from any of them reaches a cycle.
fn cycle(
    names: &[&str],
    positions: &HashMap<&str, usize>,
    dependencies: &[Vec<Dependency>],
    done: &[bool],
) -> Fault {
    let mut path: Vec<usize> = Vec::new();
    let (mut lines, mut passed) = (Vec::new(), HashMap::new());
    let mut at = done.iter().position(|done| !done).unwrap_or_default();
    loop {
        if let Some(begin) = passed.insert(at, path.len()) {
            let ring = path[begin..].iter().chain([&at]);
            let ring: Vec<&str> = ring.map(|at| names[*at]).collect();
            let text = format!("`depends_on` has a cycle: {}", ring.join(" -> "));
            return Fault::new(lines[begin], text);
        }
        let next = dependencies[at].iter().find_map(|one| {
            let on = *positions.get(&*one.after.name)?;
            (!done[on]).then_some((one.line, on))
        });
        let Some((line, next)) = next else {
            // Unreachable: a service without pending dependencies is done.
            return Fault::new(1, "`depends_on` has a cycle");
        };
        path.push(at);
        lines.push(line);
        at = next;
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn dependencies_come_first_and_cycles_are_reported() {
        let names = ["web", "db", "cache"];
        let waits = [
            vec![
                Dependency::started(3, "db"),
                Dependency::started(4, "cache"),
            ],
            vec![],
            vec![Dependency::started(9, "db")],
        ];
        assert_eq!(order(&names, &waits).unwrap(), [1, 2, 0]);
        let waits = [
            vec![Dependency::started(3, "db")],
            vec![Dependency::started(6, "cache")],
            vec![Dependency::started(9, "db")],
        ];
        let fault = order(&names, &waits).unwrap_err();
        assert_eq!(fault.line, 6);
        assert!(fault.text.ends_with("db -> cache -> db"), "{fault:?}");
        let alone = order(&["a"], &[vec![Dependency::started(2, "a")]]).unwrap_err();
        assert!(alone.text.ends_with("a -> a"), "{alone:?}");
    }

    proptest! {
        #[test]
        fn order_is_topological_or_reports_a_cycle(links in prop::collection::vec((0..6usize, 0..6usize), 0..12)) {
            let names = ["a", "b", "c", "d", "e", "f"];
            let mut waits = vec![Vec::new(); names.len()];
            for (from, to) in &links {
                waits[*from].push(Dependency::started(1, names[*to]));
            }
            match order(&names, &waits) {
                Ok(ordered) => {
                    prop_assert_eq!(ordered.len(), names.len());
                    let place = |at: usize| ordered.iter().position(|one| *one == at).unwrap();
                    for (from, to) in links {
                        prop_assert!(place(to) < place(from));
                    }
                }
                Err(fault) => prop_assert!(fault.text.contains(" -> "), "{:?}", fault),
            }
        }
    }
}
