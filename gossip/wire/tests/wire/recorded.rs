//! Checks the codec against recorded frames of every version, so that nodes of neighbouring versions stay compatible.
//!
//! `recorded/VERSION.txt` holds one message per line: its name and its frame in hexadecimal. Those of
//! released versions never change.

mod after;
mod batch;
mod declared;
mod gossip;
mod proofs;
mod removals;
mod runs;
mod scouts;
mod sharing;
mod sizing;
mod trust;
mod updates;

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;
use std::sync::Arc;

use data_encoding::HEXLOWER;
use starling_placement::{ClassId, NodeLoad, Resources};
use starling_sorted::SortedMap;
use starling_wire::job::{Partition, Reconcile};
use starling_wire::jobs::{Ask, JobMessage, Phase, Progress, Refusal, Report};
use starling_wire::replicas::{Acting, JobReplica, TaskEnd, TaskReplica};
use starling_wire::{
    Container, Digest, Health, HealthCheck, JobFile, JobId, JobSpec, Message, NodeId, Outcome,
    Restart, Runtime, Scale, TaskId, Time, UpdateProgress, decode_frame, encode_frame,
};

fn node(tag: u8) -> NodeId {
    NodeId([tag; 32])
}

fn task(index: u32) -> TaskId {
    TaskId {
        job: JobId(0x0123_4567_89ab_cdef),
        index,
    }
}

fn spec() -> Arc<JobSpec> {
    Arc::new(JobSpec {
        name: "encode".into(),
        class: "ffmpeg".into(),
        count: 3,
        command: vec!["ffmpeg".into(), "-i".into(), "in.mkv".into()],
        env: BTreeMap::from([("THREADS".into(), "2".into())]),
        dir: Some("/srv".into()),
        user: None,
        need: Resources {
            cpu: 1500,
            memory: 1 << 30,
            disk: 1 << 20,
        },
        cpu_limit: Some(1500),
        memory_limit: Some(1 << 30),
        constraints: vec!["arch=x86_64".parse().unwrap()],
        restart: Restart::OnFailure,
        attempts: 5,
        grace_ms: 2_000,
        timeout_ms: Some(60_000),
        partition: Partition::Keep,
        reconcile: Reconcile::Original,
        replace_after_ms: 30_000,
        fence: true,
        ..JobSpec::default()
    })
}

fn container() -> Arc<JobSpec> {
    Arc::new(JobSpec {
        count: 1,
        container: Some(Box::new(Container {
            image: "registry.lan/app:1".into(),
            ..Container::default()
        })),
        partition: Partition::Stop,
        max_slowdown: 1_200,
        ..JobSpec::default()
    })
}

fn with_files() -> Arc<JobSpec> {
    Arc::new(JobSpec {
        count: 1,
        command: vec!["sum".into()],
        files: vec![JobFile {
            hash: Digest([3; 32]),
            size: 1 << 20,
            mode: 0o600,
            dest: "in/data".into(),
            step: String::new(),
        }],
        collect: vec!["out/*".into()],
        ..JobSpec::default()
    })
}

fn whole_container() -> Arc<JobSpec> {
    let texts = |texts: &[&str]| texts.iter().map(|text| (*text).to_owned()).collect();
    let container = Container {
        image: "registry.lan/app:1".into(),
        health: Some(HealthCheck {
            test: texts(&["CMD", "check"]),
            port: 0,
            path: String::new(),
            interval_ms: 30_000,
            timeout_ms: 5_000,
            retries: 3,
            start_period_ms: 60_000,
            start_interval_ms: 1_000,
        }),
        runtime: Runtime {
            labels: BTreeMap::from([("a".into(), "b".into())]),
            cap_add: texts(&["NET_ADMIN"]),
            cap_drop: texts(&["ALL"]),
            no_new_privileges: true,
            tmpfs: texts(&["/run"]),
            shm_size: Some(1 << 26),
            hostname: Some("web".into()),
            extra_hosts: texts(&["db:10.0.0.1"]),
            init: true,
            stop_signal: Some("SIGINT".into()),
            networks: BTreeMap::from([("app".into(), texts(&["web"]))]),
            ..Runtime::default()
        },
        ..Container::default()
    };
    Arc::new(JobSpec {
        name: "web".into(),
        project: "shop".into(),
        count: 1,
        container: Some(Box::new(container)),
        ..JobSpec::default()
    })
}

fn end(outcome: Option<Outcome>) -> TaskEnd {
    TaskEnd {
        outcome,
        stopped: false,
        ended: Time(7_000_000),
        ran_us: Some(1_500_000),
        node: Some(node(2)),
        epoch: 257 << 24,
    }
}

fn copy() -> JobReplica {
    JobReplica {
        job: task(0).job,
        term: 257,
        actor: Some(node(3)),
        head: Some(updates::head()),
        stopping: true,
        finished: Some(Time(9_000_000)),
        teller: None,
        ended: 0,
        tasks: vec![TaskReplica {
            index: 1,
            attempts: 2,
            halting: true,
            end: Some(end(Some(Outcome::Exited(3)))),
            generation: 0,
        }],
        whole: true,
        generation: 0,
        update: UpdateProgress::default(),
        scale: Scale::default(),
        sizing: None,
    }
}

