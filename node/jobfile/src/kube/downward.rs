//! The downward API: the fields and resources of a pod as values.

use starling_api::{JobRequest, Quantity};
use starling_spec::options::Placeholder;

use super::field::Field;
use super::objects::descriptive;
use super::pod::Template;

/// Parts of the names of variables and options with which members of a cluster announce their addresses.
const ADVERTISING: [&str; 7] = [
    "advertis",
    "announce",
    "broadcast",
    "cluster",
    "gossip",
    "peer",
    "seed",
];

impl<'a> Template<'a> {
    /// Warns if several replicas would use the address of their containers to reach each other.
    pub(super) fn warn_of_address(&self, job: &JobRequest) {
        let Some(field) = self
            .own_address
            .get()
            .filter(|_| job.host_network.is_none())
        else {
            return;
        };
        let texts = job
            .env
            .iter()
            .map(|(name, value)| format!("{name}={value}"));
        let words = job
            .command
            .iter()
            .chain(job.entrypoint.iter().flatten())
            .cloned();
        let mut uses = texts
            .chain(words)
            .filter(|it| it.contains(Placeholder::PodAddress.text()));
        if self.object.kind == "StatefulSet"
            || uses.any(|it| {
                ADVERTISING
                    .iter()
                    .any(|word| it.to_ascii_lowercase().contains(word))
            })
        {
            field.warn("`fieldPath: status.podIP` is reachable only on its node, so replicas must advertise their host names to each other; see `starling docs reference/limits`");
        }
    }

    /// Resolves `fieldPath`. A file is written before the task has a node, so it has no placeholders.
    pub(super) fn field(&self, field: Field<'a>, is_file: bool) -> Option<String> {
        let path = field.text()?;
        for prefix in ["metadata.labels", "metadata.annotations"] {
            let Some(rest) = path.strip_prefix(prefix) else {
                continue;
            };
            let pairs = match prefix {
                "metadata.labels" => field
                    .budget()
                    .take_copy(&self.labels)
                    .then(|| self.labels.clone())?,
                _ => descriptive(self.metadata.get("annotations"))
                    .map(|it| (it.key.to_owned(), it.string().to_owned()))
                    .collect(),
            };
            return Some(match rest.trim_matches(['[', ']', '\'', '"']) {
                "" => pairs
                    .iter()
                    .map(|(key, value)| format!("{key}={value:?}\n"))
                    .collect(),
                key => pairs.get(key).cloned().unwrap_or_default(),
            });
        }
        let node = self.spec.get("nodeName").text();
        let node = node.or_else(|| {
            self.spec
                .get("nodeSelector")
                .get("kubernetes.io/hostname")
                .text()
        });
        let placeholder = match (path, node) {
            ("metadata.namespace", _) => return Some(self.object.namespace.to_owned()),
            ("spec.serviceAccountName", _) => {
                return Some(
                    self.spec
                        .get("serviceAccountName")
                        .text()
                        .unwrap_or("default")
                        .to_owned(),
                );
            }
            ("metadata.name", _) if self.is_single => {
                self.shows_name.set(true);
                return Some(self.name.clone());
            }
            ("spec.nodeName", Some(node)) => return Some(node.to_owned()),
            ("metadata.name" | "metadata.uid", _) if is_file => {
                field.warn(format!("in a file, `fieldPath: {path}` is the job's name, which all its tasks share; use a variable"));
                return Some(self.name.clone());
            }
            ("metadata.name", _) => Placeholder::PodName,
            ("metadata.uid", _) => Placeholder::TaskId,
            ("spec.nodeName", _) if !is_file => Placeholder::NodeName,
            ("status.hostIP" | "status.hostIPs", _) if !is_file => Placeholder::NodeAddress,
            ("status.podIP" | "status.podIPs", _) if !is_file => {
                self.own_address.set(Some(field));
                Placeholder::PodAddress
            }
            _ => return field.refused(format!(
                "`fieldPath: {path}` is not a field that Kubernetes provides here; set a `value`"
            )),
        };
        self.placeholders.borrow_mut().insert(placeholder);
        Some(placeholder.text().to_owned())
    }

    /// Resolves `resourceFieldRef`. The amount is rounded up to a multiple of the divisor.
    pub(super) fn resource(&self, reference: Field<'a>, own: Field<'a>) -> Option<String> {
        let named = reference.get("containerName").text();
        let mut all = self.containers();
        let container = all.find(|it| named == it.get("name").text()).unwrap_or(own);
        let divisor = reference
            .get("divisor")
            .text()
            .filter(|text| *text != "0")
            .unwrap_or("1");
        let path = reference.get("resource").required().text()?;
        let (section, name) = path.split_once('.').unwrap_or_default();
        let parse = |text: &str| match name {
            "cpu" => Quantity::from(text).cpu_millis(name).ok().map(u64::from),
            _ => Quantity::from(text).disk(name).ok(),
        };
        let resources = container.get("resources");
        let amount = resources.get(section).get(name).text();
        let amount = amount.or_else(|| resources.get("limits").get(name).text());
        match (amount.and_then(parse), parse(divisor).filter(|it| *it > 0)) {
            (Some(amount), Some(divisor)) => Some(amount.div_ceil(divisor).to_string()),
            (None, _) if section == "requests" => Some("0".to_owned()),
            (None, Some(_)) => {
                reference.warn(format!("`resourceFieldRef` has no value, because `{path}` is not set; Kubernetes would give the node's capacity"));
                None
            }
            _ => reference.refused("the `divisor` is invalid; write, for example, 1Mi"),
        }
    }
}
