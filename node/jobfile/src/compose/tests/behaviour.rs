//! Keys whose effect shows only in the container, and warnings about differences.

use starling_spec::options::{ContainerOptions, Placeholder};

use super::*;
use crate::cluster_state::ClusterState;

fn parsed(text: &str, asked: Asked<'_>) -> Result<DesiredJobs, JobFileError> {
    parse(
        &[("f", text)],
        Asked {
            project: Some("p"),
            pasted: true,
            ..asked
        },
    )
}

fn only(service: &str) -> (JobRequest, Vec<String>) {
    let mut desired = parsed(
        &format!("services: {{a: {{image: x, {service}}}}}"),
        Asked::default(),
    )
    .unwrap();
    (desired.jobs.remove(0).job, desired.warnings)
}

#[test]
fn exposed_ports_a_host_name_and_an_empty_address_need_no_warning() {
    let (job, warnings) = only(
        "expose: [80, 5000-5001/udp], hostname: box, ports: ['${BIND:-}:8080:80'], logging: {driver: json-file}",
    );
    assert_eq!(
        Vec::from_iter(ContainerOptions::of(&job.labels).expose),
        ["5000/udp", "5001/udp", "80/tcp"]
    );
    assert_eq!(
        (
            &job.networks["p_default"][..],
            &*job.ports[0],
            warnings.len()
        ),
        (&["a", "box"].map(String::from)[..], "8080:80", 0)
    );
}

#[test]
fn swarm_templates_are_filled_in_or_cause_a_warning() {
    let templates = "hostname: '{{.Node.Hostname}}', environment: {SLOT: '{{ .Task.Slot }}', OTHER: '{{.Name}}'}";
    let (job, warnings) = only(&format!(
        "{templates}, restart: always, deploy: {{replicas: 2}}"
    ));
    assert_eq!(
        ContainerOptions::of(&job.labels).placeholders,
        [Placeholder::NodeName, Placeholder::TaskSlot].into()
    );
    assert_eq!(
        (&*job.env["SLOT"], job.hostname, warnings.len()),
        ("{{.Task.Slot}}", None, 0)
    );
    let (job, warnings) = only("environment: {SLOT: '{{.Task.Slot}}'}");
    assert!(
        job.labels.is_empty() && warnings[0].contains("template"),
        "{warnings:?}"
    );
}

#[test]
fn a_route_takes_its_port_from_the_image_and_a_middleware_from_a_project_that_shares_it() {
    let (auth, _) = only(
        "x-share-middlewares: [login], labels: {traefik.http.middlewares.login.forwardauth.address: 'http://a:9091/check', traefik.http.middlewares.own.compress: 'true'}",
    );
    let cluster = ClusterState {
        middlewares: vec![starling_request::middlewares::shared_labels(&auth.labels)],
        ..ClusterState::default()
    };
    let app = |middleware: &str, cluster| {
        let labels = format!(
            "traefik.http.routers.r.rule: 'Host(`app.test`)', traefik.http.routers.r.middlewares: {middleware}"
        );
        parsed(
            &format!("services: {{b: {{image: x, labels: {{{labels}}}}}}}"),
            Asked {
                cluster,
                ..Asked::default()
            },
        )
        .unwrap()
        .jobs
        .remove(0)
        .job
    };
    let job = app("login@docker", Some(&cluster));
    assert!(
        job.routes[0].forward_auth.is_some() && spec_from_request(job).unwrap().uses_image_port()
    );
    for job in [app("login@docker", None), app("own", Some(&cluster))] {
        assert!(job.routes.is_empty() && job.publish.is_empty());
    }
    assert_eq!(
        starling_request::middlewares::shared_address(&auth, "http://a:9091/check"),
        "http://a.p.internal:9091/check"
    );
}

#[test]
fn a_cause_gives_one_warning_and_can_be_accepted() {
    let text = "services:\n  a: {image: x, mem_swappiness: 0, cpuset: '0'}\n  b: {image: x, mem_swappiness: 0}";
    let with = |ignore: &[String]| {
        parsed(
            text,
            Asked {
                ignore,
                ..Asked::default()
            },
        )
        .map(|it| it.warnings)
    };
    let keys = ["cpuset", "mem_swappiness"].map(String::from);
    assert!(with(&[]).is_err());
    assert!(
        matches!(&with(&keys[..1]).unwrap()[..], [one] if one.ends_with("(and in 1 other place)"))
    );
    assert_eq!(with(&keys).unwrap(), [""; 0]);
}
