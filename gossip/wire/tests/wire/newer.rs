//! Decoding of values that a newer version encoded.

use std::collections::BTreeMap;

use serde_cbor::Value;
use starling_wire::jobs::Phase;
use starling_wire::{JobSpec, Outcome, Restart, decode, encode};

fn text(text: &str) -> Value {
    Value::Text(text.into())
}

#[test]
fn unknown_variants_decode_to_a_fallback() {
    let newer = Value::Map(BTreeMap::from([(
        text("later"),
        Value::Array(vec![text("x")]),
    )]));
    for written in [newer, text("later")] {
        let outcome: Outcome = decode(&encode(&written), 100).unwrap();
        assert!(matches!(outcome, Outcome::Failed(_)), "{outcome:?}");
    }
    assert_eq!(
        decode::<Restart>(&encode(&"later"), 100).unwrap(),
        Restart::Never
    );
    for broken in [Value::Map(BTreeMap::new()), Value::Integer(1)] {
        assert!(
            decode::<Outcome>(&encode(&broken), 100).is_err(),
            "{broken:?}"
        );
    }
}

#[test]
fn known_variants_of_all_kinds_are_read() {
    for outcome in [
        Outcome::Exited(-3),
        Outcome::Stopped,
        Outcome::NotStarted("no such file".into()),
    ] {
        let phase = Phase::Ended { outcome, ran_us: 7 };
        assert_eq!(decode::<Phase>(&encode(&phase), 100).unwrap(), phase);
    }
    let wrong = Value::Map(BTreeMap::from([(text("e"), text("no number"))]));
    assert!(decode::<Outcome>(&encode(&wrong), 100).is_err());
}

#[test]
fn a_spec_from_a_newer_version_is_forwarded_unchanged() {
    let spec = JobSpec {
        name: "web".into(),
        count: 2,
        ..JobSpec::default()
    };
    let Value::Map(mut written) = decode::<Value>(&encode(&spec), 4096).unwrap() else {
        panic!("not a map");
    };
    assert_eq!(decode::<JobSpec>(&encode(&spec), 4096).unwrap(), spec);
    written.insert(text("restart"), text("on-full-moon"));
    written.insert(text("schedule"), Value::Array(vec![text("30 3 * * *")]));
    let written = Value::Map(written);
    let read: JobSpec = decode(&encode(&written), 4096).unwrap();
    assert_eq!(
        (&read.name[..], read.count, read.restart),
        ("web", 2, Restart::Never)
    );
    assert_eq!(decode::<Value>(&encode(&read), 4096).unwrap(), written);
    assert_eq!(decode::<JobSpec>(&encode(&read), 4096).unwrap(), read);
}
