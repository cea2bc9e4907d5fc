//! Injects the faults of a plan, and ends them.

use std::time::Duration;

use starling_engine::sizing::SizingInput;
use starling_engine::{Command, Input};
use starling_wire::NodeId;

use super::plan::Step;
use super::run::Run;
use crate::sim::{Backup, Condition};

impl Run<'_> {
    /// Returns whether the fault could be injected.
    pub(super) fn inject(&mut self, step: &Step) -> bool {
        self.world.audit_fault();
        let group: Vec<NodeId> = step
            .nodes
            .iter()
            .map(|slot| self.cluster.nodes[*slot])
            .collect();
        let mut others = self.world.nodes();
        others.retain(|node| !group.contains(node));
        match &*step.verb {
            "partition" => self.world.cut(&group, &others),
            "one-way" => self.world.cut_one_way(&group, &others),
            "loss" => self.world.network.loss = f64::from(step.number("percent")) / 100.0,
            "slow-starts" => self.world.start_slowly(step.duration()),
            _ => {
                return step
                    .nodes
                    .iter()
                    .filter_map(|slot| self.strike(*slot, step))
                    .count()
                    > 0;
            }
        }
        true
    }

    fn strike(&mut self, slot: usize, step: &Step) -> Option<()> {
        let node = Some(self.cluster.nodes[slot]).filter(|node| !self.destroyed.contains(node))?;
        let world = &mut self.world;
        match &*step.verb {
            "demote" => self.demote(slot, step)?,
            "destroy" | "reinstall" | "expel" | "replace" => {
                // The user needs an admin.
                let is_other = |other: &usize| {
                    let node = &self.cluster.nodes[*other];
                    *other != slot
                        && !self.destroyed.contains(node)
                        && !self.demoted.contains_key(node)
                };
                (0..self.plan.nodes)
                    .filter(is_other)
                    .find(|it| self.plan.about("workers", *it).is_none())?;
                if ["expel", "replace"].contains(&&*step.verb) {
                    self.expel(node)?;
                }
                self.erase(node, Backup::default());
                self.note_erased();
                self.destroyed.insert(node);
                if step.needs_spare() {
                    let (_, spare) = self
                        .cluster
                        .spares
                        .extract_if(.., |(other, _)| *other == slot)
                        .next()?;
                    self.cluster.nodes[slot] = spare;
                    self.world.boot(spare);
                }
            }
            "restore" => {
                self.erase(node, self.backups.get(&node)?.clone());
                self.note_erased();
                self.note_restored(node);
                self.world.boot(node);
            }
            "crash" => world.kill(node, true),
            "power-off" => world.unplug(node),
            "kill-runner" => world.kill_runner(node),
            _ if world.engine(node).is_none() => return None,
            "kill-daemon" => world.kill(node, false),
            "reload" => {
                world.exit_for_reload(node);
                world.boot(node);
            }
            "calibrate" => world.input(
                node,
                Input::Sizing(SizingInput::Calibration(step.duration())),
            ),
            "pause" => world.pause(node, step.duration()),
            "stall" => world.stall(node, step.duration()),
            "disk-full" => world.machines.get_mut(&node)?.disk.condition = Condition::Refuses,
            "disk-stall" => world.machines.get_mut(&node)?.disk.condition = Condition::Stalls,
            "disk-slow" => world.machines.get_mut(&node)?.disk.slow = step.number("factor").into(),
            _ => return None,
        }
        Some(())
    }

    fn erase(&mut self, node: NodeId, content: Backup) {
        self.world.restore(node, content);
        self.erased.push(node);
    }

    pub(super) fn back_up(&mut self) {
        let nodes = self.cluster.nodes.iter();
        self.backups = nodes
            .filter_map(|node| Some((*node, self.world.back_up(*node)?)))
            .collect();
    }

    /// Repairs the network and the disks, and ends drains and demotions.
    pub(super) fn heal(&mut self) {
        self.promote();
        self.world.heal();
        self.world.network.loss = 0.0;
        self.world.start_slowly(Duration::from_millis(1));
        for node in &self.cluster.nodes {
            if let Some(machine) = self.world.machines.get_mut(node) {
                (machine.disk.condition, machine.disk.slow) = (Condition::Healthy, 1.0);
            }
            if self.plan.uses("drain") || self.plan.uses("cordon") {
                self.world.command(
                    *node,
                    Command::Drain {
                        on: false,
                        deadline: None,
                    },
                );
            }
        }
    }

    pub(super) fn boot(&mut self) {
        for node in &self.cluster.nodes {
            if self.world.engine(*node).is_none() && !self.destroyed.contains(node) {
                self.world.boot(*node);
            }
        }
    }
}
