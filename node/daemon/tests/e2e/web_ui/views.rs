//! Every view, at desktop and phone size, light and dark. With `STARLING_SCREENSHOTS`, each is saved in that directory.

use std::fmt::Write as _;
use std::time::{SystemTime, UNIX_EPOCH};

use serde_json::json;
use starling_testing::has_programs;

use super::pictures::{HOME, MEDIA, deploy};
use super::usage::INGRESS;
use super::{address, picture};
use crate::browser::Browser;
use crate::sharing::words;
use crate::world::{EXE, World};

/// Waits until the view has loaded, and checks that it fits each screen.
fn look(browser: &mut Browser, name: &str) {
    browser.until(
        "!/(Loading|Searching|Simulating|Waiting for output)…/.test(document.body.innerText)",
    );
    for (screen, width, height) in [("phone", 390, 844), ("desktop", 1280, 800)] {
        let size =
            json!({ "width": width, "height": height, "deviceScaleFactor": 1, "mobile": false });
        browser.call("Emulation.setDeviceMetricsOverride", &size);
        browser.eval("document.getElementById('toast').style.display = 'none'");
        // The page is drawn again after a change of size.
        browser.eval("import('/page/store.js').then((store) => store.draw())");
        let excess = browser.eval("document.documentElement.scrollWidth - innerWidth");
        assert!(
            excess.as_i64() <= Some(0),
            "{name} is {excess} pixels too wide for a {screen}"
        );
        for scheme in ["dark", "light"] {
            let features =
                json!({ "features": [{ "name": "prefers-color-scheme", "value": scheme }] });
            browser.call("Emulation.setEmulatedMedia", &features);
            picture(&format!("{name}-{screen}-{scheme}.png")).inspect(|path| browser.picture(path));
        }
        browser.eval("document.getElementById('toast').style.display = ''");
    }
}

/// Gives a node a synthetic week in which it hosted `home/web`, except for an outage of the given hours ago.
fn invent_history(world: &World, at: usize, outage: std::ops::Range<u64>) {
    let now = SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .unwrap()
        .as_secs()
        / 300
        * 5;
    let dir = world.member(at).dir.join("usage");
    std::fs::create_dir(&dir).unwrap();
    for day in now / 1440 - 7..=now / 1440 {
        let mut text = String::new();
        let minutes = (day * 1440..now.min(day * 1440 + 1440)).step_by(5);
        for minute in minutes.filter(|it| !outage.contains(&((now - it) / 60))) {
            let load = 100 + (minute % 1440).abs_diff(720) / 2 + minute * minute / 7 % 60;
            let latencies = json!({ "90": 9 * load, (100 + load / 40).to_string(): load });
            let sums = json!({ "cpu": 300_000 * load, "memory": 300_000 * (60_000 + 40 * load), "latencies": latencies });
            let mut node = sums.clone();
            node["millis"] = 300_000.into();
            write!(
                text,
                "\n{}\n{}",
                json!(["home/web", minute, sums]),
                json!(["", minute, node])
            )
            .unwrap();
        }
        std::fs::write(dir.join(format!("{day:06}.jsonl")), text).unwrap();
    }
}

