//! Pressure: the share of the last interval in which some task stalled on a resource. It is read from `/proc/pressure`,
//! or from the files of a control group that is limited to part of the machine. Without kernel support it is reported
//! as zero, because high usage does not imply contention. The canary of `starling-probe` then measures CPU and memory
//! pressure.

use std::path::PathBuf;
use std::time::Duration;

use starling_placement::resources::Pressure;

use super::limits::StallSource;
use crate::procfs::Counters;

/// Tracks the kernel's stall times.
#[derive(Debug)]
pub(super) struct Stalls {
    /// Where they are counted: CPU, memory, I/O.
    sources: [Option<Counters>; 3],
    /// Microseconds stalled so far: CPU, memory, I/O.
    before: [Option<u64>; 3],
}

impl Stalls {
    /// Takes the sources for CPU and memory. I/O always uses the machine-wide counter, because disks are shared.
    pub(super) fn new([cpu, memory]: [StallSource; 2]) -> Self {
        let sources = [
            ("cpu", cpu),
            ("memory", memory),
            ("io", StallSource::Machine),
        ];
        let sources = sources.map(|(resource, source)| {
            Some(Counters::open(match source {
                StallSource::Machine => PathBuf::from("/proc/pressure").join(resource),
                StallSource::Group(dir) => dir.join(format!("{resource}.pressure")),
                StallSource::Unknown => return None,
            }))
        });
        Self {
            before: read(&sources),
            sources,
        }
    }

    /// The pressure since the previous call. Network pressure is always 0.
    pub(super) fn over(&mut self, elapsed: Duration) -> Pressure {
        let now = read(&self.sources);
        let stalled = |at: usize| match (now[at], self.before[at]) {
            (Some(now), Some(before)) => {
                let micros = u64::try_from(elapsed.as_micros()).unwrap_or(u64::MAX);
                super::share(now.saturating_sub(before), micros)
            }
            _ => 0,
        };
        let pressure = Pressure {
            cpu: stalled(0),
            memory: stalled(1),
            io: stalled(2),
            network: 0,
        };
        self.before = now;
        pressure
    }
}

fn read(sources: &[Option<Counters>; 3]) -> [Option<u64>; 3] {
    sources
        .each_ref()
        .map(|file| parse(&file.as_ref()?.read()?))
}

/// The total of the line `some avg10=0.00 avg60=0.00 avg300=0.00 total=123`.
fn parse(text: &str) -> Option<u64> {
    let line = text.lines().find(|line| line.starts_with("some "))?;
    line.split(' ')
        .find_map(|field| field.strip_prefix("total=")?.trim().parse().ok())
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn the_total_of_some_is_read() {
        let text = "some avg10=1.00 avg60=0.02 avg300=0.60 total=30763623\nfull avg10=0 total=7\n";
        assert_eq!(parse(text), Some(30_763_623));
        assert_eq!(parse("full total=7\n"), None);
        assert_eq!(parse("some total=x\n"), None);
    }

    #[test]
    fn a_group_s_pressure_comes_from_its_own_stalls() {
        let group = tempfile::tempdir().unwrap();
        let set_total = |total: u32| {
            let text = format!("some avg10=0.00 avg60=0.00 avg300=0.00 total={total}\n");
            fs::write(group.path().join("memory.pressure"), text).unwrap();
        };
        set_total(1_000_000);
        let own = StallSource::Group(group.path().to_owned());
        let mut stalls = Stalls::new([StallSource::Unknown, own]);
        set_total(1_500_000);
        let pressure = stalls.over(Duration::from_secs(1));
        assert_eq!((pressure.cpu, pressure.memory), (0, 127));
    }

    #[test]
    fn pressure_is_zero_without_a_previous_reading() {
        // The first reading has no baseline, as on a kernel without stall times.
        let mut stalls = Stalls {
            sources: [(); 3].map(|()| Some(Counters::open("/proc/pressure/cpu"))),
            before: [None; 3],
        };
        let pressure = stalls.over(Duration::from_secs(1));
        assert_eq!(pressure, Pressure::default());
    }
}
