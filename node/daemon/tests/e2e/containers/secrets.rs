//! The secrets of Compose files and Kubernetes manifests.

use std::fs;

use super::runtime::Runtime;
use crate::fleet::follow::{Served, fails_with, store};
use crate::secrets::{VALUE, assert_found_nowhere, line, script};
use crate::world::{World, temp_dir};

#[tokio::test]
async fn compose_secrets_follow_apply_rollback_and_down() {
    let Some(runtime) = Runtime::get() else {
        return;
    };
    let (world, dir) = (World::of(1).await, temp_dir());
    let file = format!(
        "name: shop
services:
  web:
    image: {}
    restart: always
    stop_grace_period: 1s
    init: true
    deploy: {{update_config: {{monitor: 1ms}}}}
    command: [sh, -c, 'echo got $$(cat /run/secrets/db /run/secrets/api | tr a-z A-Z); exec sleep 1000']
    secrets: [db, api]
secrets:
  db: {{file: db.txt}}
  api: {{external: true}}",
        runtime.image
    );
    fs::write(dir.path().join("compose.yaml"), file).unwrap();
    fs::write(dir.path().join("db.txt"), VALUE).unwrap();
    let run = async |text: &str| script(&world, 0, dir.path(), text).await;
    run("printf +api | starling secret set shop/api; starling apply").await;
    let first = line(&world, 0, "shop/web", ("got ", "")).await;
    assert_eq!(first, format!("{VALUE}+api").to_uppercase());
    assert!(
        run("starling plan; starling apply")
            .await
            .contains("unchanged")
    );

    let changed =
        "printf new >db.txt; starling plan || :; starling secret ls --all | wc -l; starling apply";
    let output = run(changed).await;
    assert!(
        output.contains("changed: secrets") && output.contains("\n3\n"),
        "{output}"
    );
    assert_eq!(
        line(&world, 0, "shop/web", ("got ", &first)).await,
        "NEW+API"
    );
    run("starling rollback shop/web").await;
    assert_eq!(
        line(&world, 0, "shop/web", ("got ", "NEW+API")).await,
        first
    );
    run(&format!("printf {VALUE} >db.txt; starling plan")).await;
    assert_found_nowhere(&world, VALUE, &["shop/web"]).await;

    let left = run("starling down >&2; starling secret ls --all").await;
    assert!(
        left.contains("shop/api") && !left.contains("shop/db"),
        "{left}"
    );
    runtime.end(world).await;
}

#[tokio::test]
async fn kubernetes_secrets_reach_all_containers_of_a_pod_and_no_data_directory() {
    let Some(runtime) = Runtime::get() else {
        return;
    };
    let (world, dir) = (World::of(1).await, temp_dir());
    let image = format!("image: '{}', imagePullPolicy: Never", runtime.image);
    let file = format!(
        "apiVersion: v1
kind: Secret
metadata: {{name: db}}
stringData: {{PASSWORD: {VALUE}}}
---
apiVersion: v1
kind: Pod
metadata: {{name: web}}
spec:
  terminationGracePeriodSeconds: 1
  initContainers:
  - {{name: init, {image}, envFrom: [{{secretRef: {{name: db}}}}], command: [sh, -c, 'test ${{#PASSWORD}} = {}']}}
  containers:
  - {{name: main, {image}, securityContext: {{runAsUser: 1234}},
     env: [{{name: A, valueFrom: {{secretKeyRef: {{name: db, key: PASSWORD}}}}}}, {{name: B, value: 'x:$(A)'}}],
     volumeMounts: [{{name: v, mountPath: /etc/db}}],
     command: [sh, -c, 'echo got `echo $B $PASSWORD | cat - /etc/db/PASSWORD | tr a-z A-Z`; exec sleep 1000']}}
  volumes: [{{name: v, secret: {{secretName: db}}}}]",
        VALUE.len()
    );
    fs::write(dir.path().join("pod.yaml"), file).unwrap();
    let apply = "starling apply -p shop -f pod.yaml; starling plan -p shop -f pod.yaml";
    script(&world, 0, dir.path(), apply).await;
    let got = line(&world, 0, "shop/web", ("got ", "")).await;
    assert_eq!(got, format!("x:{VALUE} {VALUE}").to_uppercase());
    assert_found_nowhere(&world, VALUE, &["shop/web"]).await;
    world.cli(0, &["down", "shop"]).await.ok();
    assert_found_nowhere(&world, VALUE, &[]).await;
    runtime.end(world).await;
}

#[tokio::test]
async fn stored_secrets_reach_a_followed_service_and_no_data_directory() {
    let Some(runtime) =
        Runtime::get().filter(|_| starling_testing::has_programs(&["git", "nsenter"]))
    else {
        return;
    };
    let world = World::of(1).await;
    let served = Served::new(&world);
    let file = format!(
        "services:
  web:
    image: {}
    stop_grace_period: 1s
    init: true
    deploy: {{update_config: {{monitor: 1ms}}}}
    env_file: web.env
    command: [sh, -c, 'echo got $$(echo ${{PASSWORD}}+$$TOKEN+${{SUFFIX:-none}} | tr a-z A-Z); exec sleep 1000']",
        runtime.image
    );
    let files = [
        ("deploy/compose.yaml", &*file),
        ("deploy/web.env", "TOKEN=ENC[AES256_GCM,data:x]"),
    ];
    served.repository.commit_files(&files);
    served.follow(&world, &[]).await;
    fails_with(&world, 0, "its secret web.env is not stored").await;
    store(&world, "SUFFIX", "one").await;
    store(&world, "web.env", &format!("TOKEN={VALUE}\n")).await;
    store(&world, "PASSWORD", VALUE).await;
    let first = line(&world, 0, "shop/web", ("got ", "")).await;
    assert_eq!(first, format!("{VALUE}+{VALUE}+one").to_uppercase());
    assert_found_nowhere(&world, VALUE, &["shop/web"]).await;

    store(&world, "SUFFIX", "two").await;
    assert!(
        line(&world, 0, "shop/web", ("got ", &first))
            .await
            .ends_with("+TWO")
    );
    let optional = file.replace("web.env", "[{path: other.env, required: false}]");
    served
        .repository
        .commit_files(&[("deploy/compose.yaml", &optional)]);
    fails_with(&world, 0, "would change TOKEN").await;
    world.cli(0, &["secret", "rm", "shop/SUFFIX"]).await.ok();
    fails_with(&world, 0, "the secret shop/SUFFIX, which the project uses").await;
    world.cli(0, &["down", "shop"]).await.ok();
    served.end().await;
    runtime.end(world).await;
}
