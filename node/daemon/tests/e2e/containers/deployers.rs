//! A deployer without permissions applies ordinary files in an isolated project.

use serde_json::json;

use super::isolation::site;
use crate::isolation::Site;
use crate::sharing::words;
use crate::world::{CommandResult, program};

const MANIFEST: &str = r#"
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: data}
---
apiVersion: v1
kind: Service
metadata: {name: db}
spec: {selector: {app: db}, ports: [{port: 5432}]}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: db}
spec:
  template:
    metadata: {labels: {app: db}}
    spec:
      terminationGracePeriodSeconds: 0
      containers:
      - name: db
        image: IMAGE
        command: [sh, -c, "echo PROJECT >>/data/value; exec nc -ll -p 5432 -e cat /data/value"]
        volumeMounts: [{name: data, mountPath: /data}, {name: scratch, mountPath: /scratch}]
      volumes: [{name: data, persistentVolumeClaim: {claimName: data}}, {name: scratch, emptyDir: {}}]
---
apiVersion: v1
kind: Pod
metadata: {name: client}
spec:
  terminationGracePeriodSeconds: 0
  containers: [{name: client, image: IMAGE, command: [sleep, "1000"]}]
"#;

const COMPOSE: &str = r#"
services:
  cache:
    image: IMAGE
    command: [sh, -c, "echo PROJECT >/data/value; exec nc -ll -p 6379 -e cat /data/value"]
    volumes: ["cache:/data"]
    restart: always
    stop_grace_period: 0s
  web: {image: IMAGE, command: sleep 1000, restart: always, stop_grace_period: 0s}
volumes:
  cache:
"#;

/// Runs a command with a file, as a deployer of `project` on the first machine.
async fn run(
    site: &Site,
    (project, token): (&str, &str),
    command: &str,
    text: &str,
) -> CommandResult {
    let path = site.world.root().join(format!("{project}.yaml"));
    let text = text
        .replace("IMAGE", site.image.as_ref().unwrap())
        .replace("PROJECT", project);
    std::fs::write(&path, text).unwrap();
    let line = format!(
        "--net={} env STARLING_API_TOKEN={token} {} {command} --project {project} -f {}",
        site.wires.file(0).display(),
        env!("CARGO_BIN_EXE_starling"),
        path.display()
    );
    program("nsenter", &words(&line)).await
}

#[tokio::test]
async fn pods_are_reported_until_they_leave_the_shared_network() {
    let Some((site, _runtimes)) = site(1).await else {
        return;
    };
    let keys = json!({"networks": {"kubernetes": []}});
    site.start("shop/web", "true", keys).await;
    let set = site
        .world
        .cli(0, &words("project set shop --isolated"))
        .await;
    assert!(set.err.contains("`starling apply` for shop/web"), "{set:?}");
    let status = site.world.cli(0, &["status"]).await.out;
    assert!(status.contains("shop/web is not isolated"), "{status}");
    site.end().await;
}

#[tokio::test]
async fn a_deployer_applies_ordinary_files_in_an_isolated_project() {
    let Some((site, _runtimes)) = site(1).await else {
        return;
    };
    let token = async |project: &str| {
        let line = format!("user add {project} --role deployer --project {project} --token");
        site.world
            .cli(0, &words(&line))
            .await
            .ok()
            .trim()
            .to_owned()
    };
    let tokens = [token("shop").await, token("bank").await];
    let [shop, bank] = [("shop", &*tokens[0]), ("bank", &*tokens[1])];
    let error = run(&site, shop, "plan", MANIFEST).await.fails(1);
    assert!(error.contains("--allow other-networks"), "{error}");

    // Version 0.3 named a volume after its claim alone.
    site.start(
        "shop/old",
        "echo old >/data/value",
        json!({"volumes": ["data:/data"]}),
    )
    .await;
    site.prints("shop/old", "cat /data/value", "old").await;
    site.stop("shop/old").await;
    site.isolate(&["shop", "bank"]).await;
    let taking = MANIFEST.replace(
        "{name: data}",
        "{name: data, annotations: {starling/volume: data}}",
    );
    let error = run(&site, bank, "apply", &taking).await.fails(1);
    assert!(error.contains("--allow other-volumes"), "{error}");

    let applying = [shop, bank].map(async |user| {
        run(&site, user, "apply --detach", MANIFEST).await.ok();
        run(&site, user, "apply --detach", COMPOSE).await.ok();
    });
    futures::future::join_all(applying).await;
    site.reaches("shop/client", "db 5432", "old\nshop").await;
    site.reaches("bank/client", "db 5432", "bank").await;
    site.reaches("shop/web", "cache 6379", "shop").await;
    site.reaches("bank/web", "cache 6379", "bank").await;
    site.is_refused(&["bank/client"], &["db.shop 5432"]).await;
    assert!(
        run(&site, shop, "plan", MANIFEST)
            .await
            .ok()
            .contains("nothing to do")
    );
    site.end().await;
}
