//! Validation that needs the whole job. Each part validates its own fields where it can.

mod files;
mod ports;

pub(crate) use ports::check_port;
mod vm;

use crate::after::{After, MAX_AFTER};
use crate::container::MIN_MEMORY;
use crate::error::SpecError;
use crate::health::MAX_TEST;
use crate::job::{
    JobSpec, MAX_CLASS, MAX_COUNT, MAX_REPLACE_AFTER_MS, MAX_SLOWDOWN, MAX_SPEC_BYTES, Partition,
};
use crate::publish::Publish;
use crate::volume_copies::{MAX_COPIES, SPANS_MS};
use crate::volumes::is_name;

/// Maximum number of volumes of a process.
const MAX_VOLUMES: usize = 64;

impl JobSpec {
    /// Checks every range that does not depend on the cluster.
    pub fn check(&self) -> Result<(), SpecError> {
        if let Some(schedule) = &self.schedule {
            schedule.check()?;
        }
        self.check_after()?;
        crate::pipeline::check(self)?;
        self.check_sharing()?;
        self.check_update_options()?;
        self.check_sizing()?;
        crate::batch::check(self)?;
        crate::items::check(self)?;
        self.check_volumes()?;
        self.check_copies()?;
        self.check_services()?;
        self.check_addresses()?;
        if let Some(ready) = &self.ready {
            ready.check(self)?;
        }
        Publish::check(self)?;
        crate::route::check(self)?;
        if let Some(health) = &self.health {
            health.check_for(self)?;
        }
        if let Some(update) = &self.update {
            update.check()?;
        }
        if let Some(vm) = &self.vm {
            vm.check(self)?;
        } else if let Some(container) = &self.container {
            container.check()?;
            if self.partition == Partition::Stop {
                return Err(SpecError::new(
                    "partition",
                    "`stop` applies only to processes, because nothing stops a container in time while the daemon is down",
                    "omit `partition`, or use `wait` for a single task that finishes",
                ));
            }
            if self.fence {
                return Err(SpecError::new(
                    "fence",
                    "token files are available only to processes",
                    "omit `fence`; STARLING_EPOCH is also set in containers",
                ));
            }
            if let Some(memory) = self.memory_limit.filter(|memory| *memory < MIN_MEMORY) {
                return Err(SpecError::new(
                    "memory",
                    format!("{memory} bytes is less than container runtimes accept"),
                    "specify at least 6MiB, or omit it",
                ));
            }
        } else if (self.command.first()).map_or(!self.batch.offers, String::is_empty) {
            return Err(SpecError::new(
                "command",
                "no command is specified",
                "specify a program and its arguments, for example `-- sleep 5`, or an image",
            ));
        }
        if self.class.len() > MAX_CLASS || self.class.contains(char::is_control) {
            return Err(SpecError::new(
                "class",
                format!("the name is longer than {MAX_CLASS} bytes or contains control characters"),
                "specify a short name, for example `encode`, or omit it",
            ));
        }
        if (self.count == 0 && !crate::batch::may_start_empty(self)) || self.count > MAX_COUNT {
            return Err(SpecError::new(
                "count",
                format!("{} tasks is out of range", self.count),
                format!("specify 1 to {MAX_COUNT}"),
            ));
        }
        let nul = self
            .command
            .iter()
            .chain(self.env.keys())
            .chain(self.env.values())
            .chain(&self.dir)
            .any(|text| text.contains('\0'));
        if nul {
            return Err(SpecError::new(
                "command",
                "the command, environment or working directory contains a NUL byte",
                "remove the NUL byte, which cannot be passed to a program",
            ));
        }
        if let Some(key) = self
            .env
            .keys()
            .find(|key| key.is_empty() || key.contains('='))
        {
            return Err(SpecError::new(
                "env",
                format!("`{key}` is not a valid variable name"),
                "write KEY=VALUE with a KEY that is not empty and has no `=`",
            ));
        }
        if self.cpu_limit == Some(0) || self.need.cpu == 0 {
            return Err(SpecError::new(
                "cpu",
                "the value is zero",
                "specify at least 1m (a thousandth of a core), or omit it",
            ));
        }
        if self.memory_limit == Some(0) {
            return Err(SpecError::new(
                "memory",
                "the limit is zero",
                "specify a size such as 64MiB, or omit it",
            ));
        }
        if self.pids_limit == Some(0) {
            return Err(SpecError::new(
                "pids",
                "the limit is zero",
                "specify at least 1, or omit it",
            ));
        }
        if self.timeout_ms == Some(0) {
            return Err(SpecError::new(
                "timeout",
                "the timeout is zero",
                "specify a duration such as 10m, or omit it",
            ));
        }
        if self.fence && self.user.is_some() {
            return Err(SpecError::new(
                "fence",
                "a task that runs as another user cannot read its token file",
                "omit `user` or `fence`",
            ));
        }
        if self.max_slowdown != 0 && !(1_000..=MAX_SLOWDOWN).contains(&self.max_slowdown) {
            return Err(SpecError::new(
                "max_slowdown",
                format!(
                    "a factor of {} is out of range",
                    f64::from(self.max_slowdown) / 1e3
                ),
                format!("specify 1 to {}, or omit it", MAX_SLOWDOWN / 1_000),
            ));
        }
        if let Some(metric) = &self.progress {
            metric.check(self.has_dynamic_port())?;
        }
        if self.replace_after_ms > MAX_REPLACE_AFTER_MS {
            return Err(SpecError::new(
                "replace_after",
                "the duration is longer than 30 days",
                "specify at most 30d",
            ));
        }
        self.check_partition()?;
        if self.attempts == 0 {
            return Err(SpecError::new(
                "attempts",
                "the value is zero",
                "specify at least 1",
            ));
        }
        self.group.check(self)?;
        files::check(self)?;
        crate::secrets::check(self)?;
        let bytes = starling_types::codec::encode(self).len();
        if bytes > MAX_SPEC_BYTES {
            return Err(SpecError::new(
                "command",
                format!("the command, environment and constraints are too large ({bytes} bytes)"),
                format!("keep them under {MAX_SPEC_BYTES} bytes; put larger input in a file"),
            ));
        }
        Ok(())
    }

