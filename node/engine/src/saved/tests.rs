//! Saved rows are read back, whichever version wrote them.

use data_encoding::HEXLOWER;
use starling_sorted::SortedMap;
use starling_wire::job::Reconcile;

use super::*;
use crate::partitions::Duplicate;

fn succeeded(generation: u32) -> StoredTask {
    StoredTask {
        state: TaskState::Succeeded,
        node: None,
        epoch: 77,
        attempts: 0,
        moves: 0,
        outcome: Some(Outcome::Exited(0)),
        started: None,
        ended: None,
        ran: None,
        halting: false,
        generation,
    }
}

fn sample() -> Job {
    let spec = JobSpec {
        count: 3,
        command: vec!["true".into()],
        ..JobSpec::default()
    };
    let mut job = job(
        JobId(9),
        JobRow {
            spec,
            owners: vec![NodeId([1; 32])],
            term: 4 << 8,
            submitted: Time(5),
            finished: None,
            stopping: false,
            taker: None,
            actor: None,
            former: vec![],
            settled: false,
            teller: None,
            planned: 0,
            update: UpdateProgress::default(),
            scale: Scale::default(),
            first_version: None,
            over_since: None,
        },
    );
    job.task_mut(1).unwrap().restore(succeeded(0));
    job
}

fn row(save: Save) -> (Vec<u8>, Vec<u8>) {
    (save.key, save.value.unwrap())
}

#[test]
fn saved_rows_are_read_back() {
    let mut job = sample();
    job.fully_replicated = true;
    let rows = vec![
        row(save_incarnation(6)),
        row(save_task(job.task_id(1), job.task(1).unwrap())),
        row(save_job(&job)),
    ];
    let read = Saved { rows, held: vec![] }.read().unwrap();
    let back = &read.jobs[&job.id];
    assert_eq!((read.incarnation, back.term), (6, 4 << 8));
    assert_eq!((back.taker, back.actor), (NodeId([1; 32]), NodeId([1; 32])));
    assert_eq!((back.counts.pending, back.counts.succeeded), (2, 1));
    assert_eq!(back.task(1).unwrap().epoch, 77);
    assert_eq!(back.spec, job.spec);
    // All owners may know of an end before it is announced.
    assert_eq!(
        (back.fully_replicated, back.completion.announcer()),
        (true, None)
    );
}

const fn tombstone(is_provisional: bool) -> Tombstone {
    Tombstone {
        since: Time(4),
        is_provisional,
    }
}

#[test]
fn first_versions_and_provisional_tombstones_are_read_back() {
    let mut job = sample();
    job.first_version = Some(JobId(5));
    let closed = row(save_closed(JobId(3), tombstone(true)));
    assert_eq!(HEXLOWER.encode(&closed.0), "632f000000000000000370");
    let rows = vec![row(save_job(&job)), closed];
    assert!(rows[0].1.ends_with(b"\x6dfirst_version\x05"));
    let read = Saved { rows, held: vec![] }.read().unwrap();
    assert_eq!(read.jobs[&job.id].first_version, Some(JobId(5)));
    assert_eq!(read.closed, [(JobId(3), tombstone(true))]);
}

/// A row of each kind with all its fields.
fn all_kinds() -> Vec<Save> {
    let [a, b] = [1, 2].map(|tag| NodeId([tag; 32]));
    let mut job = sample();
    job.finished = Some(Time(7));
    job.over_since = Some(Time(8));
    job.former = vec![b];
    let id = job.task_id(1);
    let mut later = job.clone();
    later.task_mut(1).unwrap().restore(succeeded(4));
    let mut task = later.task(1).unwrap().clone();
    (task.node, task.attempts, task.moves) = (Some(b), 3, 1);
    (task.started, task.ended) = (Some(Time(5)), Some(Time(7)));
    task.ran = Some(Duration::from_micros(2));
    let held = AllocationRow {
        needs_spec: false,
        epoch: 77,
        owner: a,
        need: Resources::default(),
        since: Time(5),
        class: "true".into(),
        owners: vec![a, b],
        priority: None,
        items: Vec::new(),
    };
    let seed = Seed {
        node: b,
        addrs: vec!["/ip4/127.0.0.1/tcp/1".into()],
    };
    let record = PartitionRecord {
        began: Time(1),
        away: SortedMap::from([(b, Some(Time(2)))]),
        accepted: 1,
        jobs: vec![id.job],
        replaced: 1,
        tasks: vec![id],
        duplicated: 1,
        duplicate: Duration::from_secs(1),
        duplicates: vec![Duplicate {
            task: id,
            kept: a,
            stopped: b,
            policy: Reconcile::Original,
            since: Time(1),
            until: Time(2),
        }],
    };
    let [draining, deadline] = save_draining(true, Some(Time(9)));
    vec![
        save_incarnation(6),
        save_seeds(&[seed]),
        save_partitions(&VecDeque::from([record])),
        draining,
        deadline,
        save_job(&job),
        save_task(id, &task),
        save_allocation(id, &held),
        save_grant(id, &GrantRow { epoch: 77, host: b }),
        save_spec(id.job, &job.spec),
        save_closed(JobId(3), tombstone(false)),
    ]
}

/// Where a recorded row changes, later versions may only have added a field with a default.
#[test]
fn rows_are_written_as_they_were_recorded() {
    let rows = all_kinds().into_iter().map(row);
    let written: Vec<String> = rows
        .map(|(key, value)| format!("{} {}", HEXLOWER.encode(&key), HEXLOWER.encode(&value)))
        .collect();
    let recorded: Vec<&str> = include_str!("recorded.txt").lines().collect();
    assert_eq!(written, recorded);
    let rows = all_kinds().into_iter().map(row).collect();
    let read = Saved { rows, held: vec![] }.read().unwrap();
    assert_eq!(
        (read.jobs.len(), read.held.len(), read.grants.len()),
        (1, 1, 1)
    );
    assert_eq!(
        (read.partitions.len(), read.seeds.len(), read.closed.len()),
        (1, 1, 1)
    );
    assert_eq!(read.jobs[&JobId(9)].task(1).unwrap().generation(), 4);
}

#[test]
fn a_damaged_row_is_an_error_and_a_foreign_one_is_left_alone() {
    let rows = vec![(b"x/later".to_vec(), vec![1, 2, 3])];
    assert!(Saved { rows, held: vec![] }.read().is_ok());
    let rows = vec![(job_key(JobId(1)), vec![0xff])];
    assert!(Saved { rows, held: vec![] }.read().is_err());
}
