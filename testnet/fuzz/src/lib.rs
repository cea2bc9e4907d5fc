//! Fuzz targets for the decoders of untrusted input. Each module has `decode`, which must not panic and returns whether
//! it accepted the input, and `samples`, which are inputs to mutate.
//!
//! An internal package, without a stable API.

pub mod frames;
pub mod job_files;
pub mod log_entries;
pub mod tokens;

use starling_types::{NodeId, Signature, Signer};

/// Aborts the fuzzer if an input needs more than 64 MiB. libFuzzer's own memory is not counted.
#[cfg(feature = "libfuzzer")]
#[global_allocator]
static ALLOCATOR: cap::Cap<std::alloc::System> = cap::Cap::new(std::alloc::System, 64 << 20);

/// A target's name, its `decode` and its `samples`.
pub type Target = (&'static str, fn(&[u8]) -> bool, fn() -> Vec<Vec<u8>>);

/// All targets.
pub const TARGETS: [Target; 4] = [
    ("frames", frames::decode, frames::samples),
    ("job_files", job_files::decode, job_files::samples),
    ("log_entries", log_entries::decode, log_entries::samples),
    ("tokens", tokens::decode, tokens::samples),
];

/// Accepts every signature, so that mutated input reaches the code behind the check.
struct Unchecked(NodeId);

impl Signer for Unchecked {
    fn node(&self) -> NodeId {
        self.0
    }

    fn sign(&self, _: &[u8]) -> Signature {
        Signature([0; 64])
    }

    fn verify(&self, _: &NodeId, _: &[u8], _: &Signature) -> bool {
        true
    }
}
