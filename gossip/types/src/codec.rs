//! Serialization as CBOR (RFC 8949) with a version byte and a length limit. Fields are named, so that unknown ones can
//! be skipped.

mod reader;

use std::io;

use serde::Serialize;
use serde::de::DeserializeOwned;

use reader::Reader;

/// The largest frame that is sent or accepted, in bytes.
pub const MAX_FRAME: usize = 64 * 1024;

/// The wire format version, which is the first byte of each frame. It changes only when a reader can no longer decode a
/// frame by ignoring the new parts.
pub const WIRE_VERSION: u8 = 1;

/// A decoding error.
#[derive(Debug, thiserror::Error)]
pub enum CodecError {
    /// The input exceeds the length limit; nothing was decoded.
    #[error("too large ({size} bytes, maximum {limit})")]
    TooLong {
        /// The length of the input, in bytes.
        size: usize,
        /// The limit, in bytes.
        limit: usize,
    },
    /// The frame has an unsupported wire format version.
    #[error("unsupported wire format {0} (expected {WIRE_VERSION})")]
    Version(u8),
    /// The input is not CBOR, does not match the expected type, or has trailing bytes.
    #[error("malformed data")]
    Malformed(#[source] serde_cbor::Error),
}

/// Initial size of the encoding buffer, in bytes. Most values fit without reallocation.
const INITIAL_CAPACITY: usize = 512;

/// Encodes `value` as CBOR.
///
/// # Panics
/// If the value cannot be represented in CBOR. No type in this workspace has such values.
#[allow(clippy::expect_used)]
pub fn encode<T: Serialize>(value: &T) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(INITIAL_CAPACITY);
    write(&mut bytes, value).expect("values of this workspace are representable in CBOR");
    bytes.shrink_to_fit();
    bytes
}

/// Decodes one value that spans all of `bytes`. Fails if the input is longer than `limit`.
pub fn decode<T: DeserializeOwned>(bytes: &[u8], limit: usize) -> Result<T, CodecError> {
    check_length(bytes, limit)?;
    serde_cbor::from_slice(bytes).map_err(CodecError::Malformed)
}

/// Like [`decode`], with one parser for all types instead of one for each, so it compiles to far less code. It reads
/// only the forms of CBOR that [`encode`] writes.
pub fn decode_shared<T: DeserializeOwned>(bytes: &[u8], limit: usize) -> Result<T, CodecError> {
    check_length(bytes, limit)?;
    read(bytes).map_err(CodecError::Malformed)
}

/// Like [`decode_shared`], for input whose length is already bounded.
pub fn read<T: DeserializeOwned>(bytes: &[u8]) -> serde_cbor::Result<T> {
    let mut reader = Reader::new(bytes);
    match (T::deserialize(&mut reader), reader.end()) {
        (Ok(value), Ok(())) => Ok(value),
        (Err(error), _) | (_, Err(error)) => Err(*error.0),
    }
}

/// Appends the CBOR bytes of `value`.
pub fn write<T: Serialize>(bytes: &mut Vec<u8>, value: &T) -> serde_cbor::Result<()> {
    serde_cbor::to_writer(Output(bytes), value)
}

/// A buffer whose growth is not inlined into the code of every field.
struct Output<'a>(&'a mut Vec<u8>);

impl Output<'_> {
    #[inline(never)]
    fn append(&mut self, bytes: &[u8]) {
        match bytes {
            [byte] => self.0.push(*byte),
            _ => self.0.extend_from_slice(bytes),
        }
    }
}

impl io::Write for Output<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.append(bytes);
        Ok(bytes.len())
    }

    #[inline]
    fn write_all(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.append(bytes);
        Ok(())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

const fn check_length(bytes: &[u8], limit: usize) -> Result<(), CodecError> {
    match bytes.len() {
        size if size > limit => Err(CodecError::TooLong { size, limit }),
        _ => Ok(()),
    }
}

/// The version byte, followed by the CBOR bytes of `message`.
#[allow(clippy::expect_used)]
pub fn frame_of<T: Serialize>(message: &T) -> Vec<u8> {
    let mut frame = Vec::with_capacity(INITIAL_CAPACITY);
    frame.push(WIRE_VERSION);
    write(&mut frame, message).expect("messages are representable in CBOR");
    frame
}
