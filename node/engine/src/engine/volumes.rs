//! Passes inputs to the volumes, and shows their state to users.

use std::time::Duration;

use starling_sorted::map::Values;
use starling_wire::jobs::JobMessage;
use starling_wire::local_data::is_anonymous;
use starling_wire::volume_copies::MAX_COPIES_PER_MESSAGE;
use starling_wire::{JobId, JobSpec, NodeId, Time, VolumeCopy, VolumeHome};

use super::Engine;
use super::tables::Kind;
use crate::context::{Ctx, context};
use crate::effect::Effects;
use crate::job::Job;
use crate::owner::Owner;
use crate::volumes::groups::Group;
use crate::volumes::manager::{Manager, OwnedJobs};

/// The state of a volume on its home.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct VolumeStatus {
    /// The volume's name.
    pub volume: String,
    /// The other volumes that are copied and promoted together with it.
    pub group: Vec<String>,
    /// How many copies its jobs ask for.
    pub wanted_copies: u32,
    /// The interval between copies, if it is copied.
    pub every: Option<Duration>,
    /// Whether a copy is promoted automatically when this node is lost.
    pub fails_over: bool,
    /// Whether a drain with a deadline moves it.
    pub is_movable: bool,
    /// Whether a copy has all its writes: no task has run since.
    pub is_copied: bool,
    /// Whether its copy is overdue.
    pub is_overdue: bool,
    /// Why it has no recent copy, if it has no policy either and the user has not declined the default copy.
    pub risk: Option<String>,
    /// Whether a job excludes it from backups, or its last job did.
    pub is_without_backup: bool,
    /// Whether a check has found it on disk. A volume whose first task has yet to start has no data.
    pub has_existed: bool,
    /// Why the last copy, restore or move failed.
    pub error: Option<String>,
    /// Why no task can use it.
    pub unavailable: Option<String>,
}

impl OwnedJobs for Owner {
    fn records(&self) -> Values<'_, JobId, Job> {
        self.jobs().values()
    }

    fn homes_changed(&mut self, homes: &[VolumeHome], ctx: &mut Ctx<'_>) {
        self.on_volume_news(homes, ctx);
    }
}

impl Engine {
    pub(super) fn volume_manager<'a>(&'a mut self, now: Time, fx: &'a mut Effects) -> Manager<'a> {
        Manager {
            now,
            gossip: &self.gossip,
            volumes: &mut self.volumes,
            host: &mut self.host,
            owner: &mut self.owner,
            ctx: context!(self, now, fx, ()),
            touched: &mut self.touched,
        }
    }

    /// The home of each named volume, and of [local data](starling_wire::local_data). An entry without a node belongs to a volume that was forgotten.
    pub fn volumes(&self) -> impl Iterator<Item = &VolumeHome> {
        self.volumes.iter()
    }

    /// The node of a volume or of local data. That includes a worker that has no proof for it yet.
    pub fn home_of(&self, volume: &str) -> Option<NodeId> {
        self.volumes.home(volume)
    }

    /// The commands with which a volume continues if its unreachable home `host` is lost.
    pub fn volume_remedy(&self, volume: &str, host: &str) -> String {
        self.volumes.remedy(volume, host, &self.gossip)
    }

    /// Whether a node has replaced the home of a volume, so that it may read the volume's copies.
    pub fn is_volume_left_to(&self, volume: &str, node: NodeId) -> bool {
        self.volumes.is_left_to(volume, node, &self.gossip)
    }

    /// The homes of the state that binds a job's tasks. Anonymous volumes count only if it `has_one_replica` now.
    pub fn homes_of(&self, spec: &JobSpec, has_one_replica: bool) -> Vec<&VolumeHome> {
        self.volumes.homes_of(spec, has_one_replica)
    }

    pub(super) fn volume_message(
        &mut self,
        from: NodeId,
        message: JobMessage,
        now: Time,
        fx: &mut Effects,
    ) {
        match message {
            JobMessage::Volumes(homes) => self.volume_manager(now, fx).on_volumes(from, homes),
            JobMessage::VolumesSum(sum) if sum == self.volumes.sum() => {}
            // These checksums do not mark replies, so only a node with an empty table sends one back.
            JobMessage::VolumesSum(_) => {
                self.on_difference(Kind::Homes, from, self.volumes.is_empty(), now, fx)
            }
            JobMessage::VolumeCopies(mut copies) => {
                copies.truncate(MAX_COPIES_PER_MESSAGE);
                self.volume_manager(now, fx)
                    .learn_copies(copies, Some(from));
            }
            JobMessage::VolumeCopiesSum(sum) if sum == self.volumes.copies.sum() => {}
            JobMessage::VolumeCopiesSum(_) => {
                self.on_difference(Kind::Copies, from, self.volumes.copies.is_empty(), now, fx)
            }
            JobMessage::TakeVolume { volume, term } => {
                self.volume_manager(now, fx)
                    .take_volume(from, (&volume, term));
            }
            JobMessage::GiveVolumes(copies) => {
                self.volume_manager(now, fx).on_give_volumes(from, copies)
            }
            JobMessage::VolumeUnavailable { volume, reason } => {
                self.volumes.note_refusal(from, volume, reason, now);
            }
            _ => {}
        }
    }

