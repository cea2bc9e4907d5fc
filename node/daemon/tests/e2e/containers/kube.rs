//! Kubernetes manifests, applied to a cluster.

use starling_api::{JobState, RestartPolicy};

use super::runtime::Runtime;
use crate::world::{World, all_succeeded_once};

#[tokio::test]
async fn pods_jobs_and_deployments_run_as_containers() {
    let Some(runtime) = Runtime::get() else {
        return;
    };
    let world = World::of(2).await;
    let file = world.root().join("app.yaml");
    let text = format!(
        "apiVersion: batch/v1
kind: Job
metadata: {{name: sum, namespace: lab}}
spec:
  completions: 2
  parallelism: 2
  template:
    spec:
      restartPolicy: Never
      containers:
        - name: main
          image: {0}
          imagePullPolicy: Never
          command: [sh, -c]
          args: [\"echo $(GREETING) $$STARLING_INDEX\"]
          env: [{{name: GREETING, value: hello}}]
---
apiVersion: apps/v1
kind: Deployment
metadata: {{name: web, namespace: lab, labels: {{app: web}}}}
spec:
  replicas: 2
  selector: {{matchLabels: {{app: web}}}}
  template:
    metadata: {{labels: {{app: web}}}}
    spec:
      terminationGracePeriodSeconds: 0
      containers:
        - name: web
          image: {0}
          command: [sleep, '600']
          resources: {{limits: {{memory: 32Mi, cpu: 100m}}}}
          livenessProbe: {{exec: {{command: ['true']}}, periodSeconds: 1}}
---
apiVersion: v1
kind: Service
metadata: {{name: web}}
spec: {{selector: {{app: web}}, ports: [{{port: 80}}]}}
",
        runtime.image
    );
    std::fs::write(&file, &text).unwrap();
    let path = file.to_str().unwrap();
    let output = world.cli(0, &["apply", "-f", path]).await;
    assert_eq!(output.err, "");
    let lines = output.ok();
    let jobs: Vec<&str> = lines
        .lines()
        .map(|line| line.split("  ").next().unwrap())
        .collect();
    let sum = world.over(1, jobs[0]).await;
    all_succeeded_once(&sum, 2);
    for task in &sum.tasks {
        let output = world.cli(1, &["logs", &task.id]).await.ok();
        assert_eq!(output, format!("hello {}\n", task.index));
    }
    let web = world
        .job_when(0, jobs[1], |job| {
            let healthy = |task: &starling_api::TaskView| task.health.is_some();
            job.summary.running == 2 && job.tasks.iter().all(healthy)
        })
        .await;
    assert_eq!(web.spec.restart, Some(RestartPolicy::Always));
    assert_eq!(
        (web.summary.project.as_str(), &*web.spec.labels["app"]),
        ("lab", "web")
    );
    world.cli(0, &["plan", "-f", path]).await.ok();
    for job in &jobs[..2] {
        crate::deploy::assert_export_is_unchanged(&world, job).await;
    }

    std::fs::write(&file, text.replace("replicas: 2", "replicas: 1")).unwrap();
    let planned = world.cli(0, &["plan", "-f", path]).await;
    assert_eq!(planned.code, 2);
    assert!(planned.out.contains("~ web  changed: count"), "{planned:?}");
    std::fs::write(
        &file,
        text.replace("restartPolicy: Never", "setHostnameAsFQDN: true"),
    )
    .unwrap();
    let error = world.cli(0, &["apply", "-f", path]).await.fails(2);
    assert!(
        error.contains("app.yaml:9: Job sum: `setHostnameAsFQDN`"),
        "{error}"
    );
    each_node_has_its_own(&world, &runtime.image).await;
    world.cli(0, &["stop", jobs[1]]).await.ok();
    let finished = world.over(0, jobs[1]).await;
    assert_eq!(finished.summary.state, JobState::Stopped);
    runtime.end(world).await;
}

/// Applies a `DaemonSet`, which becomes a service on each node and replaces the per-node job of an older version.
async fn each_node_has_its_own(world: &World, image: &str) {
    let file = world.root().join("agent.yaml");
    let text = format!(
        "apiVersion: apps/v1
kind: DaemonSet
metadata: {{name: agent, namespace: all}}
spec:
  selector: {{matchLabels: {{app: agent}}}}
  template:
    metadata: {{labels: {{app: agent}}}}
    spec:
      nodeSelector: {{kubernetes.io/os: linux}}
      terminationGracePeriodSeconds: 0
      containers: [{{name: main, image: {image}, command: [sleep, '600']}}]
"
    );
    std::fs::write(&file, &text).unwrap();
    let path = file.to_str().unwrap();
    let old = "--project all --name agent@node-0 --restart always -- sleep 600";
    let old = world.submit(0, &old.split(' ').collect::<Vec<_>>()).await;
    let output = world.cli(0, &["apply", "-f", path]).await.ok();
    let job = output.split(' ').next().unwrap().to_owned();
    let running = world
        .job_when(1, &job, |job| job.summary.running == 2)
        .await;
    assert_ne!(running.tasks[0].node, running.tasks[1].node);
    assert_eq!(world.over(0, &old).await.summary.state, JobState::Stopped);
    world.cli(1, &["plan", "-f", path]).await.ok();
    std::fs::write(&file, text.replace("linux}", "linux, zone: roof}")).unwrap();
    let nowhere = world.cli(1, &["apply", "-f", path]).await.fails(1);
    assert!(nowhere.contains("zone"), "{nowhere}");
    world.cli(0, &["stop", &job]).await.ok();
    world.over(0, &job).await;
}
