//! Label selectors, affinity and topology spread constraints. Selectors are resolved to the jobs of the same run.

use std::collections::BTreeMap;

use super::field::Field;
use super::objects::Objects;
use super::pod::Pod;
use crate::compose::architecture;

const HOSTNAME: &str = "kubernetes.io/hostname";
pub(super) const REQUIRED: &str = "requiredDuringSchedulingIgnoredDuringExecution";

/// Returns Starling's name for a node label.
fn label(key: &str) -> &str {
    match key {
        HOSTNAME | "metadata.name" => "name",
        "kubernetes.io/arch" | "beta.kubernetes.io/arch" => "arch",
        "kubernetes.io/os" | "beta.kubernetes.io/os" => "os",
        "topology.kubernetes.io/zone" => "zone",
        _ => key,
    }
}

fn label_value(key: &str, value: &str) -> String {
    match label(key) {
        "arch" => architecture(value).to_owned(),
        _ => value.to_owned(),
    }
}

pub(super) fn constraint(key: &str, operator: &str, value: &str) -> String {
    format!("{}{operator}{}", label(key), label_value(key, value))
}

/// Converts `nodeSelectorTerms` into constraints. Of the terms, which are alternatives, one must hold.
pub(super) fn node_terms(selector: Field<'_>) -> Vec<String> {
    let terms = selector.get("nodeSelectorTerms");
    let has_alternatives = terms.items().count() > 1;
    let (mut constraints, mut choices) = (Vec::new(), Vec::<(&str, Vec<String>)>::new());
    for term in terms.items() {
        let expressions = term
            .get("matchExpressions")
            .items()
            .chain(term.get("matchFields").items());
        for (index, expression) in expressions.enumerate() {
            let key = expression.get("key").required().string();
            let values = expression.get("values").texts();
            let operator = expression.get("operator").required();
            if !expression.budget().take_each(values.len(), key.len()) {
                break;
            }
            let is_same_choice = operator.string() == "In"
                && index == 0
                && choices.iter().all(|(other, _)| *other == key);
            if has_alternatives && !is_same_choice {
                terms.error("alternative `nodeSelectorTerms` are not supported; use one term, with a label of your own if needed");
            } else if key.starts_with("node-role.kubernetes.io/") && values.is_empty() {
                expression.warn(format!("`{key}` is ignored: all nodes have the same role"));
            } else if operator.one_of(&["In", "NotIn"]) == Some("NotIn") {
                constraints.extend(values.iter().map(|value| constraint(key, "!=", value)));
            } else {
                let values = values.iter().map(|value| label_value(key, value));
                match choices.first_mut().filter(|_| has_alternatives) {
                    Some((_, all)) => all.extend(values),
                    None => choices.push((key, values.collect())),
                }
            }
        }
    }
    constraints.extend(choices.iter().map(|(key, values)| match values.as_slice() {
        [value] => format!("{}={value}", label(key)),
        _ => format!("{} in ({})", label(key), values.join(", ")),
    }));
    constraints
}

