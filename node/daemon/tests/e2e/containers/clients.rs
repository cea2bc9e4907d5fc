//! Service features beyond plain connections: client addresses, UDP, and clients that are not tasks. Test threads act
//! as those clients, inside the network namespace of a machine or a container.

use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpStream, UdpSocket};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::thread::{scope, spawn};
use std::time::Duration;

use ppp::v2::{Addresses, Header};
use starling_api::{JobRequest, RestartPolicy};
use starling_fleet::network::enter;

use super::names::machines;
use super::private_runtime::PrivateRuntime;
use crate::partitions::wires;
use crate::world::{SOON, World, until};

/// The DNS resolver for programs on the node itself.
const RESOLVER: &str = "198.19.83.254";
/// The port on which the service echoes datagrams.
const ECHO: u16 = 5_300;

/// Runs a closure in a network namespace.
fn in_namespace<T: Send>(network: &Path, work: impl FnOnce() -> T + Send) -> T {
    let work = || {
        enter(network).unwrap();
        work()
    };
    scope(|scope| scope.spawn(work).join().unwrap())
}

/// The network namespace and IP address of a runtime's only container.
fn only_container(runtime: &PrivateRuntime) -> (PathBuf, IpAddr) {
    let id = runtime.docker(&["ps", "-q"]).unwrap();
    let format = "{{.State.Pid}} {{range .NetworkSettings.Networks}}{{.IPAddress}}{{end}}";
    let output = runtime
        .docker(&["inspect", "-f", format, id.trim()])
        .unwrap();
    let (pid, address) = output.trim().split_once(' ').unwrap();
    (
        format!("/proc/{pid}/ns/net").into(),
        address.parse().unwrap(),
    )
}

/// Resolves a name with `resolver`, from inside a network namespace.
fn resolve(network: &Path, name: &str, resolver: &str) -> Result<Ipv4Addr, String> {
    let mut command = Command::new("nsenter");
    let network = format!("--net={}", network.display());
    command.args([&network, "busybox", "nslookup", "-type=a", name, resolver]);
    let output = command.output().unwrap();
    let output = String::from_utf8_lossy(&output.stdout).into_owned();
    // The resolver's own address has a port, so it does not parse.
    let addresses = output
        .lines()
        .filter_map(|line| line.strip_prefix("Address:"));
    let address = addresses.filter_map(|text| text.trim().parse().ok()).next();
    address.ok_or(output)
}

/// Sends datagrams until they are echoed.
async fn echoed(network: &Path, at: SocketAddr) {
    let ask = || {
        let socket = UdpSocket::bind("0.0.0.0:0").unwrap();
        socket
            .set_read_timeout(Some(Duration::from_secs(1)))
            .unwrap();
        let problem = |error: std::io::Error| error.to_string();
        socket.connect(at).map_err(problem)?;
        // An empty datagram is valid, and does not mean end of stream.
        for text in ["", "one", &"x".repeat(1_400)] {
            socket.send(text.as_bytes()).map_err(problem)?;
            let mut answer = [0; 2_000];
            let length = socket.recv(&mut answer).map_err(problem)?;
            assert_eq!(&answer[..length], text.as_bytes());
        }
        Ok(())
    };
    until("datagrams come back", SOON, async || {
        in_namespace(network, ask)
    })
    .await;
}

/// Connects from a network namespace, and returns the client address in the PROXY header that the service echoes.
async fn reported_client(network: &Path, at: SocketAddr) -> IpAddr {
    let ask = || {
        use std::io::Read as _;
        let problem = |error: std::io::Error| error.to_string();
        let mut stream = TcpStream::connect(at).map_err(problem)?;
        let mut output = [0; 28];
        stream.read_exact(&mut output).map_err(problem)?;
        let header = Header::try_from(&output[..]).map_err(|error| error.to_string())?;
        match header.addresses {
            Addresses::IPv4(ends) => Ok(ends.source_address.into()),
            other => Err(format!("{other:?}")),
        }
    };
    until(
        "the service receives the client's address",
        SOON,
        async || in_namespace(network, ask),
    )
    .await
}

async fn submit(world: &World, node: usize, job: JobRequest) {
    let job = JobRequest {
        constraints: vec![format!("name=node-{node}")],
        restart: Some(RestartPolicy::Always),
        ..job
    };
    let job = world.client(0).submit(&job).await.unwrap().job;
    let runs = |job: &starling_api::JobDetail| job.summary.running == 1;
    world.job_when(0, &job, runs).await;
}

#[tokio::test]
async fn a_service_on_another_node_sees_client_addresses_and_receives_datagrams() {
    let Some(wires) = wires(2) else { return };
    let Some((world, runtimes)) = machines(&wires, 2, &["--host-names"]).await else {
        return;
    };
    let service = JobRequest {
        name: Some("teller".into()),
        networks: [("shop".to_owned(), vec!["teller".to_owned()])].into(),
        proxy_protocol: vec![7_000],
        ..PrivateRuntime::job("exec nc -ll -p 7000 -e head -c 28")
    };
    submit(&world, 1, service).await;
    let client = JobRequest {
        networks: [("shop".to_owned(), Vec::new())].into(),
        ..PrivateRuntime::job("grep nameserver /etc/resolv.conf; exec sleep 1000")
    };
    submit(&world, 0, client).await;
    let (there, _) = only_container(&runtimes[1]);
    spawn(move || {
        enter(&there).unwrap();
        let socket = UdpSocket::bind(("0.0.0.0", ECHO)).unwrap();
        let mut datagram = [0; 2_000];
        // Until the test ends.
        while let Ok((length, from)) = socket.recv_from(&mut datagram) {
            let _ = socket.send_to(&datagram[..length], from);
        }
    });

    let (here, address) = only_container(&runtimes[0]);
    let id = runtimes[0].docker(&["ps", "-q"]).unwrap();
    let output = runtimes[0]
        .docker(&["exec", id.trim(), "cat", "/etc/resolv.conf"])
        .unwrap();
    let resolver = output
        .lines()
        .find_map(|line| line.strip_prefix("nameserver "));
    let resolver = resolver.unwrap_or_else(|| panic!("{output}"));
    let teller = until("the container resolves it", SOON, async || {
        resolve(&here, "teller", resolver)
    })
    .await;
    assert_eq!(
        reported_client(&here, (teller, 7_000).into()).await,
        address
    );
    echoed(&here, (teller, ECHO).into()).await;

    // The same for the programs of a machine.
    let machine = wires.file(0);
    let teller = until("the machine resolves it", SOON, async || {
        resolve(&machine, "teller.internal", RESOLVER)
    })
    .await;
    let from = reported_client(&machine, (teller, 7_000).into()).await;
    assert_eq!(from, IpAddr::from([198, 19, 83, 1]));
    echoed(&machine, (teller, ECHO).into()).await;
    let unknown = resolve(&machine, "nobody.internal", RESOLVER).unwrap_err();
    assert!(unknown.contains("NXDOMAIN"), "{unknown}");
    let services = world.cli(0, &["services"]).await.ok();
    assert!(services.contains(&format!("{ECHO}/udp")), "{services}");
    world.end().await;
}