    /// Checks the job's dependencies.
    pub(crate) fn check_after(&self) -> Result<(), SpecError> {
        if self.after.len() > MAX_AFTER {
            let problem = format!(
                "too many dependencies ({}, maximum {MAX_AFTER})",
                self.after.len()
            );
            return Err(SpecError::new("after", problem, "list fewer jobs"));
        }
        if self.after.iter().any(|after| after.name == self.name) {
            let problem = "the job would wait for itself";
            return Err(SpecError::new("after", problem, "name another job"));
        }
        self.after.iter().try_for_each(After::check)
    }

    /// Checks the volumes of processes.
    pub(crate) fn check_volumes(&self) -> Result<(), SpecError> {
        let wrong = |problem: String| {
            Err(SpecError::new(
                "volumes",
                problem,
                "list volume names, for example `data` (the variable STARLING_VOLUME_DATA then contains its directory), \
                 or specify an image to mount volumes in a container",
            ))
        };
        if self.volumes.len() > MAX_VOLUMES {
            return wrong(format!(
                "too many volumes ({}, maximum {MAX_VOLUMES})",
                self.volumes.len()
            ));
        }
        if !self.volumes.is_empty() && (self.container.is_some() || self.vm.is_some()) {
            return wrong("volumes without a mount path apply only to processes".to_owned());
        }
        match self.volumes.iter().find(|name| !is_name(name)) {
            Some(name) => {
                let shown: String = name.escape_debug().take(60).collect();
                wrong(format!(
                    "`{shown}` is not a volume name (two or more letters, digits, `_`, `.`, `-`), and processes have no mounts"
                ))
            }
            None => Ok(()),
        }
    }

    /// Checks the copy policies of volumes.
    pub(crate) fn check_copies(&self) -> Result<(), SpecError> {
        for (name, policy) in &self.volume_copies {
            let wrong = |problem: &str, remedy: &str| {
                let shown: String = name.escape_debug().take(60).collect();
                let problem = format!("copies of `{shown}`: {problem}");
                Err(SpecError::new("volumes", problem, remedy))
            };
            if !self.kept_volumes().any(|kept| kept == name) {
                return wrong(
                    "the job has no such named volume, or the volume is disposable",
                    "use a named volume without `lost=empty`",
                );
            }
            if !(1..=MAX_COPIES).contains(&policy.count) {
                return wrong(
                    "the number of copies must be 1 to 3, or 0 without other options",
                    "write for example copies=1",
                );
            }
            let spans = [Some(policy.every_ms), policy.lost_after_ms];
            if !spans.iter().flatten().all(|span| SPANS_MS.contains(span)) {
                return wrong(
                    "a duration is shorter than a second or longer than 30 days",
                    "write for example every=15m,lost_after=10m",
                );
            }
            if policy.before.len() > MAX_TEST || policy.before.contains(char::is_control) {
                return wrong(
                    "the `before` command is too long or contains control characters",
                    "write before=COMMAND with a single-line shell command",
                );
            }
        }
        Ok(())
    }
}
