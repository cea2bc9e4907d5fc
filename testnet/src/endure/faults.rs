//! The faults of a history, and their repairs.

use std::fs::{self, File};
use std::path::PathBuf;
use std::time::Duration;

use rand::RngExt as _;
use rand_chacha::ChaCha12Rng;
use rustix::process::Signal;
use tokio::process::Command;
use tokio::time::sleep;

use super::lab::{Lab, RETENTION, log, run};
use crate::bench::error::BenchError;

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(super) enum Fault {
    /// A node loses power
    Power,
    /// A node shuts down, and boots again
    Reboot,
    /// A node is without power for longer than results are retained
    Absence,
    /// All nodes lose power, and one returns late
    Blackout,
    /// A daemon is killed, and its tasks keep running
    Kill,
    /// A daemon reloads
    Reload,
    /// A daemon is frozen
    Pause,
    /// A minority is partitioned
    Split,
    /// A node receives nothing
    Oneway,
    /// A node reaches only one other
    Bridge,
    /// A node's link fails four times
    Flap,
    /// A disk is full
    Full,
    /// A node is restored from an earlier backup
    Restore,
    /// A database file is truncated
    Damage,
    /// A node is removed and installed again
    Wipe,
    /// A node boots with a wrong clock, which is corrected later
    Clock,
}

/// The library that gives a daemon a wrong clock.
pub(super) fn faketime() -> Result<PathBuf, BenchError> {
    let dirs = [
        &format!("lib/{}-linux-gnu", std::env::consts::ARCH),
        "lib",
        "lib64",
    ];
    let mut paths = dirs
        .iter()
        .map(|dir| PathBuf::from(format!("/usr/{dir}/faketime/libfaketimeMT.so.1")));
    paths.find(|it| it.exists()).ok_or_else(|| {
        BenchError::Wrong(
            "the fault `clock` needs libfaketime; install it, or choose others with --faults"
                .into(),
        )
    })
}

/// Runs a script in which `$0` is a node's data directory.
async fn on_data(lab: &Lab, at: usize, script: &str) -> Result<(), BenchError> {
    run(Command::new("sh")
        .args(["-c", script])
        .arg(lab.machines[at].dir())
        .current_dir(&lab.access.root))
    .await
}

fn set_clock(lab: &mut Lab, at: usize, offset: &str) -> Result<(), BenchError> {
    log(&format!("the clock of n{at} is off by {offset}"));
    lab.machines[at].faketime = Some(faketime()?);
    fs::write(lab.machines[at].file("clock"), offset).map_err(BenchError::io("cannot set a clock"))
}

impl Fault {
    pub(super) const fn is_partition(self) -> bool {
        matches!(self, Self::Split | Self::Oneway | Self::Bridge | Self::Flap)
    }

    /// Whether the node still takes commands.
    pub(super) const fn leaves_daemon(self) -> bool {
        self.is_partition()
            || matches!(
                self,
                Self::Reload | Self::Full | Self::Restore | Self::Clock
            )
    }

    /// Blocks or unblocks the routes that a partition affects.
    fn block(self, lab: &Lab, at: usize, is_blocked: bool) -> Result<(), BenchError> {
        let (mut inside, mut outside): (Vec<_>, Vec<_>) =
            (0..lab.machines.len()).partition(|it| *it == at);
        match self {
            Self::Split => inside.extend(outside.drain(..outside.len() / 4)),
            Self::Bridge if outside.len() > 1 => _ = outside.remove(0),
            _ => {}
        }
        for (from, to) in outside
            .iter()
            .flat_map(|from| inside.iter().map(|to| (*from, *to)))
        {
            lab.network.set_blocked(from, to, is_blocked)?;
            if self != Self::Oneway {
                lab.network.set_blocked(to, from, is_blocked)?;
            }
        }
        Ok(())
    }

    pub(super) async fn inject(
        self,
        lab: &mut Lab,
        at: usize,
        rng: &mut ChaCha12Rng,
    ) -> Result<(), BenchError> {
        let all = 0..lab.machines.len();
        match self {
            Self::Power | Self::Absence | Self::Wipe => lab.cut_power(at).await?,
            Self::Reboot => lab.shut_down(at).await?,
            Self::Blackout => {
                all.clone()
                    .try_for_each(|node| lab.network.disconnect(node))?;
                lab.machines
                    .iter_mut()
                    .for_each(super::machine::Machine::power_off);
                for node in all.clone() {
                    lab.cut_power(node).await?;
                }
                for node in all.filter(|it| *it != at) {
                    lab.boot(node, &[]).await?;
                    sleep(Duration::from_secs(5 * rng.random_range(0..2))).await;
                }
            }
            Self::Kill => lab.end_daemon(at, Signal::KILL).await?,
            Self::Reload => lab.machines[at].signal(Signal::USR2),
            Self::Pause => lab.machines[at].signal(Signal::STOP),
            Self::Split | Self::Oneway | Self::Bridge => self.block(lab, at, true)?,
            Self::Flap => {
                for step in 0..7 {
                    self.block(lab, at, step % 2 == 0)?;
                    sleep(Duration::from_millis(rng.random_range(1_000..4_000))).await;
                }
            }
            Self::Full => lab.machines[at]
                .disk
                .fill()
                .map_err(BenchError::io("cannot fill a disk"))?,
            Self::Restore => {
                lab.shut_down(at).await?;
                on_data(lab, at, r#"cp -a "$0" backup"#).await?;
                lab.boot(at, &[]).await?;
            }
            Self::Damage => {
                lab.cut_power(at).await?;
                let file = File::options()
                    .write(true)
                    .open(lab.machines[at].dir().join("state.redb"));
                let halves = rng.random_range(0..2_u64);
                file.and_then(|it| it.set_len(it.metadata()?.len() / 2 * halves))
                    .map_err(BenchError::io("cannot damage a database"))?;
            }
            Self::Clock => {
                lab.cut_power(at).await?;
                set_clock(
                    lab,
                    at,
                    ["-8d", "-10m", "+10m", "+3h"][rng.random_range(0..4)],
                )?;
                lab.boot(at, &[]).await?;
            }
        }
        Ok(())
    }

    pub(super) async fn repair(self, lab: &mut Lab, at: usize) -> Result<(), BenchError> {
        match self {
            Self::Power | Self::Reboot | Self::Blackout | Self::Kill => lab.boot(at, &[]).await?,
            Self::Absence => {
                sleep(RETENTION + Duration::from_secs(15)).await;
                lab.boot(at, &[]).await?;
            }
            Self::Reload => {}
            Self::Pause => lab.machines[at].signal(Signal::CONT),
            Self::Split | Self::Oneway | Self::Bridge | Self::Flap => self.block(lab, at, false)?,
            Self::Full => lab.machines[at]
                .disk
                .free()
                .map_err(BenchError::io("cannot free a disk"))?,
            Self::Restore => {
                lab.cut_power(at).await?;
                on_data(lab, at, r#"rm -r "$0" && mv backup "$0" && sync -f "$0""#).await?;
                lab.boot(at, &[]).await?;
            }
            Self::Damage => lab.join(at, &["--recover"]).await?,
            Self::Wipe => {
                on_data(lab, at, r#"rm -r "$0""#).await?;
                lab.remove(at).await?;
                lab.join(at, &[]).await?;
            }
            Self::Clock => set_clock(lab, at, "+0")?,
        }
        Ok(())
    }
}
