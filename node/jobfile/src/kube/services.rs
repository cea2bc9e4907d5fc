//! Services, which become names and ports of the jobs that they select.

use starling_api::{JobRequest, RestartPolicy};
use starling_spec::Port;
use starling_spec::addresses::{MAX_ADDRESSES, floating};
use starling_spec::runtime::{PORT_MARK, UNREADY_MARK, is_host};

use super::field::Field;
use super::objects::{Object, Objects, missing};
use super::pod::{Pod, Template, find_port, protocol};
use super::scheduling::has_labels;
use crate::budget::{VALUE, size};

/// The network that all pods join.
pub const NETWORK: &str = starling_spec::runtime::POD_NETWORK;
const DOMAIN: &str = "svc.cluster.local";
/// The annotations with which MetalLB, kube-vip and Cilium replace `loadBalancerIP`.
const ADDRESS_ANNOTATIONS: [&str; 5] = [
    "metallb.io/loadBalancerIPs",
    "metallb.universe.tf/loadBalancerIPs",
    "kube-vip.io/loadbalancerIPs",
    "lbipam.cilium.io/ips",
    "io.cilium/lb-ipam-ips",
];
/// Maximum length of the kernel's domain name.
const MAX_DOMAIN: usize = 64;

/// Returns the domain of a namespace's Services. A project name may have characters that DNS does not allow.
fn domain(namespace: &str) -> String {
    let label = namespace
        .to_ascii_lowercase()
        .replace(|c: char| !c.is_ascii_alphanumeric(), "-");
    format!("{}.{DOMAIN}", label.trim_matches('-'))
}

/// Completes the Service name in a URL, because the ingress has no search domains.
pub(super) fn qualify(pod: &Template<'_>, url: &str) -> Option<String> {
    let (scheme, rest) = url.split_once("://")?;
    let (host, rest) = rest.split_at(rest.find([':', '/', '?']).unwrap_or(rest.len()));
    let (name, namespace) = match host.split('.').collect::<Vec<_>>()[..] {
        [name] if name != "localhost" && !name.starts_with('[') => {
            (name, pod.object.renamed().unwrap_or(pod.object.namespace))
        }
        [name, namespace, "svc"] => (name, namespace),
        [name, namespace] if pod.objects.find("Service", namespace, name).is_some() => {
            (name, namespace)
        }
        _ => return None,
    };
    Some(format!("{scheme}://{name}.{}{rest}", domain(namespace)))
}

/// Sets a pod's network and resolver options.
pub(super) fn join_network(pod: &Template<'_>, job: &mut JobRequest) {
    let field = pod.spec.get("dnsPolicy");
    let policy = field.one_of(&["ClusterFirst", "ClusterFirstWithHostNet", "Default", "None"]);
    let (mut search, mut options) = (Vec::new(), Vec::new());
    if job.host_network.is_none() {
        job.networks.insert(NETWORK.to_owned(), Vec::new());
        if !matches!(policy, Some("Default" | "None")) {
            let own = domain(pod.object.renamed().unwrap_or(pod.object.namespace));
            search = vec![own, DOMAIN.to_owned(), "cluster.local".to_owned()];
            options.push("ndots:5".to_owned());
        }
    } else if policy == Some("ClusterFirstWithHostNet") {
        field.warn("a pod with `hostNetwork` cannot resolve Services; use a NodePort, or remove `hostNetwork`");
    }
    let config = pod.spec.get("dnsConfig");
    search.extend(config.get("searches").texts());
    for option in config.get("options").items() {
        let name = option.get("name").required().string();
        option.budget().work(options.len());
        options.retain(|it| it.split(':').next() != Some(name));
        options.push(match option.get("value").text() {
            Some(value) => format!("{name}:{value}"),
            None => name.to_owned(),
        });
    }
    let mut servers = config.get("nameservers").texts();
    if !servers.is_empty()
        && job.host_network.is_none()
        && !matches!(policy, Some("Default" | "None"))
    {
        // They would replace the resolver that knows the Services. Kubernetes only falls back to them.
        config
            .get("nameservers")
            .warn("`nameservers` apply only with `dnsPolicy: None`; the node's servers are used");
        servers.clear();
    }
    if !(search.is_empty() && options.is_empty() && servers.is_empty()) {
        let engine = job.engine.get_or_insert_default();
        (engine.dns, engine.dns_search, engine.dns_options) = (servers, search, options);
    }
}

