//! Probes, hooks, mounts, names and networks, as the containers of manifests and Compose files observe them.

use std::collections::BTreeSet;

use super::names::machines;
use super::runtime::{Runtime, is_skipped_on_podman};
use crate::partitions::wires;
use crate::world::{CommandResult, SOON, World, until};

async fn apply(world: &World, project: &str, text: &str) -> CommandResult {
    let file = world.root().join("app.yaml");
    std::fs::write(&file, text).unwrap();
    world
        .cli(
            0,
            &[
                "apply",
                "--detach",
                "-p",
                project,
                "-f",
                file.to_str().unwrap(),
            ],
        )
        .await
}

/// Waits until a job's output has a text, and returns all of it.
async fn output_with(world: &World, job: &str, text: &str) -> String {
    until(text, SOON, async || {
        let logs = world.cli(0, &["logs", job]).await;
        logs.out
            .contains(text)
            .then(|| logs.out.clone())
            .ok_or_else(|| format!("{logs:?}"))
    })
    .await
}

/// Runs a script in a job's task until it succeeds.
async fn run_in(world: &World, job: &str, script: &str) -> String {
    until(script, SOON, async || {
        let result = world.cli(0, &["exec", job, "--", "sh", "-c", script]).await;
        (result.code == 0)
            .then(|| result.out.clone())
            .ok_or_else(|| format!("{result:?}"))
    })
    .await
}

const LIFE: &str = r#"
apiVersion: v1
kind: Pod
metadata: {name: life}
spec:
  containers:
  - name: main
    image: IMAGE
    command: [sh, -c, "trap 'echo signal; exit' TERM; while :; do sleep 0.1; done"]
    lifecycle:
      postStart: {exec: {command: [sh, -c, "echo hook >/proc/1/fd/1"]}}
      preStop: {exec: {command: [sh, -c, "sleep 1; echo stopping >/proc/1/fd/1"]}}
    startupProbe: {exec: {command: [sh, -c, "echo startup >/proc/1/fd/1; test -e /tmp/up"]}, periodSeconds: 1, failureThreshold: 600, timeoutSeconds: 30}
    readinessProbe: {exec: {command: ["true"]}, periodSeconds: 1}
    livenessProbe: {exec: {command: [sh, -c, "echo live >/proc/1/fd/1"]}, periodSeconds: 1, timeoutSeconds: 30}
"#;

#[tokio::test]
async fn hooks_and_probes_run_in_order_and_a_new_daemon_repeats_none() {
    let Some(runtime) = Runtime::get() else {
        return;
    };
    let mut world = World::of(1).await;
    apply(&world, "p", &LIFE.replace("IMAGE", &runtime.image))
        .await
        .ok();
    output_with(&world, "life", "startup\nstartup\n").await;
    world.fleet.kill(0, true);
    world.boot(0).await;
    run_in(&world, "life", "touch /tmp/up").await;
    output_with(&world, "life", "live\n").await;
    let job = world.first_job(0).await;
    world
        .job_when(0, &job, |job| job.tasks[0].ready == Some(true))
        .await;
    world.cli(0, &["stop", "life"]).await.ok();
    let output = output_with(&world, "life", "signal").await;
    let mut seen = BTreeSet::new();
    let order: Vec<_> = output
        .lines()
        .filter(|it| seen.insert(*it) || *it == "hook")
        .collect();
    assert_eq!(order, ["hook", "startup", "live", "stopping", "signal"]);
    assert!(output.rfind("startup") < output.find("live"), "{output}");
    runtime.end(world).await;
}

