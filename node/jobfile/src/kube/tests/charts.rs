//! The settings that popular charts have by default.

use starling_api::FileRequest;
use starling_spec::options::{ContainerOptions, Hook, Placeholder, Storage};

use super::*;

fn options(job: &JobRequest) -> ContainerOptions {
    ContainerOptions::of(&job.labels)
}

fn quiet(text: &str) -> Vec<JobRequest> {
    let (jobs, warnings) = composed(text).unwrap();
    assert_eq!(warnings, [""; 0]);
    jobs.into_iter().map(|it| it.job).collect()
}

fn with_container(kind: &str, spec: &str, container: &str) -> String {
    workload(kind, spec).replace(
        "{spec: {containers: [{image: x}]",
        &format!(
            "{{metadata: {{labels: {{app: a}}}}, spec: {{containers: [{{image: x, {container}}}]"
        ),
    )
}

#[test]
fn probes_keep_their_delays_and_thresholds() {
    let probes = "startupProbe: {exec: {command: [up]}, failureThreshold: 3610, periodSeconds: 1},
      livenessProbe: {exec: {command: [live]}, initialDelaySeconds: 300, successThreshold: 1},
      readinessProbe: {tcpSocket: {port: 80}, initialDelaySeconds: 5, failureThreshold: 6, successThreshold: 2},
      lifecycle: {postStart: {httpGet: {port: 80, path: warm}}, preStop: {sleep: {seconds: 2}}}";
    let job = quiet(&with_container("Deployment", "minReadySeconds: 0", probes)).remove(0);
    let (own, checks) = (options(&job), options(&job).checks.unwrap());
    assert_eq!(
        checks.startup.map(|it| (it.command(), it.retries)),
        Some((vec!["up".to_owned()], 3610))
    );
    assert_eq!(
        [
            checks.health_delay_ms,
            checks.ready_delay_ms,
            checks.ready_failures,
            checks.ready_successes
        ],
        [300_000, 5_000, 6, 2]
    );
    assert_eq!(
        (own.post_start, own.pre_stop),
        (
            vec![Hook::Get {
                port: 80,
                path: "/warm".into()
            }],
            vec![Hook::SleepMs(2_000)]
        )
    );
    // The daemon runs it, because a runtime cannot delay it.
    assert_eq!(
        spec_from_request(job).unwrap().health.unwrap().command(),
        ["live"]
    );
}

#[test]
fn the_pods_address_causes_a_warning_only_if_replicas_would_advertise_it() {
    let env = |name: &str| {
        format!("env: [{{name: {name}, valueFrom: {{fieldRef: {{fieldPath: status.podIP}}}}}}]")
    };
    for (kind, replicas, name, count) in [
        ("Deployment", 2, "BIND", 0),
        ("Deployment", 2, "ADVERTISE", 1),
        ("StatefulSet", 1, "IP", 0),
        ("StatefulSet", 3, "IP", 1),
    ] {
        let (jobs, warnings) = composed(&with_container(
            kind,
            &format!("replicas: {replicas}"),
            &env(name),
        ))
        .unwrap();
        assert_eq!(warnings.len(), count, "{kind} {name}: {warnings:?}");
        assert_eq!(
            options(&jobs[0].job).placeholders,
            [Placeholder::PodAddress].into()
        );
    }
}

#[test]
fn a_stateful_set_has_one_budget() {
    let budget = "---\n{kind: PodDisruptionBudget, metadata: {name: b}, spec: {minAvailable: 3, selector: {matchLabels: {app: a}}}}";
    for (ordinal, job) in (0..).zip(quiet(
        &(with_container("StatefulSet", "replicas: 5", "name: a") + budget),
    )) {
        let sharing = spec_from_request(job).unwrap().sharing;
        assert_eq!(
            (sharing.set.map(|it| it.ordinal), sharing.max_unavailable),
            (Some(ordinal), Some(2))
        );
    }
}

