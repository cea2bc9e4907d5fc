//! Decisions for one database on two nodes.

use starling_exec::ForeignMount;
use starling_wire::{Container, Restart};

use super::*;

const NODES: [NodeId; 2] = [NodeId([0; 32]), NodeId([1; 32])];
const RANDOM: &str = "0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef";

fn database(mounts: &[&str]) -> Arrival {
    let volumes = mounts.iter().map(|mount| mount.parse().unwrap());
    let spec = JobSpec {
        project: "shop".into(),
        name: "db".into(),
        count: 1,
        restart: Restart::Always,
        container: Some(Box::new(Container {
            volumes: volumes.collect(),
            ..Container::default()
        })),
        ..JobSpec::default()
    };
    Arrival {
        spec,
        nodes: NODES.into(),
        others: Vec::new(),
        rows: BTreeSet::new(),
        homes: SortedMap::new(),
        is_new_writer: true,
    }
}

fn having(source: &str) -> Found {
    Found {
        present: [source.to_owned()].into(),
        ..Found::default()
    }
}

fn running(project: &str, source: &str) -> Found {
    let container = ForeignContainer {
        id: "1".into(),
        name: format!("{project}-db-1"),
        project: project.into(),
        service: "db".into(),
        is_active: true,
        is_dormant: false,
        mounts: vec![ForeignMount {
            source: source.into(),
            target: "/data".into(),
        }],
    };
    Found {
        containers: vec![container],
        ..having(source)
    }
}

fn decide(job: Arrival, found: [Found; 2]) -> Result<Plan, ApiError> {
    let sites = NODES.into_iter().zip(["nuc", "mini"]).zip(found);
    let surveyed = sites.map(|((node, name), found)| {
        let name = NodeRef {
            id: node.to_string(),
            name: name.into(),
        };
        (node, Surveyed { name, found })
    });
    plan(&[job], &surveyed.collect())
}

#[test]
fn data_on_one_node_becomes_the_home_and_its_writer_is_taken_over() {
    for (mounts, source, row) in [
        (&["shop_db:/data"][..], "shop_db", "shop_db"),
        (&["/srv/db:/data"], "/srv/db", "shop/db:host:/srv/db"),
        (&[], RANDOM, "shop/db:volume:/data"),
    ] {
        let plan = decide(
            database(mounts),
            [Found::default(), running("shop", source)],
        )
        .unwrap();
        assert!(plan.inheritances.keys().eq(&NODES[1..]), "{row}");
        assert!(plan.inheritances[&NODES[1]].homes.iter().eq([row]));
        assert!(plan.predecessors.keys().eq(&NODES[1..]), "{row}");
        let refusal = plan.check(false).unwrap_err();
        assert!(refusal.message.contains("shop-db-1 on mini"), "{refusal:?}");
        assert_eq!(plan.check(true), Ok(()));
    }
}

#[test]
fn the_only_directory_with_files_becomes_the_home() {
    let job = || database(&["/srv/db:/data"]);
    let plan = decide(job(), [Found::default(), having("/srv/db")]).unwrap();
    assert!(plan.inheritances.keys().eq(&NODES[1..]));
    assert!(decide(job(), [having("/srv/db"), having("/srv/db")]).is_err());
    let reader = || database(&["/srv/db:/data:ro"]);
    let plan = decide(reader(), [Found::default(), having("/srv/db")]).unwrap();
    assert!(plan.inheritances.keys().eq(&NODES[1..]));
    let plan = decide(reader(), [having("/srv/db"), having("/srv/db")]).unwrap();
    assert!(plan.inheritances.is_empty());
}

#[test]
fn a_stopped_container_that_would_return_is_disarmed_or_refused() {
    for (project, is_own) in [("shop", true), ("bank", false)] {
        let mut found = running(project, "shop_db");
        found.containers[0].is_active = false;
        found.containers[0].is_dormant = true;
        let plan = decide(database(&["shop_db:/data"]), [found, Found::default()]).unwrap();
        assert_eq!(plan.check(false).is_ok(), is_own);
        assert_eq!(plan.dormant.len(), usize::from(is_own));
    }
}

