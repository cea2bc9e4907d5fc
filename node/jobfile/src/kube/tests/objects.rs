//! Objects that refer to each other.

use serde_json::json;

use super::*;

fn shop_job(name: &str) -> serde_json::Value {
    let desired = read(SHOP).unwrap();
    let one = desired.jobs.iter().find(|one| one.name() == name).unwrap();
    serde_json::to_value(&one.job).unwrap()
}

#[test]
fn a_stateful_set_has_a_name_and_a_volume_per_replica() {
    let db = shop_job("db-1");
    assert_eq!(db["volumes"], json!(["shop_data-db-1:/data:subpath=db-1"]));
    let names = [
        "db.shop.svc.cluster.local",
        "db-1.db.shop.svc.cluster.local",
    ];
    assert_eq!(db["networks"], json!({ "kubernetes": names }));
    assert_eq!(db["env"], json!({ "POD": "db-1", "MB": "1024" }));
    assert_eq!(
        json!([db["hostname"], db["fs_group"], db["ready"]["port"]]),
        json!(["db-1", 999, 5432])
    );
    assert!(
        db["labels"]["starling/checks"]
            .as_str()
            .unwrap()
            .contains("startup")
    );
    let desired = read(SHOP).unwrap();
    assert_eq!(after(&desired)[..2], ["", "db-0:healthy"]);
    assert_eq!(
        desired.claims,
        [("/srv/media".into(), "media".into())].into()
    );
}

#[test]
fn containers_share_volumes_and_get_configuration() {
    let web = shop_job("web");
    assert_eq!(
        web["env"],
        json!({ "WEB_MODE": "fast", "WEB_site.conf": "listen 8080" })
    );
    assert_eq!(
        web["volumes"],
        json!(["www:/www:scope=task,ro", "/srv/media:/media:ro"])
    );
    assert_eq!(
        web["constraints"],
        json!(["disk!=slow", "arch in (x86_64, aarch64)", "name=nas"])
    );
    let files = json!([
        { "dest": "/etc/site.conf", "text": "listen 8080", "mode": "755" },
        { "dest": "/all", "entries": {
            "labels": { "text": "app=\"web\"\n", "mode": "644" },
            "tls/key": { "base64": "/wA=", "mode": "400" },
        } },
    ]);
    assert_eq!(web["files"], files);
    assert_eq!(
        web["init_steps"][0]["command"],
        json!(["--password", "sesame"])
    );
    let [tunnel, render] = [0, 1].map(|at| &web["sidecars"][at]);
    assert_eq!(
        json!([tunnel["before"], render["before"], render["wait"]]),
        json!(["migrate", null, false])
    );
    assert_eq!(render["volumes"], json!(["www:/out:scope=task"]));
}

#[test]
fn services_and_ingresses_become_names_ports_and_routes() {
    let web = shop_job("web");
    assert_eq!(
        web["networks"]["kubernetes"],
        json!(["web.shop.svc.cluster.local:80=8080"])
    );
    assert_eq!(web["engine"]["dns_search"][0], "shop.svc.cluster.local");
    assert_eq!(
        json!([web["ports"], web["publish"]]),
        json!([["30080:8080"], ["shop.example.com=8080"]])
    );
    let users = ["me:{SHA}5en6G6MezRroT3XKqkdPOmY/BfQ="];
    let routes = json!([
        {
            "publish": "admin.example.com/login=8080", "path_match": "exact", "https_only": true,
            "allow": ["10.0.0.0/8", "::1"], "basic_auth": { "users": users },
        },
        {
            "publish": "shop.example.com/api=8080", "path_match": "starts-with", "strip_prefix": ["/api"],
            "basic_auth": { "users": users, "remove_header": true }, "protocol": "h2c",
        },
    ]);
    assert_eq!(web["routes"], routes);
    assert_eq!(
        json!([web["count"], web["target"]]),
        json!(["2..8", { "p95": "200ms" }])
    );
    let certificates = Vec::from_iter(read(SHOP).unwrap().certificates);
    let id = ("shop".to_owned(), "admin-tls".to_owned());
    assert_eq!(certificates, [(id, b"KEY\nCHAIN".to_vec())]);
    let missing = read(&SHOP.replace("secretName: admin-tls", "secretName: other"));
    let warnings = missing.unwrap().warnings;
    assert!(warnings.iter().any(|it| it.contains("no Secret `other`")));
}

