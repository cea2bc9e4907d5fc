//! API views of named volumes.

use starling_api::{NodeRef, VolumeCopyView, VolumeUser, VolumeView};
use starling_engine::Engine;
use starling_sorted::{Order as _, SortedMap};
use starling_wire::local_data::state_path_names;
use starling_wire::{JobId, JobSpec, VolumeCopy, VolumeHome};

use super::views::state_of;

/// The volumes and host paths that have a home, sorted by name.
pub fn all(engine: &Engine) -> Vec<VolumeView> {
    let view = |home: &VolumeHome| {
        let node = home.node?;
        let member = engine.gossip().member(&node);
        let known = member.and_then(|member| member.fixed);
        Some(VolumeView {
            name: home.volume.clone(),
            node: NodeRef {
                id: node.to_string(),
                name: known.map_or(&home.host, |fixed| &fixed.name).clone(),
            },
            node_state: member.map(|member| state_of(member.state)),
        })
    };
    engine.volumes().filter_map(view).collect()
}

/// The copies of a volume's current data, the newest first.
pub fn copies(engine: &Engine, volume: &str) -> Vec<VolumeCopyView> {
    selected_copies(engine, volume, |_| true)
}

/// Like [`copies`], without the default copy.
pub fn requested_copies(engine: &Engine, volume: &str) -> Vec<VolumeCopyView> {
    selected_copies(engine, volume, |copy| !copy.is_default)
}

fn selected_copies(
    engine: &Engine,
    volume: &str,
    is_selected: fn(&VolumeCopy) -> bool,
) -> Vec<VolumeCopyView> {
    let home = engine.volumes().find(|home| home.volume == volume);
    let copies = engine.volume_copies().filter(|copy| copy.volume == volume);
    let copies = copies.filter(|copy| is_selected(copy) && home.is_some_and(|it| copy.is_of(it)));
    let mut copies: Vec<_> = copies.map(|one| copy(engine, one)).collect();
    copies.order_by_key(|copy| std::cmp::Reverse(copy.taken_at_ms));
    copies
}

pub fn copy(engine: &Engine, copy: &VolumeCopy) -> VolumeCopyView {
    let member = engine.gossip().member(&copy.node);
    let known = member.and_then(|member| member.fixed);
    VolumeCopyView {
        node: NodeRef {
            id: copy.node.to_string(),
            name: known.map_or(&copy.host, |fixed| &fixed.name).clone(),
        },
        node_state: member.map(|member| state_of(member.state)),
        taken_at_ms: copy.taken.as_millis(),
        size: copy.size(),
    }
}

/// The tasks on this node that use a volume.
pub fn users(engine: &Engine, volume: &str) -> Vec<VolumeUser> {
    let uses = |spec: &JobSpec| {
        spec.uses_volume(volume) || state_path_names(spec).iter().any(|name| name == volume)
    };
    let jobs = engine.hosted().filter_map(|hosted| {
        let spec = hosted.spec.filter(|spec| uses(spec))?;
        Some((hosted.job, spec.name.clone()))
    });
    let jobs: SortedMap<JobId, String> = jobs.collect();
    let open = engine.held().filter(|held| held.ended.is_none());
    let users = open.filter_map(|held| {
        Some(VolumeUser {
            task: held.task.to_string(),
            name: jobs.get(&held.task.job)?.clone(),
        })
    });
    users.collect()
}
