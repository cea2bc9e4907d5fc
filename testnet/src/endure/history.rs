//! Plays histories. A seed fixes the faults and the commands, but not their timing.

use std::fs;
use std::ops::RangeInclusive;
use std::path::Path;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use clap::ValueEnum as _;
use rand::{RngExt as _, SeedableRng as _};
use rand_chacha::ChaCha12Rng;
use serde::Serialize;
use starling_sorted::SortedSet;
use tokio::process::Command;
use tokio::time::sleep;

use super::app::true_time;
use super::faults::{Fault, faketime};
use super::judge::{self, Period, Violations};
use super::lab::{Lab, log, run};
use super::user::{COPY_INTERVAL, User};
use super::{Args, backups, observers};
use crate::bench::error::BenchError;
use crate::bench::find_exe;

/// Maximum time after the last repair until the cluster matches the model.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(75);
const SECRET_REMEDY: &str = "store the right value with `starling secret set data/pw`";

#[derive(Default, Serialize)]
struct Report {
    seed: u64,
    nodes: usize,
    faults: Vec<String>,
    commands: u32,
    writes: usize,
    backups: usize,
    violations: Violations,
    excused: Violations,
}

impl Report {
    fn print(&self) {
        let Self {
            seed,
            nodes,
            commands,
            writes,
            backups,
            ..
        } = self;
        let result = if self.violations.is_empty() {
            "passed"
        } else {
            "FAILED"
        };
        println!(
            "seed {seed} {result}: {nodes} nodes, {commands} commands, {writes} writes, {backups} backups, faults: {}",
            self.faults.join(" ")
        );
        for (kind, detail) in &self.violations {
            println!("  {kind}: {detail}");
        }
        for (kind, detail) in &self.excused {
            println!("  excused {kind}: {detail}");
        }
    }
}

struct History {
    lab: Lab,
    rng: ChaCha12Rng,
    periods: Vec<Period>,
    wiped_rows: SortedSet<usize>,
    report: Report,
}

fn kinds(args: &Args) -> &[Fault] {
    if args.faults.is_empty() {
        Fault::value_variants()
    } else {
        &args.faults
    }
}

pub(super) async fn play_all(
    args: &Args,
    seeds: RangeInclusive<u64>,
) -> Result<ExitCode, BenchError> {
    let (exe, mut has_failed) = (find_exe(args.exe.clone())?, false);
    if kinds(args).contains(&Fault::Clock) {
        faketime()?;
    }
    if run(Command::new("sh").args(["-c", "command -v git && command -v restic"]))
        .await
        .is_err()
    {
        return Err(BenchError::Wrong(
            "histories need git and restic; install them".into(),
        ));
    }
    if !args.no_containers
        && run(Command::new("sh").args(["-c", "command -v dockerd && command -v busybox"]))
            .await
            .is_err()
    {
        return Err(BenchError::Wrong(
            "containers need dockerd and a static busybox; install them, or use --no-containers"
                .into(),
        ));
    }
    for seed in seeds {
        let mut rng = ChaCha12Rng::seed_from_u64(seed);
        let drawn = [2, 2, 3, 3, 4, 5][rng.random_range(0..6)];
        let nodes = args.nodes.unwrap_or(drawn).into();
        eprintln!("seed {seed}, {nodes} nodes");
        let lab = Lab::create(&exe, nodes, !args.no_containers)?;
        let mut history = History {
            lab,
            rng,
            periods: Vec::new(),
            wiped_rows: SortedSet::new(),
            report: Report {
                seed,
                nodes,
                ..Report::default()
            },
        };
        if let Err(error) = history.play(args).await {
            history
                .report
                .violations
                .insert("aborted".into(), error.to_string());
        }
        has_failed |= !history.report.violations.is_empty();
        if args.json {
            println!("{}", serde_json::json!(history.report));
        } else {
            history.report.print();
        }
        if let Some(dir) = &args.logs {
            history
                .save_logs(&dir.join(seed.to_string()))
                .map_err(BenchError::io("cannot save the logs"))?;
        }
    }
    Ok(ExitCode::from(u8::from(has_failed)))
}