const OBJECTS: &str = "
{apiVersion: v1, kind: ConfigMap, metadata: {name: conf}, data: {plain: one}}
---
{apiVersion: v1, kind: Secret, metadata: {name: key}, stringData: {hidden: two}}
---
{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: data}}
";
const MOUNTS: &str = r#"
apiVersion: v1
kind: Pod
metadata: {name: mounts}
spec:
  terminationGracePeriodSeconds: 0
  shareProcessNamespace: true
  securityContext: {runAsUser: 1000}
  volumes:
  - {name: conf, configMap: {name: conf}}
  - {name: key, secret: {secretName: key}}
  - {name: scratch, emptyDir: {}}
  - {name: memory, emptyDir: {medium: Memory}}
  - {name: data, persistentVolumeClaim: {claimName: data}}
  initContainers:
  - {name: once, image: IMAGE, command: [mkdir, /s/made], volumeMounts: [{name: scratch, mountPath: /s}]}
  containers:
  - name: main
    image: IMAGE
    command: [sh, -c, "echo run >>/conf/scratch/runs; until rm /conf/scratch/crash; do sleep 0.1; done 2>/dev/null; exit 1"]
    env:
    - {name: NODE, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}
    - {name: IP, valueFrom: {fieldRef: {fieldPath: status.podIP}}}
    - {name: KEY, valueFrom: {secretKeyRef: {name: key, key: hidden}}}
    - {name: URL, value: "$(KEY)@$(IP)"}
    volumeMounts:
    - {name: conf, mountPath: /conf}
    - {name: key, mountPath: /conf/key}
    - {name: conf, mountPath: /conf/key/plain, subPath: plain}
    - {name: scratch, mountPath: /conf/scratch}
    - {name: memory, mountPath: /shared}
    - {name: data, mountPath: /tmp}
    - {name: data, mountPath: /part, subPathExpr: $(NODE)}
  - name: side
    image: IMAGE
    command: [sh, -c, "echo three >/dev/shm/a; echo four >/m/b; exec sleep 999"]
    volumeMounts: [{name: memory, mountPath: /m}]
"#;

#[tokio::test]
async fn a_pod_has_its_mounts_and_keeps_its_scratch_across_a_crash() {
    let Some(runtime) = Runtime::get() else {
        return;
    };
    let (world, project) = (World::of(1).await, format!("pods{}", std::process::id()));
    // The pod finds the other objects in the project's stored manifests, which lack the value for `URL`.
    apply(&world, &project, OBJECTS).await.ok();
    let pod = MOUNTS.replace("IMAGE", &runtime.image);
    let refused = apply(&world, &project, &pod).await;
    assert!(refused.err.contains("value of `key.hidden`"), "{refused:?}");
    let secret = OBJECTS.split("---").nth(1).unwrap();
    apply(&world, &project, &format!("{secret}---{pod}"))
        .await
        .ok();
    let script = "cat /conf/plain /conf/key/hidden /conf/key/plain /dev/shm/a /shared/b && touch /part/c /tmp/d /shared/e && ls /tmp/node-0 \
        && [ $URL = two@$(hostname -i) ] && ps | grep -q 'sleep 99[9]'";
    assert_eq!(
        run_in(&world, "mounts", script).await,
        "onetwoonethree\nfour\nc\n"
    );
    // The crash can end the command that causes it, which is then repeated. Only the first run is made to crash.
    let crash = "cd /conf/scratch; cat runs; ls; [ $(wc -l <runs) = 2 ] || { mkdir once && touch crash; exit 1; }";
    assert_eq!(
        run_in(&world, "mounts", crash).await,
        "run\nrun\nmade\nonce\nruns\n"
    );
    let again = apply(&world, &project, &pod).await;
    assert!(
        again.out.contains("unchanged") && again.err.contains("Secret key"),
        "{again:?}"
    );
    apply(&world, &project, &OBJECTS.replace("two", "new"))
        .await
        .ok();
    run_in(&world, "mounts", "[ $URL = new@$IP ]").await;
    runtime.end(world).await;
    super::runtime::docker(&["volume", "rm", &format!("{project}_data")]).unwrap();
}

const FRONT: &str = "
services:
  web: {image: 'starling-e2e-own:1', restart: always, stop_grace_period: 0s, networks: [proxy], command: [nc, -ll, -p, '80', -e, echo, front],
        deploy: {placement: {constraints: [node.hostname == node-0]}}}
networks: {proxy: {name: proxy}}";
const APP: &str = "
services:
  client: {image: 'starling-e2e-own:1', restart: always, stop_grace_period: 0s, networks: [proxy], command: [sleep, '999'],
           environment: {WHERE: '{{.Node.Hostname}}'}, deploy: {placement: {constraints: [node.hostname == node-1]}}}
