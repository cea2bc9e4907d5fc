//! Deploying and operating an application without the command line.

use super::open;
use crate::browser::Browser;
use crate::containers::runtime::Runtime;
use crate::world::World;

const COMPOSE: &str = r#"
name: shop
services:
  web:
    image: IMAGE
    pull_policy: never
    command: [sh, -c, "echo serving; exec sleep 1000"]
    restart: always
    stop_grace_period: 100ms
"#;

/// Plans the text in the editor, checks the plan, and applies it.
fn apply(browser: &mut Browser, text: &str, action: &str) {
    browser.fill("textarea", text);
    browser.click("main", "Plan");
    browser.shows("td.action", action);
    browser.click("main", "Apply");
}

#[tokio::test]
async fn a_compose_file_of_containers_is_deployed_scaled_broken_and_taken_down() {
    if !Browser::is_installed() {
        return;
    }
    let Some(runtime) = Runtime::get() else {
        return;
    };
    let world = World::of(1).await;
    let compose = COMPOSE.replace("IMAGE", &runtime.image);
    let mut browser = open(&world).await;
    browser.click("header", "Deploy");
    apply(&mut browser, &compose, "new");
    browser.click("main", "Go to overview");
    browser.shows(".project .health", "healthy 1/1");

    browser.click(".project", "Scale");
    browser.fill("dialog input", "2");
    browser.click("dialog", "Scale");
    browser.shows(".project .health", "healthy 2/2");
    browser.shows(".tasks", "shop/web.1");

    // A running service would be rolled back to its working version.
    browser.click(".project", "web");
    browser.click(".heading", "Stop");
    browser.click("dialog", "Stop");
    browser.shows(".heading .badge", "stopped");
    browser.click("header", "Deploy");
    let broken = compose.replace(
        "echo serving; exec sleep 1000",
        "echo no database >&2; exit 3",
    );
    apply(&mut browser, &broken, "new");
    browser.click("header", "Overview");
    browser.shows(".project .health", "crash-looping");
    browser.counts(".project tbody tr", 1);
    browser.click(".problems", "Crash log");
    browser.shows(".log", "shop/web.0 no database");
    browser.counts("[name=previous]:checked", 1);

    browser.click("header", "Overview");
    browser.click(".project", "Take down");
    browser.click("dialog", "Take down");
    browser.shows("main", "Nothing is running");
    browser.shows("#health", "No problems");
    browser.close();
    runtime.end(world).await;
}

const SCHEDULE: &str = r#"
project = "home"
[[job]]
name = "backup"
schedule = "0 3 1 1 *"
command = ["false"]
"#;

#[tokio::test]
async fn a_schedule_is_deployed_triggered_and_edited() {
    if !Browser::is_installed() {
        return;
    }
    let world = World::of(1).await;
    let mut browser = open(&world).await;
    browser.click("header", "Deploy");
    apply(&mut browser, SCHEDULE, "new");
    browser.shows(".badge", "applied");
    browser.click("header", "Schedules");
    browser.click("tbody", "Run now");
    browser.shows(".last-run", "failed");

    browser.click("tbody", "home/backup");
    browser.click(".heading", "Edit");
    browser.until("document.querySelector('textarea')?.value.includes('0 3 1 1 *')");
    let text = browser.eval("document.querySelector('textarea').value");
    let text = text.as_str().unwrap();

    // A live update leaves the text, the focus and the selection alone.
    browser.fill("textarea", "colour = 1");
    browser.eval("document.activeElement.setSelectionRange(2, 4)");
    world.submit(0, &["--", "false"]).await;
    browser.shows("#health", "2 problems");
    let field = "[document.activeElement].map((it) => [it.value, it.selectionStart, it.selectionEnd]).join()";
    assert_eq!(browser.eval(field), "colour = 1,2,4");
    browser.click("main", "Plan");
    browser.shows("[role=alert]", "colour");

    apply(&mut browser, &text.replace("false", "true"), "changed");
    browser.shows(".badge", "applied");
    browser.click("header", "Schedules");
    browser.click("tbody", "Run now");
    browser.shows(".last-run", "succeeded");
    browser.forgive("422");
    browser.close();
}
