//! The manual's screenshots.

use serde_json::json;

use super::usage::INGRESS;
use super::{open, picture};
use crate::browser::Browser;
use crate::sharing::words;
use crate::world::{EXE, World};

pub(super) const HOME: &str = r#"project = "home"
[[job]]
name = "web"
count = 3
restart = "always"
expose = ["auto"]
publish = "home.example.com"
command = ["EXE", "demo-server"]
[[job]]
name = "worker"
count = 2
restart = "always"
command = ["sh", "-c", "while echo processed a message; do sleep 1; done"]
[[job]]
name = "backup"
schedule = "30 3 * * *"
command = ["true"]
"#;

pub(super) const MEDIA: &str = r#"
project = "media"
[[job]]
name = "photos"
count = 2
restart = "always"
expose = ["auto"]
publish = "photos.example.com"
command = ["EXE", "demo-server"]
[[job]]
name = "indexer"
restart = "always"
command = ["sh", "-c", "echo starting; echo cannot open index.db >&2; exit 1"]
"#;

/// It has no path of the machine that takes the picture.
const MAIL: &str = r#"project = "mail"

[[job]]
name = "sender"
count = 2
restart = "always"
command = ["sh", "-c", "while echo sent; do sleep 1; done"]

# Every night
[[job]]
name = "cleanup"
schedule = "30 3 * * *"
command = ["true"]
"#;

/// Applies a file from the deploy view, and waits for the result.
pub(super) fn deploy(browser: &mut Browser, text: &str, result: &str) {
    browser.fill("textarea", &text.replace("EXE", EXE));
    browser.click("main", "Plan");
    browser.click("main", "Apply");
    browser.shows("main .badge", result);
}

#[tokio::test]
#[ignore = "`.ci/screenshots` runs it"]
async fn the_views_of_a_small_cluster() {
    if picture("").is_none() || !Browser::is_installed() {
        return;
    }
    let save = |browser: &mut Browser, name| browser.picture(&picture(name).unwrap());
    let world = World::with(3, &words(INGRESS)).await;
    let mut browser = open(&world).await;
    let size = json!({ "width": 1280, "height": 670, "deviceScaleFactor": 1, "mobile": false });
    browser.call("Emulation.setDeviceMetricsOverride", &size);
    browser.click("header", "Deploy");
    deploy(&mut browser, HOME, "applied");
    deploy(&mut browser, MEDIA, "failed");
    browser.click("header", "Overview");
    browser.shows(".problems", "crash-looping");
    browser.shows(".health", "healthy 3/3");
    browser.counts("td.cpu:not(:empty)", 3);
    browser.counts(".address a", 2);
    save(&mut browser, "page.png");

    browser.click(".project", "worker");
    browser.counts("td.memory:not(:empty)", 2);
    save(&mut browser, "job.png");

    browser.click("header", "Deploy");
    deploy(&mut browser, MAIL, "applied");
    browser.click("main", "Revisions");
    browser.click(".heading", "Edit");
    browser.shows("h1", "Edit mail");
    browser.fill("textarea", &MAIL.replace("count = 2", "count = 3"));
    browser.click("main", "Plan");
    browser.shows("td.action", "changed");
    save(&mut browser, "deploy.png");
    browser.close();
}
