//! Rows that 0.4.0 has stored keep all their fields when this version reads and writes them.
//!
//! `tests/recorded/rows-0.4.0.txt` has a key and a value on each line. The rows come from fuzzer runs, and were selected so
//! that each field and each variant of those runs occurs.

use data_encoding::HEXLOWER;
use serde_cbor::Value;
use starling_wire::quorum::Panel;
use starling_wire::trust::SignedEntry;

use super::*;
use crate::members::MemberRow;
use crate::trust::Memory;
use crate::volumes::copies::Older;
use crate::volumes::data::Record;
use crate::volumes::groups::Usage;
use crate::volumes::quorum::Grant;

type Rewrite = fn(&[u8]) -> Vec<u8>;

/// The start of a key, and the type of its value.
const KINDS: &[(&str, Rewrite)] = &[
    ("a/", rewrite::<Received>),
    ("d/", rewrite::<Entry>),
    ("h/", rewrite::<AllocationRow>),
    ("j/", rewrite::<JobRow>),
    ("l/", rewrite::<GrantRow>),
    ("m/cuts", rewrite::<Vec<PartitionRecord>>),
    ("m/removed", rewrite::<Vec<Removal>>),
    ("m/sleepers", rewrite::<Vec<(ClassId, Resources)>>),
    ("m/trust-memory", rewrite::<Memory>),
    ("m/trust/", rewrite::<SignedEntry>),
    ("p/", rewrite::<ProjectEntry>),
    ("s/", rewrite::<JobSpec>),
    ("t/", rewrite::<TaskRow>),
    ("v/", rewrite::<VolumeHome>),
    ("w/", rewrite::<VolumeCopy>),
    ("x/d/", rewrite::<Record>),
    ("x/m/", rewrite::<MemberRow>),
    ("x/o/", rewrite::<Older>),
    ("x/p/", rewrite::<Grant>),
    ("x/q/", rewrite::<Panel>),
    ("x/u/", rewrite::<Usage>),
    ("z/", rewrite::<SizingReplica>),
];

fn rewrite<T: Serialize + DeserializeOwned>(value: &[u8]) -> Vec<u8> {
    codec::encode(&value_of::<T>(value, "row").unwrap())
}

/// Whether `written` equals `recorded`, except for additional fields.
fn keeps(written: &Value, recorded: &Value) -> bool {
    match (written, recorded) {
        (Value::Map(written), Value::Map(recorded)) => recorded
            .iter()
            .all(|(key, value)| written.get(key).is_some_and(|found| keeps(found, value))),
        (Value::Array(written), Value::Array(recorded)) => {
            let mut pairs = written.iter().zip(recorded);
            written.len() == recorded.len() && pairs.all(|(found, item)| keeps(found, item))
        }
        _ => written == recorded,
    }
}

#[test]
fn the_rows_of_0_4_0_keep_every_field() {
    let decode = |hex: &str| HEXLOWER.decode(hex.as_bytes()).unwrap();
    let parse = |bytes: &[u8]| serde_cbor::from_slice::<Value>(bytes).unwrap();
    let lines = include_str!("../../tests/recorded/rows-0.4.0.txt").lines();
    let rows = lines.map(|line| line.split_once(' ').unwrap());
    let rows = Vec::from_iter(rows.map(|(key, value)| (decode(key), decode(value))));
    for (prefix, rewrite) in KINDS {
        let mut count = 0;
        for (_, value) in rows
            .iter()
            .filter(|(key, _)| key.starts_with(prefix.as_bytes()))
        {
            let written = parse(&rewrite(value));
            let recorded = parse(value);
            assert!(
                keeps(&written, &recorded),
                "{prefix}: {recorded:?} became {written:?}"
            );
            count += 1;
        }
        assert!(count > 0, "no row of the kind {prefix} is recorded");
    }
}
