//! Usual and excessive files for each reader, and the measurement of reading them.

use std::alloc::System;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use starling_deploy::Asked;
use starling_deploy::source::Source;

#[global_allocator]
static ALLOCATOR: cap::Cap<System> = cap::Cap::new(System, usize::MAX);

/// The process aborts if reading takes more than this.
const CAP: usize = 512 << 20;

/// Files by name. The first is read, and refers to the others.
pub(crate) type Files = Vec<(&'static str, String)>;

pub(crate) struct Cost {
    /// The number of jobs, or the error.
    pub(crate) outcome: Result<usize, String>,
    /// The most memory at any time, in bytes.
    pub(crate) peak: usize,
    /// The sum of all allocations, in bytes.
    pub(crate) allocated: usize,
    #[allow(dead_code, reason = "the tests do not depend on time")]
    pub(crate) time: Duration,
}

/// Reads files as `starling apply` does. No other thread may allocate meanwhile.
pub(crate) fn measure(files: &Files) -> Cost {
    /// The allocator cannot forget its peak, so untouched memory raises its level to that peak.
    static BALLAST: Mutex<Vec<Vec<u8>>> = Mutex::new(Vec::new());
    let directory = tempfile::tempdir().unwrap();
    for (name, text) in files {
        std::fs::write(directory.path().join(name), text).unwrap();
    }
    let paths = [directory.path().join(files[0].0)];
    let mut ballast = BALLAST.lock();
    ballast.push(Vec::with_capacity(
        ALLOCATOR
            .max_allocated()
            .saturating_sub(ALLOCATOR.allocated()),
    ));
    let (level, total, start) = (
        ALLOCATOR.allocated(),
        ALLOCATOR.total_allocated(),
        Instant::now(),
    );
    ALLOCATOR.set_limit(level + CAP).unwrap();
    let asked = Asked {
        project: Some("shop"),
        ..Asked::default()
    };
    let outcome = Source::read(&paths, asked).map(|source| source.wanted.jobs.len());
    let time = start.elapsed();
    ALLOCATOR.set_limit(usize::MAX).unwrap();
    Cost {
        peak: ALLOCATOR.max_allocated() - level,
        allocated: ALLOCATOR.total_allocated() - total,
        outcome: outcome.map_err(|error| error.to_string()),
        time,
    }
}

/// Repeats `text`, with the numbers from 0 for `@`.
fn each(count: usize, text: &str) -> String {
    let one = |n: usize| text.replace('@', &n.to_string());
    (0..count).map(one).collect()
}

fn yaml(text: String) -> Files {
    vec![("file.yaml", text)]
}

fn toml(text: String) -> Files {
    vec![("file.toml", text)]
}

const SERVICE: &str = "  app@:
    <<: *common
    image: example/app:${TAG:-1}
    command: serve --port 80
    environment: {DB_HOST: db@, NAME: app@}
    ports: ['80']
    volumes: ['data@:/data']
    networks: [net@]
    depends_on: [db@]
    secrets: [key]
    labels:
      traefik.http.routers.app@.rule: Host(`app@.example.org`)
  db@: {image: db, networks: [net@]}
";

const WORKLOAD: &str = "---
apiVersion: apps/v1
kind: Deployment
metadata: {name: app@}
spec:
  selector: {matchLabels: {app: app@}}
  template:
    metadata: {labels: {app: app@, tier: web}}
    spec:
      containers:
      - name: app
        image: app:1
        args: [--key, $(KEY)]
        ports: [{name: http, containerPort: 80}]
        env: [{name: KEY, valueFrom: {configMapKeyRef: {name: shared, key: key@}}}]
        envFrom: [{secretRef: {name: app@}}]
        volumeMounts: [{name: data, mountPath: /data}]
      volumes: [{name: data, persistentVolumeClaim: {claimName: app@}}]
---
{apiVersion: v1, kind: Secret, metadata: {name: app@}, stringData: {PASSWORD: secret@}}
---
{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: app@}, spec: {storageClassName: standard}}
---
{apiVersion: v1, kind: Service, metadata: {name: app@}, spec: {selector: {app: app@, tier: web}, ports: [{port: 80}]}}
---
{apiVersion: policy/v1, kind: PodDisruptionBudget, metadata: {name: app@}, spec: {maxUnavailable: 1, selector: {matchLabels: {app: app@}}}}
---
apiVersion: autoscaling/v2
kind: HorizontalPodAutoscaler
metadata: {name: app@}
spec: {maxReplicas: 3, scaleTargetRef: {kind: Deployment, name: app@}}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: app@}
spec:
  rules:
  - host: app@.example.org
    http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: app@, port: {number: 80}}}}]}
