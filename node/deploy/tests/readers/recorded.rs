//! Requests and files give the specifications that release 0.4.0 made of them. Job IDs and signatures cover the encoding
//! of a specification, and a changed one restarts services at the next `apply`.

use std::path::{Path, PathBuf};

use starling_api::JobRequest;
use starling_deploy::Asked;
use starling_deploy::source::Source;
use starling_request::spec_from_request;
use starling_types::{StaticHash, codec};

use crate::ALONE;

fn recorded(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("tests/recorded")
        .join(name)
}

fn digest(request: JobRequest) -> String {
    let mut spec = spec_from_request(request).unwrap();
    spec.imply_constraints();
    data_encoding::HEXLOWER.encode(&StaticHash::of(&codec::encode(&spec)).0)
}

/// The name and digest of each job in a file.
fn digests(name: &str, text: &str, on: Option<&str>) -> Vec<String> {
    let asked = Asked {
        project: Some("shop"),
        on,
        pasted: true,
        ..Asked::default()
    };
    let mut source = Source::parse(name, text, asked).unwrap();
    let runtime = tokio::runtime::Builder::new_current_thread().build();
    runtime.unwrap().block_on(source.prepare_files()).unwrap();
    let mut lines = Vec::new();
    for mut one in source.wanted.jobs {
        // The default is the zone of the machine.
        if one.job.schedule.is_some() && !text.contains("time_zone") && !text.contains("timeZone") {
            one.job.time_zone = Some("UTC".to_owned());
        }
        // The changelog of 0.5.0 has this difference.
        one.job.service = None;
        let job = one.name().to_owned();
        // A client sends the request as JSON.
        let sent = serde_json::from_str(&serde_json::to_string(&one.job).unwrap()).unwrap();
        lines.push(format!("{job}={}", digest(sent)));
    }
    lines
}

#[test]
fn recorded_requests_keep_their_digests() {
    let _alone = ALONE.lock();
    for line in std::fs::read_to_string(recorded("requests.txt"))
        .unwrap()
        .lines()
    {
        let (expected, request) = line.split_once(' ').unwrap();
        assert_eq!(
            digest(serde_json::from_str(request).unwrap()),
            expected,
            "{request}"
        );
    }
}

/// A line has a file, the value of `--on` or `-`, and the jobs.
#[test]
fn recorded_files_keep_their_digests() {
    let _alone = ALONE.lock();
    for line in std::fs::read_to_string(recorded("files.txt"))
        .unwrap()
        .lines()
    {
        let [name, on, expected @ ..] = &Vec::from_iter(line.split(' '))[..] else {
            panic!("{line}");
        };
        let text = std::fs::read_to_string(recorded("files").join(name)).unwrap();
        assert_eq!(
            digests(name, &text, Some(*on).filter(|on| *on != "-")),
            expected,
            "{name}"
        );
    }
}