fn reports() -> Vec<Report> {
    let phases = [
        Outcome::Exited(0),
        Outcome::Signalled(9),
        Outcome::OutOfMemory,
        Outcome::NotStarted("no such program".into()),
        Outcome::Stopped,
        Outcome::TimedOut,
        Outcome::Evicted,
        Outcome::Lost,
        Outcome::Moved("it slowed another".into()),
    ];
    let ends = phases.map(|outcome| Phase::Ended {
        outcome,
        ran_us: 12,
    });
    let all = [Phase::Running, Phase::Waiting].into_iter().chain(ends);
    (0..)
        .zip(all)
        .map(|(index, phase)| Report {
            age_ms: 12_345,
            token: 258 << 24,
            ..Report::ended(task(index), 257 << 24, phase)
        })
        .collect()
}

fn health_reports() -> Vec<Report> {
    let all = [Health::Starting, Health::Healthy, Health::Unhealthy];
    (0..)
        .zip(all)
        .map(|(index, health)| Report {
            health: Some(health),
            ..Report::ended(task(index), 257 << 24, Phase::Running)
        })
        .collect()
}

/// A claim for one task.
fn claim_of(spec: Arc<JobSpec>) -> JobMessage {
    JobMessage::Claim {
        request: 17,
        job: task(0).job,
        spec,
        tasks: vec![(0, 257 << 24)],
        owners: vec![],
        load: None,
    }
}

fn jobs() -> Vec<(&'static str, JobMessage)> {
    let (request, load, epoch) = (17, NodeLoad::default(), 257 << 24);
    let ask = Ask {
        need: spec().need,
        ..Ask::default()
    };
    let limited = Ask {
        class: ClassId(258),
        max_slowdown: 1_200,
        ..ask.clone()
    };
    let published = Ask {
        ports: vec!["127.0.0.1:8080:80".parse().unwrap()],
        ..ask.clone()
    };
    let held = || vec![(task(1), epoch)];
    vec![
        ("probe", ask.probe(request)),
        ("probe-promised", limited.probe(request)),
        ("probe-published", published.probe(request)),
        (
            "room",
            JobMessage::Room {
                request,
                room: 4,
                load,
                taken: 0,
            },
        ),
        (
            "room-taken",
            JobMessage::Room {
                request,
                room: 0,
                load,
                taken: 8080,
            },
        ),
        (
            "claim",
            JobMessage::Claim {
                request,
                job: task(0).job,
                spec: spec(),
                tasks: vec![(0, epoch), (2, epoch + 1)],
                owners: vec![node(1), node(2)],
                load: None,
            },
        ),
        ("claim-container", claim_of(container())),
        ("claim-with-files", claim_of(with_files())),
        ("claim-container-whole", claim_of(whole_container())),
        (
            "claimed",
            JobMessage::Claimed {
                request,
                job: task(0).job,
                accepted: vec![(0, epoch)],
                refused: vec![
                    (1, epoch, Refusal::Full),
                    (2, epoch, Refusal::Draining),
                    (3, epoch, Refusal::Stale),
                    (4, epoch, Refusal::Constraint),
                    (5, epoch, Refusal::Slowed),
                ],
                room: 1,
                load,
                bounce: Some(node(4)),
            },
        ),
        ("wait", ask.wait(0)),
        ("wait-promised", limited.wait(0)),
        ("wait-counted", ask.wait(100)),
        ("pass", JobMessage::Pass),
        ("halt", JobMessage::Halt(held())),
        (
            "reports",
            JobMessage::Reports {
                items: reports(),
                load,
                heir: true,
            },
        ),
        (
            "progress",
            JobMessage::Reports {
                items: vec![Report {
                    progress: Some(Progress {
                        done: 12_500,
                        ignored: 3,
                        rate: 250,
                    }),
                    ..Report::ended(task(1), epoch, Phase::Running)
                }],
                load,
                heir: false,
            },
        ),
        (
            "reports-health",
            JobMessage::Reports {
                items: health_reports(),
                load,
                heir: false,
            },
        ),
        ("noted", JobMessage::Noted(vec![(task(1), epoch, true)])),
        ("audit", JobMessage::Audit(held())),
        (
            "copy",
            JobMessage::Copy {
                seq: 5,
                items: vec![copy()],
            },
        ),
        (
            "copied",
            JobMessage::Copied {
                seq: 5,
                owing: vec![JobId(1)],
                unknown: vec![JobId(2)],
                over: Vec::new(),
                lacking: Vec::new(),
            },
        ),
        (
            "acting",
            JobMessage::Acting(vec![Acting {
                job: task(0).job,
                term: 513,
                actor: node(2),
                owners: vec![node(1), node(2)],
            }]),
        ),
        (
            "lease",
            JobMessage::Lease {
                round: 9,
                tasks: held(),
            },
        ),
        (
            "leased",
            JobMessage::Leased {
                round: 9,
                tasks: held(),
                stale: vec![(task(2), epoch)],
            },
        ),
        (
            "token",
            JobMessage::Token(vec![(task(1), epoch, epoch + 9)]),
        ),
        ("released", JobMessage::Released(held())),
        ("disown", JobMessage::Disown(vec![JobId(3)])),
        ("found", JobMessage::Found(held())),
    ]
}

