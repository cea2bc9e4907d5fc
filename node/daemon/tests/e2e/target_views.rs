//! Performance targets as a user changes and sees them: `apply`, `plan`, `scale`, `ps`, `why`, `inspect` and the web UI.

use std::time::Duration;

use serde_json::json;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use crate::browser::Browser;
use crate::ingress::listeners;
use crate::sharing::{prints, words};
use crate::web_ui::{address, picture};
use crate::world::{EXE, World};

const SERVICE: &str = r#"
project = "shop"
[[job]]
name = "web"
restart = "always"
expose = ["auto"]
publish = "web.lan"
update = { watch = "10ms" }
command = ["sleep", "1000"]
"#;

/// Writes the service's file with additional keys, and returns its path.
fn file(world: &World, seconds: &str, keys: &str) -> String {
    let path = world.root().join("web.toml");
    std::fs::write(&path, SERVICE.replace("1000", seconds) + keys).unwrap();
    path.to_str().unwrap().to_owned()
}

#[tokio::test]
async fn a_target_and_a_count_change_without_a_restart() {
    let world = World::of(2).await;
    let keys = "target = { p95 = '200ms' }\ncount = '2..8'\n";
    let path = file(&world, "1000", keys);
    let (apply, plan) = (["apply", "-f", &path], ["plan", "-f", &path]);
    world.cli(0, &apply).await.ok();
    let id = world.first_job(0).await;
    world.job_when(0, &id, |job| job.summary.running == 2).await;
    // The second node is not the acting owner.
    prints(&world, 1, "ps", "p95 200ms, ").await;
    world.cli(1, &words("scale web 3")).await.ok();
    let before = world.job_when(0, &id, |job| job.summary.running == 3).await;
    prints(&world, 1, "why web", "count pinned at 3").await;
    assert!(world.cli(1, &plan).await.ok().contains("nothing to do"));

    file(&world, "1000", &keys.replace("200", "150"));
    let planned = world.cli(1, &plan).await.out;
    let expected = "~ web  target p95 200ms -> 150ms, no restart";
    assert!(planned.contains(expected), "{planned}");
    world.cli(1, &apply).await.ok();
    world.cli(1, &plan).await.ok();
    let job = world.cli(1, &words("inspect --json web")).await.json();
    assert_eq!(job["spec"]["count"], "2..8");
    assert_eq!(job["target"]["value"], 150.0);
    for (index, task) in before.tasks.iter().enumerate() {
        assert_eq!(job["tasks"][index]["id"], task.id);
        assert_eq!(job["tasks"][index]["epoch"], task.epoch);
        let port = job["performance"]["tasks"][index]["ports"][0].as_str();
        assert!(port.unwrap().parse::<u16>().unwrap() > 0);
    }
    let metrics = world.client(0).metrics().await.unwrap();
    let target = format!("starling_target_value{{job=\"{id}\",name=\"web\"}} 0.15\n");
    assert!(metrics.contains(&target), "{metrics}");
    let mut other = before.spec;
    other.command.push("1".into());
    let refused = world.client(1).retarget_job(&id, &other).await;
    assert!(refused.unwrap_err().to_string().contains("needs a restart"));

    world.cli(1, &words("scale web auto")).await.ok();
    let why = world.cli(1, &words("why web")).await.ok();
    assert!(!why.contains("pinned"), "{why}");
    file(&world, "1000", &keys.replace("'2..8'", "1"));
    world.cli(1, &apply).await.ok();
    world.job_when(0, &id, |job| job.summary.running == 1).await;
    world.cli(1, &plan).await.ok();
    let error = world.cli(1, &words("scale web auto")).await.fails(1);
    assert!(error.contains("fixed count"), "{error}");
}