/// Returns the indexes of the pods that a Service selects.
fn selected(objects: &Objects<'_>, service: &Object<'_>, pods: &[Pod<'_>]) -> Vec<usize> {
    let (selector, index) = (
        service.spec().get("selector").pairs(),
        objects.pods.borrow(),
    );
    let (steps, budget) = (1 + size(&selector) / VALUE, service.root.budget());
    let candidates = index
        .candidates(service.namespace, &selector)
        .iter()
        .copied();
    let candidates = candidates.take_while(|_| !selector.is_empty() && budget.work(steps));
    candidates
        .filter(|at| has_labels(&selector, &pods[*at].template.labels))
        .collect()
}

/// Returns the port of `pod` behind a port of a Service. A pod that lacks a named port has none.
fn target(port: Field<'_>, pod: &Pod<'_>) -> Option<u16> {
    let target = port.get("targetPort").text().filter(|it| *it != "0");
    find_port(
        &pod.template.ports(),
        target.unwrap_or_else(|| port.get("port").string()),
    )
}

/// Gives the pods that a Service selects its names and ports.
pub(super) fn apply(objects: &Objects<'_>, service: &Object<'_>, pods: &mut [Pod<'_>]) {
    let spec = service.spec();
    if spec.get("type").text() == Some("ExternalName") {
        spec.accept();
        return spec.get("externalName").unsupported(
            "`ExternalName` is not supported; use the external name in the pods, or `hostAliases`",
        );
    }
    let kind = spec
        .get("type")
        .one_of(&["ClusterIP", "NodePort", "LoadBalancer"])
        .unwrap_or("ClusterIP");
    let address = spec.get("clusterIP");
    let is_headless = address.text() == Some("None");
    if !is_headless && !address.is_empty() {
        address.warn("`clusterIP` has no effect: the Service is reachable by its name");
    }
    spec.get("internalTrafficPolicy").one_of(&["Cluster"]);
    spec.get("loadBalancerSourceRanges")
        .forbid("published ports admit every client; use an Ingress with an allow list");
    spec.get("externalIPs")
        .forbid("use `type: LoadBalancer`, which publishes the ports on the task's node");
    let includes_unready = spec.get("publishNotReadyAddresses").is_true();
    super::ingress::service_protocol(service, spec.absent());
    let selected = selected(objects, service, pods);
    if selected.is_empty() {
        let selector = spec.get("selector").pairs();
        let labels: Vec<_> = selector
            .iter()
            .map(|(key, value)| format!("{key}={value}"))
            .collect();
        match labels.is_empty() {
            true => spec.get("selector").unsupported("a Service without a `selector` is not supported; use `hostAliases` for an outside address"),
            false => spec.get("selector").warn(format!("the name does not resolve yet: no workload of this project matches the `selector` {}", labels.join(","))),
        }
    }
    let is_single = |at: &usize| selected.len() == 1 && pods[*at].template.is_single;
    if selected.iter().all(is_single) {
        spec.get("sessionAffinityConfig").accept();
        spec.get("sessionAffinity").one_of(&["None", "ClientIP"]);
    } else if spec.get("sessionAffinity").one_of(&["None"]).is_none() {
        spec.get("sessionAffinityConfig").accept();
    }
    let mut names: Vec<_> = service
        .renamed()
        .into_iter()
        .chain([service.namespace])
        .map(|it| format!("{}.{}", service.name, domain(it)))
        .collect();
    names.dedup();
    for port in spec.get("ports").items() {
        let (number, protocol) = (port.get("port").required().number::<u16>(), protocol(port));
        let node_port = port.get("nodePort").number::<u16>().filter(|it| *it > 0);
        for key in ["name", "appProtocol", "targetPort"] {
            port.get(key).string();
        }
        let Some(number) = number else { continue };
        let published = match kind {
            "LoadBalancer" => [number].into_iter().chain(node_port).collect(),
            "NodePort" => vec![node_port.unwrap_or(0)],
            _ => Vec::new(),
        };
        if !is_headless
            && !selected.is_empty()
            && selected.iter().all(|at| target(port, &pods[*at]).is_none())
        {
            let name = port.get("targetPort");
            name.warn(format!(
                "no selected container has a port named `{}`, so port {number} is closed",
                name.string()
            ));
        }
        for at in selected
            .iter()
            .take_while(|_| port.take(size(&names) + 2 * VALUE))
        {
            let Some(inside) = target(port, &pods[*at]) else {
                continue;
            };
            pods[*at].served_ports.insert(inside);
            if kind == "LoadBalancer" {
                let entry = format!("{number}:{inside}{protocol}");
                pods[*at].balanced_ports.push(entry);
            }
            let job = &mut pods[*at].job;
            let Some(aliases) = job.networks.get_mut(NETWORK) else {
                spec.warn("a pod with `hostNetwork` has no Service name, and listens on its own ports at its node's address");
                continue;
            };
            if !is_headless {
                aliases.extend(
                    names
                        .iter()
                        .map(|name| format!("{name}:{number}={inside}{protocol}")),
                );
            } else if let Some(own) = port.get("name").text().filter(|it| is_host(it)) {
                aliases.extend(
                    names
                        .iter()
                        .map(|name| format!("{own}{PORT_MARK}{name}:{inside}={inside}{protocol}")),
                );
            }
            publish(job, &published, inside, protocol, spec);
        }
    }
    let annotations = ADDRESS_ANNOTATIONS.map(|key| service.annotations().get(key));
    for field in annotations.into_iter().chain([spec.get("loadBalancerIP")]) {
        for address in field.string().split(',').map(str::trim) {
            float(field, address, kind, &selected, pods);
        }
    }
    for at in selected {
        let Pod { job, subdomain, .. } = &mut pods[at];
        if !spec.take(4 * (size(&names) + job.hostname.as_ref().map_or(0, String::len))) {
            break;
        }
        let Some(aliases) = job.networks.get_mut(NETWORK) else {
            continue;
        };
        if is_headless || includes_unready {
            aliases.extend(names.iter().cloned());
        }
        if is_headless && includes_unready {
            aliases.extend(names.iter().map(|name| format!("{name}{UNREADY_MARK}")));
        }
        if let Some(host) = job
            .hostname
            .as_ref()
            .filter(|_| *subdomain == Some(service.name))
        {
            aliases.extend(names.iter().map(|name| format!("{host}.{name}")));
            let domain = names.last().filter(|it| it.len() <= MAX_DOMAIN);
            crate::options::edit(job, |it| it.domain = domain.cloned().unwrap_or_default());
        }
    }
}

/// Makes an address in `field` a floating address of the selected workload. `apply` checks it against the cluster.
fn float(field: Field<'_>, text: &str, kind: &str, selected: &[usize], pods: &mut [Pod<'_>]) {
    if text.is_empty() || !field.budget().work(pods.len()) {
        return;
    }
    let has_it = |pod: &Pod<'_>| pod.job.addresses().any(|it| it == text);
    let cause = match *selected {
        _ if kind != "LoadBalancer" => "the Service has another `type`",
        _ if floating(text).is_err() => "it is no address of a LAN",
        [at] if has_it(&pods[at]) => return,
        [_] if pods.iter().any(has_it) => "another workload has it",
        [at] => {
            let job = &mut pods[at].job;
            let is_service =
                job.restart == Some(RestartPolicy::Always) && job.sleep_after.is_none();
            let has_port = job.host_network.is_some() || !job.ports.is_empty();
            if is_service && has_port && job.addresses().count() < MAX_ADDRESSES {
                return job.add_address(text);
            }
            "the workload cannot have a floating address"
        }
        _ => "the Service does not select exactly one job",
    };
    field.warn(format!("`{}` has no effect, because {cause}", field.key));
}

/// Keeps each `hostPort` and `nodePort` on all addresses of the node. It would otherwise belong to the pod's floating address.
pub(super) fn keep_node_ports(pod: &mut Pod<'_>) {
    if pod.job.addresses().next().is_none() {
        return;
    }
    for entry in &mut pod.job.ports {
        let is_fixed = |port: Port| port.address.is_none() && port.host != 0;
        if entry.parse().is_ok_and(is_fixed) && !pod.balanced_ports.contains(entry) {
            entry.insert_str(0, "0.0.0.0:");
        }
    }
}

/// Publishes a port of a job at ports of its nodes.
fn publish(
    job: &mut JobRequest,
    node_ports: &[u16],
    inside: u16,
    protocol: &str,
    service: Field<'_>,
) {
    for outside in node_ports {
        let port = format!("{outside}:{inside}{protocol}");
        if service.budget().search(job.ports.len()) && !job.ports.contains(&port) {
            job.ports.push(port);
        }
        if *outside > 0 && job.count > 1 {
            service.warn(format!(
                "each of the {} replicas publishes the same ports, so each needs its own node",
                job.count
            ));
        }
    }
}

/// The pods behind a port of a Service.
pub(super) struct Backend<'a> {
    pub(super) service: Object<'a>,
    /// The entry of the Service's `ports`.
    pub(super) port: Field<'a>,
    /// The index of each pod, and its port.
    pub(super) targets: Vec<(usize, u16)>,
}