#[test]
fn a_running_job_is_refused_only_beside_its_own_predecessor() {
    for (project, is_refused) in [("shop", true), ("bank", false)] {
        let mut job = database(&["shop_db:/data"]);
        job.is_new_writer = false;
        job.homes.insert("shop_db".into(), NODES[0]);
        let plan = decide(job, [running(project, "shop_db"), Found::default()]).unwrap();
        assert_eq!(plan.check(false).is_err(), is_refused);
    }
}

#[test]
fn a_take_over_that_would_miss_the_data_is_refused() {
    let mut pinned = database(&["shop_db:/data"]);
    pinned.spec.constraints.push("name=nuc".parse().unwrap());
    pinned.others = pinned.nodes.split_off(1);
    let plan = decide(pinned, [Found::default(), running("shop", "shop_db")]).unwrap();
    assert!(plan.check(true).is_err() && plan.check(false).is_ok());
    assert_eq!(plan.warnings.len(), 1);
    let mut plan = decide(database(&[]), Default::default()).unwrap();
    plan.note_unchecked(&["attic: it is unreachable".into()], &[]);
    assert!(plan.check(true).is_err() && plan.check(false).is_ok());
}

#[test]
fn a_take_over_is_refused_if_the_pin_excludes_the_only_node_with_the_volume() {
    for (pinned_node, is_refused) in [(Found::default(), true), (having("shop_db"), false)] {
        let mut job = database(&["shop_db:/data"]);
        job.spec.constraints.push("name=nuc".parse().unwrap());
        job.others = job.nodes.split_off(1);
        let plan = decide(job, [pinned_node, having("shop_db")]).unwrap();
        assert_eq!(plan.check(true).is_err(), is_refused);
        assert_eq!(plan.warnings.len(), usize::from(is_refused));
        assert!(plan.inheritances.is_empty());
    }
}

#[test]
fn a_job_does_not_start_while_compose_runs_it_on_other_data() {
    let mut job = database(&["shop_db:/data"]);
    job.homes.insert("shop_db".into(), NODES[0]);
    let found = [having("shop_db"), running("shop", "shop_db")];
    let refusal = decide(job, found).err().unwrap();
    assert!(refusal.message.contains("data on mini"), "{refusal:?}");
}

#[test]
fn only_a_take_over_replaces_the_anonymous_volume_that_a_job_has_had() {
    for (own, differs) in [("earlier", true), (RANDOM, false)] {
        let mut job = database(&[]);
        job.rows.insert("shop/db:volume:/data".into());
        let mut found = running("shop", RANDOM);
        found.containers[0].is_active = false;
        found.anonymous = [("shop/db".into(), [("/data".into(), own.into())].into())].into();
        let plan = decide(job, [found, Found::default()]).unwrap();
        assert_eq!(plan.inheritances.len(), usize::from(differs));
        assert_eq!(plan.check(false).is_err(), differs);
        assert_eq!(plan.check(true), Ok(()));
    }
}

#[test]
fn a_volume_in_two_runtimes_is_refused_with_their_nodes() {
    let job = || database(&["shop_db:/data"]);
    let refusal = decide(job(), [having("shop_db"), having("shop_db")])
        .err()
        .unwrap();
    assert!(refusal.message.ends_with("nuc, mini"), "{refusal:?}");
    let shared = || Found {
        runtime: Some("one".into()),
        ..having("shop_db")
    };
    assert_eq!(
        decide(job(), [shared(), shared()])
            .unwrap()
            .inheritances
            .len(),
        1
    );
}

#[test]
fn another_project_is_never_stopped_and_only_bars_a_second_writer() {
    for (mount, is_refused) in [
        ("/srv/db:/data", true),
        ("/srv/db:/data:ro", false),
        ("/srv/db:/data:shared", false),
        ("/srv/db/cache:/data", false),
    ] {
        let plan = decide(
            database(&[mount]),
            [running("bank", "/srv/db"), Found::default()],
        )
        .unwrap();
        assert!(plan.predecessors.is_empty());
        assert_eq!(plan.check(true).is_err(), is_refused, "{mount}");
    }
}
