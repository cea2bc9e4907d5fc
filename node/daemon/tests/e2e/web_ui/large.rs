//! The web UI of a large cluster.

use serde_json::json;

use super::address;
use crate::browser::Browser;
use crate::world::World;

/// Mocks the API with 50 nodes of 100 tasks each, and 5,000 jobs of which 20 have failed.
const MOCK_API: &str = r#"
const nodes = Array.from({ length: 50 }, (_, at) => ({
  id: `node${at}`, name: `node-${at}`, state: "alive", labels: {}, running: 100, idle_cpu_millis: 3000,
  capacity: { cpu_millis: 8000, memory: 2 ** 34, disk: 2 ** 37 },
  free: { cpu_millis: 4000, memory: 2 ** 33, disk: 2 ** 36 },
}));
const jobs = Array.from({ length: 5000 }, (_, at) => {
  const [state, level] = at % 250 ? ["running", "ok"] : ["failed", "error"];
  return { id: `job${at}`, name: `job-${at}`, state: at % 250 ? "active" : "finished", count: 1,
    submitted_at_ms: Date.now(), health: { state, level, label: state, service: false } };
});
const residents = nodes.map((node, at) => ({ node, tasks: jobs.slice(100 * at, 100 * at + 100)
  .map((job) => ({ task: `${job.id}.0`, name: job.name, state: "running", for_ms: 1000 })) }));
const real = window.fetch;
const released = new Promise((done) => { window.releaseEvents = done; });
window.fetch = async (path, options) => {
  if (path.includes("since_ms")) return released.then(() => new Response(""));
  const items = { "/v1/nodes": nodes, "/v1/jobs": jobs, "/v1/residents": residents }[path];
  return items ? new Response(JSON.stringify({ items, silent: [] })) : real(path, options);
};
"#;

#[tokio::test]
async fn five_thousand_jobs_are_paged_sorted_and_filtered() {
    if !Browser::is_installed() {
        return;
    }
    let world = World::of(1).await;
    let mut browser = Browser::open();
    let mock = json!({ "source": MOCK_API });
    browser.call("Page.addScriptToEvaluateOnNewDocument", &mock);
    browser.go(&address(&world).await);
    browser.shows(".node:last-child", "+88 more");
    browser.click("main", "4970 more batch jobs");
    let took = browser.counts("tbody tr", 50);
    eprintln!("the list appeared after {took:?}");
    browser.click(".pager", "Next");
    browser.shows(".pager", "51–100 of 5000");

    // The order is that of the numbers in the names, over all pages, and it outlasts new data.
    browser.click("thead", "Job");
    browser.counts("[aria-sort=ascending]", 1);
    browser.click("thead", "Job");
    browser.counts("tbody tr:first-child[data-job=job4999]", 1);
    browser.eval("jobs[0].name = 'job-10000'");
    browser.counts("tbody tr:first-child[data-job=job0]", 1);

    // Events are not reported as absent before their history has been read.
    browser.click("header", "Events");
    browser.shows(".card .empty", "Loading…");
    browser.eval("releaseEvents()");
    browser.shows(".card .empty", "No events.");
    browser.eval("history.back()");
    browser.counts("tbody tr:first-child[data-job=job0]", 1);

    let kinds = "import('/page/code.js').then(({ align }) => align([...'abcxd'], [...'acyzdd']).map((it) => it[0]).join(''))";
    assert_eq!(browser.eval(kinds), "srsraaas");

    browser.eval(
        "const menu = document.querySelector('[name=state]');
         menu.value = 'failed';
         menu.dispatchEvent(new Event('change'))",
    );
    browser.counts("tbody tr", 20);
    browser.fill("[name=name]", "job-47");
    browser.counts("tbody tr", 1);
    browser.click("header", "Nodes");
    browser.counts(".node", 50);
    browser.eval("history.back()");
    browser.counts("tbody tr", 1);
    browser.shows("[data-job=job4750] .health", "failed");
    assert_eq!(
        browser.eval("document.querySelector('[name=name]').value"),
        "job-47"
    );
    browser.close();
}
