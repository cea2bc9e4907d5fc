#![allow(clippy::unwrap_used)]

use serde_json::{Value, json};
use starling_api::EventKind::*;
use starling_api::{SideView, SilentView};

use super::*;

fn node(name: &str) -> NodeRef {
    let (id, name) = (format!("id-{name}"), name.to_owned());
    NodeRef { id, name }
}

/// An event that `a` reports at a second, about a node and optionally a task.
fn event(second: u64, kind: EventKind, subject: &str, task: &str) -> Event {
    Event {
        seq: 0,
        at_ms: second * 1_000,
        node: node("a"),
        kind,
        job: None,
        task: Some(task.to_owned()).filter(|it| !it.is_empty()),
        subject: Some(node(subject)),
        message: String::new(),
    }
}

/// Each side is a string of node names.
fn outage(
    began: u64,
    ended: Option<u64>,
    sides: &[&str],
    silent: &[(&str, Silence)],
) -> PartitionView {
    let side = |names: &&str| SideView {
        nodes: names.split(' ').map(node).collect(),
        ..SideView::default()
    };
    let silent = silent.iter().map(|&(name, why)| SilentView {
        node: node(name),
        why,
    });
    PartitionView {
        began_at_ms: began * 1_000,
        ended_at_ms: ended.map(|it| it * 1_000),
        sides: sides.iter().map(side).collect(),
        silent: silent.collect(),
    }
}

/// Replays the seconds from 50 to 1,000. At the end `c` is down and draining, `web` runs on `a` and `b`, and `db` on `b`.
fn replay(partitions: Vec<PartitionView>, events: Vec<Event>) -> Value {
    let snapshot = json!({
        "format": 1,
        "taken_at_ms": 1_000_000,
        "nodes": (["a", "b", "c"].map(|it| json!({"name": it, "id": node(it).id, "down": it == "c", "draining": it == "c"}))),
        "jobs": [
            {"id": "w", "spec": {"name": "web", "command": ["x"]}, "tasks": [{"index": 0, "node": "a"}, {"index": 1, "node": "b"}]},
            {"id": "d", "spec": {"name": "db", "command": ["x"], "volumes": ["data:copies=1"]}, "tasks": [{"index": 0, "node": "b"}]},
        ],
        "volumes": [{"name": "data", "home": "b"}],
    });
    let history = History {
        since_ms: 50_000,
        partitions,
        events,
    };
    json!(scenario(
        serde_json::from_value(snapshot).unwrap(),
        &history
    ))
}

#[test]
fn an_outage_begins_one_failure_timeout_before_its_detection() {
    let far = |from| json!({"from": from, "to": "c", "route": "direct", "rtt_ms": 40.0});
    let cases = [
        (json!({}), json!([]), "31.500s"),
        (json!({"failure-timeout": "20"}), json!([]), "50.000s"),
        (json!({"link-type": "metered"}), json!([]), "90.000s"),
        (json!({}), json!([far("a"), far("b")]), "45.000s"),
        // `b` notices first.
        (json!({}), json!([far("a")]), "31.500s"),
    ];
    for (labels, links, length) in cases {
        let nodes = [("a", json!({})), ("b", json!({})), ("c", labels)]
            .map(|(name, labels)| json!({"name": name, "id": node(name).id, "labels": labels}));
        let snapshot =
            json!({"format": 1, "taken_at_ms": 1_000_000, "nodes": nodes, "links": links});
        let history = History {
            since_ms: 50_000,
            partitions: vec![
                outage(200, Some(230), &["a b", "c"], &[]),
                outage(400, Some(430), &["a b"], &[("c", Silence::Restarted)]),
            ],
            events: Vec::new(),
        };
        let found = json!(scenario(
            serde_json::from_value(snapshot).unwrap(),
            &history
        ));
        assert_eq!([0, 1].map(|at| &found["fault"][at]["for"]), [length; 2]);
    }
}

