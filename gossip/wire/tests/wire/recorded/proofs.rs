//! A sample of a message with proofs. Signatures cover the encoding of its facts, which therefore never changes.

use starling_wire::jobs::JobMessage;
use starling_wire::proofs::{Delegation, Fingerprint, JobFacts, JobProof, Proven};
use starling_wire::{JobId, JobSpec, Message, RunOf, Signature, StaticHash, Time};

pub(crate) fn messages() -> [(&'static str, Message); 1] {
    let job = JobId(3);
    let facts = JobFacts {
        job,
        // Every version must compute the same digest of a spec.
        spec: Fingerprint::of_spec(&JobSpec::default()),
        runs: Some(Fingerprint([2; 32])),
        project: StaticHash([3; 16]),
        name: StaticHash([4; 16]),
        volumes: vec![StaticHash([5; 16])],
        service: JobId(2),
        submitted: Time(6),
    };
    let chain = vec![Delegation {
        signer: super::node(1),
        job,
        nodes: vec![super::node(2)],
        is_host: true,
        signature: Signature([7; 64]),
    }];
    let (planned, node) = (60, None);
    let run = Some(RunOf { job, planned, node });
    let proven = Proven {
        proofs: vec![JobProof { facts, run, chain }],
        message: Some(JobMessage::Pass),
    };
    [("proven", Message::Proven(proven))]
}
