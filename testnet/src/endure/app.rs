//! The program of a history's tasks, and the traces that it leaves outside Starling: its processes and a journal.

use std::fs::{self, File};
use std::io::{self, BufRead as _, BufReader, Write as _};
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::LazyLock;
use std::time::Duration;

use rustix::fs::{FlockOperation, flock};
use rustix::time::{ClockId, clock_gettime};

const JOURNAL: &str = "journal";
/// The file of the written numbers, in the database's volume.
pub(super) const ROWS: &str = "rows";

#[derive(clap::Args)]
pub(crate) struct App {
    root: PathBuf,
    role: String,
    version: u32,
}

/// Seconds since 1970. The call bypasses the C library, and with it a node's wrong clock.
pub(super) fn true_time() -> i64 {
    clock_gettime(ClockId::Realtime).tv_sec
}

/// Identifies this process. Process IDs repeat after a reboot.
static INSTANCE: LazyLock<i64> = LazyLock::new(|| clock_gettime(ClockId::Realtime).tv_nsec);

fn variable(name: &str) -> String {
    std::env::var(name).unwrap_or_default()
}

impl App {
    pub(crate) fn main(&self) -> ExitCode {
        let result = self
            .run()
            .inspect_err(|error| eprintln!("{}: {error}", self.role));
        ExitCode::from(u8::from(result.is_err()))
    }

    fn note(&self, event: &str) -> io::Result<()> {
        let line = format!(
            "{event} {} {} {} {} {}\n",
            self.role,
            true_time(),
            self.version,
            variable("STARLING_INDEX"),
            variable("STARLING_NODE")
        );
        File::options()
            .create(true)
            .append(true)
            .open(self.root.join(JOURNAL))?
            .write_all(line.as_bytes())
    }

    /// Locks a directory that only one instance may use.
    fn lock(&self, dir: &Path) -> io::Result<File> {
        let file = File::open(dir)?;
        if flock(&file, FlockOperation::NonBlockingLockExclusive).is_err() {
            self.note("overlap")?;
            flock(&file, FlockOperation::LockExclusive)?;
        }
        Ok(file)
    }

    fn run(&self) -> io::Result<()> {
        self.note("start")?;
        let volume = PathBuf::from(variable("STARLING_VOLUME_DATA"));
        let _lock = match &*self.role {
            "tick" => return Ok(()),
            "batch" => {
                std::thread::sleep(Duration::from_secs(2));
                return self.note("done");
            }
            "solo" => Some(self.lock(&self.root)?),
            "db" => {
                fs::read(variable("STARLING_SECRETS") + "/pw")?;
                Some(self.lock(&volume)?)
            }
            _ => None,
        };
        let listener = TcpListener::bind((
            Ipv4Addr::UNSPECIFIED,
            variable("STARLING_PORT").parse().unwrap_or(0),
        ))?;
        for stream in listener.incoming() {
            // A request that fails is not acknowledged.
            let _ = self.respond(&stream?, &volume.join(ROWS));
        }
        Ok(())
    }

    fn respond(&self, mut stream: &TcpStream, rows: &Path) -> io::Result<()> {
        stream.set_read_timeout(Some(Duration::from_secs(1)))?;
        let head: Vec<_> = BufReader::new(stream)
            .lines()
            .map_while(Result::ok)
            .take_while(|it| !it.is_empty())
            .collect();
        let path = head
            .first()
            .and_then(|it| it.split(' ').nth(1))
            .unwrap_or_default();
        if let Some(number) = path.strip_prefix("/put/") {
            let mut file = File::options().create(true).append(true).open(rows)?;
            file.write_all(format!(" {number} ").as_bytes())?;
            file.sync_all()?;
        }
        let body = match path {
            "/all" => fs::read_to_string(rows)?,
            _ => format!(
                "{} {} {}",
                self.version,
                variable("STARLING_NODE"),
                *INSTANCE
            ),
        };
        stream.write_all(
            format!(
                "HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: {}\r\n\r\n{body}",
                body.len()
            )
            .as_bytes(),
        )
    }
}

/// The time, version and task index of each such event in the journal.
pub(super) fn journal(root: &Path, event: &str, role: &str) -> Vec<[i64; 3]> {
    let (text, prefix) = (
        fs::read_to_string(root.join(JOURNAL)).unwrap_or_default(),
        format!("{event} {role} "),
    );
    let entry = |line: &str| {
        let mut numbers = line.strip_prefix(&prefix)?.split(' ').flat_map(str::parse);
        Some([numbers.next()?, numbers.next()?, numbers.next()?])
    };
    text.lines().filter_map(entry).collect()
}

/// The ID and the arguments of each process on this machine.
pub(super) fn processes() -> impl Iterator<Item = (i32, Vec<String>)> {
    fs::read_dir("/proc")
        .into_iter()
        .flatten()
        .flatten()
        .filter_map(|entry| {
            let pid = entry.file_name().to_str()?.parse().ok()?;
            let line = fs::read_to_string(entry.path().join("cmdline")).ok()?;
            Some((
                pid,
                line.split_terminator('\0').map(str::to_owned).collect(),
            ))
        })
}

/// The role and the version of each running task of a history, in order.
pub(super) fn instances(root: &Path) -> Vec<(String, u32)> {
    let found = processes().filter_map(|(_, words)| match &words[..] {
        [.., dir, role, version] if Path::new(dir) == root => {
            Some((role.clone(), version.parse().ok()?))
        }
        _ => None,
    });
    let mut found: Vec<_> = found.collect();
    found.sort();
    found
}
