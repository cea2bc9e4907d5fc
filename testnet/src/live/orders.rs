//! Translates a case into API requests for real daemons.

use std::time::Duration;

use starling_api::{
    Fault, FaultRequest, JobRequest, PartitionPolicy, Quantity, ReconcilePolicy, RestartPolicy,
};

use crate::case::{Case, FaultKind, Job, Partition, Reconcile, Restart, SERVICE};

/// A feature of a case that real daemons do not support.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}: not supported on real machines; remove it, or run the scenario with `sim`")]
pub struct Unfit(String);

/// Maximum attempts of a failing task, as in the simulator.
const ATTEMPTS: u32 = 1_000;

/// Builds a job whose tasks sleep for their duration in the case. The CPU request is scaled by `share`, for machines
/// that are smaller than those of the case.
pub fn job(case: &Case, index: usize, share: f64) -> Option<JobRequest> {
    let job = case.jobs.get(index)?;
    let seconds = |work: &Duration| match *work {
        SERVICE => "infinity".to_owned(),
        work => format!("{}", work.as_secs_f64()),
    };
    let script = r#"shift "$STARLING_INDEX"; exec sleep "$1""#;
    let command = ["sh", "-c", script, "task"].map(str::to_owned);
    let treatment = &case.sim.treatment;
    let is_service = job.is_service();
    let time = |time: Duration| Quantity::from(format!("{}ms", time.as_millis()));
    Some(JobRequest {
        name: Some(format!("case-{index}")),
        count: u32::try_from(job.tasks.len()).ok()?,
        cpu: Some(Quantity::from(format!("{}m", reserved(job, share)))),
        restart: Some(match treatment.restart {
            _ if is_service => RestartPolicy::Always,
            Restart::Never => RestartPolicy::Never,
            Restart::OnFailure => RestartPolicy::OnFailure,
            Restart::Always => RestartPolicy::Always,
        }),
        attempts: (treatment.restart == Restart::OnFailure && !is_service).then_some(ATTEMPTS),
        partition: Some(match treatment.partition {
            Partition::Keep => PartitionPolicy::Keep,
            Partition::Stop => PartitionPolicy::Stop,
            Partition::Wait => PartitionPolicy::Wait,
        }),
        reconcile: Some(match treatment.reconcile {
            Reconcile::Original => ReconcilePolicy::Original,
            Reconcile::Replacement => ReconcilePolicy::Replacement,
            Reconcile::LongestRunning => ReconcilePolicy::LongestRunning,
        }),
        replace_after: (!treatment.replace_after.is_zero()).then(|| time(treatment.replace_after)),
        timeout: treatment.timeout.map(time),
        max_slowdown: treatment.max_slowdown,
        ..JobRequest::new(command.into_iter().chain(job.tasks.iter().map(seconds)))
    })
}

#[allow(clippy::cast_possible_truncation, clippy::cast_sign_loss)]
fn reserved(job: &Job, share: f64) -> u32 {
    (f64::from(job.need.cpu) * share).floor().max(1.0) as u32
}