/// One message of each kind, as this version writes it.
fn samples() -> Vec<(&'static str, Message)> {
    let gossip = gossip::messages()
        .into_iter()
        .map(|(name, m)| (name, Message::Gossip(m)));
    let jobs = jobs().into_iter().chain(scouts::messages());
    let jobs = jobs.chain(updates::messages()).chain(runs::messages());
    let jobs = jobs.chain(sharing::messages()).chain(sizing::messages());
    let jobs = jobs
        .chain(removals::messages())
        .chain(batch::messages())
        .chain(declared::messages());
    let jobs = jobs.chain(trust::messages());
    let jobs = jobs.map(|(name, m)| (name, Message::Jobs(m)));
    let others = after::messages().into_iter().chain(proofs::messages());
    gossip.chain(jobs).chain(others).collect()
}

fn recorded() -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("tests/recorded")
}

/// The lines of a file, by name.
fn lines(text: &str) -> impl Iterator<Item = (&str, Vec<u8>)> {
    text.lines().map(|line| {
        let (name, hex) = line.split_once(' ').unwrap();
        (name, HEXLOWER.decode(hex.as_bytes()).unwrap())
    })
}

#[test]
fn frames_of_every_version_decode() {
    let mut files = 0;
    for file in fs::read_dir(recorded()).unwrap() {
        let path = file.unwrap().path();
        let text = fs::read_to_string(&path).unwrap();
        assert!(text.lines().count() > 30, "{path:?}");
        for (name, frame) in lines(&text) {
            let message = decode_frame(&frame);
            assert!(message.is_ok(), "{path:?}: {name}: {message:?}");
        }
        files += 1;
    }
    assert!(files > 0);
}

#[test]
fn this_version_encodes_its_recorded_frames() {
    // Later versions have only added lines to the first file.
    let name = "0.1.0.txt";
    let text = fs::read_to_string(recorded().join(name)).unwrap_or_default();
    let known: SortedMap<&str, Vec<u8>> = lines(&text).collect();
    let mut missing = String::new();
    for (kind, message) in samples() {
        let frame = encode_frame(&message);
        assert_eq!(decode_frame(&frame).unwrap(), message, "{kind}");
        if known.get(kind) != Some(&frame) {
            missing.push_str(&format!("{kind} {}\n", HEXLOWER.encode(&frame)));
        }
    }
    assert!(
        missing.is_empty(),
        "a changed line breaks older nodes; add the lines of new messages to {name}:\n{missing}"
    );
}

#[test]
fn no_changed_byte_or_truncation_panics_the_decoder() {
    // The heads of CBOR items: huge lengths, unbounded collections, tags, floats and a stray end.
    const HEADS: [u8; 10] = [0x00, 0x1b, 0x3b, 0x5b, 0x7b, 0x9b, 0xbf, 0xc1, 0xfb, 0xff];
    for (name, message) in samples() {
        let frame = encode_frame(&message);
        for at in (0..frame.len()).step_by(1 + frame.len() / 40) {
            assert!(decode_frame(&frame[..at]).is_err(), "{name} cut at {at}");
            for head in HEADS {
                let mut changed = frame.clone();
                changed[at] = head;
                let _ = decode_frame(&changed);
            }
        }
    }
}

#[test]
fn fields_that_a_later_version_adds_are_ignored() {
    fn extend(value: &mut serde_cbor::Value) {
        if let serde_cbor::Value::Map(map) = value {
            map.values_mut().for_each(extend);
            if map.len() > 1 {
                map.insert(
                    serde_cbor::Value::Text("later".into()),
                    serde_cbor::Value::Integer(1),
                );
            }
        }
        if let serde_cbor::Value::Array(items) = value {
            items.iter_mut().for_each(extend);
        }
    }
    let mut tried = 0;
    for (_, message) in samples()
        .into_iter()
        .filter(|(name, _)| ["noted", "probe"].contains(name))
    {
        let frame = encode_frame(&message);
        let before: serde_cbor::Value = serde_cbor::from_slice(&frame[1..]).unwrap();
        let mut value = before.clone();
        extend(&mut value);
        assert_ne!(before, value);
        let mut longer = vec![frame[0]];
        longer.extend(serde_cbor::to_vec(&value).unwrap());
        assert_eq!(decode_frame(&longer).unwrap(), message);
        tried += 1;
    }
    assert_eq!(tried, 2);
}
