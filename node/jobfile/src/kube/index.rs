//! Finds pods by their labels, workloads and routes, so that no object has to be compared with all pods.

use std::collections::{BTreeMap, HashMap};

use starling_sorted::SortedSet;

use super::pod::Pod;

/// Positions in the list of pods.
#[derive(Default)]
pub(super) struct PodIndex {
    namespaces: HashMap<String, Namespace>,
    /// The pods that have a route, by its host and path in lower case.
    pub(super) routes: HashMap<String, SortedSet<usize>>,
}

#[derive(Default)]
struct Namespace {
    all: Vec<usize>,
    labels: HashMap<(String, String), Vec<usize>>,
    /// The first pod of each workload, by kind and name.
    workloads: HashMap<(String, String), usize>,
}

impl PodIndex {
    pub(super) fn new(pods: &[Pod<'_>]) -> Self {
        let mut index = Self::default();
        for (at, Pod { template, .. }) in pods.iter().enumerate() {
            let object = template.object;
            let namespace = index
                .namespaces
                .entry(object.namespace.to_owned())
                .or_default();
            namespace.all.push(at);
            for label in template.labels.clone() {
                namespace.labels.entry(label).or_default().push(at);
            }
            namespace
                .workloads
                .entry((object.kind.to_owned(), object.name.to_owned()))
                .or_insert(at);
        }
        index
    }

    /// Returns pods of a namespace, including all that have the `required` labels.
    pub(super) fn candidates(
        &self,
        namespace: &str,
        required: &BTreeMap<String, String>,
    ) -> &[usize] {
        let Some(namespace) = self.namespaces.get(namespace) else {
            return &[];
        };
        let lists = required
            .clone()
            .into_iter()
            .map(|label| namespace.labels.get(&label).map_or(&[][..], Vec::as_slice));
        lists
            .min_by_key(|list| list.len())
            .unwrap_or(&namespace.all)
    }

    pub(super) fn workload(&self, namespace: &str, kind: &str, name: &str) -> Option<usize> {
        let workloads = &self.namespaces.get(namespace)?.workloads;
        workloads.get(&(kind.to_owned(), name.to_owned())).copied()
    }
}
