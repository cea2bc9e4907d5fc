//! The objects of all files, indexed so that they can refer to each other.

use std::cell::RefCell;
use std::rc::Rc;

use starling_sorted::{Order as _, SortedMap, SortedSet};

use super::config::{Data, data};
use super::field::Field;
use super::harmless;
use super::index::PodIndex;
use super::policies::scale_target;
use crate::budget::Budget;

/// Kinds that become jobs.
pub(super) const WORKLOADS: &str =
    "Pod Job CronJob Deployment ReplicaSet ReplicationController StatefulSet DaemonSet";
/// Other supported kinds that belong to a namespace.
const NAMESPACED: &str = "Service Ingress IngressRoute Middleware HTTPRoute Gateway ConfigMap Secret PersistentVolumeClaim \
    HorizontalPodAutoscaler PodDisruptionBudget ResourceQuota LimitRange NetworkPolicy";
/// Supported kinds without a namespace.
const GLOBAL: &str = "PersistentVolume PriorityClass RuntimeClass";
/// Maximum length of a name or a namespace, as in Kubernetes.
const MAX_NAME: usize = 253;

pub(super) fn is_in(kinds: &str, kind: &str) -> bool {
    kinds.split(' ').any(|one| one == kind)
}

pub(super) fn is_global(kind: &str) -> bool {
    is_in(GLOBAL, kind)
}

pub(super) fn is_namespaced(kind: &str) -> bool {
    is_in(WORKLOADS, kind) || is_in(NAMESPACED, kind)
}

/// Whether an object of this kind, with these hooks, is read.
pub(super) fn is_used(kind: &str, hooks: Option<&str>) -> bool {
    (is_namespaced(kind) || is_global(kind)) && super::hooks::runs(hooks)
}

/// An object of a supported kind.
#[derive(Clone, Copy)]
pub(super) struct Object<'a> {
    pub(super) root: Field<'a>,
    pub(super) kind: &'a str,
    pub(super) name: &'a str,
    /// The namespace in which references are resolved.
    pub(super) namespace: &'a str,
    pub(super) project: &'a str,
    /// Whether the manifest specifies the namespace.
    pub(super) has_namespace: bool,
}

impl<'a> Object<'a> {
    pub(super) fn spec(&self) -> Field<'a> {
        self.root.get("spec")
    }

    pub(super) fn is_stored(&self) -> bool {
        self.root.origin().stored_by.is_some()
    }

    /// The namespace under which short Service names are resolved, if it is not that of the object.
    pub(super) fn renamed(&self) -> Option<&'a str> {
        self.root.origin().context.renamed.as_deref()
    }

    pub(super) fn annotations(&self) -> Field<'a> {
        self.root.get("metadata").get("annotations")
    }
}

