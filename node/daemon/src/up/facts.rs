//! The static part of a node's record: its name, platform, capacity and labels.

use starling_exec::sense::HostFacts;
use starling_placement::{Capability, Resources, subnet};
use starling_spec::labels::{INGRESS_ADDRESS, INGRESS_LISTENERS};
use starling_wire::NodeStatic;

use crate::cli::UpArgs;

pub(super) fn node_static(
    args: &UpArgs,
    facts: &HostFacts,
    cpu_millis: u32,
    addrs: Vec<String>,
) -> NodeStatic {
    let name = args
        .name
        .clone()
        .or_else(|| Some(facts.host_name.clone()).filter(|name| !name.is_empty()))
        .unwrap_or_else(|| "node".to_owned());
    let mut labels: std::collections::BTreeMap<_, _> = args.labels.iter().cloned().collect();
    labels.extend(super::uplink::labels(args));
    for capability in Capability::ALL {
        labels.insert(capability.label.to_owned(), capability.value.to_owned());
    }
    if !args.notify.is_empty() {
        labels.insert(starling_spec::labels::NOTIFY.to_owned(), "yes".to_owned());
    }
    // Creating network namespaces requires root.
    if rustix::process::geteuid().is_root() {
        labels.insert(
            starling_spec::labels::CONTAINER_NAMES.to_owned(),
            "yes".to_owned(),
        );
    }
    for (key, value) in [("arch", &facts.arch), ("os", &facts.os), ("name", &name)] {
        labels.insert(key.to_owned(), value.clone());
    }
    NodeStatic {
        name,
        platform: platform(facts),
        capacity: Resources {
            cpu: cpu_millis,
            memory: facts.memory,
            disk: facts.disk,
        },
        labels,
        addrs,
        version: env!("CARGO_PKG_VERSION").to_owned(),
        // The executors and the engine fill in the rest.
        ..NodeStatic::default()
    }
}

/// The labels of a node whose ingress is listening.
pub(super) fn ingress_labels(args: &UpArgs) -> impl Iterator<Item = (String, String)> {
    let ingress = &args.ingress;
    let role = match ingress.acme.directory() {
        Some(_) => starling_ingress::CERTIFIED,
        None => starling_ingress::SERVED,
    };
    let listeners = format!("{},{}", ingress.ingress_http, ingress.ingress_https);
    let all = [
        (starling_ingress::LABEL, Some(role.to_owned())),
        (INGRESS_LISTENERS, Some(listeners)),
        (INGRESS_ADDRESS, subnet::list(&args.ingress_address)),
    ];
    all.into_iter()
        .filter_map(|(key, value)| Some((key.to_owned(), value?)))
}

/// The machine's hardware class: processor, cores and memory. Memory is rounded to the nearest of 1, 1.4, 2, 2.8, 4, ..
/// GiB, since identical machines report slightly different amounts.
fn platform(facts: &HostFacts) -> String {
    #[allow(clippy::cast_precision_loss)]
    let gib = facts.memory as f64 / f64::from(1 << 30);
    let gib = ((gib.max(0.125).log2() * 2.0).round() / 2.0).exp2();
    let model = if facts.cpu_model.is_empty() {
        &facts.arch
    } else {
        &facts.cpu_model
    };
    let model = model.chars().filter(|c| !c.is_control()).take(64);
    format!("{} x{} {gib:.1}G", model.collect::<String>(), facts.cores)
}
