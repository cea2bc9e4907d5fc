//! One run of a daemon. Dropping it ends all its tasks, as a crash does.

use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use starling_api::NodeRef;
use starling_exec::{Containers, ContainersConfig, ExecConfig, Sockets, TaskNetwork};
use starling_local::clock::Clock;
use starling_local::handle::{EventLog, Handle, Request};
use starling_local::history::History;
use starling_net::{CallReply, IncomingCall, MAX_REQUEST};
use starling_peer::{PeerRequest, Peers, reply};
use starling_sim::sim::World;
use starling_trust::audit::Audit;
use starling_trust::members::{Access, Permit};
use starling_views::views::node_ref;
use starling_wire::{NodeId, codec};
use tokio::runtime::{Builder, Runtime};
use tokio::sync::mpsc;
use tokio::time::timeout;

use crate::network::{MemoryPeers, Network};

/// The parts of a daemon on which a protocol is built.
#[derive(Clone)]
pub struct Node {
    pub id: NodeId,
    pub name: NodeRef,
    /// The data directory, which survives a crash.
    pub dir: PathBuf,
    pub handle: Handle,
    pub peers: Arc<dyn Peers>,
    pub clock: Clock,
    pub tasks: TaskNetwork,
}

impl Node {
    pub fn audit(&self) -> Audit {
        Audit::open(
            &self.dir.join("audit"),
            self.name.clone(),
            self.handle.trust().clone(),
        )
        .unwrap()
    }
}

/// One node's part of the protocol under test.
pub trait Protocol: Clone + Send + 'static {
    /// Serves a call that the daemon's rules have authorised.
    fn serve(
        self,
        caller: (NodeId, Access),
        request: PeerRequest,
        reply: CallReply,
    ) -> impl Future<Output = ()> + Send;
}

pub(crate) struct Daemon<P> {
    pub(crate) protocol: P,
    pub(crate) runtime: Runtime,
    node: Node,
    requests: mpsc::Receiver<Request>,
}

impl<P: Protocol> Daemon<P> {
    pub(crate) fn start(
        id: NodeId,
        (dir, date): (PathBuf, Duration),
        world: &World,
        network: &Arc<Mutex<Network>>,
        start: &dyn Fn(Node) -> P,
    ) -> Self {
        let runtime = Builder::new_current_thread()
            .enable_time()
            .start_paused(true)
            .build()
            .unwrap();
        let _entered = runtime.enter();
        let (engine, clock) = (world.engine(id).unwrap(), Clock::simulated(date));
        let events = EventLog::new(History::open(&dir, 0), None, clock.dates());
        let (handle, requests) = Handle::new(events);
        handle.publish_trust(engine);
        let config = ContainersConfig {
            node: id.to_string(),
            sockets: Sockets::Off,
            image_cache: Default::default(),
            docker_config: None,
        };
        let tasks = ExecConfig::new(dir.join("tasks"), PathBuf::new());
        std::fs::create_dir_all(&tasks.dir).unwrap();
        let (containers, ..) = runtime.block_on(Containers::open(config, &tasks)).unwrap();
        let node = Node {
            id,
            name: node_ref(engine, &id),
            dir,
            handle: handle.clone(),
            peers: Arc::new(MemoryPeers {
                me: id,
                network: Arc::clone(network),
            }),
            clock,
            tasks: TaskNetwork::open(containers, &tasks.dir),
        };
        let protocol = start(node.clone());
        let (calls, mut incoming) = mpsc::channel(64);
        let server = protocol.clone();
        runtime.spawn(async move {
            while let Some(call) = incoming.recv().await {
                tokio::spawn(authorise(server.clone(), handle.clone(), call));
            }
        });
        let listener = (runtime.handle().clone(), calls);
        network.lock().unwrap().listeners.insert(id, listener);
        Self {
            protocol,
            runtime,
            node,
            requests,
        }
    }

    /// Runs the daemon's tasks, and answers their reads of the engine.
    pub(crate) fn run_for(&mut self, length: Duration, world: &World) {
        let engine = world.engine(self.node.id).unwrap();
        self.node.handle.trust().update_roster(engine);
        self.node.handle.signals().all();
        let drive = async {
            while let Some(request) = self.requests.recv().await {
                match request {
                    Request::Read(read) => read(engine),
                    Request::Measured(_) => {}
                    _ => panic!("the simulated driver only reads the engine"),
                }
            }
        };
        let _ = self
            .runtime
            .block_on(async { timeout(length, drive).await });
    }
}

async fn authorise(protocol: impl Protocol, handle: Handle, call: IncomingCall) {
    let request = codec::decode_shared(&call.request, MAX_REQUEST).unwrap();
    match Permit::new(&handle, call.from, &request, |_| false).await {
        Ok(permit) => {
            protocol
                .serve((call.from, permit.access), request, call.reply)
                .await
        }
        Err(error) => reply::send(call.reply, &codec::encode(&Err::<(), _>(error))).await,
    }
}
