#![allow(clippy::unwrap_used)]

mod charts;
mod gitops;
mod keys;
mod merging;
mod objects;

use starling_api::{JobPriority, OverlapPolicy, PullPolicy, RestartPolicy, RunsOn, UpdateOrder};

use super::*;

const SHOP: &str = include_str!("tests/shop.yaml");

fn read(text: &str) -> Result<DesiredJobs, JobFileError> {
    parse_files(&[("f", text)], Asked::default())
}

fn composed(text: &str) -> Result<(Vec<DesiredJob>, Vec<String>), JobFileError> {
    read(text).map(|desired| (desired.jobs, desired.warnings))
}

fn first(text: &str) -> JobRequest {
    read(text).unwrap().jobs.remove(0).job
}

fn error(text: &str) -> String {
    read(text).unwrap_err().to_string()
}

/// Returns the line of each message.
fn lines(messages: &[String]) -> Vec<usize> {
    let line = |message: &String| message.split(':').nth(1).unwrap().parse().unwrap();
    messages.iter().map(line).collect()
}

/// Returns the dependencies of each job.
fn after(desired: &DesiredJobs) -> Vec<String> {
    let texts = |one: &DesiredJob| {
        one.after
            .iter()
            .map(ToString::to_string)
            .collect::<Vec<_>>()
    };
    desired
        .jobs
        .iter()
        .map(|one| texts(one).join(" "))
        .collect()
}

/// Returns a workload with extra fields in its spec.
fn workload(kind: &str, spec: &str) -> String {
    format!(
        "apiVersion: v1\nkind: {kind}\nmetadata: {{name: a}}\nspec:\n  {spec}\n  template: {{spec: {{containers: [{{image: x}}]}}}}\n"
    )
}

/// Returns a Pod manifest with extra pod fields and extra container fields.
fn pod_with(pod: &str, container: &str) -> String {
    format!(
        "apiVersion: v1\nkind: Pod\nmetadata: {{name: a}}\nspec:\n  {pod}\n  containers:\n  - image: x\n    {container}\n"
    )
}

