//! The web UI in a real browser. `.ci/screenshots` runs the first test to produce the manual's screenshots.

use std::path::PathBuf;

use serde_json::json;

use crate::browser::Browser;
use crate::world::{SOON, World, until};

/// The path of a screenshot, if `STARLING_SCREENSHOTS` is set.
pub(crate) fn picture(name: &str) -> Option<PathBuf> {
    let dir = std::env::var_os("STARLING_SCREENSHOTS")?;
    Some(PathBuf::from(dir).join(name))
}

pub(crate) async fn address(world: &World) -> String {
    let output = world.cli(0, &["open", "--print"]).await;
    output.ok().trim().to_owned()
}

#[tokio::test]
async fn the_web_ui_shows_a_node_failure_and_the_recovery() {
    if !Browser::is_installed() {
        return;
    }
    let mut world = World::of(5).await;
    let serve = ["--", "sh", "-c", "while echo serving; do sleep 1; done"];
    let web = [
        &["--name", "web", "--count", "10", "--cpu", "0.1"],
        &serve[..],
    ]
    .concat();
    let web = world.submit(0, &web).await;
    let hostile = "<img src=x onerror=document.title='owned'>";
    let other = ["--name", "greeting", "--count", "5", "--", "sh", "-c"];
    let text = format!("echo \"{hostile}\"; sleep 1000");
    let other = [&other[..], &[&text]].concat();
    let other = world.submit(0, &other).await;
    let url = address(&world).await;
    let mut browser = Browser::open();
    browser.go(&url);
    let runs = "document.querySelectorAll('.tasks i.running:not(.lost)').length == 15";
    browser.until(runs);
    assert_eq!(browser.eval("document.querySelectorAll('.node').length"), 5);
    let shown = browser.eval("location.href").to_string();
    assert!(!shown.contains("token"), "{shown}");
    // Kill the node with the most tasks, other than the one that serves the web UI.
    let nodes = world.client(0).nodes().await.unwrap().items;
    let busiest = nodes.iter().filter(|node| !node.is_self);
    let busiest = busiest
        .max_by_key(|node| node.running)
        .unwrap()
        .name
        .clone();
    let members = &world.fleet.members;
    let victim = members.iter().position(|member| member.name == busiest);
    world.fleet.kill(victim.unwrap(), false);
    until("the node is marked dead", SOON, async || {
        let nodes = world.client(0).nodes().await.unwrap().items;
        let dead = nodes
            .iter()
            .any(|node| node.name == busiest && node.state != starling_api::NodeState::Alive);
        dead.then_some(())
            .ok_or_else(|| "the node is alive".to_owned())
    })
    .await;
    let late = browser.until("document.querySelectorAll('.node[data-state=dead]').length == 1");
    eprintln!("the web UI showed the failure {late:?} after the node detected it");
    let back = browser.until(runs);
    eprintln!("all tasks run again {back:?} after that");
    if let Some(path) = picture("page.png") {
        browser.until("document.getAnimations().length == 0");
        browser.picture(&path);
    }
    browser.until("document.querySelector('.problems').innerText.includes('has been unreachable')");
    // Events and titles refer to a job by its name.
    browser.until(&format!(
        "!document.querySelector('.events').innerText.includes('of job {web}')"
    ));
    if let Some(path) = picture("task.png") {
        browser.eval(&format!("location.hash = '#/task/{web}.0'"));
        browser.until("document.querySelector('pre')?.innerText.split('\\n').length > 4");
        browser.until("document.querySelectorAll('.candidates .chosen').length == 1");
        browser.picture(&path);
    }
    // Task output is rendered as text, never as HTML.
    browser.eval(&format!("location.hash = '#/task/{other}.0'"));
    browser.until("document.querySelector('pre')?.innerText.includes('<img src=x')");
    browser.until("document.querySelector('main h1').innerText == 'Task greeting.0'");
    browser.until("document.querySelectorAll('.candidates .chosen').length == 1");
    assert_eq!(
        browser.eval("document.querySelectorAll('pre img').length"),
        0
    );
    // Stopping a job needs confirmation.
    browser.eval(&format!("location.hash = '#/job/{web}'"));
    browser.until("document.querySelectorAll('tbody tr').length == 10");
    browser.eval("document.querySelector('button.danger').click()");
    browser.until("document.querySelector('dialog')?.open == true");
    browser.eval("document.querySelector('dialog .danger').click()");
    browser.until("document.querySelector('dl').innerText.includes('stopped')");
    browser.close();
}

/// Mocks the API with 50 nodes of 100 tasks each. A tenth of the tasks change with each response.
const MOCK_API: &str = r#"
const nodes = Array.from({ length: 50 }, (_, at) => ({
  id: `node${at}`, name: `node-${at}`, state: "alive", self: at === 0, draining: false,
    platform: "x", arch: "x86_64", os: "linux",
  labels: {}, capacity: { cpu_millis: 8000, memory: 2 ** 34, disk: 2 ** 37 },
    free: { cpu_millis: 4000, memory: 2 ** 33, disk: 2 ** 36 },
  idle_cpu_millis: 3000, running: 100, pressure: { cpu: 0.1, memory: 0, io: 0, network: 0 },
    record_age_ms: 300, addresses: [], version: "1",
}));
let round = 0;
const jobs = Array.from({ length: 50 }, (_, at) => ({
  id: `job${at}`, name: `job-${at}`, owner: nodes[0], state: "active", submitted_at_ms: Date.now(),
    count: 100, pending: 0, starting: 0,
  running: 100, succeeded: 0, failed: 0, stopped: 0, retries: 0,
}));
const residents = () => nodes.map((node, at) => ({ node, tasks: Array.from({ length: 100 }, (_, task) => ({
  task: `job${task % 50}.${at * 100 + task + (task % 10 === round % 10 ? 10000 * round : 0)}`,
    name: `job-${task % 50}`, state: "running", for_ms: 1000, slowdown: 1,
})) }));
const real = window.fetch;
window.fetch = async (path, options) => {
  const mock = { "/v1/nodes": () => nodes, "/v1/jobs": () => jobs,
      "/v1/residents": () => { round += 1; return residents(); } }[path];
  return mock ? new Response(JSON.stringify({ items: mock(), silent: [] })) : real(path, options);
};
"#;

