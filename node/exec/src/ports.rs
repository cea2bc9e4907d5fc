//! Chooses the dynamic ports of tasks. Each task's ports are stored in a file, so that a later daemon knows them.

use std::hash::{BuildHasher, RandomState};
use std::net::{Ipv4Addr, SocketAddrV4, UdpSocket};
use std::ops::RangeInclusive;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::{fs, io};

use parking_lot::Mutex;
use rustix::net::{AddressFamily, SocketFlags, SocketType, bind, socket_with, sockopt};
use starling_runner::launch::Launch;
use starling_runner::paths;
use starling_runner::runner::Key;
use starling_sorted::{SortedMap, SortedSet};
use starling_wire::{Port, Transport};

/// The ports above Linux's default ephemeral range. An outgoing connection cannot take one before the task binds it.
const RANGE: RangeInclusive<u16> = 61_000..=65_535;
/// The variable that holds the dynamic port of a process.
const VARIABLE: &str = "STARLING_PORT";
/// The directory of the files, inside the executors' directory.
const PORTS: &str = "ports";

/// The reason why a task gets no dynamic port.
#[derive(Debug, thiserror::Error)]
pub enum AssignError {
    #[error("no port from {} to {} is free on this node; stop other tasks, or specify a port", RANGE.start(), RANGE.end())]
    Exhausted,
    #[error("cannot save the task's dynamic port: {0}; check the data directory's disk")]
    Save(#[from] io::Error),
}

/// The dynamic ports of the tasks whose exits have not been acknowledged.
#[derive(Debug)]
pub(crate) struct DynamicPorts {
    dir: PathBuf,
    assigned: Mutex<SortedMap<Key, Vec<Port>>>,
}

impl DynamicPorts {
    /// Reads the ports of the `running` tasks, and removes the files of all others.
    pub(crate) fn open(dir: &Path, running: &SortedSet<Key>) -> Self {
        let ports = Self {
            dir: dir.join(PORTS),
            assigned: Mutex::default(),
        };
        for key in paths::keys(&ports.dir) {
            let bytes = fs::read(ports.path(key)).unwrap_or_default();
            let stored = serde_json::from_slice(&bytes).unwrap_or_default();
            ports.assigned.lock().insert(key, stored);
            if !running.contains(&key) {
                ports.release(key);
            }
        }
        ports
    }

    /// A task's dynamic ports. The port inside a process is 0.
    pub(crate) fn of(&self, key: Key) -> Vec<Port> {
        self.assigned.lock().get(&key).cloned().unwrap_or_default()
    }

    /// Replaces each port 0 of a launch with a free port. A repeated launch gets the same ports.
    pub(crate) fn assign(&self, launch: &mut Launch) -> Result<(), AssignError> {
        let key = (launch.task, launch.epoch);
        let mut own = launch.isolation.has_dynamic_port.then(Port::default);
        let ports = launch.ports_mut().unwrap_or(own.as_mut_slice());
        if ports.iter().all(|port| port.host != 0) {
            return Ok(());
        }
        let mut assigned = self.assigned.lock();
        let all = assigned.values().flatten().chain(&*ports);
        let mut taken: SortedSet<u16> = all.map(|port| port.host).collect();
        let mut earlier = assigned.get(&key).into_iter().flatten();
        let mut chosen = Vec::new();
        for port in ports.iter_mut().filter(|port| port.host == 0) {
            let host = earlier.next().map(|port| port.host);
            let host = host.or_else(|| find_free(port.transport, &taken));
            port.host = host.ok_or(AssignError::Exhausted)?;
            taken.insert(port.host);
            chosen.push(*port);
        }
        // Tasks do not survive a power failure, so the file need not be synchronized.
        let bytes = serde_json::to_vec(&chosen).map_err(io::Error::from)?;
        fs::create_dir_all(&self.dir)?;
        fs::write(self.path(key), bytes)?;
        assigned.insert(key, chosen);
        let variable = own.map(|port| (VARIABLE.to_owned(), port.host.to_string()));
        launch.env.extend(variable);
        Ok(())
    }

