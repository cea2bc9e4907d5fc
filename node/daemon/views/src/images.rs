//! Image IDs between the API's types and the engine's.

use starling_api::ImageIdView;
use starling_wire::{ImageId, JobSpec};

/// The images that a job records, first those of its main container.
pub(crate) fn recorded(spec: &JobSpec) -> Vec<ImageIdView> {
    let ids = spec.container.iter().flat_map(|it| &it.resolved.ids);
    let mut all: Vec<_> = ids.cloned().map(view).collect();
    for step in &spec.group.steps {
        for id in step.container.iter().flat_map(|it| &it.resolved.ids) {
            let mut view = view(id.clone());
            view.step.clone_from(&step.name);
            all.push(view);
        }
    }
    all
}

pub fn view(image: ImageId) -> ImageIdView {
    ImageIdView {
        arch: image.arch,
        id: image.id,
        node: image.node,
        fingerprint: image.fingerprint,
        repo_digest: image.repo_digest,
        tagged_at_ms: image.tagged_at_ms,
        step: String::new(),
    }
}

pub fn from_view(view: ImageIdView) -> ImageId {
    ImageId {
        arch: view.arch,
        id: view.id,
        node: view.node,
        fingerprint: view.fingerprint,
        repo_digest: view.repo_digest,
        tagged_at_ms: view.tagged_at_ms,
    }
}