networks: {proxy: {external: true}}";

#[tokio::test]
async fn compose_projects_share_a_network_across_machines() {
    let Some(wires) = wires(2) else { return };
    let Some((world, _runtimes)) = machines(&wires, 2, &[]).await else {
        return;
    };
    apply(&world, "front", FRONT).await.ok();
    apply(&world, "app", APP).await.ok();
    let script = "for name in web tasks.web front-web-1; do nc $name 80 </dev/null | grep . || exit; done; echo $WHERE";
    assert_eq!(
        run_in(&world, "app/client", script).await,
        "front\nfront\nfront\nnode-1\n"
    );
    assert!(apply(&world, "app", APP).await.ok().contains("unchanged"));
    world.end().await;
}

const SET: &str = r#"
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: db}
spec:
  replicas: 2
  serviceName: all
  podManagementPolicy: Parallel
  template:
    metadata: {labels: {app: db}}
    spec:
      terminationGracePeriodSeconds: 0
      containers:
      - name: main
        image: starling-e2e-own:1
        command: [sh, -c, "exec nc -ll -p 80 -e echo PROJECT $(hostname)"]
        readinessProbe: {exec: {command: [test, "!", -e, /tmp/off]}, periodSeconds: 1, failureThreshold: 1, timeoutSeconds: 30}
---
{apiVersion: v1, kind: Service, metadata: {name: all}, spec: {clusterIP: None, selector: {app: db}, ports: [{name: sql, port: 80}]}}
---
{apiVersion: v1, kind: Service, metadata: {name: db}, spec: {selector: {app: db}, ports: [{port: 5432, targetPort: 80}]}}
"#;
const CLIENT: &str =
    "{apiVersion: v1, kind: Pod, metadata: {name: client}, spec: {terminationGracePeriodSeconds: 0,
  containers: [{name: main, image: 'starling-e2e-own:1', command: [sleep, '999']}]}}";

#[tokio::test]
async fn services_reach_all_replicas_of_their_own_project_and_only_while_they_are_ready() {
    let Some(wires) = wires(2) else { return };
    let Some((world, _runtimes)) = machines(&wires, 2, &[]).await else {
        return;
    };
    for project in ["prod", "test"] {
        apply(&world, project, &SET.replace("PROJECT", project))
            .await
            .ok();
    }
    run_in(&world, "test/db-0", "nc db 5432 </dev/null").await;
    let run = async |script: &str| run_in(&world, "prod/db-0", script).await;
    let ask = "for i in $(seq 30); do nc db.default.svc.cluster.local 5432 </dev/null; done | sort -u >/tmp/seen; [ $(wc -l </tmp/seen) -ge 2 ] && cat /tmp/seen";
    assert_eq!(run(ask).await, "prod db-0\nprod db-1\n");
    let each = "for ip in $(nslookup -type=a all.prod.svc.cluster.local | sed -n '/^Name/,$s/^Address: //p'); do nc $ip 80 </dev/null; done | sort";
    assert_eq!(run(each).await, "prod db-0\nprod db-1\n");
    if !is_skipped_on_podman("Podman ignores a container's domain name") {
        assert_eq!(
            run("hostname -f").await,
            "db-0.all.default.svc.cluster.local\n"
        );
    }
    let records = run("nslookup -type=srv _sql._tcp.all.prod.svc.cluster.local").await;
    assert!(
        records.contains("80 db-1.all.prod.svc.cluster.local"),
        "{records}"
    );
    run_in(&world, "prod/db-1", "touch /tmp/off").await;
    run("touch /tmp/off; nc -w 2 db.default.svc.cluster.local 5432 -e true 2>&1 | grep refused")
        .await;
    run("rm -f /tmp/off; nc -w 2 db 5432 </dev/null | grep prod").await;
    apply(&world, "prod", CLIENT).await.ok();
    for job in ["prod/db-0", "prod/db-1"] {
        world.cli(0, &["stop", job]).await.ok();
    }
    let is_refused =
        "nc -w 2 db.default.svc.cluster.local 5432 -e true 2>&1 | grep -e refused -e 'bad address'";
    run_in(&world, "prod/client", is_refused).await;
    world.end().await;
}
