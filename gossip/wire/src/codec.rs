//! Frames: a version byte and one message in CBOR, within a length limit.

use serde::{Deserialize, Serialize};
use starling_types::codec::frame_of;
pub use starling_types::codec::{
    CodecError, MAX_FRAME, WIRE_VERSION, decode, decode_shared, encode,
};
pub use starling_types::codec::{read, write};

use crate::gossip::GossipMessage;
use crate::jobs::JobMessage;

/// A message from one engine to another.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Message {
    /// Membership and load.
    #[serde(rename = "g")]
    Gossip(GossipMessage),
    /// Claims and reports.
    #[serde(rename = "j")]
    Jobs(JobMessage),
    /// A job message with proofs of ownership. Since protocol 10.
    #[serde(rename = "p")]
    Proven(crate::proofs::Proven),
}

/// The frame that carries `message`.
pub fn encode_frame(message: &Message) -> Vec<u8> {
    frame_of(message)
}

/// Reads a frame.
pub fn decode_frame(frame: &[u8]) -> Result<Message, CodecError> {
    match frame.split_first() {
        Some((&WIRE_VERSION, body)) => decode_shared(body, MAX_FRAME - 1),
        Some((&version, _)) => Err(CodecError::Version(version)),
        None => Err(CodecError::Version(0)),
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn no_bytes_panic_the_decoder(bytes in prop::collection::vec(any::<u8>(), 0..600)) {
            let _ = decode_frame(&bytes);
            let mut framed = vec![WIRE_VERSION];
            framed.extend(&bytes);
            let _ = decode_frame(&framed);
        }

        #[test]
        fn a_flipped_byte_never_panics(seq: u32, at: prop::sample::Index, to: u8) {
            let message = Message::Gossip(GossipMessage::Ping { seq, rumours: vec![] });
            let mut frame = encode_frame(&message);
            let at = at.index(frame.len());
            frame[at] = to;
            let _ = decode_frame(&frame);
        }
    }

    #[test]
    fn gossip_encodes_the_same_frame_by_itself() {
        let message = GossipMessage::Ping {
            seq: 7,
            rumours: vec![],
        };
        assert_eq!(message.to_frame(), encode_frame(&Message::Gossip(message)));
    }

    #[test]
    fn unknown_fields_are_ignored() {
        #[derive(Serialize)]
        struct Newer {
            s: u32,
            later: &'static str,
        }
        let body = encode(
            &[(
                "g",
                [("p", Newer { s: 7, later: "x" })].into_iter().collect(),
            )]
            .into_iter()
            .collect::<starling_sorted::SortedMap<_, starling_sorted::SortedMap<_, _>>>(),
        );
        let frame = [vec![WIRE_VERSION], body].concat();
        let expected = Message::Gossip(GossipMessage::Ping {
            seq: 7,
            rumours: vec![],
        });
        assert_eq!(decode_frame(&frame).unwrap(), expected);
    }

    #[test]
    fn oversized_nested_and_trailing_data_is_rejected() {
        let bomb = [&[WIRE_VERSION, 0x9b][..], &u64::MAX.to_be_bytes()].concat();
        assert!(matches!(decode_frame(&bomb), Err(CodecError::Malformed(_))));
        let mut deep = vec![WIRE_VERSION];
        deep.extend([0x81; 60_000]);
        assert!(matches!(decode_frame(&deep), Err(CodecError::Malformed(_))));
        assert!(matches!(
            decode_frame(&[&[WIRE_VERSION][..], &vec![0; MAX_FRAME]].concat()),
            Err(CodecError::TooLong { .. })
        ));
        let mut trailing = encode_frame(&Message::Gossip(GossipMessage::Ack {
            seq: 1,
            rumours: vec![],
        }));
        trailing.push(0);
        assert!(decode_frame(&trailing).is_err());
        assert!(matches!(decode_frame(&[9, 1]), Err(CodecError::Version(9))));
    }
}