#[test]
fn a_claim_is_one_volume_whether_or_not_its_users_state_the_namespace() {
    let user = |metadata: &str| {
        format!("{{kind: Pod, metadata: {{{metadata}}}, spec: {{volumes: [{{name: v, persistentVolumeClaim: {{claimName: data}}}}],
      containers: [{{image: x, volumeMounts: [{{name: v, mountPath: /v}}]}}]}}}}\n---\n")
    };
    let text = user("name: backup")
        + &user("name: writer, namespace: shop")
        + "{kind: PersistentVolumeClaim, metadata: {name: data, namespace: shop}}";
    let jobs = parse_files(
        &[("f", &text)],
        Asked {
            default_project: Some("directory"),
            ..Asked::default()
        },
    )
    .unwrap()
    .jobs;
    assert!(
        jobs.iter()
            .all(|it| it.job.volumes == ["shop_data:/v"] && options(&it.job).claims.contains("/v")),
        "{jobs:?}"
    );
}

#[test]
fn nested_mounts_get_mount_points_and_shares_become_storage() {
    let job = quiet(&(pod_with(
        "volumes: [{name: conf, configMap: {name: c}}, {name: tmp, emptyDir: {}}, {name: nas, nfs: {server: nas, path: /media, readOnly: true}}]",
        "volumeMounts: [{name: conf, mountPath: /etc/a}, {name: tmp, mountPath: /etc/a/tmp}, {name: conf, mountPath: /etc/a/k2, subPath: k}, {name: nas, mountPath: /m}]",
    ) + "---\n{kind: ConfigMap, metadata: {name: c}, data: {k: v}}")).remove(0);
    let FileRequest::Long(parent) = &job.files[0] else {
        panic!("{job:?}")
    };
    assert_eq!(
        Vec::from_iter(parent.entries.as_ref().unwrap().keys()),
        ["k", "k2", "tmp/.mount-point"]
    );
    assert_eq!(job.volumes[1], "nas:/m:scope=task,ro");
    let share = Storage::Remote {
        kind: "nfs".into(),
        device: ":/media".into(),
        options: "vers=4,addr=nas".into(),
    };
    assert!(options(&job).keeps_scratch && options(&job).storage["nas"] == share);
}

/// A Deployment `a` behind a Service `a`, and further objects.
fn served(more: &str) -> String {
    with_container("Deployment", "replicas: 2", "name: a")
        + "---\n{kind: Service, metadata: {name: a}, spec: {selector: {app: a}, ports: [{port: 80}]}}\n---\n"
        + more
}

#[test]
fn an_http_route_becomes_routes_unless_it_would_admit_more() {
    let route = "{kind: HTTPRoute, metadata: {name: r}, spec: {parentRefs: [{name: main}], hostnames: [a.test], rules: [
      {backendRefs: [{group: '', kind: Service, name: a, port: 80, weight: 1}]},
      {matches: [{path: {type: PathPrefix, value: /api/}}], backendRefs: [{name: a, port: 80}],
       filters: [{type: URLRewrite, urlRewrite: {path: {type: ReplacePrefixMatch, replacePrefixMatch: /}}}]}]}}";
    let job = quiet(&served(route)).remove(0);
    assert_eq!(
        (
            &job.publish[..],
            &*job.routes[0].publish,
            &job.routes[0].strip_prefix[..]
        ),
        (
            &["a.test=80".to_owned()][..],
            "a.test/api=80",
            &["/api".to_owned()][..]
        )
    );
    let secure = quiet(&served(
        &route.replace("name: main", "name: main, sectionName: https"),
    ))
    .remove(0);
    assert!(secure.publish.is_empty() && secure.routes.iter().all(|it| it.https_only));
    for (from, to) in [
        ("name: main", "name: envoy-internal"),
        ("{path: {type: P", "{method: GET, path: {type: P"),
        ("type: URLRewrite", "type: ExtensionRef"),
    ] {
        assert!(
            error(&served(&route.replace(from, to))).contains("--ignore"),
            "{to}"
        );
    }
}

