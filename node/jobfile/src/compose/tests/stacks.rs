//! Tests for the rules of Swarm stacks.

use starling_request::MAX_ATTEMPTS;

use super::*;

#[test]
fn each_restart_policy_gives_a_service_unless_it_is_meant_to_complete() {
    let on_failure = Some(RestartPolicy::OnFailure);
    for (keys, restart, is_service) in [
        ("tty: true", None, true),
        ("restart: 'no'", None, true),
        ("restart: on-failure", on_failure, true),
        ("deploy: {mode: global}", None, true),
        ("deploy: {mode: global}\n    restart: 'no'", None, false),
        ("x-service: false", None, false),
        ("x-target: {finish: 1h}", None, false),
    ] {
        let (job, _) = service_with(keys);
        assert_eq!(
            (job.restart, job.is_service()),
            (restart, is_service),
            "{keys}"
        );
    }
}

#[test]
fn update_config_changes_only_the_default_of_the_restart_policy() {
    use RestartPolicy::{Always, OnFailure};
    for (policy, restart, attempts) in [
        ("null", Some(Always), None),
        ("{condition: any, max_attempts: 0}", Some(Always), None),
        (
            "{condition: on-failure, max_attempts: 2}",
            Some(OnFailure),
            Some(3),
        ),
        ("{condition: none}", None, None),
    ] {
        let keys = format!("deploy: {{update_config: {{}}, restart_policy: {policy}}}");
        let (job, warnings) = service_with(&keys.replace(", restart_policy: null", ""));
        assert_eq!((job.restart, job.attempts), (restart, attempts), "{policy}");
        assert!(job.is_service() && warnings.is_empty(), "{policy}");
    }
    let text = "services:
  a: {image: x, deploy: {update_config: {}}}
  b: {image: x, restart: always, depends_on: {a: {condition: service_completed_successfully}}}";
    let (jobs, warnings) = composed(text).unwrap();
    assert!(jobs[0].job.restart.is_none() && warnings[0].text.contains("has no effect"));
}

#[test]
fn services_that_rely_on_the_restart_default_get_a_warning() {
    for (deploy, lines) in [
        ("{replicas: 2}", &[2, 3][..]),
        ("{resources: {}}", &[2]),
        ("{restart_policy: {condition: none}}", &[3]),
        ("null", &[]),
    ] {
        let text = format!(
            "services:\n  a: {{image: x, deploy: {deploy}}}\n  b: {{image: x}}\n  c: {{image: x, restart: 'no'}}"
        );
        let warnings = composed(&text).unwrap().1.into_iter();
        let found = warnings
            .filter(|it| it.text.contains("Swarm"))
            .map(|it| it.line);
        assert_eq!(found.collect::<Vec<_>>(), lines, "{deploy}");
    }
}

#[test]
fn zero_retries_mean_no_limit() {
    for keys in [
        "restart: on-failure:0",
        "deploy: {restart_policy: {condition: on-failure, max_attempts: 0}}",
    ] {
        assert_eq!(service_with(keys).0.attempts, Some(MAX_ATTEMPTS), "{keys}");
    }
}

#[test]
fn every_node_has_every_role() {
    let (job, warnings) =
        service_with("deploy: {placement: {constraints: [node.role == manager]}}");
    assert!(job.constraints.is_empty() && warnings[0].text.contains("node.role"));
}
