//! Manifests that are merged with those that their project has stored.

use super::*;
use crate::cluster_state::ClusterState;

const WEB: &str = "{kind: Deployment, metadata: {name: web}, spec: {template: {metadata: {labels: {app: web}}, spec: {containers: [
  {image: 'web:1', envFrom: [{configMapRef: {name: plain}}, {secretRef: {name: postgres}}]}]}}}}";
const SERVICE: &str =
    "{kind: Service, metadata: {name: web}, spec: {selector: {app: web}, ports: [{port: 80}]}}";
const PLAIN: &str = "{kind: ConfigMap, metadata: {name: plain}, data: {USER: postgres}}";
const SECRET: &str =
    "{kind: Secret, metadata: {name: postgres}, stringData: {NAME: postgres, PASSWORD: hunter1}}";
const ONCE: &str = "{kind: Job, metadata: {name: once}, spec: {template: {spec: {containers: [{image: x, envFrom: [{configMapRef: {name: plain}}]}]}}}}";

/// A cluster that stores what each command leaves.
#[derive(Default)]
struct Cluster(ClusterState);

impl Cluster {
    fn apply_as(
        &mut self,
        project: Option<&str>,
        objects: &[&str],
    ) -> Result<DesiredJobs, JobFileError> {
        self.0.manifests.get_or_insert_default();
        let asked = Asked {
            project,
            cluster: Some(&self.0),
            ..Asked::default()
        };
        let desired = parse_files(&[("f", &objects.join("\n---\n"))], asked)?;
        self.0
            .manifests
            .get_or_insert_default()
            .extend(desired.merged.sources.clone());
        Ok(desired)
    }

    fn apply(&mut self, objects: &[&str]) -> DesiredJobs {
        self.apply_as(Some("shop"), objects).unwrap()
    }

    fn text(&self, project: &str) -> String {
        self.0.manifests.as_ref().unwrap()[project]
            .iter()
            .map(|it| &*it.text)
            .collect()
    }
}

fn names(jobs: &[DesiredJob]) -> Vec<&str> {
    jobs.iter().map(DesiredJob::name).collect()
}

#[test]
fn a_workload_alone_keeps_its_service_and_its_secret() {
    let mut cluster = Cluster::default();
    let whole = cluster.apply(&[WEB, SERVICE, PLAIN, SECRET, ONCE]);
    let part = cluster.apply(&[&WEB.replace("web:1", "web:2")]);
    assert_eq!(names(&part.jobs), ["web"]);
    let (before, after) = (&whole.jobs[0], &part.jobs[0]);
    assert_eq!(
        (&before.job.networks, &before.secrets),
        (&after.job.networks, &after.secrets)
    );
    assert_eq!(after.job.env["USER"], "postgres");
    assert_eq!(
        hidden_secret(&after.job.env["PASSWORD"]),
        Some("postgres.PASSWORD")
    );
    let stored = cluster.text("shop");
    assert!(
        !stored.contains("hunter") && !stored.contains("web:1") && stored.contains("web:2"),
        "{stored}"
    );
}

#[test]
fn another_object_updates_only_the_services_that_use_it() {
    let mut cluster = Cluster::default();
    assert!(cluster.apply(&[SERVICE, PLAIN, SECRET]).jobs.is_empty());
    assert_eq!(
        names_of(&cluster.apply(&[WEB, ONCE]).jobs[0].job),
        ["web.default", "web.shop"].map(String::from).into()
    );
    // The job may have been stopped when the object changed.
    assert_eq!(names(&cluster.apply(&[PLAIN]).jobs), ["web"]);
    let changed = cluster.apply(&[&PLAIN.replace("postgres", "other")]);
    assert_eq!(names(&changed.jobs), ["web"]);
    assert_eq!(changed.merged.implied.len(), 1);
    assert_eq!(
        cluster.apply(&[&SECRET.replace("hunter1", "hunter2")]).jobs[0]
            .job
            .env["PASSWORD"],
        "hunter2"
    );
    assert_eq!(cluster.text("shop").matches("kind").count(), 5);
    let unused = PLAIN.replace("plain", "unused");
    assert!(cluster.apply(&[&unused]).jobs.is_empty());
}