#[test]
fn nginx_annotations_may_have_both_prefixes_and_a_sign_in_page() {
    let ingress = "{kind: Ingress, metadata: {name: i, annotations: {ingress.kubernetes.io/ssl-redirect: 'true', nginx.ingress.kubernetes.io/ssl-redirect: 'true',
      nginx.ingress.kubernetes.io/auth-url: 'http://auth.sso.svc/api', nginx.ingress.kubernetes.io/auth-signin: 'https://login.test?rm=$request_method'}},
      spec: {defaultBackend: {service: {name: a, port: {number: 80}}}}}";
    let auth = quiet(&served(ingress))
        .remove(0)
        .routes
        .remove(0)
        .forward_auth
        .unwrap();
    assert_eq!(
        auth.url,
        "http://auth.sso.svc.cluster.local/api#signin=https://login.test?rm=$request_method"
    );
    assert!(error(&served(&ingress.replacen("'true'", "'false'", 1))).contains("ssl-redirect"));
}

#[test]
fn a_difference_is_reported_once_and_can_be_accepted() {
    let text = served("{kind: NetworkPolicy, metadata: {name: n}, spec: {podSelector: {}}}\n---\n{kind: Role, metadata: {name: a}}\n---\n{kind: RoleBinding, metadata: {name: b}}")
        .replace("selector: {app: a}", "sessionAffinity: ClientIP, selector: {app: a}");
    let with = |ignore: &str| {
        let ignore: Vec<_> = ignore.split(' ').map(str::to_owned).collect();
        parse_files(
            &[("f", &text)],
            Asked {
                ignore: &ignore,
                ..Asked::default()
            },
        )
        .map(|it| it.warnings)
        .map_err(|it| it.to_string())
    };
    assert!(
        with("Service").is_err_and(|it| it.contains("`--ignore sessionAffinity`")
            && it.contains("`--ignore NetworkPolicy`"))
    );
    let warnings = with("sessionAffinity NetworkPolicy").unwrap();
    assert!(
        warnings.len() == 1 && warnings[0].ends_with("(and in 1 other place)"),
        "{warnings:?}"
    );
    assert_eq!(
        with("spec.sessionAffinity NetworkPolicy Role RoleBinding"),
        Ok(Vec::new())
    );
}

#[test]
fn an_invalid_job_is_described_with_the_manifests_key() {
    let error = error(&workload("Deployment", "minReadySeconds: 999999999"));
    assert!(
        error.contains("minReadySeconds") && !error.contains("update.watch"),
        "{error}"
    );
}

#[test]
fn an_annotation_for_a_sidecar_that_is_not_injected_has_no_effect() {
    let with = |annotation: &str| {
        let metadata =
            format!("{{metadata: {{annotations: {{sidecar.istio.io/{annotation}: 'true'}}, ");
        with_container("Deployment", "replicas: 1", "tty: false")
            .replace("{metadata: {labels", &format!("{metadata}labels"))
    };
    assert_eq!(quiet(&with("rewriteAppHTTPProbers")).len(), 1);
    assert!(composed(&with("inject")).is_err());
}

#[test]
fn a_probe_keeps_its_host_header() {
    let probe = "{httpGet: {port: 80, path: /up, httpHeaders: [{name: Host, value: shop.test}]}}";
    let probes = format!("startupProbe: {probe}, livenessProbe: {probe}, readinessProbe: {probe}");
    let job = quiet(&with_container("Deployment", "minReadySeconds: 0", &probes)).remove(0);
    let startup = options(&job).checks.unwrap().startup.unwrap().path;
    let (health, ready) = (
        job.health.unwrap().http.unwrap(),
        job.ready.unwrap().http.unwrap(),
    );
    assert_eq!([startup, health, ready], ["http://shop.test/up"; 3]);
}