";

/// Files that grow with `n`, and that are accepted.
pub(crate) fn usual(n: usize) -> Vec<(&'static str, Files)> {
    let sections = format!(
        "volumes:\n{}networks:\n{}",
        each(n, "  data@:\n"),
        each(n, "  net@:\n")
    );
    let common = "x-common: &common {restart: always}\nsecrets: {key: {content: secret}}";
    let shared = "apiVersion: v1\nkind: ConfigMap\nmetadata: {name: shared}\ndata:\n";
    let extending = each(n, "  app@: {extends: {file: base.yaml, service: base@}}\n");
    let bases = each(n, "  base@: {image: app, environment: [A=1, B=2]}\n");
    vec![
        (
            "Compose",
            yaml(format!(
                "{common}\n{sections}services:\n{}",
                each(n, SERVICE)
            )),
        ),
        (
            "Compose, unindented lists",
            yaml(format!(
                "services:\n{}",
                each(
                    n,
                    "  app@:\n    image: app\n    command: [\n\"a\",\n\"b\nc\"\n]\n"
                )
            )),
        ),
        (
            "Compose, extends",
            vec![
                ("file.yaml", format!("services:\n{extending}")),
                ("base.yaml", format!("services:\n{bases}")),
            ],
        ),
        (
            "environment file",
            vec![
                (
                    "file.yaml",
                    "services: {app: {image: 'app:${A0}'}}".to_owned(),
                ),
                (".env", each(50 * n, "A@=\"1${A0:-}\"\n")),
            ],
        ),
        (
            "manifests",
            yaml(format!(
                "{shared}{}{}",
                each(n, "  key@: value\n"),
                each(n, WORKLOAD)
            )),
        ),
        (
            "job file",
            toml(each(
                n,
                "[[job]]\nname = 'a@'\nimage = 'app'\ncount = 2\nvolumes = ['data:/data']\nenv = {A = '1'}\n",
            )),
        ),
    ]
}

/// A StatefulSet with the ConfigMap `c`. `pod` has keys of the pod, and `container` those of its container.
fn pods(replicas: usize, data: &str, pod: &str, container: &str) -> Files {
    yaml(format!(
        "apiVersion: v1\nkind: ConfigMap\nmetadata: {{name: c}}\ndata: {{{data}}}\n---\n\
         apiVersion: apps/v1\nkind: StatefulSet\nmetadata: {{name: a}}\nspec:\n  replicas: {replicas}\n  template:\n    \
         metadata: {{labels: {{app: a}}}}\n    spec: {{containers: [{{name: a, image: a, {container}}}], {pod}}}\n"
    ))
}

