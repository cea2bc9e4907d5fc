//! The parts of a job that an admin's signature covers.

use starling_wire::local_data::{LocalData, LocalKind};
use starling_wire::proofs::{Fingerprint, JobFacts, JobProof};
use starling_wire::sizing::{AUTO_CPU, AUTO_MEMORY};
use starling_wire::{JobSpec, Sizing, StaticHash, codec};

use crate::job::Job;
use crate::schedule::{run_template, schedule_name, template_of};

/// Maximum number of volumes that a proof lists.
pub(super) const MAX_VOLUMES: usize = 64;

/// The hash of a project or a named volume.
pub(crate) fn hash_of(name: &str) -> StaticHash {
    StaticHash::of(name.as_bytes())
}

/// The hash by which a proof lists a row of the table of homes. One entry covers all local data of a job, because the signer
/// may not know its anonymous volumes.
pub(crate) fn volume_hash(name: &str) -> StaticHash {
    hash_of(name.split_inclusive(':').next().unwrap_or(name))
}

/// The hash of a job's name in its project.
pub(crate) fn name_hash(project: &str, name: &str) -> StaticHash {
    StaticHash::of(&codec::encode(&(project, name)))
}

/// [`name_hash`] of a job. A run has the name of its schedule.
pub(crate) fn name_of(spec: &JobSpec) -> StaticHash {
    match spec.run_of {
        Some(_) => name_hash(&spec.project, schedule_name(spec)),
        None => name_hash(&spec.project, &spec.name),
    }
}

pub(super) fn facts_of(job: &Job) -> JobFacts {
    let spec = &job.spec;
    let local = LocalData::of(spec, LocalKind::HostPath, "");
    let local = spec.may_have_local_data().then(|| local.name());
    let volumes = spec
        .kept_volumes()
        .chain(local.as_deref())
        .take(MAX_VOLUMES);
    JobFacts {
        job: job.id,
        spec: digest(spec),
        runs: spec.schedule.as_ref().map(|_| digest(&run_template(spec))),
        project: hash_of(&spec.project),
        name: name_of(spec),
        volumes: volumes.map(volume_hash).collect(),
        service: job.service(),
        submitted: job.submitted,
    }
}

/// The digest of a spec without the values that owners choose: the count, sizes, target and ranges of a job with sizing
/// settings, and the remaining prerequisites of a run.
pub(crate) fn digest(spec: &JobSpec) -> Fingerprint {
    if spec.sizing.is_default() && spec.run_of.is_none() {
        return Fingerprint::of_spec(spec);
    }
    let mut fixed = spec.clone();
    fixed.original = None;
    if spec.run_of.is_some() {
        fixed.after.clear();
    }
    if !spec.sizing.is_default() {
        let mut shape = Sizing {
            cpu: spec.sizing.cpu.map(|_| AUTO_CPU),
            memory: spec.sizing.memory.map(|_| AUTO_MEMORY),
            ..Sizing::default()
        };
        shape.file.clone_from(&spec.sizing.file);
        shape.source.clone_from(&spec.sizing.source);
        // Distinguishes the job from one without sizing settings.
        shape.pinned = Some(0);
        fixed.count = 0;
        fixed.need.cpu = shape.cpu.map_or(spec.need.cpu, |_| 0);
        fixed.need.memory = shape.memory.map_or(spec.need.memory, |_| 0);
        fixed.set_sizing(shape);
    }
    Fingerprint::of_spec(&fixed)
}

/// Whether a proof is about this spec.
pub(crate) fn covers(proof: &JobProof, spec: &JobSpec) -> bool {
    if proof.run.is_none() {
        return proof.facts.spec == digest(spec);
    }
    let runs = template_of(spec).map(|template| digest(&template));
    spec.run_of == proof.run && runs.is_some() && proof.facts.runs == runs
}

/// Whether an owner may give a job these settings without an admin's signature.
pub(crate) fn permits_sizing(spec: &JobSpec, sizing: &Sizing) -> bool {
    spec.sizing == *sizing || {
        let mut next = spec.clone();
        next.set_sizing(sizing.clone());
        digest(&next) == digest(spec)
    }
}

#[cfg(test)]
mod tests {
    use starling_placement::sizing::Bounds;

    use super::*;

    #[test]
    fn owners_choose_only_the_values_that_have_a_range() {
        let mut spec = JobSpec::default();
        let mut sizing = Sizing {
            cpu: Some(Bounds::new(100, Some(2_000))),
            ..Sizing::default()
        };
        assert!(!permits_sizing(&spec, &sizing));
        spec.set_sizing(sizing.clone());
        let signed = digest(&spec);
        let is_signed = |change: fn(&mut JobSpec)| {
            let mut spec = spec.clone();
            change(&mut spec);
            digest(&spec) == signed
        };
        assert!(is_signed(|spec| spec.need.cpu = 700));
        assert!(is_signed(|spec| spec.sizing.pinned = Some(3)));
        assert!(!is_signed(|spec| spec.need.memory = 1));
        assert!(!is_signed(|spec| spec.memory_limit = Some(1)));
        assert!(!is_signed(|spec| spec.command.push("sh".to_owned())));
        sizing.sleep_after_ms = Some(1_000);
        assert!(permits_sizing(&spec, &sizing));
        sizing.file = Some("/etc/shadow".to_owned());
        assert!(!permits_sizing(&spec, &sizing));
    }
}
