//! The composed fuzzer, and the shrunk plans of the faults that it has found.

use std::path::{Path, PathBuf};

use starling_sim::fuzz::mixed::{Failure, Plan};

fn plans(directory: &str) -> Vec<(PathBuf, Plan)> {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("tests/engine")
        .join(directory);
    let files = dir.read_dir().unwrap().map(|entry| entry.unwrap().path());
    let read = |path: PathBuf| {
        (
            path.clone(),
            std::fs::read_to_string(path).unwrap().parse().unwrap(),
        )
    };
    let plans: Vec<_> = files.map(read).collect();
    assert!(!plans.is_empty());
    plans
}

/// The plan with several timings, so that a change of the engine does not hide its fault.
fn timings(plan: &Plan) -> impl Iterator<Item = Plan> {
    (0..6).map(|offset| {
        let mut plan = plan.clone();
        plan.seed += offset;
        plan
    })
}

#[test]
fn the_plans_of_fixed_faults_pass() {
    let mut failures = Vec::new();
    for (path, plan) in plans("plans") {
        let failure = timings(&plan).find_map(|plan| Some((plan.seed, plan.check().err()?)));
        failures.extend(failure.map(|(seed, it)| format!("{}, seed {seed}: {it}", path.display())));
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

/// The faults that are known and not fixed. The test fails when a change fixes or hides one.
#[test]
fn the_plans_of_open_faults_still_fail() {
    for (path, plan) in plans("open_plans") {
        let fails = timings(&plan).any(|plan| plan.check().is_err());
        assert!(
            fails,
            "{} passes; if it is fixed, move it to plans/",
            path.display()
        );
    }
}

#[test]
fn all_features_work_together() {
    for seed in crate::seeds::seeds(40) {
        if let Err(failure) = Plan::generate(seed).check() {
            panic!("mixed, seed {seed}: {failure}");
        }
    }
}

#[test]
fn a_printed_plan_is_read_back() {
    for plan in (0..300).map(Plan::generate) {
        assert_eq!(plan.to_string().parse(), Ok(plan));
    }
}

#[test]
fn an_invalid_step_is_refused_with_its_line() {
    for (step, problem) in [
        ("explode n0", "unknown step `explode`"),
        ("crash n3", "there is no n3 among 3 nodes"),
        ("crash", "expected `crash N`"),
        ("crash n0 twice", "`crash` has no option `twice`"),
        (
            "loss percent=200",
            "`percent=200` does not match `percent=1..20`",
        ),
    ] {
        let error = format!("nodes 3\n{step}").parse::<Plan>().unwrap_err();
        assert_eq!(error.to_string(), format!("line 2: {problem}"));
    }
}

#[test]
fn shrinking_removes_what_a_failure_does_not_need() {
    let needed = "service j0 n0 count=1 cpu=100\nwait ms=3000\npartition n0\nscale j0 n0 count=4\nwait ms=3000\nscale j0 n1 count=2\n";
    let text = format!(
        "nodes 3\nzones count=2\n{}cordon n2",
        needed.replace("cpu=100", "cpu=100 spread")
    );
    let plan: Plan = text.parse().unwrap();
    let check = |plan: &Plan| {
        let text = plan.to_string();
        match needed.lines().all(|it| text.contains(it)) && text.matches("wait").count() == 2 {
            true => Err(Failure::new("planted", String::new())),
            false => Ok(()),
        }
    };
    let failure = check(&plan).unwrap_err();
    let (plan, _) = plan.shrink(failure, &check, &|| false);
    assert_eq!(plan.to_string(), format!("seed 0\nnodes 2\n{needed}"));
}
