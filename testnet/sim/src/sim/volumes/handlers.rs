//! The world's handling of volume effects.

use std::time::Duration;

use rand::RngExt;
use starling_engine::{Input, Unpack, VolumeEffect, VolumeEvent};
use starling_wire::volume_copies::CopyKind;
use starling_wire::{Digest, JobSpec, NodeId, StaticHash, TaskId, Time, VolumePart};

use super::{
    CAPTURE_DELAY_MS, CHECK_DELAY, SEND_DELAY_MS, UNPACK_DELAY_MS, UNPACK_RATE, VolumeDir,
};
use crate::sim::anonymous_volume;
use crate::sim::machine::Machine;
use crate::sim::queue::Action;
use crate::sim::world::World;

const STILL_MOUNTED: &str = "a stopped container mounts the volume";

impl Machine {
    /// Tasks write to their volumes as long as they run.
    pub(in crate::sim) fn write_volumes(&mut self, now: Time) {
        let running = self
            .tasks
            .values()
            .filter(|runs| runs.ended.is_none() && !runs.is_fetching(now));
        for name in running.flat_map(|runs| &runs.volumes) {
            self.volumes.written.insert(name.clone(), now);
            if let Some(dir) = self.volumes.disk.get_mut(name) {
                dir.written = Some(now);
            }
        }
    }

    /// Removes all tasks, as in a machine crash.
    pub(in crate::sim) fn lose_tasks(&mut self, now: Time) {
        self.write_volumes(now);
        self.tasks.clear();
    }
}

impl World {
    /// Opens the volumes of a starting task. A copied volume must not be empty if it ever had data on any machine.
    pub(in crate::sim) fn open_volumes(
        &mut self,
        at: u32,
        task: TaskId,
        spec: &JobSpec,
    ) -> Vec<String> {
        let mut names = Vec::from_iter(spec.kept_volumes().map(str::to_owned));
        names.extend(anonymous_volume(spec).filter(|_| task.index == 0));
        for name in names.iter().map(String::as_str) {
            let written = |machine: &Machine| machine.volumes.disk.get(name)?.written;
            let found = written(self.machines.at(at));
            if spec.volume_copies.contains_key(name) {
                self.verdicts.count("volume-data", None);
            }
            let had_data = |machine: &Machine| machine.volumes.written.contains_key(name);
            // Jobs with `partition=keep` create a volume without a majority.
            let here = self.machines.at(at);
            // No record of the first home may remain either.
            let is_first_term = here
                .engine
                .iter()
                .flat_map(|it| it.volumes())
                .any(|it| it.volume == name && it.term == 1);
            let is_traceless = is_first_term
                && self
                    .machines
                    .iter()
                    .all(|it| it.node == here.node || it.disk.rows.is_empty());
            let is_rival =
                |it: &Machine| it.node != here.node && (is_traceless || spec.writes_in_minority());
            let is_unaware = || {
                here.copies_of(name).next().is_none()
                    && self.machines.iter().filter(|it| had_data(it)).all(is_rival)
            };
            if spec.volume_copies.contains_key(name)
                && found.is_none()
                && self.machines.iter().any(had_data)
                && !is_unaware()
            {
                self.violated(at, format!("a task started with an empty volume {name}"));
            }
            let last = self
                .machines
                .iter()
                .filter_map(|it| it.volumes.written.get(name))
                .max()
                .copied();
            let volumes = &mut self.machines.at_mut(at).volumes;
            volumes
                .expected
                .extend(last.map(|at| (name.to_owned(), at)));
            let dir = volumes.disk.entry(name.to_owned()).or_default();
            dir.in_engine = spec.container.is_some();
            volumes
                .found
                .insert(name.to_owned(), found.unwrap_or(self.now));
        }
        names
    }

    pub(in crate::sim) fn change_volumes(&mut self, at: u32, effect: VolumeEffect) {
        let machine = self.machines.at_mut(at);
        machine.write_volumes(self.now);
        match effect {
            VolumeEffect::Check { volume, in_engine } => {
                let check = machine.volumes.check(&volume, in_engine);
                self.answer_volume(at, CHECK_DELAY, VolumeEvent::Checked(check));
            }
            VolumeEffect::Stamp {
                volume,
                in_engine,
                from,
                to,
                ..
            } => {
                if let Some(dir) = machine
                    .volumes
                    .disk
                    .get_mut(&volume)
                    .filter(|it| it.stamp >= from)
                {
                    dir.stamp = dir.stamp.max(Some(to));
                }
                self.change_volumes(at, VolumeEffect::Check { volume, in_engine });
            }
            VolumeEffect::Verify { volume, parts, .. } => {
                let to = machine.node;
                let found = parts
                    .first()
                    .and_then(|it| Some((it.content, self.find_content(at, it.content)?)));
                self.machines.at_mut(at).volumes.copies.extend(found);
                let copied = found
                    .map(|_| parts)
                    .ok_or_else(|| "no node has its content".to_owned());
                self.answer_volume(at, CHECK_DELAY, VolumeEvent::Copied { volume, to, copied });
            }
            VolumeEffect::Copy {
                volumes, to, kind, ..
            } => self.copy_volumes(at, &volumes, &to, kind),
            VolumeEffect::MarkDiverged { aside, .. } => {
                machine.volumes.diverged.insert(aside);
            }
            VolumeEffect::Unpack(copies) => self.unpack_volumes(at, copies),
            VolumeEffect::Clear { volume, aside } => {
                let result = match machine.volumes.mounted.contains(&volume) {
                    true => Err(STILL_MOUNTED.to_owned()),
                    false => Ok(machine.volumes.clear(&volume, aside).into_iter().collect()),
                };
                self.answer_volume(at, CHECK_DELAY, VolumeEvent::Cleared { volume, result });
            }
            // A machine has only one anonymous volume for each job.
            VolumeEffect::Name { .. } => {}
            // Cancellation is ignored, which models a cancellation that arrives too late.
            VolumeEffect::CancelCopy { .. } => {}
        }
    }

