//! Records the homes of host paths and anonymous volumes.

use starling_wire::local_data::{LocalData, LocalKind, is_anonymous, state_path_names};
use starling_wire::{JobSpec, TaskId};

use super::Manager;
use crate::effect::{Effect, VolumeEffect};
use crate::host::{VolumeUser, VolumeUsers};

impl Manager<'_> {
    /// Makes this node the home of a job's host paths, unless they have one. The first task of a pinned job takes them
    /// from another node, because the user has chosen this one.
    pub(super) fn settle_host_paths(&mut self, spec: &JobSpec, has_just_started: bool) {
        let takes_over = has_just_started && spec.is_pinned();
        self.settle_local_data(&state_path_names(spec), has_just_started, takes_over);
    }

    /// The executor has given a task anonymous volumes at these paths. Only it can know them, because the image may be
    /// pulled after the job's submission.
    ///
    /// The home follows the first task. That task starts elsewhere only if the user has pinned or scaled the job.
    pub(super) fn settle_anonymous_volumes(
        &mut self,
        task: TaskId,
        paths: &[String],
        has_just_started: bool,
    ) {
        let Some(spec) = self.host.spec(&task.job).filter(|_| task.index == 0) else {
            return;
        };
        let kept = paths
            .iter()
            .filter(|path| spec.keeps_anonymous_volume(path));
        let names = kept.map(|path| LocalData::of(&spec, LocalKind::Anonymous, path).name());
        self.settle_local_data(
            &names.collect::<Vec<_>>(),
            has_just_started,
            has_just_started,
        );
        self.begin_volume_use(&spec);
        self.note_usage(&spec);
    }

    /// Each anonymous volume is that of the job's first task. While two versions run, it stays that of the earlier one,
    /// because the update may be rolled back.
    pub(super) fn name_anonymous_volumes(&mut self, users: &VolumeUsers) {
        for (name, users) in users.iter().filter(|(name, _)| is_anonymous(name)) {
            let source = self.volumes.local.all.get(name).and_then(|it| it.source);
            let has_source = users.iter().any(|it| Some((it.task, it.epoch)) == source);
            if has_source || !self.volumes.local.is_home(name) || self.volumes.is_changing(name) {
                continue;
            }
            let is_first = |it: &&VolumeUser| it.is_running && it.task.index == 0;
            let is_later = |it: &&VolumeUser| {
                users
                    .iter()
                    .any(|old| it.spec.replaces == Some(old.task.job))
            };
            let Some(user) = users.iter().filter(is_first).min_by_key(is_later) else {
                continue;
            };
            self.update(name, |volume| volume.set_source(user.task, user.epoch));
            let (volume, task) = (name.clone(), user.task);
            let effect = VolumeEffect::Name { volume, task };
            self.ctx.fx.now.push(Effect::Volume(effect));
        }
    }

    fn settle_local_data(&mut self, names: &[String], has_just_started: bool, takes_over: bool) {
        let now = self.now;
        let me = self.gossip.me();
        let host = (me, &*self.gossip.my_fixed().name);
        let mut news = Vec::new();
        for name in names {
            news.extend(match self.volumes.home(name) {
                Some(home) if home != me && takes_over => self.volumes.move_to(host, name, now),
                _ => self
                    .volumes
                    .settle(name, host, has_just_started.then_some(now)),
            });
        }
        self.spread_volumes(news, None);
    }
}
