//! The ports of floating addresses, on a node whose ingress has the same port.

use rustix::process::Signal;
use serde_json::json;
use starling_api::NodeView;
use starling_placement::subnet::SUBNETS_LABEL;

use super::isolation::site;
use crate::isolation::Site;
use crate::world::{SOON, until, until_true};

const NODE: usize = 0;
const CLIENT: usize = 1;

async fn responds(site: &Site, from: usize, address: &str, expected: &str) {
    let script = format!("nc -w 2 {address} 80 </dev/null || true");
    until(&format!("{address} responds"), SOON, async || {
        let reply = site.on(from, &script).await.ok();
        (reply.trim() == expected).then_some(()).ok_or(reply)
    })
    .await;
}

#[tokio::test]
async fn two_services_have_port_80_beside_the_ingress() {
    let Some((site, _runtimes)) = site(1).await else {
        return;
    };
    for machine in [NODE, CLIENT] {
        let script = format!("ip addr add fd00::{}/64 dev eth0 nodad", machine + 1);
        site.on(machine, &script).await.ok();
    }
    let has_subnet = |node: &NodeView| node.labels[SUBNETS_LABEL].contains("fd00");
    site.world.node_when(NODE, "node-0", SOON, has_subnet).await;
    for (name, addresses) in [
        ("wiki", &["192.0.2.60", "fd00::60"][..]),
        ("shop", &["192.0.2.61"]),
    ] {
        let keys = json!({"restart": "always", "address": addresses, "ports": ["80:8080"], "ready": {"port": 8080}});
        let script = format!("nc -ll -p 8080 -e echo {name} &");
        site.start(&format!("home/{name}"), &script, keys).await;
    }
    for from in [CLIENT, NODE] {
        responds(&site, from, "192.0.2.60", "wiki").await;
        responds(&site, from, "fd00::60", "wiki").await;
        responds(&site, from, "192.0.2.61", "shop").await;
    }
    site.reaches("home/wiki", "192.0.2.61 80", "shop").await;
    let request = format!("curl -si http://{}/", site.wires.host(NODE));
    let response = site.on(CLIENT, &request).await.ok();
    assert!(response.starts_with("HTTP/1.1 404"), "{response}");

    // The next daemon knows the rules, and restores them after a reload of the machine's firewall.
    let member = site.world.member(NODE);
    let starts = || member.log().matches("rejoining cluster").count();
    let before = starts();
    member.signal(Signal::USR2);
    until_true("the daemon has reloaded", SOON, || starts() > before).await;
    site.on(NODE, "nft flush ruleset").await.ok();
    responds(&site, CLIENT, "192.0.2.61", "shop").await;

    site.stop("home/wiki").await;
    site.stop("home/shop").await;
    until("the rules are removed", SOON, async || {
        (!site.has_table().await)
            .then_some(())
            .ok_or_else(String::new)
    })
    .await;
    site.end().await;
}