/// Sets `near`, `apart` and `spread` of the pod at `index`.
pub(super) fn apply(pods: &mut [Pod<'_>], index: usize) {
    let spec = pods[index].template.spec;
    for rule in spec
        .get("affinity")
        .get("podAntiAffinity")
        .get(REQUIRED)
        .items()
    {
        let names = term(pods, index, rule);
        pods[index].job.apart.extend(names);
    }
    for rule in spec
        .get("affinity")
        .get("podAffinity")
        .get(REQUIRED)
        .items()
    {
        let names = term(pods, index, rule);
        if names.len() > 1 || names.contains(&pods[index].template.name) {
            rule.error("a `podAffinity` rule must select exactly one other workload; narrow its `labelSelector`");
        }
        pods[index].job.near.extend(names);
    }
    // Replicas are spread by default.
    let preferred = spec
        .get("affinity")
        .get("podAntiAffinity")
        .get("preferredDuringSchedulingIgnoredDuringExecution");
    for rule in preferred.items() {
        let selector = rule.get("podAffinityTerm").get("labelSelector");
        if !(selector.exists() && matches(selector, &pods[index].template.labels)) {
            rule.warn(format!(
                "`{}` has no effect: only required rules keep workloads apart",
                rule.key
            ));
        }
        rule.accept();
    }
    for constraint in spec.get("topologySpreadConstraints").items() {
        let selected = select(
            pods[index].template.objects,
            pods,
            pods[index].template.object.namespace,
            constraint.get("labelSelector"),
        );
        let topology = constraint.get("topologyKey").required().string();
        let policy = constraint
            .get("whenUnsatisfiable")
            .one_of(&["DoNotSchedule", "ScheduleAnyway"]);
        let job = &mut pods[index].job;
        if job.spread.is_some() || !selected.contains(&index) {
            constraint.warn("this entry of `topologySpreadConstraints` has no effect: a job's own tasks are spread, over one label");
            continue;
        }
        if policy != Some("ScheduleAnyway") {
            constraint.warn("`DoNotSchedule` is treated as `ScheduleAnyway`: a task starts even if the spread becomes uneven");
        }
        job.spread = Some(label(topology).to_owned());
    }
}

/// Returns the names of the jobs that an affinity rule selects.
fn term(pods: &[Pod<'_>], index: usize, rule: Field<'_>) -> Vec<String> {
    let own = pods[index].template.object;
    rule.get("topologyKey").required().one_of(&[HOSTNAME]);
    let mut namespaces = rule.get("namespaces").texts();
    if namespaces.is_empty() {
        namespaces.push(own.namespace.to_owned());
    }
    let selected = namespaces.iter().flat_map(|namespace| {
        select(
            pods[index].template.objects,
            pods,
            namespace,
            rule.get("labelSelector"),
        )
    });
    let names = selected.map(|at| match &pods[at].template {
        other if other.object.project == own.project => other.name.clone(),
        other => format!("{}/{}", other.object.project, other.name),
    });
    let names: Vec<_> = names
        .take_while(|name| rule.budget().take_each(1, name.len()))
        .collect();
    if names.is_empty() {
        rule.error("the `labelSelector` matches no workload of this namespace; add its manifest with another `-f`");
    }
    names
}

/// Returns the indexes of the namespace's pods that a label selector matches. An absent selector matches none.
pub(super) fn select(
    objects: &Objects<'_>,
    pods: &[Pod<'_>],
    namespace: &str,
    selector: Field<'_>,
) -> Vec<usize> {
    // The selector is checked even if the namespace has no pods.
    matches(selector, &BTreeMap::new());
    if !selector.exists() {
        return Vec::new();
    }
    let index = objects.pods.borrow();
    let candidates = index.candidates(namespace, &selector.get("matchLabels").pairs());
    let candidates = candidates.iter().copied().take_while(|_| selector.take(0));
    candidates
        .filter(|at| matches(selector, &pods[*at].template.labels))
        .collect()
}

pub(super) fn has_labels(
    required: &BTreeMap<String, String>,
    labels: &BTreeMap<String, String>,
) -> bool {
    required
        .iter()
        .all(|(key, value)| labels.get(key) == Some(value))
}

pub(super) fn matches(selector: Field<'_>, labels: &BTreeMap<String, String>) -> bool {
    let mut matches = has_labels(&selector.get("matchLabels").pairs(), labels);
    for expression in selector.get("matchExpressions").items() {
        let value = labels.get(expression.get("key").required().string());
        let values = expression.get("values").texts();
        let is_listed = value.is_some_and(|value| values.contains(value));
        matches &= match expression.get("operator").required().one_of(&[
            "In",
            "NotIn",
            "Exists",
            "DoesNotExist",
        ]) {
            Some("In") => is_listed,
            Some("NotIn") => !is_listed,
            Some("Exists") => value.is_some(),
            _ => value.is_none(),
        };
    }
    matches
}
