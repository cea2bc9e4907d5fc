//! The web UI in a real browser.

mod deploying;
mod editing;
mod large;
mod pictures;
mod usage;
mod views;
mod whatif;

use std::path::PathBuf;

use serde_json::json;
use starling_api::NodeState;

use crate::browser::Browser;
use crate::sharing::words;
use crate::world::{SOON, World};

/// The path of a screenshot, if `STARLING_SCREENSHOTS` is set.
pub(crate) fn picture(name: &str) -> Option<PathBuf> {
    let dir = std::env::var_os("STARLING_SCREENSHOTS")?;
    Some(PathBuf::from(dir).join(name))
}

pub(crate) async fn address(world: &World) -> String {
    let output = world.cli(0, &["open", "--print"]).await;
    output.ok().trim().to_owned()
}

/// Opens the web UI of the first node, and waits for its first screen.
async fn open(world: &World) -> Browser {
    let mut browser = Browser::open();
    browser.go(&address(world).await);
    browser.shows("main h2", "Nodes");
    browser
}

#[tokio::test]
async fn the_web_ui_shows_a_node_failure_and_the_recovery() {
    if !Browser::is_installed() {
        return;
    }
    let mut world = World::of(3).await;
    let web = words("--name web --restart always --count 6 -- sleep 1000");
    world.submit(0, &web).await;
    let mut browser = open(&world).await;
    browser.shows(".health", "healthy 6/6");
    browser.shows(".tasks", "web.5");
    browser.counts(".node", 3);
    let shown = browser.eval("location.href").to_string();
    assert!(!shown.contains("token"), "{shown}");

    world.fleet.kill(2, false);
    browser.counts(".node[data-state=dead]", 1);
    browser.shows(".problems", "node-2 is unreachable");
    browser.counts(".tasks .running", 6);
    browser.click("header", "Events");
    browser.counts(".lane .away", 1);
    browser.click("header", "Nodes");
    browser.click(".node", "Remove");
    browser.click("dialog", "Remove");
    browser.counts(".node", 2);
    browser.shows("#health", "No problems");
    browser.close();
}

#[tokio::test]
async fn a_job_is_read_as_text_and_is_restarted_stopped_and_started() {
    if !Browser::is_installed() {
        return;
    }
    let world = World::of(1).await;
    let script = "echo '<img src=x>' $STARLING_INDEX; exec sleep 1000";
    let flags = words("--name greeting --restart always --count 2 -- sh -c");
    let job = world.submit(0, &[&flags[..], &[script]].concat()).await;
    let mut browser = open(&world).await;
    browser.click(".project", "Logs");
    browser.shows(".log", "greeting.0 <img src=x> 0");
    browser.shows(".log", "greeting.1 <img src=x> 1");
    browser.click(".tabs", "Definition");
    browser.shows("pre", "echo '<img src=x>'");
    browser.counts("main img", 0);

    browser.click(".tabs", "Summary");
    browser.click("tbody", "greeting.1");
    browser.until("document.title == 'greeting.1 · Starling'");
    browser.click(".tabs", "Placement");
    browser.counts(".candidates .chosen", 1);
    let before = world
        .job_when(0, &job, |job| job.summary.running == 2)
        .await;
    browser.click(".heading", "Restart");
    browser.click("dialog", "Restart");
    world
        .job_when(0, &job, |job| job.tasks[1].epoch > before.tasks[1].epoch)
        .await;

    browser.eval(&format!("location.hash = '#/job/{job}'"));
    browser.click(".heading", "Stop");
    browser.click("dialog", "Stop");
    browser.shows(".heading .badge", "stopped");
    browser.click(".heading", "Start");
    browser.shows(".heading .badge", "healthy 2/2");
    browser.close();
}

#[tokio::test]
async fn the_timeline_draws_a_partition_as_two_sides() {
    if !Browser::is_installed() {
        return;
    }
    let world = World::with(2, &words("--label chaos=yes")).await;
    let failed = world.submit(0, &words("--name backup -- false")).await;
    world.over(0, &failed).await;
    world.cli(0, &words("chaos cut node-1 --for 5m")).await.ok();
    for (at, other) in [(0, "node-1"), (1, "node-0")] {
        world
            .node_when(at, other, SOON, |node| node.state == NodeState::Dead)
            .await;
    }
    for at in 0..2 {
        world.cli(at, &words("chaos stop")).await.ok();
    }
    world.formed(2).await;
    let mut browser = open(&world).await;
    browser.click("header", "Events");
    browser.shows(".events .warning", "network partition between side A");
    browser.shows(".events .error", "backup");
    browser.counts(".lane .side-0", 1);
    browser.counts(".lane .side-1", 1);
    browser.counts(".lane .away", 0);
    browser.shows(".axis", ":");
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
    let mut browser = open(&world).await;
    browser.eval(&format!("location.hash = '#/task/{job}.0'"));
    browser.click(".heading", "Terminal");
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
    let mut browser = open(&world).await;
    browser.counts(".address a[href='http://app.example.com/api']", 1);
    browser.click("tbody", "web");
    browser.shows("tbody .details", "port ");
    browser.close();
    world.cli(0, &["stop", &id]).await.ok();
    world.over(0, &id).await;
    world.end().await;
}