    /// Frees the ports of a task that has exited.
    pub(crate) fn release(&self, key: Key) {
        if self.assigned.lock().remove(&key).is_some() {
            // The next daemon removes a remaining file.
            let _ = fs::remove_file(self.path(key));
        }
    }

    fn path(&self, (task, epoch): Key) -> PathBuf {
        self.dir.join(format!("{task}-{epoch}"))
    }
}

/// The search starts at a random port, so that daemons on one machine and successive tasks rarely choose the same.
fn find_free(transport: Transport, taken: &SortedSet<u16>) -> Option<u16> {
    let first = RandomState::new().hash_one(()) as usize % RANGE.len();
    let mut candidates = RANGE.cycle().skip(first).take(RANGE.len());
    candidates.find(|port| {
        let at = SocketAddrV4::new(Ipv4Addr::UNSPECIFIED, *port);
        !taken.contains(port)
            && match transport {
                Transport::Tcp => bind_only(at).is_ok(),
                Transport::Udp => UdpSocket::bind(at).is_ok(),
            }
    })
}

/// A TCP socket that does not listen. A child process of another thread may keep it open for a moment, and a listener
/// would then block the port.
fn bind_only(at: SocketAddrV4) -> io::Result<OwnedFd> {
    let socket = socket_with(
        AddressFamily::INET,
        SocketType::STREAM,
        SocketFlags::CLOEXEC,
        None,
    )?;
    sockopt::set_socket_reuseaddr(&socket, true)?;
    bind(&socket, &at)?;
    Ok(socket)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::net::TcpListener;

    use super::*;
    use crate::containers::tests::launch;

    #[test]
    fn ports_are_distinct_and_known_to_the_next_daemon_while_their_task_runs() {
        let dir = tempfile::tempdir().unwrap();
        let ports = DynamicPorts::open(dir.path(), &SortedSet::new());
        let (mut container, mut process) = (launch(), launch());
        let asked = ["0:80", "81:81", "127.0.0.1:0:53/udp"].map(|text| text.parse().unwrap());
        container.container.as_mut().unwrap().ports = asked.to_vec();
        (process.container, process.epoch) = (None, 1);
        process.isolation.has_dynamic_port = true;
        let keys = [&container, &process].map(|launch| (launch.task, launch.epoch));
        let mut repeated = container.clone();
        for launch in [&mut container, &mut process, &mut repeated] {
            ports.assign(launch).unwrap();
        }
        assert_eq!(repeated, container);
        let given = container.container.unwrap().ports;
        let own = ports.of(keys[1]);
        assert_eq!(ports.of(keys[0]), [given[0], given[2]]);
        assert_eq!(given[1], asked[1]);
        assert_eq!(process.env[VARIABLE], own[0].host.to_string());
        let hosts = SortedSet::from([given[0].host, given[2].host, own[0].host]);
        assert_eq!(hosts.range(RANGE).count(), 3);

        let next = DynamicPorts::open(dir.path(), &keys.into());
        assert_eq!(keys.map(|key| next.of(key)), keys.map(|key| ports.of(key)));
        next.release(keys[0]);
        assert_eq!(paths::keys(&next.dir), [keys[1]].into());
        DynamicPorts::open(dir.path(), &SortedSet::new());
        assert_eq!(paths::keys(&next.dir), SortedSet::new());
    }

    #[test]
    fn a_probe_that_is_still_open_does_not_block_its_port() {
        let inherited = bind_only(SocketAddrV4::new(Ipv4Addr::LOCALHOST, 0)).unwrap();
        let at = TcpListener::from(inherited.try_clone().unwrap()).local_addr();
        TcpListener::bind(at.unwrap()).unwrap();
    }

    #[test]
    fn a_port_in_use_is_not_chosen() {
        let listener = RANGE
            .rev()
            .find_map(|port| TcpListener::bind(("127.0.0.1", port)).ok());
        let used = listener.as_ref().unwrap().local_addr().unwrap().port();
        let others = RANGE.filter(|port| *port != used).collect();
        assert_eq!(find_free(Transport::Tcp, &others), None);
    }
}
