//! Retries, pools and offers.

use starling_api::{ApiError, DeclineRequest, LaunchRequest, OfferQuery};
use starling_fixtures::samples::JOB;

use super::{raw, server};

#[tokio::test]
async fn requests_reach_the_backend_with_their_defaults() {
    let server = server().await;
    let (client, job, task) = (&server.client, JOB.to_string(), format!("{JOB}.3"));
    assert_eq!(client.retry_job(&job).await.unwrap().tasks, 1);
    assert_eq!(client.renew_job(&job).await.unwrap().keep_alive_ms, 30_000);
    client.scale_pool(&job, 0, vec![4, 1, 4]).await.unwrap();
    let launch = LaunchRequest {
        command: vec!["true".into()],
        epoch: Some(2),
        ..LaunchRequest::default()
    };
    assert_eq!(client.launch_task(&task, &launch).await.unwrap().task, task);
    let decline = DeclineRequest::default();
    client.decline_task(&task, &decline).await.unwrap();
    let calls = server.backend.calls.lock().clone();
    assert_eq!(
        calls,
        ["scale 0 [1, 4]", "launch Some(2) true", "decline None 5s"]
    );
}

#[tokio::test]
async fn a_long_poll_asks_the_backend_until_it_has_an_answer() {
    let server = server().await;
    let (client, job) = (&server.client, JOB.to_string());
    let found = client.offers(&job, &OfferQuery::default()).await.unwrap();
    assert!(found.offers.is_empty());
    let query = OfferQuery::new(20_000, vec![7, 2]);
    let found = client.offers(&job, &query).await.unwrap();
    assert_eq!(found.offers[0].task, format!("{JOB}.3"));
    let calls = server.backend.calls.lock().clone();
    assert_eq!(
        calls,
        ["offers 0 []", "offers 1000 [2, 7]", "offers 1000 [2, 7]"]
    );
}

#[tokio::test]
async fn errors_name_the_invalid_field() {
    let server = server().await;
    let many: Vec<u32> = (0..5_000).collect();
    let many = format!(r#"{{"count": 1, "remove": {many:?}}}"#);
    let long = format!(r#"{{"command": ["{}"]}}"#, "x".repeat(70_000));
    for (request, body, field) in [
        ("GET /v1/jobs/a/offers?wait_ms=20001", "", "wait_ms"),
        ("GET /v1/jobs/a/offers?watch=1,x", "", "watch"),
        ("POST /v1/jobs/a/scale", &many, "remove"),
        ("POST /v1/tasks/a.0/decline", r#"{"avoid": "2h"}"#, "avoid"),
        (
            "POST /v1/tasks/a.0/launch",
            r#"{"files": ["data.csv"]}"#,
            "files",
        ),
        ("POST /v1/tasks/a.0/launch", &long, "command"),
        ("POST /v1/tasks/a/launch", "{}", "id"),
    ] {
        let head = format!("{request} HTTP/1.1\r\nHost: localhost");
        let (status, error) = raw(&server, &head, body).await;
        let error: ApiError = serde_json::from_str(&error).unwrap();
        assert_eq!(
            (status, error.field.as_deref()),
            (422, Some(field)),
            "{request}"
        );
    }
    assert!(server.backend.calls.lock().is_empty());
}
