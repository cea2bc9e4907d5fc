//! Node details for `starling inspect`.

use starling_api::NodeView;
use starling_api::text::clock_off;
use starling_placement::items;
use starling_spec::labels;

use crate::nodes::{containers, vms};
use crate::output::{Page, Style};
use crate::units;

pub(crate) fn node_page(node: &NodeView, style: Style) -> String {
    let of = |free: String, all: String| format!("{free} of {all} free");
    let labels = |built_in: bool| {
        let all = node.labels.iter().filter(|(key, _)| {
            !key.starts_with(items::LABEL_PREFIX) && *key != NodeView::RUNTIME_PROBLEM
        });
        let all = all.filter(|(key, _)| labels::built_in().any(|it| it == *key) == built_in);
        // Only `--json` has the features.
        let all = all.filter(|(key, _)| labels::features().all(|it| it != *key));
        Vec::from_iter(all.map(|(key, value)| format!("{key}={value}"))).join(" ")
    };
    let resources = items::published(&node.labels)
        .map(|(name, ids)| format!("{name}={}", ids.collect::<Vec<_>>().join(",")));
    let draining = match &node.storage_fault {
        Some(fault) => format!(", accepts no new tasks because its disk is not writable: {fault}"),
        None if node.draining => ", draining".to_owned(),
        None => String::new(),
    };
    let engine = match (&node.containers, node.labels.get(NodeView::RUNTIME_PROBLEM)) {
        (Some(runtime), _) => format!("{}, images for {}", containers(node), runtime.arch),
        (None, Some(problem)) => format!("unusable: {problem}"),
        (None, None) => "none".to_owned(),
    };
    let monitor = node.vms.as_ref().map_or_else(
        || "none".to_owned(),
        |there| format!("{}, QEMU {}", vms(node), there.version),
    );
    let pressure = [
        ("cpu", node.pressure.cpu),
        ("memory", node.pressure.memory),
        ("io", node.pressure.io),
        ("network", node.pressure.network),
    ];
    let pressure = pressure.map(|(what, share)| format!("{what} {}", units::percent(share)));
    Page::new(style)
        .fact("node", &node.name)
        .fact("id", &node.id)
        .fact("state", &format!("{}{draining}", node.state))
        .fact("platform", &node.platform)
        .fact("system", &format!("{} {}", node.os, node.arch))
        .fact("containers", &engine)
        .fact("vms", &monitor)
        .fact("labels", &labels(false))
        .fact("tasks", &node.running.to_string())
        .fact(
            "cpu",
            &of(
                units::cores(node.free.cpu_millis),
                units::cores(node.capacity.cpu_millis),
            ),
        )
        .fact(
            "memory",
            &of(
                units::bytes(node.free.memory),
                units::bytes(node.capacity.memory),
            ),
        )
        .fact(
            "disk",
            &of(
                units::bytes(node.free.disk),
                units::bytes(node.capacity.disk),
            ),
        )
        .fact("resources", &resources.collect::<Vec<_>>().join(" "))
        .fact("pressure", &pressure.join(", "))
        .fact("addresses", &node.addresses.join(" "))
        .fact("built in", &labels(true))
        .fact("clock", &clock_off(node).unwrap_or_default())
        .fact("version", &node.version)
        .fact("seen", &format!("{} ago", units::span(node.record_age_ms)))
        .finish()
}
