//! Services start, move and stop during crashes and partitions. Each directory lists the tasks that its node can reach.

use starling_engine::{Command, Target};
use starling_net::CallReply;
use starling_peer::PeerRequest;
use starling_peer::reply::respond_with_stream;
use starling_schedules::{Access, Cluster, Node, Protocol, service};
use starling_sorted::SortedSet;
use starling_wire::{Epoch, JobSpec, NodeId, TaskId};

use crate::{Directory, Endpoints};

starling_schedules::tests!(schedule);

impl Protocol for Directory {
    async fn serve(self, (_, access): (NodeId, Access), request: PeerRequest, reply: CallReply) {
        if let PeerRequest::Endpoints = request {
            let reports = self.local_endpoints(access == Access::Full);
            respond_with_stream::<Endpoints, _>(reply, reports).await;
        }
    }
}

fn start(node: Node) -> Directory {
    let (directory, watch) = Directory::new(node.peers, node.handle, node.tasks);
    starling_spawn::spawn(watch);
    directory.follow();
    directory
}

fn web(count: u32) -> JobSpec {
    let mut spec = service("web", count);
    spec.expose.push(8080);
    spec.constraints = spec.implied_constraints();
    spec
}

/// Whether an owner has taken a task out of service, and cannot reach its host to stop it.
fn is_being_stopped(cluster: &Cluster<Directory>, (host, key): &(NodeId, (TaskId, Epoch))) -> bool {
    let mut owners = cluster
        .daemons()
        .filter(|(owner, _)| !cluster.reaches(*owner, *host));
    owners.any(|(owner, _)| {
        cluster
            .world
            .engine(owner)
            .unwrap()
            .leaving()
            .any(|it| it == *key)
    })
}

/// Compares each directory with the processes of the machines. The tasks of `optional` may be missing.
fn difference(cluster: &Cluster<Directory>, optional: impl Fn(NodeId) -> bool) -> Option<String> {
    cluster.daemons().find_map(|(node, directory)| {
        let listed = directory.endpoints(|_| true).into_iter();
        let listed: SortedSet<_> = listed.map(|it| (it.node, it.endpoint.key())).collect();
        let machines = cluster
            .world
            .machines
            .iter()
            .filter(|it| cluster.reaches(node, it.node));
        let running = machines.flat_map(|machine| {
            let tasks = machine.tasks.iter().filter(|(_, it)| it.ended.is_none());
            tasks.map(|(task, it)| (machine.node, (*task, it.epoch)))
        });
        let running: SortedSet<_> = running
            .filter(|it| listed.contains(it) || !(optional(it.0) || is_being_stopped(cluster, it)))
            .collect();
        (listed != running).then(|| format!("{node:?} lists {listed:?}, but {running:?} run"))
    })
}

fn schedule(seed: u64) {
    let implied = web(1).constraints;
    let labels = Vec::from_iter(implied.iter().map(|it| (&*it.key, &*it.values[0])));
    let mut cluster = Cluster::new(seed, &labels, start);
    let lasting = cluster.world.submit(cluster.admins[0], web(3)).unwrap();
    for _ in 0..8 {
        let (node, count) = (cluster.any_admin(), 1 + cluster.draw(3));
        let jobs = cluster.world.engine(node).unwrap().jobs();
        match (jobs.last().map(|job| job.id), cluster.draw(4)) {
            (Some(job), 0) if job != lasting => {
                _ = cluster.world.command(node, Command::Stop(Target::Job(job)))
            }
            (Some(job), 1) => _ = cluster.world.command(node, Command::Scale { job, count }),
            (_, 2) => cluster.submit(web(count)),
            _ => {}
        }
        cluster.fault();
    }
    // A worker's tasks count only once a reachable admin has confirmed them.
    cluster.within(45, |it| difference(it, |host| host == it.worker));
    cluster.end_faults();
    cluster.within(60, |cluster| {
        let is_empty = cluster
            .daemons()
            .any(|(_, it)| it.endpoints(|_| true).is_empty());
        difference(cluster, |_| false).or_else(|| is_empty.then(|| "no task runs".to_owned()))
    });
}