/// All objects of one run.
pub(super) struct Objects<'a> {
    pub(super) all: Vec<Object<'a>>,
    /// Positions in `all` by kind, namespace and name.
    index: SortedMap<(&'a str, &'a str, &'a str), usize>,
    /// Positions in `all` by kind.
    kinds: SortedMap<&'a str, Vec<usize>>,
    /// The namespace, kind and name of each workload that has a HorizontalPodAutoscaler.
    pub(super) autoscaled: SortedSet<(&'a str, &'a str, &'a str)>,
    /// The ConfigMaps and Secrets that have been decoded, by position in `all`.
    decoded: RefCell<SortedMap<usize, Rc<Data>>>,
    /// Empty until the workloads have been read.
    pub(super) pods: RefCell<PodIndex>,
    budget: Budget,
}

impl<'a> Objects<'a> {
    pub(super) fn new(documents: &[Field<'a>], budget: &Budget) -> Self {
        let mut found = Vec::new();
        for document in documents {
            collect(*document, &mut found);
        }
        let mut objects = Self {
            all: Vec::new(),
            index: SortedMap::new(),
            kinds: SortedMap::new(),
            autoscaled: SortedSet::new(),
            decoded: RefCell::default(),
            pods: RefCell::default(),
            budget: budget.clone(),
        };
        // Jobs must not depend on the order in which their Services and routes were applied.
        found.order_by_key(|it| (!is_in(WORKLOADS, it.kind)).then_some((it.kind, it.name)));
        for mut object in found {
            let origin = object.root.origin();
            object.project = origin.project_of(object.has_namespace.then_some(object.namespace));
            if !object.has_namespace && !is_global(object.kind) {
                object.namespace = &origin.context.namespace;
            }
            let key = (object.kind, object.namespace, object.name);
            if objects.index.contains_key(&key) {
                object
                    .root
                    .refuse("the object is defined twice; remove one definition");
            } else {
                objects.index.insert(key, objects.all.len());
                objects
                    .kinds
                    .entry(object.kind)
                    .or_default()
                    .push(objects.all.len());
                objects.all.push(object);
            }
        }
        objects.autoscaled = objects
            .of("HorizontalPodAutoscaler")
            .map(scale_target)
            .collect();
        objects
    }

    /// Returns the objects of some kinds, or none if the budget is exceeded. Workloads are in file order.
    pub(super) fn of(&self, kinds: &'static str) -> impl Iterator<Item = &Object<'a>> {
        let lists = kinds.split(' ').filter_map(|kind| self.kinds.get(kind));
        let lists = lists.filter(|list| self.budget.work(list.len()));
        let mut positions: Vec<usize> = lists.flatten().copied().collect();
        positions.sort_unstable();
        positions.into_iter().map(|at| &self.all[at])
    }

    /// Returns the entries of a ConfigMap or Secret, which is decoded only once.
    pub(super) fn data(&self, object: &Object<'_>) -> Rc<Data> {
        let index: &SortedMap<(&str, &str, &str), usize> = &self.index;
        let at = index.get(&(object.kind, object.namespace, object.name));
        let mut decoded = self.decoded.borrow_mut();
        at.map(|at| Rc::clone(decoded.entry(*at).or_insert_with(|| Rc::new(data(object)))))
            .unwrap_or_default()
    }

    /// Returns an object. Global objects have the empty namespace.
    pub(super) fn find(&self, kind: &str, namespace: &str, name: &str) -> Option<Object<'a>> {
        let index: &SortedMap<(&str, &str, &str), usize> = &self.index;
        index.get(&(kind, namespace, name)).map(|at| self.all[*at])
    }

    /// Returns the object that the field `name` refers to, or reports that it is missing.
    pub(super) fn require(
        &self,
        kind: &str,
        namespace: &str,
        name: Field<'a>,
    ) -> Option<Object<'a>> {
        let text = name.required().text()?;
        self.find(kind, namespace, text)
            .or_else(|| name.refused(missing(kind, text)))
    }
}

/// Returns the error message for a reference to an object that no file defines.
pub(super) fn missing(kind: &str, name: &str) -> String {
    format!(
        "the {kind} `{name}` is not defined in this namespace; add its manifest with another `-f`"
    )
}

/// Adds the supported objects of a document, which may be a list. Other kinds are skipped or refused.
fn collect<'a>(root: Field<'a>, found: &mut Vec<Object<'a>>) {
    let Some(kind) = root.is_map().then(|| root.get("kind").text()).flatten() else {
        return root.refuse("the document is not a Kubernetes object, because it has no `kind`");
    };
    if kind.ends_with("List") && root.get("items").exists() {
        root.get("items")
            .items()
            .for_each(|item| collect(item, found));
        return root.get("metadata").accept();
    }
    let name = root.get("metadata").get("name").string();
    let root = root.of_object(kind, name);
    if let Some(reason) = harmless::kind(kind) {
        root.accept();
        if !reason.is_empty() {
            root.get("kind").warn(format!("skipped: {reason}"));
        }
        return;
    }
    let namespace = root.get("metadata").get("namespace").text();
    let namespace = namespace.filter(|_| !is_in(GLOBAL, kind));
    let object = Object {
        root,
        kind,
        name,
        namespace: namespace.unwrap_or_default(),
        project: "",
        has_namespace: namespace.is_some(),
    };
    if super::hooks::skip(&object) {
        return root.accept();
    }
    if !is_used(kind, None) {
        root.accept();
        return root
            .get("kind")
            .unsupported(format!("this kind is not supported; {}", remedy(kind)));
    }
    if root.get("metadata").get("name").required().is_empty() {
        return root.accept();
    }
    if name.len().max(object.namespace.len()) > MAX_NAME {
        let text = format!("the name or the namespace is too long (maximum {MAX_NAME} bytes)");
        return root.of_object(kind, "").refuse(text);
    }
    if !is_in("Ingress IngressRoute HTTPRoute", kind) {
        accept_annotations(object.annotations());
    }
    found.push(object);
}

fn remedy(kind: &str) -> &'static str {
    match kind {
        "Kustomization" => "pipe the output of `kubectl kustomize` to `starling apply -f -`",
        "HelmRelease" | "HelmChart" | "Application" => {
            "pipe the output of `helm template` to `starling apply -f -`"
        }
        "GRPCRoute" => "use an HTTPRoute, and `appProtocol: kubernetes.io/h2c` in the Service",
        "IngressRouteTCP" | "IngressRouteUDP" | "TCPRoute" | "UDPRoute" => {
            "use a Service of type LoadBalancer"
        }
        "Endpoints" | "EndpointSlice" => "use `hostAliases` to name an address outside the cluster",
        _ => "Starling has no controller for it, so remove it",
    }
}

/// Returns the annotations that only describe an object.
pub(super) fn descriptive(annotations: Field<'_>) -> impl Iterator<Item = Field<'_>> {
    annotations.entries().filter(|it| {
        !harmless::has_prefix(harmless::ACTIVE_ANNOTATIONS, it.key) || declines_injection(*it)
    })
}

/// Accepts the descriptive annotations. The audit refuses the others unless they are read.
pub(super) fn accept_annotations(annotations: Field<'_>) {
    descriptive(annotations).for_each(Field::accept);
}

/// Whether an annotation asks a service mesh to leave the pod alone.
fn declines_injection(annotation: Field<'_>) -> bool {
    annotation.key.ends_with("/inject")
        && annotation
            .peek()
            .is_some_and(|it| ["false", "disabled"].contains(&it))
}
