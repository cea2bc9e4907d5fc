//! Snapshots as scenarios.

use serde_json::{Value, json};
use starling_testnet::Ranking;

use crate::scenarios::{testnet, text};

/// Four nodes, with `home/web` on `d` and `db` on `a`. The jobs have no `needs`, as in the first snapshots.
fn snapshot(faults: &str) -> tempfile::NamedTempFile {
    let nodes = ["a", "b", "c", "d"]
        .map(|it| format!("{{ name = '{it}', cpu = 2000, memory = 4294967296 }}"));
    let job = |names: &str, node: &str| {
        let spec = format!("{{ {names}, command = ['x'], restart = 'always', cpu = 1 }}");
        format!(
            "[[jobs]]\nowners = ['a', 'b', 'c']\ntasks = [{{ index = 0, node = '{node}' }}]\nspec = {spec}\n"
        )
    };
    let (web, db) = (
        job("project = 'home', name = 'web'", "d"),
        job("name = 'db'", "a"),
    );
    let file = tempfile::NamedTempFile::new().unwrap();
    let nodes = nodes.join(", ");
    std::fs::write(
        &file,
        format!("format = 1\nlength = '1m'\nnodes = [{nodes}]\n{web}{db}{faults}"),
    )
    .unwrap();
    file
}

const CRASH: &str = "[[fault]]\nat = '5s'\nkind = 'crash'\nmachines = ['d']\n";

#[test]
fn a_snapshot_is_swept_over_a_setting_of_one_job() {
    let file = snapshot(CRASH);
    let set = "jobs:home/web.spec.replace_after=1s,50s";
    let ran = testnet(&[
        "sweep",
        file.path().to_str().unwrap(),
        "--set",
        set,
        "--json",
    ]);
    let points: Value = serde_json::from_slice(&ran.stdout).unwrap_or_else(|_| panic!("{ran:?}"));
    for (point, wait) in [(0, 1.0), (1, 50.0)] {
        let affected = &points[point]["report"]["policies"][0]["runs"][0]["affected"];
        let downtime = affected[0]["downtime"].as_f64().unwrap();
        assert_eq!(
            *affected,
            json!([{"job": "home/web", "starts": 1, "downtime": downtime}])
        );
        assert!((wait..wait + 5.0).contains(&downtime), "{affected}");
    }
}

#[test]
fn a_custom_rule_chooses_the_nodes_of_a_snapshot() {
    // The second crash finds `web` only if it has moved to `b`.
    let file = snapshot(&format!(
        "{CRASH}[[fault]]\nat = '30s'\nkind = 'crash'\nmachines = ['b']\n"
    ));
    let rules = [
        Ranking::new("on-b", |it| f64::from(it.node.labels["name"] == "b")),
        Ranking::new("on-c", |it| f64::from(it.node.labels["name"] == "c")),
    ];
    let runs = crate::ranking::runs(file.path().to_str().unwrap(), &[], &rules);
    let starts = [1, 2].map(|rule| runs[rule]["affected"][0]["starts"].as_u64());
    assert_eq!(starts, [Some(2), Some(1)]);
}

#[test]
fn a_drain_ends_and_may_follow_a_boot() {
    // Only `d` can run `web`, after its drain.
    let faults = format!(
        "{CRASH}for = '5s'\n[[drain]]\nat = '20s'\nfor = '20s'\ndeadline = '1s'\nmachine = 'd'\n"
    );
    let pin = ["--set", "jobs:home/web.spec.constraints=['name=d']"];
    let runs = crate::ranking::runs(snapshot(&faults).path().to_str().unwrap(), &pin, &[]);
    let web = &runs[0]["affected"][0];
    assert!(
        web["starts"] == 2 && (15.0..25.0).contains(&web["downtime"].as_f64().unwrap()),
        "{web}"
    );
}

#[test]
fn options_without_an_effect_on_a_snapshot_are_refused() {
    let file = snapshot(CRASH);
    for (words, expected) in [
        (
            "sim --set jobs:*.replace_after=1s",
            "unknown key `replace_after`",
        ),
        ("sim --set jobs:*.spec.replace=1s", "`replace`"),
        ("sim --set nodes:a.cpus=1", "did you mean `cpu`"),
        ("sim --set jobs:web.pending=1", "`jobs:web` in"),
        ("sim --set workload.load=1", "unknown key `workload`"),
        ("sim --set sim.form=1s", "has formed"),
        ("sim --set format=2", "upgrade Starling"),
        ("sim --nodes 9", "`--nodes` does not support snapshots"),
        ("sim --policy p2c", "or snapshots"),
        ("shrink", "`shrink` does not support snapshots"),
        ("live", "`live` does not support snapshots"),
    ] {
        let words = words.split(' ').chain(file.path().to_str());
        let ran = testnet(&Vec::from_iter(words));
        assert!(
            ran.status.code() == Some(2) && text(&ran.stderr).contains(expected),
            "{expected}: {ran:?}"
        );
    }
}
