//! A job's file reaches its owners and other nodes during crashes and partitions, and survives the loss of one store.

use std::time::Duration;

use starling_content::{CHUNK, Store, pack_bytes};
use starling_net::CallReply;
use starling_peer::PeerRequest;
use starling_peer::content::ExportSource;
use starling_schedules::{Access, Cluster, Node, Protocol, service};
use starling_wire::{Digest, JobFile, NodeId};

use crate::{Contents, ImageDirs, Label, keep};

starling_schedules::tests!(schedule);

impl Protocol for Contents {
    async fn serve(self, (from, _): (NodeId, Access), request: PeerRequest, reply: CallReply) {
        if let PeerRequest::Content(request) = request {
            self.answer(from, request, reply).await;
        }
    }
}

fn start(node: Node) -> Contents {
    let contents = Contents::new(
        Store::open(&node.dir.join("content"), 64 << 20).unwrap(),
        &node.dir.join("results"),
        node.tasks.containers,
        node.handle,
        node.peers,
        (node.name, node.clock),
        (None, Duration::from_secs(30), ImageDirs::default()),
    );
    let contents = contents.unwrap();
    starling_spawn::spawn(keep(contents.clone()));
    contents
}

fn read(contents: &Contents, name: Digest) -> Option<Vec<u8>> {
    let list = contents.store().list(name)?;
    let chunks = list
        .chunks
        .iter()
        .map(|it| contents.store().get(it.hash).ok());
    Some(chunks.collect::<Option<Vec<_>>>()?.concat())
}

#[test]
fn only_admins_are_asked_for_images_and_disks() {
    let mut cluster = Cluster::of(1, (2..=2, 2), &[], start);
    let (worker, mut admins) = (cluster.worker, cluster.admins.clone());
    let answers = cluster.run(worker, async |it| {
        let wanted = ExportSource::Image("app".to_owned());
        it.answers(&wanted, Duration::from_secs(5)).await
    });
    let mut asked = Vec::from_iter(answers.into_iter().map(|(node, _)| node));
    asked.sort();
    admins.sort();
    assert_eq!(asked, admins);
}

fn schedule(seed: u64) {
    let mut spec = service("app", 1);
    let size = [1_000, CHUNK / 4, CHUNK + CHUNK / 4][seed as usize % 3];
    // The period is a prime, so that no two chunks are equal.
    let bytes = Vec::from_iter(0..251).repeat(size / 251);
    let packed = pack_bytes(bytes.clone());
    let name = packed.name();
    spec.files.push(JobFile {
        hash: name,
        size: bytes.len() as u64,
        mode: 0o644,
        dest: "input".to_owned(),
        step: String::new(),
    });
    spec.constraints = spec.implied_constraints();
    let labels = Vec::from_iter(spec.constraints.iter().map(|it| (&*it.key, &*it.values[0])));
    let mut cluster = Cluster::new(seed, &labels, start);
    let (origin, checked) = (cluster.any_admin(), spec.clone());
    cluster.run(origin, async move |it| {
        packed.keep_in(it.store()).unwrap();
        it.check_files(&checked).await.unwrap();
    });
    let job = cluster.world.submit(origin, spec).unwrap();
    let spread = cluster.spawn(origin, async move |it| it.spread(job).await);
    cluster.fault();
    if cluster.finish(spread) == Some(2) {
        cluster.lose_files(origin);
    }
    let fetch = move |it: Contents| async move {
        let fetched = it.fetch(name, &Label::of(job, "input")).await;
        fetched.map(|()| read(&it, name))
    };
    let mut fetches = Vec::new();
    for _ in 0..6 {
        let node = cluster.any_admin();
        fetches.push(cluster.spawn(node, fetch));
        cluster.fault();
    }
    cluster.end_faults();
    cluster.within(60, |it| (!it.world.is_formed()).then(|| it.world.views()));
    cluster.within(90, |cluster| {
        let mut owners = cluster
            .daemons()
            .filter(|(node, _)| cluster.world.job(*node, job).is_some());
        let lacking = owners.find(|(_, it)| !it.store().is_whole(name));
        lacking.map(|(node, _)| format!("the owner {node:?} lacks the file"))
    });
    let expected = Some(bytes);
    for fetched in fetches
        .into_iter()
        .filter_map(|it| cluster.finish(it)?.ok())
    {
        assert!(fetched == expected, "a fetch succeeded without the file");
    }
    for node in cluster.world.nodes() {
        assert!(cluster.run(node, fetch).unwrap() == expected);
    }
}
