//! Mutation of any message, through its CBOR form.

use std::sync::LazyLock;

use rand::RngExt;
use rand::seq::IndexedRandom;
use rand_chacha::ChaCha12Rng;
use serde_cbor::Value;
use starling_wire::codec::{WIRE_VERSION, read};
use starling_wire::{JobId, Message, NodeId, decode_frame, encode, encode_frame};

/// One message of every variant, including those that a short run never sends.
pub(super) static SAMPLES: LazyLock<Vec<Message>> = LazyLock::new(|| {
    let recorded = include_str!("../../../../../gossip/wire/tests/recorded/0.1.0.txt");
    let frames = recorded.lines().filter_map(|line| {
        let (_, hex) = line.split_once(' ')?;
        data_encoding::HEXLOWER.decode(hex.as_bytes()).ok()
    });
    frames
        .filter_map(|frame| decode_frame(&frame).ok())
        .collect()
});

/// The IDs that a mutation inserts, so that the result concerns real jobs and nodes.
pub(super) struct Targets {
    pub(super) job: JobId,
    pub(super) nodes: Vec<NodeId>,
}

/// Points a message at the target job and changes some of its values. `None` if the result does not decode.
pub(super) fn mutate(
    message: &Message,
    targets: &Targets,
    rng: &mut ChaCha12Rng,
) -> Option<Message> {
    let mut value: Value = read(&encode_frame(message)[1..]).ok()?;
    let rate = *[0.0, 0.05, 0.2].choose(rng)?;
    change(&mut value, false, rate, targets, rng);
    decode_frame(&[&[WIRE_VERSION], &encode(&value)[..]].concat()).ok()
}

fn change(value: &mut Value, is_job: bool, rate: f64, targets: &Targets, rng: &mut ChaCha12Rng) {
    match value {
        Value::Map(fields) => {
            for (key, field) in fields {
                let is_job = matches!(key, Value::Text(key) if key == "j");
                change(field, is_job, rate, targets, rng);
            }
        }
        Value::Array(items) => {
            if !items.is_empty() && rng.random_bool(rate / 2.0) {
                let item = items.remove(rng.random_range(0..items.len()));
                items.extend(std::iter::repeat_n(item, rng.random_range(0..3)));
            }
            for item in items {
                change(item, false, rate, targets, rng);
            }
        }
        // Job IDs are random, so they are larger than times, sizes and epochs.
        Value::Integer(number) if is_job || *number > 1 << 56 => *number = targets.job.0.into(),
        Value::Bytes(id) if id.len() == 32 && rng.random_bool(rate * 3.0) => {
            id.copy_from_slice(&targets.nodes[rng.random_range(0..targets.nodes.len())].0);
        }
        _ if !rng.random_bool(rate) => {}
        Value::Integer(number) => {
            let job = i128::from(targets.job.0);
            let choices = [0, 1, *number + 1, *number * 2, u32::MAX.into(), job];
            *number = choices[rng.random_range(0..choices.len())];
        }
        Value::Bool(flag) => *flag = !*flag,
        Value::Text(text) => text.push('0'),
        Value::Bytes(bytes) if !bytes.is_empty() => {
            let at = rng.random_range(0..bytes.len());
            bytes[at] = rng.random();
        }
        _ => {}
    }
}
