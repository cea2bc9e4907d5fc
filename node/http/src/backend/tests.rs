//! How names and prefixes of IDs resolve to jobs and nodes.

use starling_api::{JobState, NodeState, codes};
use starling_types::JobId;

use super::*;

#[test]
fn id_prefixes_resolve_when_unique() {
    let (a, b) = (JobId(0x1111_2222_3333_4444), JobId(0x1111_2222_3333_5555));
    let whole: JobRef = a.to_string().to_uppercase().parse().unwrap();
    assert_eq!((whole.exact(), whole.resolve([a, b])), (Some(a), Ok(a)));
    let short: JobRef = a.to_string()[..4].parse().unwrap();
    assert_eq!(short.exact(), None);
    assert_eq!(short.resolve([a, a]), Ok(a));
    let error = short.resolve([a, b]).unwrap_err();
    assert_eq!(
        (error.code.as_str(), error.details.len()),
        (codes::AMBIGUOUS, 2)
    );
    let error = "zz".parse::<JobRef>().unwrap().resolve([a]).unwrap_err();
    assert_eq!(error.code, codes::NOT_FOUND);
    for text in ["", "a\nb", &"x".repeat(300)] {
        assert!(text.parse::<JobRef>().is_err(), "{text}");
    }
    assert!("7k.x".parse::<TaskRef>().is_err());
    let task = "my.app.3".parse::<TaskRef>().unwrap();
    assert_eq!((task.job.to_string().as_str(), task.index), ("my.app", 3));
}

#[test]
fn a_name_resolves_to_the_newest_unfinished_job() {
    let job = |id: u64, at: u64, project: &str, name: &str, state| JobSummary {
        id: JobId(id).to_string(),
        name: name.into(),
        project: project.into(),
        state,
        submitted_at_ms: at,
        ..starling_fixtures::samples::summary()
    };
    let (live, finished) = (JobState::Active, JobState::Finished);
    let mut jobs = vec![
        job(1, 10, "", "backup", live),
        job(2, 20, "", "backup", live),
        job(3, 30, "", "backup", finished),
        job(4, 40, "home", "web", finished),
        job(5, 50, "home", "web", finished),
        job(6, 10, "", &JobId(1).to_string()[..3], live),
    ];
    let choose = |jobs: &[JobSummary], text: &str| text.parse::<JobRef>().unwrap().choose(jobs);
    assert_eq!(choose(&jobs, "backup"), Ok(JobId(2)));
    assert_eq!(choose(&jobs, "web"), Ok(JobId(5)));
    assert_eq!(choose(&jobs, &JobId(3).to_string()), Ok(JobId(3)));
    // A name takes precedence over an ID prefix.
    assert_eq!(choose(&jobs, &JobId(1).to_string()[..3]), Ok(JobId(6)));
    for none in ["Backup", "back", "/backup", "home/"] {
        let error = choose(&jobs, none).unwrap_err();
        assert_eq!(error.code, codes::NOT_FOUND, "{none}");
    }
    // A finished job does not conflict with a running one, but another project's job does.
    jobs.push(job(7, 60, "shop", "web", live));
    assert_eq!(choose(&jobs, "web"), Ok(JobId(7)));
    jobs.push(job(8, 70, "home", "web", live));
    let error = choose(&jobs, "web").unwrap_err();
    assert_eq!(
        (error.code.as_str(), error.details.len()),
        (codes::AMBIGUOUS, 2)
    );
    assert!(
        error.details[0].text.contains("in project home"),
        "{error:?}"
    );
    assert_eq!(choose(&jobs, "shop/web"), Ok(JobId(7)));
}

#[test]
fn a_node_that_has_left_does_not_block_its_name() {
    let node = |id: &str, state| NodeView {
        id: id.into(),
        name: "attic".into(),
        state,
        ..starling_fixtures::samples::node()
    };
    let mut nodes = vec![node("aaa", NodeState::Left), node("bbb", NodeState::Dead)];
    let find = |nodes: &[NodeView], text| choose_node(text, nodes).map(|node| node.id);
    assert_eq!(find(&nodes, "attic").unwrap_err().code, codes::AMBIGUOUS);
    nodes.push(node("ccc", NodeState::Alive));
    assert_eq!(find(&nodes, "attic"), Ok("ccc".to_owned()));
    assert_eq!(find(&nodes, "a"), Ok("aaa".to_owned()));
}

#[test]
fn nodes_resolve_by_name_before_id() {
    let node = |id: &str, name: &str| NodeRef {
        id: id.into(),
        name: name.into(),
    };
    let known = [
        node("aaa1", "attic"),
        node("aab2", "aaa1"),
        node("ccc3", "attic"),
    ];
    let find = |text| resolve_node(text, known.clone()).map(|node| node.id);
    assert_eq!(find("aaa1"), Ok("aab2".to_owned()));
    assert_eq!(find("c"), Ok("ccc3".to_owned()));
    assert_eq!(find("attic").unwrap_err().code, codes::AMBIGUOUS);
    assert_eq!(find("aa").unwrap_err().code, codes::AMBIGUOUS);
    assert_eq!(find("").unwrap_err().code, codes::NOT_FOUND);
}