#[tokio::test]
async fn a_sleeping_service_is_updated_restarted_and_rolled_back() {
    let world = World::of(1).await;
    let keys = "sleep_after = '1s'\ncount = 2\ncpu = 'auto'\n";
    let path = file(&world, "1000", keys);
    let (apply, plan) = (["apply", "-f", &path], ["plan", "-f", &path]);
    world.cli(0, &apply).await.ok();
    prints(&world, 0, "ps", "web asleep").await;
    let job = world.first_job(0).await;
    world
        .job_when(0, &job, |job| {
            let summary = &job.summary;
            summary.count + summary.pending + summary.starting + summary.running == 0
        })
        .await;
    prints(&world, 0, "services", "shop/web asleep").await;
    prints(&world, 0, "why web", "the service is asleep").await;
    prints(&world, 0, "events --json", "job-asleep").await;
    world.cli(0, &plan).await.ok();

    file(&world, "2000", keys);
    world.cli(0, &apply).await.ok();
    for command in ["restart", "rollback"] {
        prints(&world, 0, "inspect web", "state asleep").await;
        world.cli(0, &[command, "web"]).await.ok();
    }
    file(&world, "1000", keys);
    world.cli(0, &plan).await.ok();
}

/// Mocks the measurements of a job. The decision contains markup.
const MOCK_PERFORMANCE: &str = r#"
const sample = (measured, at) => ({ at_ms: 1e12 + at * 1000, measured, per_second: 5, tasks: 1,
  reserved_cpu_millis: 500 * (at + 1), used_cpu_millis: 300 });
const view = { minutes_met: 0, minutes_measured: 0, tasks: [], history: [100, 200, undefined, 9000, 0].map(sample),
  target: { state: "not-met", kind: "p95", value: 200, measured: 250, reason: "at the cpu limit" },
  slowed_by: [{ class: "<b>backup", slowdown: 2.04 }],
        decisions: [{ at_ms: 1e12 + 1000, message: "<img src=x> grew" }] };
const real = window.fetch;
window.fetch = async (path, options) =>
  path.endsWith("/performance") ? new Response(JSON.stringify(view)) : real(path, options);
"#;

#[tokio::test]
async fn the_chart_shows_the_target_the_size_and_each_decision() {
    if !Browser::is_installed() {
        return;
    }
    let world = World::of(1).await;
    let flags = "--cpu 0.1..2 --memory auto -- sleep 1000";
    let job = world.submit(0, &words(flags)).await;
    let mut browser = Browser::open();
    let mock = json!({ "source": MOCK_PERFORMANCE });
    browser.call("Page.addScriptToEvaluateOnNewDocument", &mock);
    browser.go(&address(&world).await);
    browser.counts(".tasks .running", 1);
    browser.eval(&format!("location.hash = '#/job/{job}'"));
    browser.until("document.querySelectorAll('.chart svg').length == 1");
    let text = browser.eval("document.body.innerText").to_string();
    for part in [
        "p95 250 ms of 200 ms, not met: at the cpu limit",
        "0.1 cores to 2 cores, automatic memory",
        "<img src=x> grew",
        "<b>backup (2.0×)",
    ] {
        assert!(text.contains(part), "{part}: {text}");
    }
    // The second sample is exactly on the target line and above the decision. The third leaves a gap.
    let checks = browser.eval(
        "const part = (name) => document.querySelector(`.chart .${name}:not(.key)`);
         const path = part('measured').getAttribute('d');
         const [x, y] = path.match(/L([\\d.]+),([\\d.]+)/).slice(1).map(Number);
         const [line, mark] = [part('target').getBBox(), part('decision').getBBox()];
         [Math.abs(y - line.y) < 1, Math.abs(x - mark.x - mark.width / 2) < 1, path.match(/M/g).length,
          part('reserved').getBBox().y < part('consumed').getBBox().y, document.querySelectorAll('main img').length]",
    );
    assert_eq!(checks, json!([true, true, 2, true, 0]));
    browser.close();
}

