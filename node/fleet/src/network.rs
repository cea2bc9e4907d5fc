//! Machines that can be disconnected: network namespaces on one bridge. The bridge has its own namespace, so the host's
//! firewall does not affect it. Requires root and iproute2. Everything is removed on drop.

use std::io;
use std::os::fd::AsFd as _;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};

use crate::DeviceError;

/// The first three octets of all addresses. The range is reserved for documentation, so it hides no real network.
const NETWORK: &str = "192.0.2";
/// The bridges in the hub's namespace: the main one, and one for partitioned machines.
const BRIDGES: [&str; 2] = ["bridge", "apart"];

/// Number of networks that this process has created.
static NUMBER: AtomicU32 = AtomicU32::new(0);

/// Namespaces, their links, and the bridge between them.
#[derive(Debug)]
pub struct TestNetwork {
    /// Prefix of all names. It contains the PID and a counter, so that networks do not collide.
    prefix: String,
    /// The address of each machine, with the length of its network's prefix.
    addresses: Vec<String>,
}

impl TestNetwork {
    /// Creates a network of `machines` machines on one bridge.
    pub fn create(machines: usize) -> Result<Self, DeviceError> {
        if !rustix::process::geteuid().is_root() {
            return Err(DeviceError::NeedsRoot);
        }
        let number = NUMBER.fetch_add(1, Ordering::Relaxed);
        let prefix = format!("sb{}-{number}", std::process::id());
        let addresses = (0..machines).map(|at| address(at + 1, 24)).collect();
        // Constructed first, so that `drop` cleans up after a partial failure.
        let network = Self { prefix, addresses };
        let hub = network.hub();
        ip(&["netns", "add", &hub])?;
        for bridge in BRIDGES {
            ip(&["-n", &hub, "link", "add", bridge, "type", "bridge"])?;
            ip(&["-n", &hub, "link", "set", bridge, "up"])?;
        }
        for (at, address) in network.addresses.iter().enumerate() {
            let (space, outer) = (network.space(at), outer(at));
            ip(&["netns", "add", &space])?;
            let inner = ["peer", "name", "eth0", "netns", &space];
            ip(&[
                &["-n", &hub, "link", "add", &outer, "type", "veth"][..],
                &inner,
            ]
            .concat())?;
            ip(&[
                "-n", &hub, "link", "set", &outer, "master", BRIDGES[0], "up",
            ])?;
            ip(&["-n", &space, "addr", "add", address, "dev", "eth0"])?;
            ip(&["-n", &space, "link", "set", "eth0", "up"])?;
            ip(&["-n", &space, "link", "set", "lo", "up"])?;
        }
        Ok(network)
    }

