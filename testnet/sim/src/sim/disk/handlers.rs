//! The world's handling of disk writes and disk faults.

use rand::RngExt;
use starling_engine::{Effect, Input, Save, Settled};

use super::{Condition, STALL_POLL_INTERVAL, UNCONFIRMED};
use crate::sim::queue::Action;
use crate::sim::world::World;

impl World {
    /// Saves an engine's rows, and applies the effects in `after` once the rows are durable.
    pub(in crate::sim) fn save(&mut self, at: u32, saves: Vec<Save>, after: Vec<Effect>) {
        let saved = !saves.is_empty();
        let commit = &mut self.machines.at_mut(at).disk.commit;
        let settled = commit.save(self.now, saves, after);
        self.settle(at, settled);
        if saved {
            self.write_next(at);
        }
    }

    fn settle(&mut self, at: u32, settled: Settled) {
        for input in settled.inputs {
            self.push(self.now, at, Action::Input(Box::new(input)));
        }
        self.act(at, settled.effects);
    }

    /// Completes the pending writes of a daemon that leaves, and publishes the events that wait for them.
    pub(in crate::sim) fn flush_disk(&mut self, at: u32) {
        let (disk, mut events) = (&mut self.machines.at_mut(at).disk, Vec::new());
        while disk.condition == Condition::Healthy
            && let Some(writing) = disk
                .writing
                .take()
                .or_else(|| disk.commit.next(disk.commit.next_deadline()?))
        {
            disk.write(writing.rows.iter().cloned());
            events.extend(
                disk.commit
                    .answered(self.now, writing.number, Ok(()))
                    .effects,
            );
        }
        events.retain(|it| matches!(it, Effect::Event(_)));
        self.act(at, events);
    }

    /// Starts the next transaction, if one is due.
    pub(in crate::sim) fn write_next(&mut self, at: u32) {
        let disk = &mut self.machines.at_mut(at).disk;
        if let Some(transaction) = disk.commit.next(self.now) {
            let written = self.now + disk.sync_time(&mut self.rng);
            let number = transaction.number;
            disk.writing = Some(transaction);
            self.push(written, at, Action::Written(number));
        } else if disk.writing.is_none()
            && let Some(due) = disk.commit.next_deadline()
            && disk
                .due
                .is_none_or(|known| known <= self.now || known > due)
        {
            disk.due = Some(due);
            self.push(due, at, Action::DiskDue);
        }
        let disk = &mut self.machines.at_mut(at).disk;
        let failing = disk.commit.failing();
        if failing.is_some() != disk.failure_reported {
            disk.failure_reported = !disk.failure_reported;
            let failing = failing.map(ToOwned::to_owned);
            let input = Input::Storage { failing };
            self.push(self.now, at, Action::Input(Box::new(input)));
        }
        if let Some(input) = self.machines.at_mut(at).disk.commit.hang_change() {
            self.push(self.now, at, Action::Input(Box::new(input)));
        }
    }

    /// Completes a transaction, unless the disk is stalled.
    pub(in crate::sim) fn written(&mut self, at: u32, number: u64) {
        let disk = &mut self.machines.at_mut(at).disk;
        if disk.condition == Condition::Stalls {
            self.push(self.now + STALL_POLL_INTERVAL, at, Action::Written(number));
            return self.write_next(at);
        }
        let Some(writing) = disk.writing.take_if(|writing| writing.number == number) else {
            return;
        };
        let refuses = disk.condition == Condition::Refuses;
        let result = if refuses {
            Err("no space left on device".to_owned())
        } else {
            Ok(())
        };
        let unconfirmed = refuses && self.rng.random_bool(UNCONFIRMED);
        if !refuses || unconfirmed {
            disk.write(writing.rows.iter().cloned());
        }
        drop(writing);
        let settled = disk.commit.answered(self.now, number, result);
        if unconfirmed {
            let node = self.machines.node(at);
            self.fates.accepted.unconfirmed.push((self.now, node));
        }
        self.settle(at, settled);
        self.write_next(at);
    }
}