impl History {
    async fn play(&mut self, args: &Args) -> Result<(), BenchError> {
        self.lab.start().await?;
        let user = User::new(self.lab.access.clone(), self.lab.has_containers);
        user.deploy(&mut self.rng).await?;
        let (mut writes, mut found) = (Vec::new(), Violations::new());
        let rounds = async {
            sleep(Duration::from_secs(COPY_INTERVAL + 1)).await;
            for _ in 0..args.rounds {
                self.round(&user, kinds(args)).await?;
            }
            Ok::<_, BenchError>(self.settle(&user).await)
        };
        let (unsettled, instances) = tokio::select! {
        unsettled = rounds => unsettled?,
        never = observers::write(&user.access, &mut writes) => never,
        never = observers::watch_status(&user, &mut found) => never,
        };
        let model = user.model.take();
        found.extend(unsettled);
        found.extend(judge::data(&self.lab, &writes, &self.wiped_rows).await);
        found.extend(judge::past(&self.lab, &model, &self.periods));
        self.report.excused = judge::excuse(&user.access, &mut found, &self.periods).await;
        if let Some(dir) = &args.logs {
            let dir = dir.join(self.report.seed.to_string());
            self.save_state(&dir)
                .await
                .map_err(BenchError::io("cannot save the state"))?;
        }
        if found.is_empty() {
            found = backups::judge(&mut self.lab, &model.backups, &writes, &instances).await?;
        }
        self.report.backups = model.backups.len();
        (
            self.report.commands,
            self.report.writes,
            self.report.violations,
        ) = (model.commands, writes.len(), found);
        Ok(())
    }

    /// Injects a fault, gives commands, and repairs the fault.
    async fn round(&mut self, user: &User, kinds: &[Fault]) -> Result<(), BenchError> {
        let (lab, rng, began) = (&mut self.lab, &mut self.rng, true_time());
        let (fault, victim) = (
            kinds[rng.random_range(0..kinds.len())],
            rng.random_range(0..lab.machines.len()),
        );
        let name = format!("{fault:?}@n{victim}").to_lowercase();
        log(&format!("fault {name}"));
        self.report.faults.push(name);
        if fault == Fault::Wipe {
            self.wiped_rows
                .extend(judge::reported_rows(lab, victim).await);
        }
        fault.inject(lab, victim, rng).await?;
        let entries: Vec<_> = (0..lab.access.admins())
            .filter(|at| *at != victim || fault.leaves_daemon())
            .collect();
        for _ in 0..rng.random_range(2..=5) {
            sleep(Duration::from_millis(rng.random_range(0..4_000))).await;
            user.operate(entries[rng.random_range(0..entries.len())], rng)
                .await?;
        }
        fault.repair(lab, victim).await?;
        log("repaired");
        self.periods.push((fault, began, true_time()));
        lab.connected().await?;
        sleep(Duration::from_millis(rng.random_range(1_000..8_000))).await;
        Ok(())
    }

    /// Waits until the cluster matches the model twice in a row. Returns the last differences, and the instances that ran.
    async fn settle(&self, user: &User) -> (Violations, Vec<(String, u32)>) {
        let (access, model, deadline) = (
            &user.access,
            user.model.borrow().clone(),
            Instant::now() + SETTLE_TIMEOUT,
        );
        for at in 0..access.count() {
            access.cli(0, &format!("undrain n{at}")).await;
        }
        backups::tidy_up(access).await;
        let (mut matches, mut is_backed_up) = (0, false);
        loop {
            sleep(Duration::from_secs(4)).await;
            let instances = backups::compared(access);
            let mut found = judge::present(access, &model).await;
            // Two changes that did not see each other need the user's decision, for which `status` asks.
            let alarm = found.get("false-alarm");
            if model.secret_changes > 1 && alarm.is_some_and(|text| text.contains(SECRET_REMEDY)) {
                access.order(0, "secret set data/pw --file secret").await;
            }
            // The last backup must have the final versions. It also ends the alarm of a failed one.
            if found
                .keys()
                .any(|kind| !["diverged", "false-alarm"].contains(&&**kind))
            {
                is_backed_up = false;
            } else if !is_backed_up {
                is_backed_up = user.back_up(0).await;
                found.insert(
                    "no-backup".into(),
                    "no backup was complete and confirmed".into(),
                );
            }
            // A replica that is being moved runs twice for a moment.
            let is_steady = instances == backups::compared(access);
            matches = if is_steady && found.keys().all(|it| it == "diverged") {
                matches + 1
            } else {
                0
            };
            if matches == 2 || (matches == 0 && Instant::now() > deadline) {
                return (found, instances);
            }
        }
    }

    fn save_logs(&self, dir: &Path) -> std::io::Result<()> {
        fs::create_dir_all(dir)?;
        let logs = self
            .lab
            .machines
            .iter()
            .flat_map(|it| [it.file("log"), it.file("runtime")]);
        for file in logs
            .chain([self.lab.access.root.join("journal")])
            .filter(|it| it.exists())
        {
            fs::copy(&file, dir.join(file.file_name().unwrap_or_default()))?;
        }
        Ok(())
    }

    async fn save_state(&self, dir: &Path) -> std::io::Result<()> {
        fs::create_dir_all(dir)?;
        let mut state = String::new();
        for line in [
            "status",
            "nodes",
            "volume ls",
            "ps --all",
            "follow",
            "backup ls",
            "events --since 1h",
        ] {
            state += &format!(
                "$ starling {line}\n{}\n\n",
                self.lab.access.cli(0, line).await.out
            );
        }
        fs::write(dir.join("state"), state)
    }
}