#[test]
fn fewer_replicas_stop_the_last_ones() {
    let mut cluster = Cluster::default();
    cluster.apply(&[&workload("StatefulSet", "replicas: 3")]);
    let fewer = cluster.apply(&[&workload("StatefulSet", "replicas: 1")]);
    assert_eq!(
        (names(&fewer.jobs), names(&fewer.off)),
        (vec!["a-0"], vec!["a-1", "a-2"])
    );
}

#[test]
fn each_project_stores_only_its_own_objects() {
    let of = |namespace: &str| {
        [WEB, SERVICE, PLAIN, SECRET].map(|it| {
            it.replacen(
                "metadata: {",
                &format!("metadata: {{namespace: {namespace}, "),
                1,
            )
        })
    };
    let (mut cluster, all) = (Cluster::default(), [of("one"), of("two")].concat());
    let whole = cluster
        .apply_as(None, &all.iter().map(|it| &**it).collect::<Vec<_>>())
        .unwrap();
    assert!(!cluster.text("one").contains("two"));
    let part = cluster.apply_as(None, &[&all[4]]).unwrap();
    assert_eq!(part.jobs[0].job.networks, whole.jobs[1].job.networks);
}

#[test]
fn a_route_is_not_published_without_its_hidden_passwords() {
    let users = "{kind: Secret, metadata: {name: users}, stringData: {auth: 'me:{SHA}qUqP5cyxm6YcTAhz05Hph5gvu9M='}}";
    let ingress = "{kind: Ingress, metadata: {name: web, annotations: {nginx.ingress.kubernetes.io/auth-type: basic,
      nginx.ingress.kubernetes.io/auth-secret: users}}, spec: {defaultBackend: {service: {name: web, port: {number: 80}}}}}";
    let mut cluster = Cluster::default();
    cluster.apply(&[WEB, SERVICE, PLAIN, SECRET, users, ingress]);
    let error = cluster
        .apply_as(Some("shop"), &[WEB])
        .unwrap_err()
        .to_string();
    assert!(error.contains("needs the value of `users.auth`"), "{error}");
    assert!(
        cluster.apply(&[WEB, users]).jobs[0].job.routes[0]
            .basic_auth
            .is_some()
    );
}

#[test]
fn jobs_do_not_depend_on_the_order_in_which_objects_were_applied() {
    let named = |text: &str, name| text.replacen("name: web", name, 1);
    let route = "{kind: Ingress, metadata: {name: web}, spec: {rules: [{host: HOST, http: {paths: [
      {path: /, pathType: Prefix, backend: {service: {name: web, port: {number: 80}}}}]}}]}}";
    let objects = [
        SERVICE.to_owned(),
        named(SERVICE, "name: other").replace("80}]", "81}], type: LoadBalancer"),
        route.replace("HOST", "a.test"),
        named(route, "name: other").replace("HOST", "b.test"),
    ];
    let mut cluster = Cluster::default();
    let whole = cluster.apply(&[WEB, PLAIN, SECRET, &objects.join("\n---\n")]);
    for object in &objects {
        assert_eq!(
            cluster.apply(&[object, SECRET]).jobs[0].job,
            whole.jobs[0].job
        );
    }
}

#[test]
fn a_pod_that_asks_for_its_name_has_it_as_its_host_name() {
    let env = "env: [{name: POD, valueFrom: {fieldRef: {fieldPath: metadata.name}}}], envFrom";
    let jobs = Cluster::default()
        .apply(&[&WEB.replace("envFrom", env), PLAIN, SECRET])
        .jobs;
    assert_eq!(jobs[0].job.hostname.as_ref(), Some(&jobs[0].job.env["POD"]));
}