    /// The best node to promote a volume's newest reachable copy for a job, if one could run it.
    pub fn next_home(&self, volume: &str, spec: &JobSpec) -> Option<NodeId> {
        let lost = [self.volumes.get(volume)?];
        self.volumes.successor(spec, &[], &lost, &self.gossip)
    }

    /// Whether a volume of this node has writes that are in no copy, and another node could take one. A node that
    /// leaves waits for that.
    pub fn final_copies_pending(&self, now: Time) -> bool {
        self.volumes.final_copies_pending(&self.gossip, now)
    }

    /// The volumes whose home this node is.
    pub fn volume_status(&self) -> Vec<VolumeStatus> {
        let (usual, moving) = (self.volumes.arrange(false), self.volumes.arrange(true));
        let local = self.volumes.local.all.iter();
        let here = local.filter(|(_, volume)| volume.record.term.is_some());
        let status = here.map(|(name, volume)| {
            let has_it = |group: &&Group| group.volumes.contains(name);
            let (group, moving) = (usual.iter().find(has_it), moving.iter().find(has_it));
            let others = group.iter().flat_map(|group| &group.volumes);
            let has_copies = self.volumes.all_copies_of(name).next().is_some();
            let is_default = group.is_some_and(Group::is_default);
            let current = moving.filter(|_| self.volumes.local.hands_over).or(group);
            let error = current.map_or_else(
                || volume.error.clone(),
                |group| self.volumes.copy_problem(group, &self.gossip),
            );
            let risk = match (has_copies, volume.is_overdue) {
                (_, true) => error
                    .clone()
                    .or_else(|| Some("no copy has completed in time".to_owned())),
                (false, false) => error.clone(),
                (true, false) => None,
            };
            let usages = self.volumes.local.usages.values();
            VolumeStatus {
                volume: name.clone(),
                group: others.filter(|other| *other != name).cloned().collect(),
                wanted_copies: group.map_or(0, |group| group.count),
                every: group.map(|group| group.every),
                fails_over: group.is_some_and(|group| group.fails_over),
                is_movable: moving.is_some_and(|group| group.is_movable),
                is_copied: has_copies && volume.record.copied.is_some(),
                is_overdue: group.is_some() && !is_default && volume.is_overdue,
                // Many images declare a volume that their jobs never write to.
                risk: risk.filter(|_| is_default && (volume.has_data() || !is_anonymous(name))),
                is_without_backup: volume.record.is_without_backup
                    || usages
                        .flat_map(|it| &it.without_backup)
                        .any(|it| it == name),
                has_existed: volume.record.must_exist
                    || volume.record.seen.iter().flatten().any(|seen| seen.exists),
                error,
                unavailable: self.volumes.unavailable(name),
            }
        });
        status.collect()
    }

    /// Whether a copy of a volume is in progress that was not requested. A user's copy cancels it.
    pub fn is_copying_by_default(&self, volume: &str) -> bool {
        let sending = self.volumes.copies.sending(volume);
        sending.is_some_and(|it| !it.kind.is_requested())
    }

    /// All known volume copies.
    pub fn volume_copies(&self) -> impl Iterator<Item = &VolumeCopy> {
        self.volumes.copies.iter().filter(|copy| copy.is_kept())
    }

    /// The previous generation of the copies that this node has.
    pub fn older_volume_copies(&self) -> impl Iterator<Item = &VolumeCopy> {
        self.volumes.copies.older.values().map(|older| &older.copy)
    }

    /// The copy from which a volume's data was taken when its home was lost, or handed it over.
    pub fn volume_origin(&self, home: &VolumeHome) -> Option<&VolumeCopy> {
        self.volumes.copies.origin(home)
    }

    /// The volumes of other homes whose stale data is still on this node under their own names.
    pub fn stale_volumes(&self) -> impl Iterator<Item = &str> {
        let local = self.volumes.local.all.iter();
        let stale = local.filter(|(name, volume)| {
            let is_promoted = self.volumes.copies.promotion(name).is_some();
            volume.record.invalid && volume.record.term.is_none() && !is_promoted
        });
        stale.map(|(name, _)| name.as_str())
    }

    /// Why the stale data of a volume cannot be set aside. Until it is, the volume cannot move to this node.
    pub fn stale_volume_error(&self, volume: &str) -> Option<&str> {
        let name = self.stale_volumes().find(|name| *name == volume)?;
        self.volumes.local.all.get(name)?.error.as_deref()
    }

    /// How often this node has promoted copies because their home was lost, since its start.
    pub const fn volume_failovers(&self) -> u64 {
        self.volumes.copies.failovers
    }
}