#[tokio::test]
async fn fifty_nodes_with_five_thousand_tasks_scroll() {
    if !Browser::is_installed() {
        return;
    }
    let world = World::of(1).await;
    let url = address(&world).await;
    let mut browser = Browser::open();
    let many = json!({ "source": MOCK_API });
    browser.call("Page.addScriptToEvaluateOnNewDocument", &many);
    browser.go(&url);
    browser.until("document.querySelectorAll('.tasks i').length == 5000");
    // Scroll while responses arrive, and record the frame times.
    let frames = browser.eval(
        "new Promise((done) => {
           const frames = [];
           let last = performance.now();
           const step = (now) => {
             frames.push(now - last);
             last = now;
             scrollBy(0, 20);
             if (frames.length < 240) requestAnimationFrame(step);
             else done(frames.sort((a, b) => a - b));
           };
           requestAnimationFrame(step);
         })",
    );
    let frames: Vec<f64> = serde_json::from_value(frames).unwrap();
    let (median, slow) = (frames[frames.len() / 2], frames[frames.len() * 95 / 100]);
    eprintln!("frame time: median {median:.0} ms, p95 {slow:.0} ms");
    assert!(browser.eval("scrollY").as_f64().unwrap() > 500.0);
    browser.close();
}

/// Sends text as key presses.
fn type_in(browser: &mut Browser, text: &str) {
    for letter in text.chars() {
        let key = match letter {
            '\r' => "Enter".to_owned(),
            letter => letter.to_string(),
        };
        let event = json!({ "type": "keyDown", "key": key, "text": letter.to_string() });
        browser.call("Input.dispatchKeyEvent", &event);
    }
}

#[tokio::test]
async fn a_terminal_opens_inside_a_task() {
    if !Browser::is_installed() {
        return;
    }
    let world = World::of(2).await;
    let job = ["--constraint", "name=node-1", "--", "sleep", "1000"];
    let job = world.submit(0, &job).await;
    let url = address(&world).await;
    let mut browser = Browser::open();
    browser.go(&url);
    browser.until("document.querySelectorAll('.tasks i.running').length == 1");
    browser.eval(&format!("location.hash = '#/task/{job}.0'"));
    let button = "[...document.querySelectorAll('button')].find((one) => one.innerText == 'Terminal' && !one.hidden)";
    browser.until(&format!("{button} != undefined"));
    browser.eval(&format!("{button}.click()"));
    let shows = |text: &str| {
        let lines = "[...document.querySelectorAll('.terminal .lines > div')]";
        format!("{lines}.some((line) => line.innerText.trim() == '{text}')")
    };
    browser.until("document.activeElement.classList.contains('terminal')");
    type_in(&mut browser, "stty size; echo task-$STARLING_INDEX\r");
    browser.until(&shows("task-0"));
    // The terminal renders colours and cursor movement.
    type_in(
        &mut browser,
        "clear; printf '\\033[3;5H\\033[1;31mred\\033[0m \\033[?25l<b>\\r\\n'; exit 3\r",
    );
    browser.until(&shows("red <b>"));
    assert_eq!(
        browser.eval("document.querySelector('.terminal .ink-1.bold').innerText"),
        "red"
    );
    browser
        .until("document.querySelector('.terminal + p').innerText.includes('exited with code 3')");
    browser.close();
}

#[tokio::test]
async fn services_show_with_their_published_names() {
    if !Browser::is_installed() {
        return;
    }
    let world = World::of(1).await;
    let job = crate::ingress::service("web", 0, &["app.example.com/api"]);
    let id = world.client(0).submit(&job).await.unwrap().job;
    let url = address(&world).await;
    let mut browser = Browser::open();
    browser.go(&url);
    // Wait for the first render; until then the URL contains the token.
    browser.until("document.querySelectorAll('.node').length == 1");
    browser.eval("location.hash = '#/services'");
    browser.until("document.querySelectorAll('tbody tr').length == 1");
    let row = browser
        .eval("document.querySelector('tbody tr').innerText")
        .to_string();
    for text in ["web", "app.example.com/api", "web.0 on node-0, port "] {
        assert!(row.contains(text), "{text}: {row}");
    }
    browser.close();
    world.cli(0, &["stop", &id]).await.ok();
    world.over(0, &id).await;
    world.end().await;
}

#[tokio::test]
async fn the_web_ui_shows_nothing_without_the_token() {
    if !Browser::is_installed() {
        return;
    }
    let world = World::of(1).await;
    let url = address(&world).await;
    let (base_url, token) = url.split_once("#token=").unwrap();
    let mut browser = Browser::open();
    browser.go(base_url);
    browser.until("document.querySelector('form input') != null");
    assert_eq!(browser.eval("document.querySelectorAll('.node').length"), 0);
    browser.eval(&format!(
        "document.querySelector('form input').value = '{token}'; document.querySelector('form button').click()"
    ));
    browser.until("document.querySelectorAll('.node').length == 1");
    // `close` is not called, because the refused requests are in the browser's log.
}
