//! Isolated projects as containers. Each node has a private runtime in its network namespace.

use serde_json::json;

use super::names::machines;
use super::private_runtime::PrivateRuntime;
use super::runtime::is_skipped_on_podman;
use crate::isolation::{self, Site};

pub(super) async fn site(nodes: usize) -> Option<(Site, Vec<PrivateRuntime>)> {
    if is_skipped_on_podman(
        "Podman does not report the bridges that an isolated project's firewall needs",
    ) {
        return None;
    }
    let wires = isolation::network(nodes)?;
    let (world, runtimes) = machines(&wires, nodes, &isolation::FLAGS).await?;
    let image = PrivateRuntime::job("").image;
    Some((
        Site {
            world,
            wires,
            image,
        },
        runtimes,
    ))
}

#[tokio::test]
async fn an_isolated_container_reaches_only_its_project_and_the_internet() {
    let Some((site, _runtimes)) = site(2).await else {
        return;
    };
    isolation::check_ports(site).await;
}

#[tokio::test]
async fn the_daemon_gives_an_isolated_container_no_foreign_name_or_port() {
    let Some((site, _runtimes)) = site(1).await else {
        return;
    };
    isolation::check_names_and_progress(site).await;
}

#[tokio::test]
async fn isolated_containers_share_their_project_s_limits() {
    let Some((site, _runtimes)) = site(1).await else {
        return;
    };
    isolation::check_limits(site).await;
}

#[tokio::test]
async fn an_isolated_container_keeps_its_volume_and_has_fewer_privileges() {
    let Some((site, _runtimes)) = site(1).await else {
        return;
    };
    let volume = json!({"volumes": ["shop_data:/data"]});
    site.start("shop/old", "echo 42 >/data/value", volume).await;
    site.prints("shop/old", "cat /data/value", "42").await;
    site.stop("shop/old").await;
    site.isolate(&["shop", "bank"]).await;
    site.set_secret("shop").await;
    let steps = json!([{"name": "first", "image": site.image, "pull": "never", "command": ["sh", "-c", "! mknod /n c 1 3"]}]);
    let keys = json!({"volumes": ["shop_data:/data"], "secrets": ["key"], "init_steps": steps});
    site.start("shop/db", "", keys).await;
    // Images of databases start as root, change the owner of their data and switch user.
    let script = "echo db:x:70:70::/:/bin/sh >/etc/passwd; chown -R 70 /data; su db -c 'echo 43 >>/data/value; id -u; cat /data/value'";
    site.prints("shop/db", script, "70\n42\n43").await;
    site.prints("shop/db", "cat /run/secrets/key", "of-shop")
        .await;

    site.start("bank/plain", "", json!({})).await;
    site.start("bank/raw", "", json!({"cap_add": ["NET_RAW"]}))
        .await;
    site.start("open/plain", "", json!({})).await;
    site.prints(
        "bank/plain",
        "ls /run/secrets /data 2>/dev/null | wc -l",
        "0",
    )
    .await;
    // NET_RAW is capability 13, and MKNOD 27.
    let script = "c=0x$(awk '/CapEff/ {print $2}' /proc/1/status); \
        echo $((c >> 13 & 1)) $((c >> 27 & 1)) $(awk '/NoNewPrivs/ {print $2}' /proc/1/status)";
    for (job, bits) in [
        ("bank/plain", "0 0 1"),
        ("bank/raw", "1 0 1"),
        ("open/plain", "1 1 0"),
    ] {
        site.prints(job, script, bits).await;
    }
    // Neither has `networks`.
    site.start("shop/plain", "nc -ll -p 80 -e echo shop &", json!({}))
        .await;
    site.start("shop/other", "", json!({})).await;
    let address = format!("{} 80", site.address("shop/plain").await);
    site.reaches("shop/other", &address, "shop").await;
    site.is_refused(&["bank/plain", "open/plain"], &[&address])
        .await;
    site.end().await;
}