#[tokio::test]
#[ignore = "takes a minute"]
async fn every_view_fits_each_screen() {
    if !Browser::is_installed() || !has_programs(&["restic"]) {
        return;
    }
    let world = World::with(3, &words(&format!("{INGRESS} --api 127.0.0.1:0"))).await;
    invent_history(&world, 0, 14..16);
    invent_history(&world, 1, 11..16);
    let url = address(&world).await;
    let mut browser = Browser::with(&["--hide-scrollbars"]);
    browser.go(url.split('#').next().unwrap());
    browser.shows("h1", "Sign in");
    look(&mut browser, "sign-in");
    browser.go(&url);
    browser.click("header", "Deploy");
    look(&mut browser, "deploy");
    deploy(&mut browser, HOME, "applied");
    deploy(&mut browser, MEDIA, "failed");

    browser.click("header", "Secrets");
    browser.click(".heading", "Add");
    for (name, text) in [
        ("project", "home"),
        ("name", "db-password"),
        ("value", "hunter2"),
    ] {
        browser.fill(&format!("dialog [name={name}]"), text);
    }
    look(&mut browser, "secret-dialog");
    browser.click("dialog", "Add");
    browser.shows("tbody", "home/db-password");

    browser.click("header", "Users");
    browser.click(".heading", "Add");
    browser.eval("document.querySelector('[name=role]').value = 'deployer'");
    browser.fill("dialog [name=name]", "ci");
    browser.fill("dialog [name=projects]", "home");
    look(&mut browser, "user-dialog");
    browser.click("dialog", "Add");
    browser.shows(".credential", "starling-api_");
    look(&mut browser, "user-token");
    browser.click("dialog", "Close");

    let repository = world.root().join("repository");
    crate::backups::init(&world, world.root(), &[repository.to_str().unwrap()]).await;
    browser.click("header", "Backups");
    browser.click(".heading", "Back up");
    browser.click("dialog", "Back up");
    browser.click("tbody", "Verify");
    browser.click("dialog[aria-label^=Verify]", "Verify");
    browser.shows("#toast", "is intact");
    browser.click(".heading", "Change");
    browser.fill("dialog [name=keep]", "5,7d");
    browser.click("dialog", "Change");
    browser.shows("dl", "5,7d");

    browser.eval("location.hash = '#/deploy?project=home'");
    let home = HOME.replace("EXE", EXE);
    browser.shows("h1", "Edit home");
    browser.fill("textarea", &home.replace("count = 2", "count = = 2"));
    browser.click("main", "Plan");
    browser.shows(".editor .error:not([data-note=''])", "count = = 2");
    browser.fill("textarea", &home.replace("count = 2", "cuont = 2"));
    browser.click("main", "Plan");
    browser.counts(".editor .error", 1);
    browser.forgive("422");
    look(&mut browser, "edit-error");
    browser.fill("textarea", &home.replace("count = 2", "count = 3"));
    browser.click("main", "Plan");
    browser.shows("td.action", "changed");
    look(&mut browser, "edit-plan");

    // Another user's revision discards the plan, and the next one needs a confirmation.
    let other = world.root().join("home.toml");
    std::fs::write(&other, home.replace("30 3", "45 3")).unwrap();
    world
        .cli(0, &["apply", "-f", other.to_str().unwrap()])
        .await
        .ok();
    browser.shows(".callout.warning", "applied revision 2");
    browser.counts("td.action", 0);
    browser.click("main", "Plan");
    browser.shows(".callout.warning li", "backup: schedule");
    browser.shows("button:disabled", "Apply");
    look(&mut browser, "edit-conflict");
    browser.click("main", "Also apply the changes that are not my edits");
    browser.click("main", "Apply");
    browser.shows("main .badge", "applied");
    browser.shows("h2", "File of revision 3");

    let id = async |name| world.client(0).job(name).await.unwrap().summary.id;
    let (web, worker) = (id("home/web").await, id("home/worker").await);
    let node = world.client(0).health().await.unwrap().node.id;
    let lists = "schedules projects nodes volumes events interference whatif secrets backups users sessions";
    let lists = lists.split(' ').map(|name| (name, name.to_owned()));
    let places = [
        ("overview", String::new()),
        ("jobs", "jobs?sort=-job".to_owned()),
        ("search", "search?q=home".to_owned()),
        ("project", "project/home".to_owned()),
        ("job", format!("job/{web}")),
        ("job-usage", format!("job/{web}?tab=usage")),
        ("job-week", format!("job/{web}?tab=usage&hours=168")),
        ("job-events", format!("job/{web}?tab=events")),
        ("job-definition", format!("job/{web}?tab=definition")),
        ("job-logs", format!("job/{worker}?tab=logs&find=message")),
        ("task", format!("task/{worker}.0")),
        ("task-placement", format!("task/{worker}.0?tab=placement")),
        ("node", format!("node/{node}")),
    ];
    for (name, place) in lists.chain(places) {
        browser.eval(&format!(
            "new Promise((done) => {{ onhashchange = () => done(); location.hash = '#/{place}'; }})"
        ));
        look(&mut browser, name);
    }

    for (view, name) in [("Secrets", "home/db-password"), ("Users", "ci")] {
        browser.click("header", view);
        browser.shows("tbody th", name);
        browser.click("tbody", "Remove");
        browser.click("dialog", "Remove");
        browser.shows(".empty", "There are no");
    }
    browser.close();
}
