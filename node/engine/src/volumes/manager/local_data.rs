//! Records the homes of host paths and anonymous volumes.

use starling_wire::{JobSpec, TaskId};

use super::Manager;
use crate::volumes::local_data::{LocalData, LocalKind, state_path_names};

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