/// Requests per second in each step of the load, and the step's duration in seconds.
const STEPS: [(u32, u32); 4] = [(5, 80), (20, 40), (45, 45), (10, 105)];

#[tokio::test]
#[ignore = "takes five minutes; `.ci/screenshots` runs it"]
async fn the_chart_of_a_service_under_stepped_load() {
    let Some(path) = picture("target.png").filter(|_| Browser::is_installed()) else {
        return;
    };
    let flags = "--ingress --ingress-http=127.0.0.1:0 --ingress-https=127.0.0.1:0 --acme=off";
    let world = World::with(3, &words(flags)).await;
    let (ingress, _) = listeners(&world, 0).await;
    let mut browser = Browser::with(&["--window-size=1200,920", "--hide-scrollbars"]);
    browser.go(&address(&world).await);
    browser.until("document.querySelectorAll('.node').length == 3");
    let flags = "--name web --restart always --expose auto --publish web.lan --target p95=200ms --count 2..8 --cpu 0.1..0.5 --";
    let job = [&words(flags)[..], &[EXE, "demo-server"]].concat();
    let job = world.submit(0, &job).await;
    world.job_when(0, &job, |job| job.summary.running > 1).await;
    browser.eval(&format!("location.hash = '#/job/{job}'"));
    for (rate, seconds) in STEPS {
        let mut ticks = tokio::time::interval(Duration::from_secs(1) / rate);
        for _ in 0..rate * seconds {
            ticks.tick().await;
            tokio::spawn(async move {
                let mut stream = TcpStream::connect(ingress).await?;
                let request = b"GET / HTTP/1.1\r\nhost: web.lan\r\nconnection: close\r\n\r\n";
                stream.write_all(request).await?;
                stream.read_to_end(&mut Vec::new()).await
            });
        }
    }
    eprintln!("{}", world.cli(0, &["why", "web"]).await.ok());
    browser.until("document.querySelectorAll('.chart .decision:not(.key)').length > 1");
    browser.eval("scrollTo(0, document.querySelector('.performance').offsetTop - 128)");
    browser.picture(&path);
    browser.close();
}

#[tokio::test]
async fn a_backlog_is_read_on_another_node_and_hidden_from_released_clients() {
    let (world, text) = (
        World::of(2).await,
        r#"constraints = ["name=node-1"]

[[job]]
name = "worker"
restart = "always"
command = ["sleep", "1000"]
count = "0..4"
target = { backlog = 10, service = "web", command = ["echo", "20", "4"] }
"#,
    );
    let path = file(&world, "1000", text);
    world.cli(0, &["apply", "-f", &path]).await.ok();
    prints(&world, 1, "ps", "backlog 8 of 10 per task, met").await;
    assert!(
        world
            .cli(1, &["plan", "-f", &path])
            .await
            .ok()
            .contains("nothing to do")
    );
    let job = world.cli(1, &words("inspect --json worker")).await.json();
    assert_eq!(
        [
            &job["spec"]["count"],
            &job["spec"]["target"],
            &job["spec_additions"]["min_count"]
        ],
        [&json!("1..4"), &json!({}), &json!(0)]
    );
    file(&world, "1000", &text.replace("20", "denied"));
    world.cli(0, &["apply", "-f", &path]).await.ok();
    prints(
        &world,
        1,
        "why worker",
        "printed `denied 4` instead of a number",
    )
    .await;
}

#[tokio::test]
async fn keys_without_an_effect_get_warnings() {
    let world = World::of(1).await;
    let path = file(
        &world,
        "1000",
        "target = { p95 = '1s' }\ncpu = 0.1\nspread = 'rack'\napart = ['bd']\n",
    );
    let ran = world.cli(0, &["apply", "--detach", "-f", &path]).await;
    for part in [
        "only measured",
        "no node has the label `rack`",
        "is named shop/bd",
    ] {
        assert!(ran.err.contains(part), "{part}: {}", ran.err);
    }
}
