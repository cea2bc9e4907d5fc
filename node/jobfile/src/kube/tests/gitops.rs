//! The manifests of repositories that Argo CD or Flux deploy.

use crate::compose::Asked;
use crate::desired_jobs::{DesiredJobs, SecretPlace};
use crate::kube::parse_files;
use crate::stored::StoredSecrets;

fn read(documents: &[String], stored: Option<&StoredSecrets>) -> Result<DesiredJobs, String> {
    let asked = Asked {
        project: Some("shop"),
        stored,
        ..Asked::default()
    };
    parse_files(&[("all.yaml", &documents.join("\n---\n"))], asked)
        .map_err(|error| error.to_string())
}

fn workload(kind: &str, name: &str, annotations: &str, pod: &str) -> String {
    format!(
        "apiVersion: v1\nkind: {kind}\nmetadata: {{name: {name}, annotations: {{{annotations}}}}}\n\
         spec: {{template: {{metadata: {{labels: {{app: {name}}}}}, spec: {{{pod}}}}}}}"
    )
}

const POD: &str = "containers: [{name: main, image: app}]";

#[test]
fn argo_hooks_and_waves_order_or_skip_their_workloads() {
    let job = |name: &str, hook: &str| {
        workload(
            "Job",
            name,
            &format!("argocd.argoproj.io/hook: {hook}"),
            POD,
        )
    };
    let documents = [
        workload(
            "Deployment",
            "web",
            "argocd.argoproj.io/sync-wave: '1'",
            POD,
        ),
        workload("Deployment", "db", "", POD),
        job("notify", "PostSync"),
        job("alarm", "SyncFail"),
        job("clean", "PostDelete"),
        job("manual", "Skip"),
        job("migrate", "PreSync"),
    ];
    let desired = read(&documents, None).unwrap();
    let order = desired.jobs.iter().map(|one| (one.name(), one.after.len()));
    assert_eq!(
        Vec::from_iter(order),
        [("migrate", 0), ("db", 1), ("web", 2), ("notify", 3)]
    );
    assert_eq!(desired.warnings.len(), 2, "{:?}", desired.warnings);
}

#[test]
fn the_address_annotations_of_load_balancers_give_floating_addresses() {
    for key in [
        "metallb.io/loadBalancerIPs",
        "metallb.universe.tf/loadBalancerIPs",
        "kube-vip.io/loadbalancerIPs",
    ] {
        let service = format!(
            "apiVersion: v1\nkind: Service\nmetadata: {{name: dns, annotations: {{{key}: '192.168.1.53, 192.168.1.54'}}}}\n\
             spec: {{type: LoadBalancer, selector: {{app: dns}}, ports: [{{port: 53}}]}}"
        );
        let desired = read(&[workload("Deployment", "dns", "", POD), service], None).unwrap();
        assert!(
            desired.jobs[0]
                .job
                .addresses()
                .eq(["192.168.1.53", "192.168.1.54"]),
            "{key}"
        );
    }
}

#[test]
fn only_the_port_of_a_load_balancer_belongs_to_its_address() {
    let pod =
        "containers: [{name: main, image: app, ports: [{containerPort: 90, hostPort: 9090}]}]";
    let service = "apiVersion: v1\nkind: Service\nmetadata: {name: web}\n\
        spec: {type: LoadBalancer, loadBalancerIP: 192.168.1.60, selector: {app: web}, ports: [{port: 80, nodePort: 30080}]}";
    let documents = [workload("Deployment", "web", "", pod), service.to_owned()];
    assert_eq!(
        read(&documents, None).unwrap().jobs[0].job.ports,
        ["0.0.0.0:9090:90", "80:80", "0.0.0.0:30080:80"]
    );
}

#[test]
fn a_claim_of_a_daemon_set_has_a_warning() {
    let pod = "containers: [{name: main, image: app, volumeMounts: [{name: data, mountPath: /data}]}], \
               volumes: [{name: data, persistentVolumeClaim: {claimName: data}}]";
    let claim = "apiVersion: v1\nkind: PersistentVolumeClaim\nmetadata: {name: data}\nspec: {accessModes: [ReadWriteMany]}";
    let desired = read(
        &[workload("DaemonSet", "app", "", pod), claim.to_owned()],
        None,
    )
    .unwrap();
    assert!(
        desired
            .warnings
            .iter()
            .any(|text| text.contains("its own volume")),
        "{:?}",
        desired.warnings
    );
}

#[test]
fn stored_secrets_stand_for_a_missing_or_encrypted_secret() {
    let pod = "containers: [{name: main, image: app, envFrom: [{secretRef: {name: db}}]}]";
    let missing = vec![workload("Deployment", "app", "", pod)];
    let sops = "apiVersion: v1\nkind: Secret\nmetadata: {name: db}\nstringData: {PASSWORD: 'ENC[AES256_GCM,data:x]'}\nsops: {version: 3}";
    let encrypted = [&missing[..], &[sops.to_owned()]].concat();
    for (documents, remedy) in [
        (missing, "secret set shop/db.KEY"),
        (encrypted, "secret set shop/db.PASSWORD"),
    ] {
        let error = read(&documents, Some(&StoredSecrets::default())).unwrap_err();
        assert!(error.contains(remedy), "{error}");
        let stored = StoredSecrets::new([("db.PASSWORD".to_owned(), b"hunter2".to_vec())].into());
        let one = read(&documents, Some(&stored)).unwrap().jobs.remove(0);
        assert_eq!(one.job.env["PASSWORD"], "hunter2");
        assert_eq!(
            one.secrets[0].place,
            SecretPlace::Variable("PASSWORD".to_owned())
        );
        assert!(one.has_stored_values);
    }
}
