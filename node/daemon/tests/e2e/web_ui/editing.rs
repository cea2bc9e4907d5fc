//! Signing in, and changing a project through its stored file.

use serde_json::json;

use super::address;
use crate::browser::Browser;
use crate::containers::runtime::Runtime;
use crate::world::{SOON, World, finish, starling, start, until_true};

const COMPOSE: &str = r#"# The shop
name: shop
services:
  web:
    image: IMAGE
    pull_policy: never
    command: [sh, -c, "echo first version; seq 3000; exec sleep 1000"]
    environment: {COLOUR: "${COLOUR:-grey}"}
    restart: always
    stop_grace_period: 100ms
    deploy: {update_config: {monitor: 100ms}}
"#;

#[tokio::test]
async fn a_user_signs_in_edits_a_file_of_containers_rolls_back_and_searches_the_log() {
    if !Browser::is_installed() {
        return;
    }
    let Some(runtime) = Runtime::get() else {
        return;
    };
    let world = World::of(1).await;
    let (file, compose) = (
        world.root().join("compose.yaml"),
        COMPOSE.replace("IMAGE", &runtime.image),
    );
    std::fs::write(&file, &compose).unwrap();
    let mut apply = starling(&["apply", "-f", file.to_str().unwrap()]);
    finish(start(
        apply
            .env("COLOUR", "red")
            .env("STARLING_DATA_DIR", &world.member(0).dir),
    ))
    .await
    .ok();

    let url = address(&world).await;
    let (page, token) = url.split_once("#token=").unwrap();
    let mut browser = Browser::open();
    browser.go(page);
    browser.fill("[name=token]", "wrong");
    browser.click("main", "Sign in");
    browser.shows("[role=alert]", "invalid bearer token");
    browser.counts(".node", 0);
    browser.fill("[name=token]", token);
    browser.click("main", "Sign in");
    browser.shows(".health", "healthy 1/1");
    // Nothing but the session's token outlasts the tab.
    assert!(
        !browser
            .eval("sessionStorage.clear(); JSON.stringify(localStorage)")
            .to_string()
            .contains(token)
    );
    browser.go(&format!("{page}?again"));

    browser.fill("[name=q]", "shop web");
    browser.click("tbody", "shop/web");
    browser.click(".heading", "Edit");
    browser.shows(".editor .comment", "# The shop");
    browser.shows(".callout.warning li", "web: env.COLOUR");
    browser.fill("textarea", &compose.replace("restart:", "restrat:"));
    browser.click("main", "Plan");
    browser.shows(
        ".editor .error:nth-child(9)[data-note*=restrat]",
        "restrat: always",
    );
    browser.forgive("422");

    browser.fill("textarea", &compose.replace("first", "second"));
    browser.click("main", "Plan");
    browser.shows("button:disabled", "Apply");
    browser.click("main", "Also apply the changes that are not my edits");
    browser.click("main", "Apply");
    browser.shows("main .badge", "applied");
    browser.click("main", "Revisions");
    browser.shows("h2", "Revision 2");
    browser.shows(".difference del[data-line='7']", "echo first version");
    browser.shows(".difference ins[data-line='7']", "echo second version");
    browser.counts(".difference :is(ins, del)", 2);

    browser.click("tbody", "Roll back");
    browser.click("dialog", "Roll back");
    browser.shows("tbody tr:first-child", "rollback to revision 1");
    browser.shows("tbody tr:first-child .state", "applied");
    browser.click("header", "Overview");
    browser.shows(".health", "healthy 1/1");
    browser.click(".project", "Logs");
    browser.shows(".log", "shop/web.0 3000");
    // The line is older than those that the view has loaded.
    browser.fill("[name=find]", "FIRST v");
    browser.shows(".log mark", "first v");
    browser.shows(".log", "1 matching line.");

    let saved = world.root().join("shop-web.log");
    browser.call(
        "Page.setDownloadBehavior",
        &json!({ "behavior": "allow", "downloadPath": world.root() }),
    );
    browser.click("main", "Download all");
    let is_saved = || std::fs::read_to_string(&saved).is_ok_and(|it| it.lines().count() == 3001);
    until_true("the whole log is saved", SOON, is_saved).await;

    let sessions = || std::fs::read_to_string(world.member(0).dir.join("sessions.json")).unwrap();
    let listener = page.split('/').nth(2).unwrap();
    assert!(sessions().contains(listener) && sessions().contains("token:api"));
    browser.click("header", "token:api");
    browser.click("main", "Sign out");
    browser.shows("h1", "Sign in");
    assert!(!sessions().contains("token:api"));
    browser.forgive("401");
    browser.close();
    world.cli(0, &["down", "shop"]).await.ok();
    runtime.end(world).await;
}