#[test]
fn a_partition_begins_with_the_earlier_placement() {
    let events = vec![
        event(60, TaskDisplaced, "b", "w.0"),
        event(100, TaskDisplaced, "c", "w.1"),
        event(101, TaskPlaced, "b", "w.1"),
        // The isolated owner finds no node for this task, which keeps running.
        event(101, TaskDisplaced, "b", "d.0"),
    ];
    let found = replay(vec![outage(100, Some(130), &["a b", "c"], &[])], events);
    let cut = json!({"kind": "cut", "at": "10.000s", "for": "31.500s", "machines": ["c"], "to": {"machines": ["a", "b"]}});
    assert_eq!(found["fault"], json!([cut]));
    assert_eq!(
        found["jobs"][0]["tasks"],
        json!([{"index": 0, "node": "a"}, {"index": 1, "node": "c"}])
    );
    assert_eq!(
        found["incident"],
        json!({"began_at_ms": 88_500, "affected": ["web"], "notes": []})
    );
    assert_eq!(
        (&found["length"], &found["nodes"][2]["down"]),
        (&json!("41.500s"), &json!(false))
    );
}

#[test]
fn a_task_that_a_partition_replaced_is_affected_without_its_events() {
    let mut partition = outage(100, Some(130), &["a b", "c"], &[]);
    partition.sides[1].tasks = vec!["d.0".to_owned()];
    assert_eq!(
        replay(vec![partition], Vec::new())["incident"]["affected"],
        json!(["db"])
    );
}

#[test]
fn silent_nodes_fail_and_return_at_their_own_times() {
    let silent = [
        ("b", Silence::Restarted),
        ("c", Silence::Unheard),
        ("gone", Silence::Unheard),
    ];
    let events = vec![
        event(100, NodeDead, "c", ""),
        event(100, TaskDisplaced, "c", "d.0"),
        event(103, NodeDead, "b", ""),
        event(160, NodeAlive, "b", ""),
        event(161, TaskPlaced, "b", "d.0"),
    ];
    let earlier = outage(40, Some(60), &["a", "b"], &[]);
    let found = replay(vec![outage(100, None, &["a"], &silent), earlier], events);
    let expected = json!([
        {"kind": "crash", "at": "10.000s", "machines": ["c"]},
        {"kind": "crash", "at": "13.000s", "for": "58.500s", "machines": ["b"]},
    ]);
    assert_eq!(found["fault"], expected);
    assert_eq!(found["incident"]["affected"], json!(["db", "web"]));
    let copy = json!({"node": "b", "age_ms": 0, "size": 0});
    assert_eq!(
        found["volumes"],
        json!([{"name": "data", "home": "c", "copies": [copy]}])
    );
    let notes = found["incident"]["notes"].to_string();
    for note in [
        "b restarted",
        "c is unreachable",
        "gone is no longer a member",
        "began earlier",
        "volume data",
    ] {
        assert!(notes.contains(note), "{note}: {notes}");
    }
}

#[test]
fn a_departure_counts_once_and_begins_when_its_tasks_move() {
    let events = vec![
        event(100, TaskDisplaced, "b", "w.0"),
        event(101, TaskPlaced, "a", "w.0"),
        event(105, NodeLeft, "b", ""),
        event(106, NodeLeft, "b", ""),
        // After its return, `b` reports its observer as alive.
        event(110, NodeAlive, "a", ""),
        event(110, NodeAlive, "b", ""),
        event(300, Draining, "c", ""),
        event(301, TaskDisplaced, "c", "d.0"),
        event(310, TaskPlaced, "b", "w.1"),
    ];
    let found = replay(Vec::new(), events);
    assert_eq!(
        found["fault"],
        json!([{"kind": "leave", "at": "10.000s", "for": "10.000s", "machines": ["b"]}])
    );
    assert_eq!(
        found["drain"],
        json!([{"at": "210.000s", "machine": "c", "deadline": "60.000s"}])
    );
    assert_eq!(found["nodes"][2]["draining"], false);
    // `web.1` did not exist before.
    assert_eq!(
        (&found["jobs"][0]["tasks"], &found["jobs"][0]["pending"]),
        (&json!([{"index": 0, "node": "b"}]), &json!(1))
    );
}

#[test]
fn an_old_departure_that_a_restarted_node_reports_is_no_fault() {
    let restart = outage(80, Some(101), &["b"], &[("a", Silence::Restarted)]);
    let found = replay(vec![restart], vec![event(100, NodeLeft, "c", "")]);
    let crash = json!({"kind": "crash", "at": "10.000s", "for": "22.500s", "machines": ["a"]});
    assert_eq!(
        (&found["fault"], &found["nodes"][2]["down"]),
        (&json!([crash]), &json!(true))
    );
    let quiet = replay(Vec::new(), Vec::new());
    assert_eq!(
        quiet["incident"]["notes"],
        json!(["the history has no fault in this period"])
    );
}