/// Short files that are beyond the limits, each with a part of its error.
pub(crate) fn excessive() -> Vec<(&'static str, Files, &'static str)> {
    const SIZE: &str = "too large after expanding";
    const STEPS: &str = "too many references";
    let (long, large) = ("x".repeat(20_000), "x".repeat(100_000));
    let service = |keys: String| format!("services:\n  a: {{image: a, {keys}}}\n");
    let extended = |keys: String| service(keys) + &each(100, "  s@: {extends: a}\n");
    let mounts = |key: &str| {
        let mounts = each(100, "{source: c, target: /c@},");
        yaml(format!(
            "{key}: {{c: {{content: {large}}}}}\n{}",
            extended(format!("{key}: [{mounts}]"))
        ))
    };
    let with = |text: String, name, other: String| vec![("file.yaml", text), (name, other)];
    let and = |mut files: Files, more: String| {
        files[0].1 += &more;
        files
    };
    let aliases = (1..30).map(|n| format!("x-{n}: &a{n} [*a{0}, *a{0}]\n", n - 1));
    let merges = (1..30).map(|n| format!("x-{n}: &a{n} {{<<: *a{0}, k{n}: *a{0}}}\n", n - 1));
    let (data, keys) = (format!("k: {large}"), each(2_000, "k@: v,"));
    let volume = "volumes: [{name: v, configMap: {name: c}}]";
    let selecting = "---\n{apiVersion: v1, kind: Service, metadata: {name: s@}, spec: {selector: {app: a}, ports: [{port: 1}]}}\n";
    let routers = each(
        2_000,
        "traefik.http.routers.r@.rule: Host(`a.b`), traefik.http.routers.r@.priority: 1,",
    );
    vec![
        (
            "aliases",
            yaml(format!("x-0: &a0 x\n{}", aliases.collect::<String>())),
            SIZE,
        ),
        (
            "merge keys",
            yaml(format!("x-0: &a0 {{k: x}}\n{}", merges.collect::<String>())),
            SIZE,
        ),
        (
            "one long list",
            yaml(format!("[{}]", "a,".repeat(2_000_000))),
            "punctuation",
        ),
        (
            "one long list of pairs",
            yaml(format!("[{}]", "a: a,".repeat(240_000))),
            "punctuation",
        ),
        (
            "the most pairs, and aliases",
            yaml(format!(
                "[&a {large}, {}{}]",
                "a: a,".repeat(120_000),
                "*a,".repeat(2_000)
            )),
            SIZE,
        ),
        (
            "deep lists",
            yaml(format!("{}{}", "[".repeat(250), "a,".repeat(240_000))),
            "nested too deeply",
        ),
        (
            "repaired indentation",
            yaml(format!("{:200}a: [\n{}]", "", "a\n".repeat(1_000_000))),
            SIZE,
        ),
        (
            "extends",
            yaml(extended(format!("command: [{}]", each(5_000, "a@,")))),
            SIZE,
        ),
        ("configs", mounts("configs"), SIZE),
        ("secrets", mounts("secrets"), SIZE),
        (
            "words",
            yaml(extended(format!("command: {}", "a ".repeat(20_000)))),
            SIZE,
        ),
        (
            "port ranges",
            yaml(extended(format!("ports: [{}]", "1-64,".repeat(500)))),
            SIZE,
        ),
        (
            "volume names",
            yaml(format!(
                "volumes: {{v: {{name: {large}}}}}\n{}",
                service(format!("volumes: [{}]", "'v:/a',".repeat(1_000)))
            )),
            SIZE,
        ),
        (
            "warnings",
            yaml(service(format!(
                "volumes: ['/a:/b:{}']",
                "q,".repeat(20_000)
            ))),
            SIZE,
        ),
        (
            "interpolation",
            with(
                service(format!("user: '{}'", "$A".repeat(5_000))),
                ".env",
                format!("A={large}"),
            ),
            SIZE,
        ),
        (
            "variables that double",
            with(
                service(String::new()),
                ".env",
                format!("A=x\n{}", "A=$A$A\n".repeat(60)),
            ),
            SIZE,
        ),
        (
            "env_file",
            with(
                extended("env_file: a.env".to_owned()),
                "a.env",
                format!("A={long}\n{}", each(100, "B@=$A\n")),
            ),
            SIZE,
        ),
        (
            "include",
            with(
                format!("include: [{}]", "b.yaml,".repeat(900)),
                "b.yaml",
                format!("x-a: &a {large}\nx-b: [{}]", "*a,".repeat(100)),
            ),
            SIZE,
        ),
        (
            "routers",
            yaml(service(format!("ports: ['80'], labels: {{{routers}}}"))),
            STEPS,
        ),
        (
            "ConfigMap volumes",
            pods(
                100,
                &data,
                volume,
                &format!("volumeMounts: [{}]", each(50, "{name: v, mountPath: /m@},")),
            ),
            SIZE,
        ),
        (
            "envFrom",
            pods(
                1,
                &keys,
                "",
                &format!(
                    "envFrom: [{}]",
                    each(500, "{prefix: p@, configMapRef: {name: c}},")
                ),
            ),
            SIZE,
        ),
        (
            "$(NAME)",
            pods(
                1,
                "",
                "",
                &format!(
                    "env: [{{name: A, value: {long}}}], args: [{}]",
                    "$(A),".repeat(5_000)
                ),
            ),
            SIZE,
        ),
        (
            "replicas",
            pods(100, "", "", &format!("args: [{}]", "a,".repeat(20_000))),
            SIZE,
        ),
        (
            "host aliases",
            pods(
                1,
                "",
                &format!(
                    "hostAliases: [{{ip: {large}, hostnames: [{}]}}]",
                    "a,".repeat(5_000)
                ),
                "",
            ),
            SIZE,
        ),
        (
            "Services",
            and(pods(100, "", "", ""), each(2_000, selecting)),
            SIZE,
        ),
        (
            "TOML tables",
            toml(format!("job = [{}]", "{},".repeat(1_000_000))),
            SIZE,
        ),
        (
            "TOML keys",
            toml(each(20_000, &format!("k@{} = 1\n", ".a".repeat(60)))),
            SIZE,
        ),
        (
            "TOML inputs",
            toml(format!("image = 'a'\ninputs = [{}]", each(50_000, "'a@',"))),
            "too many dependencies",
        ),
        (
            "TOML project",
            toml(format!(
                "project = '{large}'\n{}",
                "[[job]]\n".repeat(2_000)
            )),
            SIZE,
        ),
    ]
}