/// Resolves a reference to a Service and to the number or name of one of its ports.
pub(super) fn backend<'a>(
    objects: &Objects<'a>,
    pods: &[Pod<'a>],
    namespace: &str,
    name: Field<'a>,
    port: Field<'a>,
) -> Option<Backend<'a>> {
    let (service_name, text) = (name.required().text(), port.required().text());
    let Some(service) = objects.find("Service", namespace, service_name?) else {
        return name.refused(missing("Service", name.string()));
    };
    let text = text?;
    let is_match = |entry: &Field<'_>| {
        protocol(*entry).is_empty()
            && ["port", "name"]
                .iter()
                .any(|key| entry.get(key).string() == text)
    };
    let Some(entry) = service.spec().get("ports").items().find(is_match) else {
        return port.refused(format!(
            "the Service `{}` has no TCP port `{text}`; use one of its `ports`",
            service.name
        ));
    };
    let selected = selected(objects, &service, pods);
    let targets: Vec<_> = selected
        .iter()
        .filter_map(|at| Some((*at, target(entry, &pods[*at])?)))
        .collect();
    if targets.is_empty() && !selected.is_empty() {
        port.error(format!(
            "no container has the `targetPort` of port `{text}` of the Service `{}`; add it",
            service.name
        ));
    }
    Some(Backend {
        service,
        port: entry,
        targets,
    })
}