#[test]
fn a_whole_pod() {
    let text = pod_with(
        "restartPolicy: OnFailure
  terminationGracePeriodSeconds: 5
  nodeSelector: {kubernetes.io/arch: amd64, zone: roof}
  securityContext: {runAsUser: 1000, runAsGroup: 1000}
  hostAliases: [{ip: 10.0.0.9, hostnames: [nas, files]}]
  volumes:
  - {name: media, hostPath: {path: /srv/media, type: Directory}}
  - {name: scratch, emptyDir: {medium: Memory, sizeLimit: 1Mi}}",
        "command: [serve]
    args: [--port, \"$(PORT)\"]
    env: [{name: PORT, value: \"80\"}, {name: URL, value: \"http://x:$(PORT)\"}]
    ports: [{containerPort: 80, hostPort: 8080}, {containerPort: 81}]
    resources: {limits: {cpu: 500m, memory: 64Mi}}
    securityContext: {readOnlyRootFilesystem: true, allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
    livenessProbe: {exec: {command: [check]}, periodSeconds: 5}
    volumeMounts: [{name: media, mountPath: /media, readOnly: true}, {name: scratch, mountPath: /tmp}]",
    );
    let (jobs, warnings) = composed(&text).unwrap();
    assert!(warnings.is_empty(), "{warnings:?}");
    let job = &jobs[0].job;
    assert_eq!(job.name.as_deref(), Some("a"));
    assert_eq!(job.restart, Some(RestartPolicy::OnFailure));
    assert_eq!(job.constraints, ["arch=x86_64", "zone=roof"]);
    assert_eq!(job.user.as_deref(), Some("1000:1000"));
    assert_eq!(job.extra_hosts, ["nas:10.0.0.9", "files:10.0.0.9"]);
    assert_eq!(job.entrypoint.as_deref(), Some(&["serve".to_owned()][..]));
    assert_eq!(job.command, ["--port", "80"]);
    assert_eq!(job.env["URL"], "http://x:80");
    assert_eq!(job.ports, ["8080:80"]);
    assert_eq!(
        job.volumes,
        ["/srv/media:/media:ro", "scratch:/tmp:scope=task"]
    );
    assert_eq!(
        job.labels["starling/storage"],
        r#"{"scratch":{"memory":1048576}}"#
    );
    assert_eq!(
        (job.read_only, job.no_new_privileges),
        (Some(true), Some(true))
    );
    assert_eq!(job.health.as_ref().unwrap().test, ["CMD", "check"]);
    let spec = spec_from_request(job.clone()).unwrap();
    assert_eq!(
        (spec.cpu_limit, spec.memory_limit),
        (Some(500), Some(64 << 20))
    );
    assert_eq!(spec.grace_ms, 5_000);
}

#[test]
fn unsupported_fields_report_their_line() {
    for (pod, container, line, part) in [
        (
            "initContainers: [{name: b}]",
            "name: a",
            5,
            "`image` is missing",
        ),
        (
            "affinity: {nodeAffinity: {a: b}}",
            "name: a",
            5,
            "nodeAffinity",
        ),
        (
            "affinity: {podAffinity: {requiredDuringSchedulingIgnoredDuringExecution: [{topologyKey: rack}]}}",
            "name: a",
            5,
            "topologyKey: rack",
        ),
        (
            "affinity: {podAntiAffinity: {requiredDuringSchedulingIgnoredDuringExecution: [{topologyKey: kubernetes.io/hostname, labelSelector: {matchLabels: {a: b}}}]}}",
            "name: a",
            5,
            "matches no workload",
        ),
        ("restartPolicy: Often", "name: a", 5, "OnFailure"),
        (
            "volumes: [{name: a, configMap: {name: b}}]",
            "name: a",
            5,
            "ConfigMap `b`",
        ),
        (
            "hostname: a",
            "lifecycle: {postStart: {httpGet: {port: 1, scheme: HTTPS}}}",
            8,
            "postStart",
        ),
        (
            "hostname: a",
            "env: [{name: A, valueFrom: {fieldRef: {fieldPath: status.phase}}}]",
            8,
            "status.phase",
        ),
        (
            "hostname: a",
            "livenessProbe: {httpGet: {port: 80, scheme: FTP}}",
            8,
            "scheme",
        ),
        (
            "hostname: a",
            "readinessProbe: {periodSeconds: 1}",
            8,
            "neither",
        ),
        (
            "hostname: a",
            "readinessProbe: {httpGet: {port: web}}",
            8,
            "number",
        ),
        (
            "hostname: a",
            "resources: {limits: {hugepages-2Mi: 4Mi}}",
            8,
            "hugepages-2Mi",
        ),
        (
            "hostname: a",
            "resources: {limits: {memory: 100m}}",
            8,
            "thousandths",
        ),
        (
            "hostname: a",
            "volumeMounts: [{name: x, mountPath: /y}]",
            8,
            "`x` is not declared",
        ),
        ("hostname: a", "image: y", 8, "duplicate key"),
        (
            "restartPolicy: Never",
            "name: a\n  - {name: b, image: y}",
            9,
            "first container",
        ),
    ] {
        let error = error(&pod_with(pod, container));
        let is_expected = |it: &str| it.starts_with(&format!("f:{line}: ")) && it.contains(part);
        assert!(error.lines().any(is_expected), "{pod} {container}: {error}");
    }
    for (pod, container, line) in [
        ("imagePullSecrets: [{name: a}]", "name: a", 5),
        (
            "volumes: [{name: a, persistentVolumeClaim: {claimName: bb}}]",
            "name: a",
            5,
        ),
        (
            "hostname: a",
            "livenessProbe: {tcpSocket: {port: 80}, terminationGracePeriodSeconds: 3}",
            8,
        ),
        (
            "hostname: a",
            "resources: {requests: {cpu: 2}, limits: {cpu: 1}}",
            8,
        ),
        (
            "hostname: a",
            "resources: {requests: {cpu: 0, memory: 100m}}",
            8,
        ),
        (
            "hostname: a",
            "livenessProbe: {httpGet: {port: 80, scheme: HTTPS}}",
            8,
        ),
        (
            "hostname: a",
            "env: [{name: A, valueFrom: {resourceFieldRef: {resource: limits.cpu}}}]",
            8,
        ),
        ("priorityClassName: elsewhere", "name: a", 5),
    ] {
        let (_, warnings) = composed(&pod_with(pod, container)).unwrap();
        assert_eq!(lines(&warnings), [line], "{pod} {container}: {warnings:?}");
    }
}

#[test]
fn workload_kinds_are_parsed_and_others_reported() {
    let job = |spec: &str| workload("Job", spec);
    let (jobs, _) = composed(&job("{}").replace("  {}\n", "")).unwrap();
    assert_eq!((jobs[0].job.count, jobs[0].job.attempts), (1, Some(7)));
    let (jobs, _) = composed(&job("backoffLimit: 0")).unwrap();
    assert_eq!((jobs[0].job.restart, jobs[0].job.attempts), (None, None));
    let indexed = read(&job(
        "completions: 3\n  parallelism: 2\n  completionMode: Indexed",
    ))
    .unwrap();
    assert_eq!(after(&indexed), ["", "", "a-0:succeeded"]);
    assert_eq!(indexed.jobs[2].job.env["JOB_COMPLETION_INDEX"], "2");
    let limited =
        job("backoffLimit: 0").replace("{containers", "{activeDeadlineSeconds: 3, containers");
    assert_eq!(first(&limited).timeout, Some("3s".into()));
    let deployment = job("replicas: 3").replace("kind: Job", "kind: Deployment");
    let (jobs, _) = composed(&deployment).unwrap();
    assert_eq!(
        (jobs[0].job.count, jobs[0].job.restart),
        (3, Some(RestartPolicy::Always))
    );
    let text = "replicas: 10\n  minReadySeconds: 3\n  strategy: {rollingUpdate: {maxSurge: 25%}}";
    let rolling = job(text).replace("kind: Job", "kind: Deployment");
    let (jobs, _) = composed(&rolling).unwrap();
    let update = jobs[0].job.update.clone().unwrap();
    assert_eq!((update.at_once, update.watch), (Some(3), Some("3s".into())));
    let all = rolling.replace("{rollingUpdate: {maxSurge: 25%}}", "{type: Recreate}");
    let update = composed(&all).unwrap().0[0].job.update.clone().unwrap();
    assert_eq!(
        (update.at_once, update.order),
        (Some(10), Some(UpdateOrder::StopFirst))
    );
    let daemons = job("updateStrategy: {type: OnDelete}").replace("kind: Job", "kind: DaemonSet");
    let (jobs, warnings) = composed(&daemons).unwrap();
    assert_eq!(jobs[0].job.on, Some(RunsOn::EachNode));
    assert_eq!(jobs[0].job.restart, Some(RestartPolicy::Always));
    assert_eq!(lines(&warnings), [5]);
    assert!(
        error(&workload("Cluster", "instances: 1"))
            .starts_with("f:2: Cluster a: this kind is not supported")
    );
    let account = "apiVersion: v1\nkind: Role\nmetadata: {name: a}\n";
    assert!(error(account).contains("no workload"));
    let both = format!("{account}---\n{}", job("backoffLimit: 1"));
    let (jobs, warnings) = composed(&both).unwrap();
    assert_eq!((jobs.len(), lines(&warnings)), (1, vec![2]));
    assert!(is_manifest(&both) && !is_manifest("services: {a: {image: x}}\n"));
}

#[test]
fn host_namespaces_and_privileges_are_parsed() {
    let one = |pod: &str, container: &str| {
        let (mut jobs, warnings) = composed(&pod_with(pod, container)).unwrap();
        assert!(warnings.is_empty(), "{warnings:?}");
        jobs.remove(0).job
    };
    let job = one(
        "hostNetwork: true",
        "ports: [{containerPort: 80, hostPort: 80}]",
    );
    assert_eq!((job.host_network, job.ports.len()), (Some(true), 0));
    let job = one(
        "hostPID: true\n  hostIPC: true",
        "securityContext: {privileged: true}",
    );
    assert_eq!((job.host_pid, job.privileged), (Some(true), Some(true)));
    assert_eq!(job.engine.unwrap().ipc.as_deref(), Some("host"));
    let job = one("hostNetwork: false", "tty: true");
    assert_eq!(
        (job.host_network, job.engine.unwrap().tty),
        (None, Some(true))
    );
}

#[test]
fn latest_images_are_always_pulled() {
    for (image, pull) in [
        ("x", Some(PullPolicy::Always)),
        ("registry.lan:5000/x", Some(PullPolicy::Always)),
        ("x:latest", Some(PullPolicy::Always)),
        ("x:1", None),
        (
            "x:latest\n    imagePullPolicy: IfNotPresent",
            Some(PullPolicy::Missing),
        ),
    ] {
        let text =
            pod_with("hostname: a", "name: a").replace("image: x", &format!("image: {image}"));
        assert_eq!(composed(&text).unwrap().0[0].job.pull, pull, "{image}");
    }
    let digest = format!("x@sha256:{}", "a1".repeat(32));
    let text = pod_with("hostname: a", "name: a").replace("image: x", &format!("image: {digest}"));
    assert_eq!(composed(&text).unwrap().0[0].job.pull, None);
}

#[test]
fn kubectl_output_is_accepted() {
    let text = r#"{"apiVersion": "v1", "kind": "List", "metadata": {"resourceVersion": ""}, "items": [
    {"apiVersion": "rbac.authorization.k8s.io/v1", "kind": "ClusterRole", "metadata": {"name": "r"}, "rules": []},
    {"apiVersion": "apps/v1", "kind": "Deployment", "status": {"replicas": 1},
     "metadata": {"name": "web", "creationTimestamp": null, "uid": "1", "generation": 3, "managedFields": []},
     "spec": {"replicas": 1, "selector": {}, "strategy": {}, "template": {
       "metadata": {"creationTimestamp": null, "labels": {"app": "web"}},
       "spec": {"containers": [{"name": "web", "image": "x:1", "resources": {}}]}}}},
    {"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "off"},
     "spec": {"replicas": 0, "template": {"spec": {"containers": [{"image": "x:1"}]}}}}]}
"#;
    assert!(is_manifest(text));
    let desired = read(text).unwrap();
    assert_eq!((desired.jobs.len(), desired.jobs[0].name()), (1, "web"));
    assert_eq!((desired.off.len(), desired.off[0].name()), (1, "off"));
    assert_eq!(lines(&desired.warnings), [2]);
}

#[test]
fn a_cron_job_is_a_job_with_a_schedule() {
    let cron = |more: &str| {
        format!(
            "apiVersion: batch/v1
kind: CronJob
metadata: {{name: backup}}
spec:
  schedule: \"30 3 * * *\"
  {more}
  jobTemplate:
    spec:
      backoffLimit: 0
      template:
        spec:
          restartPolicy: Never
          containers: [{{name: a, image: \"restic/restic:0.17\", command: [backup]}}]
"
        )
    };
    let (jobs, _) = composed(&cron("concurrencyPolicy: Forbid")).unwrap();
    let job = &jobs[0].job;
    assert_eq!(job.name.as_deref(), Some("backup"));
    let times = (job.schedule.as_deref(), job.time_zone.as_deref());
    assert_eq!(times, (Some("30 3 * * *"), Some("UTC")));
    assert_eq!(job.overlap, Some(OverlapPolicy::Skip));
    let (jobs, _) = composed(&cron("timeZone: Europe/Berlin")).unwrap();
    let job = &jobs[0].job;
    assert_eq!(job.time_zone.as_deref(), Some("Europe/Berlin"));
    assert_eq!(job.overlap, Some(OverlapPolicy::Allow));
    assert!(error(&cron("").replace("30 3 * * *", "3 * *")).contains("five-field"));
    assert_eq!(read(&cron("suspend: true")).unwrap().off.len(), 1);
}

const SHARING: &str = "
kind: Deployment
metadata: {name: web, namespace: shop}
spec:
  replicas: 5
  template:
    metadata: {labels: {app: web}}
    spec:
      priorityClassName: idle
      topologySpreadConstraints:
      - {topologyKey: topology.kubernetes.io/zone, maxSkew: 1, whenUnsatisfiable: ScheduleAnyway, labelSelector: {}}
      affinity:
        podAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
          - {topologyKey: kubernetes.io/hostname, labelSelector: {matchLabels: {app: cache}}}
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
          - topologyKey: kubernetes.io/hostname
            labelSelector: {matchExpressions: [{key: app, operator: NotIn, values: [cache]}]}
      containers:
      - image: x
        resources: {requests: {cpu: 250m, memory: 64Mi}, limits: {memory: 1Gi, nvidia.com/gpu: 1}}
---
kind: Pod
metadata: {name: redis, namespace: shop, labels: {app: cache}}
spec: {containers: [{image: x}]}
---
kind: Pod
metadata: {name: dns, namespace: other, labels: {app: cache}}
spec: {priorityClassName: system-node-critical, containers: [{image: x}]}
---
{kind: PriorityClass, metadata: {name: idle}, value: -10}
---
{kind: PriorityClass, metadata: {name: normal}, value: 10, globalDefault: true}
---
kind: PodDisruptionBudget
metadata: {name: web, namespace: shop}
spec: {minAvailable: 50%, selector: {matchLabels: {app: web}}}
---
kind: ResourceQuota
metadata: {name: all, namespace: shop}
spec: {hard: {cpu: 4, requests.cpu: 8, requests.nvidia.com/gpu: 0, limits.cpu: 1, count/pods: 3}}
";

#[test]
fn policies_and_selectors_are_resolved_within_a_namespace() {
    let desired = read(SHARING).unwrap();
    let priorities: Vec<_> = desired.jobs.iter().map(|one| one.job.priority).collect();
    assert_eq!(
        priorities,
        [
            JobPriority::BestEffort,
            JobPriority::Service,
            JobPriority::System
        ]
        .map(Some)
    );
    let web = spec_from_request(desired.jobs[0].job.clone()).unwrap();
    assert_eq!(
        (web.need.cpu, web.cpu_limit, web.need.memory),
        (250, None, 64 << 20)
    );
    assert_eq!(web.sharing.resources, [("gpu".into(), 1_000)].into());
    assert_eq!([web.sharing.near, web.sharing.apart], [["redis"], ["web"]]);
    assert_eq!(
        (web.sharing.spread.as_deref(), web.sharing.max_unavailable),
        (Some("zone"), Some(2))
    );
    assert_eq!(desired.jobs[1].job.max_unavailable, None);
    let quota = [("cpu".into(), "4".into()), ("gpu".into(), "0".into())].into();
    assert_eq!(desired.quotas, [("shop".into(), quota)].into());
    let ignored: Vec<_> = desired
        .warnings
        .iter()
        .filter_map(|warning| warning.split('`').nth(1))
        .collect();
    assert_eq!(ignored, ["count/pods", "limits.cpu"]);
}