#[test]
fn the_service_of_an_authentication_server_gets_its_full_name() {
    for (host, expected) in [
        ("db", "db.shop.svc.cluster.local"),
        ("db.shop:81", "db.shop.svc.cluster.local:81"),
        ("sso.auth.svc", "sso.auth.svc.cluster.local"),
        ("example.com", "example.com"),
    ] {
        let text = SHOP.replace(
            "proxy-body-size: 1g",
            &format!("auth-url: http://{host}/verify"),
        );
        let mut route = read(&text).unwrap().jobs.remove(2).job.routes.remove(0);
        assert_eq!(
            route.forward_auth.take().unwrap().url,
            format!("http://{expected}/verify")
        );
    }
}

#[test]
fn access_control_that_is_not_honoured_is_refused() {
    let ingress = "    cert-manager.io/cluster-issuer: acme";
    for (from, to, part) in [
        (
            ingress,
            "    nginx.ingress.kubernetes.io/auth-tls-secret: ca",
            "auth-tls-secret",
        ),
        (
            ingress,
            "    example.com/login: required",
            "example.com/login",
        ),
        (
            ingress,
            "    traefik.ingress.kubernetes.io/router.middlewares: auth@file",
            "`auth@file` is not defined",
        ),
        (
            "auth-secret: users",
            "auth-secret: absent",
            "Secret `absent`",
        ),
        ("[web, websecure]", "[lan]", "`lan` may be private"),
        (
            "  entryPoints:",
            "  ingressClassName: internal\n  entryPoints:",
            "`internal` may be private",
        ),
        (
            "  entryPoints:",
            "  tls: {options: {name: mtls}}\n  entryPoints:",
            "tls.options",
        ),
        (
            "stripPrefix: {prefixes: [/api]}",
            "rateLimit: {average: 1}",
            "ratelimit",
        ),
        ("{name: strip}]", "{name: guard}]", "contains itself"),
        ("{kind: Rule,", "{priority: 900,", "higher priority"),
        (" && PathPrefix(`/api`)", "", "different settings"),
        (
            "type: NodePort",
            "loadBalancerSourceRanges: [10.0.0.0/8]",
            "loadBalancerSourceRanges",
        ),
        (
            "kind: Namespace",
            "kind: NetworkPolicy\nspec: {podSelector: {}}",
            "not filtered",
        ),
    ] {
        let error = error(&SHOP.replace(from, to));
        assert!(error.contains(part), "{to}: {error}");
    }
}

#[test]
fn one_run_reports_the_problems_of_all_files() {
    let pod = pod_with(
        "volumes: [{name: a, csi: {driver: nas}}]",
        "envFrom: [{secretRef: {name: keys}}]\n    color: red",
    );
    let service = "kind: Service\nmetadata: {name: db}\nspec:\n  externalIPs: [192.0.2.1]\n  selector: {app: db}\n";
    let files = [
        ("a.yaml", &*pod),
        ("b.yaml", service),
        ("c.yaml", "a: 1\na: 2\n"),
    ];
    let error = parse_files(&files, Asked::default())
        .unwrap_err()
        .to_string();
    let expected = [
        ("a.yaml:5", "`csi`"),
        ("a.yaml:8", "Secret `keys`"),
        ("a.yaml:9", "color"),
        ("b.yaml:4", "externalIPs"),
        ("c.yaml:2", "duplicate"),
    ];
    assert_eq!(error.lines().count(), expected.len(), "{error}");
    for (line, (place, part)) in error.lines().zip(expected) {
        assert!(line.starts_with(place) && line.contains(part), "{error}");
    }
}