    fn answer_volume(&mut self, at: u32, after: Duration, event: VolumeEvent) {
        let input = Action::Input(Box::new(Input::Volume(event)));
        self.push(self.now + after, at, input);
    }

    /// Whether `other` is up and reachable in both directions.
    fn is_reachable(&self, at: u32, other: u32) -> bool {
        let passes = self.network.passes(at, other) && self.network.passes(other, at);
        passes && self.machines.at(other).is_up()
    }

    fn copy_volumes(&mut self, at: u32, names: &[String], to: &[NodeId], kind: CopyKind) {
        let mut takes = Duration::from_millis(self.rng.random_range(CAPTURE_DELAY_MS));
        let volumes = &mut self.machines.at_mut(at).volumes;
        let forms = names.iter().flat_map(|name| [(name, false), (name, true)]);
        let checks = forms
            .map(|(name, form)| volumes.check(name, form))
            .collect();
        let captured = names.iter().map(|name| {
            let dir = *volumes.disk.get(name)?;
            // Equal data has an equal digest.
            let mut digest = [0; 32];
            digest[..16].copy_from_slice(&StaticHash::of(name.as_bytes()).0);
            digest[16..24].copy_from_slice(&dir.written.unwrap_or_default().0.to_be_bytes());
            Some((Digest(digest), dir))
        });
        let captured: Vec<_> = captured.collect();
        self.answer_volume(at, takes, VolumeEvent::Captured(checks));
        for node in to {
            takes += Duration::from_millis(self.rng.random_range(SEND_DELAY_MS));
            let target = self
                .machines
                .find(node)
                .filter(|to| self.is_reachable(at, *to))
                .filter(|_| !self.machines.at(at).volumes.fails_copies)
                .filter(|to| kind != CopyKind::Move || self.has_free_names(*to, names));
            for (name, captured) in names.iter().zip(&captured) {
                let copied = match (*captured, target) {
                    (Some((content, dir)), Some(to)) => {
                        self.machines.at_mut(to).volumes.copies.insert(content, dir);
                        self.machines.at_mut(at).volumes.note_shared(name, dir);
                        Ok(vec![VolumePart {
                            in_engine: dir.in_engine,
                            content,
                            size: dir.written.map_or(1_536, |_| 4_096),
                        }])
                    }
                    (None, _) => Err("there is no data".to_owned()),
                    (_, None) => Err("the node does not answer".to_owned()),
                };
                let (volume, to) = (name.clone(), *node);
                self.answer_volume(at, takes, VolumeEvent::Copied { volume, to, copied });
            }
        }
    }

    /// Whether no stale data keeps these volumes from moving to a machine.
    fn has_free_names(&self, at: u32, names: &[String]) -> bool {
        let mut engine = self.machines.at(at).engine.iter();
        engine.all(|engine| {
            names
                .iter()
                .all(|name| engine.stale_volume_error(name).is_none())
        })
    }

    /// The content of a copy, from this machine or a reachable one.
    fn find_content(&self, at: u32, content: Digest) -> Option<VolumeDir> {
        (0..)
            .zip(self.machines.iter())
            .find_map(|(other, machine)| {
                let dir = machine.volumes.copies.get(&content)?;
                (other == at || self.is_reachable(at, other)).then_some(*dir)
            })
    }

    fn unpack_volumes(&mut self, at: u32, copies: Vec<Unpack>) {
        let takes = if self.machines.at(at).volumes.has_real_sizes {
            let sizes = copies.iter().flat_map(|copy| &copy.parts);
            let micros = sizes.map(|part| part.size / UNPACK_RATE).sum();
            Duration::from_millis(UNPACK_DELAY_MS.start) + Duration::from_micros(micros)
        } else {
            Duration::from_millis(self.rng.random_range(UNPACK_DELAY_MS))
        };
        let takes = takes + self.machines.at(at).volumes.unpack_delay;
        let fetch = |copy: &Unpack| self.find_content(at, copy.parts.first()?.content);
        let dirs: Option<Vec<VolumeDir>> = copies.iter().map(fetch).collect();
        let mounted = &self.machines.at(at).volumes.mounted;
        let is_mounted = copies.iter().any(|copy| mounted.contains(&copy.volume));
        let dirs = dirs.filter(|_| !is_mounted);
        let cause = if is_mounted {
            STILL_MOUNTED
        } else {
            "no node has its content"
        };
        let problem = dirs.is_none().then(|| cause.to_owned());
        let volume = copies[0].volume.clone();
        let volumes = &mut self.machines.at_mut(at).volumes;
        for (copy, mut dir) in copies.into_iter().zip(dirs.unwrap_or_default()) {
            volumes.clear(&copy.volume, Some(copy.aside));
            (dir.identity, dir.stamp) = (None, None);
            volumes.note_shared(&copy.volume, dir);
            volumes
                .written
                .extend(dir.written.map(|time| (copy.volume.clone(), time)));
            volumes.disk.insert(copy.volume, dir);
        }
        self.answer_volume(at, takes, VolumeEvent::Unpacked { volume, problem });
    }
}
