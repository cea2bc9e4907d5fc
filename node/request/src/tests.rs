//! Examples of conversions and of rejected requests.

use starling_api::ReadyRequest;

use starling_api::RestartPolicy;
use starling_spec::Restart;

use starling_api::Quantity;

use super::*;

#[test]
fn omitted_fields_get_defaults() {
    let spec = spec_from_request(JobRequest::new(["true"])).unwrap();
    assert_eq!(
        (spec.count, spec.need.cpu, spec.cpu_limit),
        (1, DEFAULT_CPU, None)
    );
    assert_eq!((spec.restart, spec.attempts), (Restart::Never, 1));
    assert_eq!((spec.grace_ms, spec.memory_limit), (DEFAULT_GRACE_MS, None));
    assert_eq!(request_from_spec(&spec), JobRequest::new(["true"]));
}

#[test]
fn explicit_defaults_and_preemptibility_do_not_change_a_request() {
    let plain = JobRequest {
        cpu: Some("500m".into()),
        ..JobRequest::new(["true"])
    };
    let mut explicit = plain.clone();
    explicit.priority = Some(starling_api::JobPriority::Batch);
    explicit.request.get_or_insert_default().cpu = Some("0.5".into());
    let mut spec = spec_from_request(explicit).unwrap();
    spec.sharing.preemptible = true;
    assert_eq!(request_from_spec(&spec), plain);
}

#[test]
fn a_job_round_trips() {
    let request = JobRequest {
        name: Some("digest".into()),
        count: 3,
        env: [("A".to_owned(), "b".to_owned())].into(),
        dir: Some("/tmp".into()),
        user: Some("nobody".into()),
        cpu: Some("0.5".into()),
        memory: Some("64MiB".into()),
        disk: Some("1G".into()),
        constraints: vec!["arch in (x86_64, aarch64)".into()],
        restart: Some(RestartPolicy::OnFailure),
        attempts: Some(7),
        grace: Some("1s".into()),
        publish: vec!["app.example.com/api=80".into()],
        ..JobRequest::new(["sh", "-c", "exit 0"])
    };
    let spec = spec_from_request(request).unwrap();
    assert_eq!((spec.need.cpu, spec.cpu_limit), (500, Some(500)));
    assert_eq!(
        (spec.need.memory, spec.memory_limit),
        (64 << 20, Some(64 << 20))
    );
    assert_eq!(spec_from_request(request_from_spec(&spec)).unwrap(), spec);
}

#[test]
fn a_published_name_defaults_to_the_job_port() {
    let port = |request: JobRequest| {
        let request = JobRequest {
            publish: vec!["app.example.com".into()],
            ..request
        };
        let spec = spec_from_request(request);
        spec.map(|spec| spec.publish[0].port)
            .map_err(|error| error.field)
    };
    let process = JobRequest::new(["true"]);
    assert_eq!(port(process.clone()), Err(Some("publish".into())));
    let container = JobRequest {
        image: Some("web:1".into()),
        ports: vec!["8080:80".into(), "53:53/udp".into()],
        ..JobRequest::new([""; 0])
    };
    assert_eq!(port(container.clone()), Ok(80));
    let ready = Some(ReadyRequest {
        port: Some(81),
        ..ReadyRequest::default()
    });
    assert_eq!(port(JobRequest { ready, ..container }), Ok(81));
    let two = vec!["8080:80".into(), "8081:81".into()];
    let two = JobRequest {
        ports: two,
        image: Some("web:1".into()),
        ..process
    };
    assert_eq!(port(two), Err(Some("publish".into())));
}

#[test]
fn each_bad_field_is_named() {
    type Spoil = fn(&mut JobRequest);
    let cases: [(&str, Spoil); 17] = [
        ("request.cpu", |r| {
            r.cpu = Some("1".into());
            r.request.get_or_insert_default().cpu = Some("1001m".into());
        }),
        ("request.memory", |r| {
            r.memory = Some("1G".into());
            r.request.get_or_insert_default().memory = Some("1GiB".into());
        }),
        ("resources", |r| {
            r.resources = [("gpu".into(), "1GiB".into())].into()
        }),
        ("on", |r| r.on = Some(RunsOn::EachNode)),
        ("publish", |r| r.publish = vec!["a b=80".into()]),
        ("command", |r| r.command.clear()),
        ("count", |r| r.count = 0),
        ("cpu", |r| r.cpu = Some(Quantity::Number(0.0))),
        ("cpu", |r| r.cpu = Some("-2".into())),
        ("memory", |r| r.memory = Some("64".into())),
        ("disk", |r| r.disk = Some("0".into())),
        ("grace", |r| r.grace = Some("5 weeks".into())),
        ("constraints", |r| r.constraints = vec!["arch".into()]),
        ("attempts", |r| r.attempts = Some(0)),
        ("attempts", |r| r.attempts = Some(3)),
        ("dir", |r| r.dir = Some("here".into())),
        ("name", |r| r.name = Some("\x1b[2J".into())),
    ];
    for (field, spoil) in cases {
        let mut request = JobRequest::new(["true"]);
        spoil(&mut request);
        let error = spec_from_request(request).unwrap_err();
        assert_eq!(error.field.as_deref(), Some(field), "{error}");
        assert!(error.remedy.is_some_and(|remedy| !remedy.is_empty()));
    }
}