#[test]
fn objects_are_found_in_other_files_of_the_same_namespace() {
    let pod = pod_with(
        "hostname: a",
        "envFrom: [{secretRef: {name: keys}}, {configMapRef: {name: x, optional: true}}]",
    );
    let secret = "kind: Secret\nmetadata: {name: keys, namespace: shop}\nstringData: {A: b}";
    let desired = parse_files(&[("a", &pod), ("b", ""), ("c", secret)], Asked::default()).unwrap();
    let job = &desired.jobs[0].job;
    assert_eq!(
        (job.project.as_deref(), &*job.env["A"]),
        (Some("shop"), "b")
    );
    let other = pod.replace("{name: a}", "{name: a, namespace: other}");
    assert!(error(&format!("{other}---\n{secret}")).contains("Secret `keys`"));
}

#[test]
fn claims_are_scoped() {
    let pod = pod_with(
        "volumes: [{name: v, persistentVolumeClaim: {claimName: data}}]",
        "volumeMounts: [{name: v, mountPath: /v}]",
    );
    for (namespace, project, volume) in [
        ("live", None, "live_data"),
        ("test", None, "test_data"),
        ("live", Some("copy"), "copy_live_data"),
    ] {
        let text = pod.replace("{name: a}", &format!("{{name: a, namespace: {namespace}}}"));
        let desired = parse_files(
            &[("a", &text)],
            Asked {
                project,
                ..Asked::default()
            },
        )
        .unwrap();
        assert_eq!(desired.jobs[0].job.volumes, [format!("{volume}:/v")]);
        assert_eq!(desired.claims[volume], "data");
    }
    let claim =
        "kind: PersistentVolumeClaim\nmetadata: {name: data, annotations: {starling/volume: old}}";
    assert_eq!(first(&format!("{pod}---\n{claim}")).volumes, ["old:/v"]);
}

#[test]
fn helm_hooks_are_ordered_or_skipped() {
    let hook = |name: &str, hook: &str| {
        workload("Job", "backoffLimit: 0").replace(
            "{name: a}",
            &format!("{{name: {name}, annotations: {{helm.sh/hook: '{hook}'}}}}"),
        )
    };
    let parts = [
        hook("seed", "post-install"),
        workload("Deployment", "replicas: 1"),
        hook("t", "test"),
        hook("keys", "pre-install,pre-upgrade"),
    ];
    let desired = read(&parts.join("---\n# Source: chart\n---\n")).unwrap();
    let names: Vec<_> = desired.jobs.iter().map(DesiredJob::name).collect();
    assert_eq!(names, ["keys", "a", "seed"]);
    assert_eq!(after(&desired), ["", "keys:succeeded", "keys:succeeded a"]);
}

#[test]
fn limit_ranges_supply_defaults_and_open_network_policies_are_skipped() {
    let others = "kind: LimitRange
metadata: {name: a}
spec: {limits: [{type: Container, default: {cpu: 1, memory: 1Gi}}]}
---
kind: NetworkPolicy
metadata: {name: a}
spec: {podSelector: {}, policyTypes: [Ingress, Egress], egress: [{}], ingress: [{ports: [{port: 80}]}]}";
    let pod = pod_with(
        "hostname: a",
        "resources: {limits: {cpu: 2}}\n    ports: [{containerPort: 80}]",
    );
    let text = format!("{pod}---\n{others}");
    let job = first(&text);
    assert_eq!(
        (job.cpu, job.memory),
        (Some("2".into()), Some("1Gi".into()))
    );
    assert!(error(&text.replace("{port: 80}", "{port: 81}")).contains("not filtered"));
}

#[test]
fn a_load_balancer_ip_becomes_the_address_of_one_workload() {
    let app = |name: &str| {
        format!(
            "kind: Pod\nmetadata: {{name: {name}, labels: {{app: {name}}}}}\nspec: {{containers: [{{image: x}}]}}\n---\n\
             kind: Service\nmetadata: {{name: {name}}}\n\
             spec: {{type: LoadBalancer, loadBalancerIP: 10.0.0.9, selector: {{app: {name}}}, ports: [{{port: 53}}]}}\n"
        )
    };
    let (jobs, warnings) = composed(&[app("a"), app("b")].join("---\n")).unwrap();
    let addresses = jobs.iter().map(|it| String::from_iter(it.job.addresses()));
    assert_eq!(Vec::from_iter(addresses), ["10.0.0.9", ""]);
    assert!(
        warnings.concat().contains("another workload has it"),
        "{warnings:?}"
    );
}