/// Builds the fault requests of a case, each with its duration. `names` holds the node name of each machine.
///
/// # Errors
///
/// Fails if a fault cannot be injected on real machines.
pub fn faults(case: &Case, names: &[String]) -> Result<Vec<FaultRequest>, Unfit> {
    let mut orders = Vec::new();
    if !case.sim.sharing.is_empty() {
        return Err(Unfit(
            "a project, a drain, or a job's name, priority, named resource or placement rule"
                .to_owned(),
        ));
    }
    if let Some(late) = case.machines.iter().find(|machine| !machine.up) {
        return Err(Unfit(format!("machine {} is initially down", late.name)));
    }
    for (at, begun) in case.faults.iter().enumerate() {
        let end = |ends: &dyn Fn(&FaultKind) -> bool| {
            let later = case.faults[at + 1..].iter();
            let end = later.clone().find(|fault| ends(&fault.what));
            end.map_or(case.end, |end| end.at)
        };
        let mut order = |machines: &[u32], fault: Fault, until: Duration| {
            let length = until.saturating_sub(begun.at);
            let named = machines.iter().filter_map(|at| names.get(*at as usize));
            orders.push(FaultRequest {
                nodes: named.cloned().collect(),
                fault,
                after_ms: millis(begun.at),
                for_ms: millis(length).max(1),
            });
        };
        match &begun.what {
            FaultKind::Crash { machines, tasks } => {
                for one in machines {
                    let back = end(
                        &|what| matches!(what, FaultKind::Boot { machines } if machines.contains(one)),
                    );
                    order(&[*one], Fault::Crash { tasks: *tasks }, back);
                }
            }
            FaultKind::Pause { machines, length } => {
                order(machines, Fault::Pause, begun.at + *length);
            }
            FaultKind::Cut { from, to, one_way } => {
                let healed = end(&|what| *what == FaultKind::Heal);
                let to = to.iter().filter_map(|at| names.get(*at as usize));
                let cut = Fault::Cut {
                    to: to.cloned().collect(),
                    one_way: *one_way,
                };
                order(from, cut, healed);
            }
            FaultKind::Loss(share) if *share > 0.0 => {
                let all: Vec<u32> = (0..).take(case.machines.len()).collect();
                let over = end(&|what| matches!(what, FaultKind::Loss(_)));
                order(&all, Fault::Loss { share: *share }, over);
            }
            FaultKind::Delay { machines, delay } if !delay.is_zero() => {
                let over = end(&|what| matches!(what, FaultKind::Delay { .. }));
                let delay = Fault::Delay { ms: millis(*delay) };
                order(machines, delay, over);
            }
            FaultKind::Foreign { machines, cpu } if *cpu > 0 => {
                let over = end(&|what| matches!(what, FaultKind::Foreign { .. }));
                order(machines, Fault::Load { cpu: *cpu }, over);
            }
            FaultKind::Kill { machines } => order(machines, Fault::Kill, begun.at),
            // These end an earlier fault.
            FaultKind::Boot { .. }
            | FaultKind::Heal
            | FaultKind::Loss(_)
            | FaultKind::Delay { .. }
            | FaultKind::Foreign { .. } => {}
            other => {
                let name = |at: u32| names.get(at as usize).cloned().unwrap_or_default();
                return Err(Unfit(other.words(name)));
            }
        }
    }
    Ok(orders)
}

fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    const SCENARIO: &str = r#"
name = "some"
[[cluster.machines]]
count = 3
[workload]
rate = 1
duration = "2s"
tasks = 2
length = "5s"
[[fault]]
at = "10s"
for = "20s"
kind = "crash"
machines = [1]
[[fault]]
at = "40s"
for = "5s"
kind = "cut"
machines = [2]
[[fault]]
at = "50s"
for = "5s"
kind = "loss"
loss = 0.1
"#;

    fn case(text: &str) -> Case {
        let scenario = crate::scenario::parse(text, "x.toml", std::path::Path::new("")).unwrap();
        scenario.case(1).unwrap()
    }

    #[test]
    fn fault_durations_match_the_case() {
        let names = ["a", "b", "c"].map(str::to_owned);
        let orders = faults(&case(SCENARIO), &names).unwrap();
        let times: Vec<_> = orders.iter().map(|it| (it.after_ms, it.for_ms)).collect();
        assert_eq!(times, [(10_000, 20_000), (40_000, 5_000), (50_000, 5_000)]);
        assert_eq!(orders[0].nodes, ["b"]);
        assert_eq!(orders[2].nodes.len(), 3);
        let cut = Fault::Cut {
            to: vec!["a".to_owned(), "b".to_owned()],
            one_way: false,
        };
        assert_eq!(orders[1].fault, cut);
    }

    #[test]
    fn unsupported_fault_is_rejected() {
        let text = SCENARIO.replace("\"crash\"\nmachines = [1]", "\"lie\"\nmachines = [1]");
        let error = faults(&case(&text), &[]).unwrap_err().to_string();
        assert!(
            error.contains("false load reports") && error.contains("`sim`"),
            "{error}"
        );
    }

    #[test]
    fn a_task_sleeps_for_as_long_as_its_work() {
        let job = job(&case(SCENARIO), 0, 0.5).unwrap();
        assert_eq!(
            (job.count, &job.command[4..]),
            (2, &["2".to_owned(), "2".to_owned()][..])
        );
        assert_eq!(job.cpu, Some(Quantity::from("500m")));
    }
}