    /// A program that starts `exe` on the machine that its `--name node-N` names, and has it listen on
    /// all addresses, as it does by default.
    pub fn program(&self, dir: &Path, exe: &Path) -> io::Result<PathBuf> {
        let path = dir.join("up-on-its-machine");
        let (prefix, exe) = (&self.prefix, exe.display());
        // `ip netns exec` would copy all mounts, which would keep the disks of other tests in use.
        let text = format!(
            "#!/bin/sh\nn=${{3#node-}}\nexec nsenter --net=/run/netns/{prefix}n$n '{exe}' \"$@\" \
             --listen /ip4/0.0.0.0/tcp/4310\n"
        );
        std::fs::write(&path, text)?;
        std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o700))?;
        Ok(path)
    }

    /// Drops all packets to and from a machine. Its link stays up, so the failure is silent.
    pub fn disconnect(&self, at: usize) -> Result<(), DeviceError> {
        ip(&["-n", &self.hub(), "link", "set", &outer(at), "nomaster"])
    }

    /// Undoes [`Self::disconnect`] or [`Self::partition`].
    pub fn reconnect(&self, at: usize) -> Result<(), DeviceError> {
        self.join(at, BRIDGES[0])
    }

    /// Partitions a machine from the others, except from those that are also partitioned.
    pub fn partition(&self, at: usize) -> Result<(), DeviceError> {
        self.join(at, BRIDGES[1])
    }

    /// Silently drops the packets from one machine to another, or stops doing so.
    pub fn set_blocked(&self, from: usize, to: usize, is_blocked: bool) -> Result<(), DeviceError> {
        let (space, host) = (self.space(from), self.host(to));
        match is_blocked {
            // No machine has this link address.
            true => ip(&[
                "-n",
                &space,
                "neigh",
                "replace",
                host,
                "dev",
                "eth0",
                "lladdr",
                "02:00:00:00:00:00",
            ]),
            false => ip(&["-n", &space, "neigh", "del", host, "dev", "eth0"]),
        }
    }

    /// Replaces a machine's address, as a restarted router might. `host` is the last octet, and must be unused. Returns
    /// the new address.
    pub fn change_address(&mut self, at: usize, host: usize) -> Result<String, DeviceError> {
        let space = self.space(at);
        let old = &mut self.addresses[at];
        // With the same prefix, the new address would be secondary and would be deleted with the old one.
        let prefix = if old.ends_with("/24") { 23 } else { 24 };
        let new = address(host, prefix);
        ip(&["-n", &space, "addr", "add", &new, "dev", "eth0"])?;
        ip(&["-n", &space, "addr", "del", old, "dev", "eth0"])?;
        *old = new;
        Ok(format!("{NETWORK}.{host}"))
    }

    /// Limits each machine's send rate. `rate` uses the syntax of `tc`, such as `1gbit`.
    pub fn limit_rate(&self, rate: &str) -> Result<(), DeviceError> {
        let bucket = [
            "root", "tbf", "rate", rate, "burst", "256k", "latency", "50ms",
        ];
        for at in 0..self.addresses.len() {
            let space = self.space(at);
            let link = ["-n", &space, "qdisc", "add", "dev", "eth0"];
            run("tc", &[&link[..], &bucket].concat())?;
        }
        Ok(())
    }

    /// The address of a machine.
    pub fn host(&self, at: usize) -> &str {
        let address = &self.addresses[at];
        address.split_once('/').map_or(address, |(host, _)| host)
    }

    /// The file of a machine's namespace.
    pub fn file(&self, at: usize) -> PathBuf {
        Path::new("/run/netns").join(self.space(at))
    }

    /// Moves the calling thread into a machine's namespace. Affects sockets created afterwards.
    pub fn enter(&self, at: usize) -> io::Result<()> {
        enter(&self.file(at))
    }

    fn join(&self, at: usize, bridge: &str) -> Result<(), DeviceError> {
        let (hub, outer) = (self.hub(), outer(at));
        ip(&["-n", &hub, "link", "set", &outer, "master", bridge])
    }

    fn hub(&self) -> String {
        format!("{}hub", self.prefix)
    }

    fn space(&self, at: usize) -> String {
        format!("{}n{at}", self.prefix)
    }
}

impl Drop for TestNetwork {
    fn drop(&mut self) {
        // Links are deleted with their namespaces. Some namespaces may not have been created.
        for space in (0..self.addresses.len())
            .map(|at| self.space(at))
            .chain([self.hub()])
        {
            let _ = ip(&["netns", "del", &space]);
        }
    }
}

/// Moves the calling thread into the network namespace of a file. Affects sockets created afterwards.
pub fn enter(network: &Path) -> io::Result<()> {
    let network = std::fs::File::open(network)?;
    let kind = Some(rustix::thread::LinkNameSpaceType::Network);
    Ok(rustix::thread::move_into_link_name_space(
        network.as_fd(),
        kind,
    )?)
}

fn outer(at: usize) -> String {
    format!("port{at}")
}

fn address(host: usize, prefix: u8) -> String {
    format!("{NETWORK}.{host}/{prefix}")
}

fn ip(args: &[&str]) -> Result<(), DeviceError> {
    run("ip", args)
}

/// Runs a program of iproute2.
fn run(program: &str, args: &[&str]) -> Result<(), DeviceError> {
    let output = Command::new(program)
        .args(args)
        .stdin(Stdio::null())
        .output();
    let output = output.map_err(|source| DeviceError::Start {
        program: program.to_owned(),
        package: Some("iproute2"),
        source,
    })?;
    if output.status.success() {
        return Ok(());
    }
    let problem = String::from_utf8_lossy(&output.stderr);
    Err(DeviceError::Failed {
        command: format!("{program} {}", args.join(" ")),
        stderr: problem.trim().to_owned(),
    })
}
