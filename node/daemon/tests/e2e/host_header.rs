//! HTTP checks of programs that check the `Host` header.

use starling_testing::has_programs;

use crate::world::World;

/// Serves only `shop.test`.
const SERVER: &str = r#"
import http.server, os
class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_response(200 if (self.headers["Host"], self.path) == ("shop.test", "/up") else 400)
        self.end_headers()
http.server.HTTPServer(("127.0.0.1", int(os.environ["STARLING_PORT"])), Handler).serve_forever()
"#;

#[tokio::test]
async fn a_check_sends_the_published_host_or_its_own() {
    if !has_programs(&["python3"]) {
        return;
    }
    let world = World::of(1).await;
    for (keys, failure) in [
        (r#""publish": "shop.test", "ready": {"http": "/up"}"#, None),
        (r#""ready": {"http": "http://shop.test/up"}"#, None),
        (
            r#""publish": "other.test", "ready": {"http": "/up"}"#,
            Some("GET /up returned 400 Bad Request, and GET /up for other.test returned 400"),
        ),
    ] {
        let job = format!(
            r#"{{"command": ["python3", "-c", {SERVER:?}], "restart": "always", "expose": ["auto"], {keys}}}"#
        );
        let id = world
            .client(0)
            .submit(&serde_json::from_str(&job).unwrap())
            .await
            .unwrap()
            .job;
        world
            .job_when(0, &id, |job| match failure {
                None => job.tasks[0].ready == Some(true),
                Some(text) => job.tasks[0]
                    .waits_for
                    .as_ref()
                    .is_some_and(|reason| reason.contains(text)),
            })
            .await;
        world.cli(0, &["stop", &id]).await.ok();
        world.over(0, &id).await;
    }
    world.end().await;
}
