//! The state of a restore in the table. It stops services, replaces their volumes, and declares them again.

use serde::{Deserialize, Serialize};
use starling_sorted::SortedMap;
use starling_wire::declared::{Entry, Name, RestoreMark, RestoreState, Service};
use starling_wire::{SpecError, Time};

use super::Declarations;

/// The part of an [`Apply`](super::Apply) that a restore adds.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Restoration {
    /// The ID of the backup.
    pub backup: String,
    /// See [`Declarations::restore_start`].
    pub began: Time,
    /// The count of each job. `None` lets the target choose.
    pub counts: SortedMap<String, Option<u32>>,
    /// The names that do not run, whether or not the change has their definitions.
    pub stopped: SortedMap<String, RestoreState>,
}

impl Declarations {
    /// The time of a restore that begins now. A later `down` ends it for that project.
    pub fn restore_start(&self, date: Time) -> Time {
        let downs = self.entries().map_while(|entry| match entry {
            Entry::Project(project) => Some(project.down.stamp.at),
            _ => None,
        });
        downs.fold(date, Time::max)
    }

    /// The mark of a service whose last command is the stop of a restore.
    pub fn restore_mark<'a>(&self, service: &'a Service) -> Option<&'a RestoreMark> {
        let mark = service.restore.as_ref()?;
        (mark.stamp == self.switch(service).stamp).then_some(mark)
    }

    /// The services that restores keep stopped.
    pub fn restore_marks(&self) -> impl Iterator<Item = (&Service, &RestoreMark)> {
        let services = self.services(None);
        services.filter_map(|service| Some((&**service, self.restore_mark(service)?)))
    }

    /// Fails while a restore replaces the volumes of a service.
    pub(crate) fn check_not_restoring(&self, name: &Name) -> Result<(), SpecError> {
        let mark = self.service(name).and_then(|it| self.restore_mark(it));
        let Some(mark) = mark.filter(|mark| mark.state == RestoreState::InProgress) else {
            return Ok(());
        };
        let (project, job) = name;
        Err(SpecError::new(
            "project",
            format!(
                "{project}/{job} is stopped while backup {} is restored",
                mark.backup
            ),
            format!(
                "wait for that; if its node is lost, repeat `starling restore`, or run `starling down {project}`"
            ),
        ))
    }
}
