//! An update that stops an old task first does so only when the hosts have the images, files and secrets of the new one.

use std::sync::Arc;

use starling_placement::Capability;
use starling_placement::select::Purpose;
use starling_sorted::SortedSet;
use starling_wire::declared::DeclaredMessage;
use starling_wire::{JobId, NodeId};

use crate::config::RESEND_DELAY;
use crate::context::{Ctx, as_candidate};
use crate::demand::need_of;
use crate::owner::Owner;
use crate::trust::could_run;

/// Maximum length of a host's error, in bytes.
const MAX_ERROR: usize = 1_024;

impl Owner {
    /// The likely hosts of an update that have yet to fetch its content.
    pub(super) fn unfetched_hosts(&self, id: JobId, before: JobId, ctx: &Ctx<'_>) -> Vec<NodeId> {
        let Some((job, old)) = self.jobs.get(&id).zip(self.jobs.get(&before)) else {
            return Vec::new();
        };
        let spec = &job.spec;
        let hosts: SortedSet<NodeId> = old.placed().filter_map(|it| it.1.node).collect();
        let has_content = spec.container.is_some()
            || spec.vm.is_some()
            || !spec.files.is_empty()
            || !spec.secrets.is_empty();
        if !has_content || hosts.is_empty() || job.wanted() == 0 {
            return Vec::new();
        }
        let need = need_of(spec);
        let nodes = ctx.gossip.members().filter_map(as_candidate(ctx.gossip));
        let able = nodes.filter(|it| {
            Purpose::Place.admits(&need, it)
                && could_run(ctx.gossip, &it.node, it.facts.labels, spec)
                && ctx.volumes.elsewhere(spec, it.node).is_none()
        });
        let (mut likely, others): (Vec<_>, Vec<_>) = able
            .partition(|it| hosts.contains(&it.node) || job.prefetch.hosts.contains_key(&it.node));
        if likely.is_empty() {
            likely.extend(others.into_iter().max_by_key(|it| it.load.free.cpu));
        }
        let capable = Capability::PREFETCH.constraint();
        likely.retain(|it| {
            capable.met_by(it.facts.labels) && job.prefetch.hosts.get(&it.node) != Some(&true)
        });
        likely.into_iter().map(|it| it.node).collect()
    }

    pub(super) fn request_fetches(&mut self, id: JobId, hosts: &[NodeId], ctx: &mut Ctx<'_>) {
        let Some(job) = self
            .jobs
            .get_mut(&id)
            .filter(|job| job.prefetch.next_request <= ctx.now)
        else {
            return;
        };
        // Scouts do not know which hosts have the content.
        (job.prefetch.next_request, job.asks_hosts) = (ctx.now + RESEND_DELAY, true);
        for host in hosts {
            job.prefetch.hosts.insert(*host, false);
            let proofs = Vec::from_iter(ctx.proofs.issue_to_host(job, *host, ctx.now, ctx.gossip));
            ctx.send_with(
                *host,
                DeclaredMessage::Fetch(id, Arc::clone(&job.spec)).into(),
                proofs,
            );
        }
    }

    pub(in crate::owner) fn on_fetched(
        &mut self,
        from: NodeId,
        id: JobId,
        error: Option<String>,
        ctx: &mut Ctx<'_>,
    ) {
        let job = self.jobs.get_mut(&id).filter(|job| {
            job.actor == ctx.me && job.is_updating() && !job.update.given_up && !job.update.paused
        });
        let Some(job) = job.filter(|job| job.prefetch.hosts.get(&from) == Some(&false)) else {
            return;
        };
        let Some(error) = error else {
            job.prefetch.hosts.insert(from, true);
            return;
        };
        let host = ctx
            .gossip
            .member(&from)
            .and_then(|it| it.fixed)
            .map_or_else(|| from.short(), |it| it.name.clone());
        let why = format!(
            "{host} cannot prepare the new version: {}",
            &error[..error.floor_char_boundary(MAX_ERROR)]
        );
        let on_failure = job
            .spec
            .update
            .as_ref()
            .map(|it| it.on_failure)
            .unwrap_or_default();
        self.fail_update(id, on_failure, &why, ctx);
    }
}
