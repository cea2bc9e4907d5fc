//! Subscriptions to the endpoints of other members. Each is a long-lived call. A member's endpoints are discarded when
//! the call ends or the member is marked dead.

use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use starling_api::ApiError;
use starling_engine::Engine;
use starling_gossip::MemberState;
use starling_peer::PeerRequest;
use starling_sorted::{SortedMap, SortedSet};
use starling_wire::NodeId;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tokio_util::task::AbortOnDropHandle;

use crate::directory::Directory;
use crate::endpoint::EndpointSet;

starling_peer::calls! { PeerRequest: pub Endpoints -> starling_api::ItemStream<EndpointSet>; }

/// The shortest and the longest interval between checks of the member list. A change causes an early check.
const CHECK_INTERVAL: (Duration, Duration) = (Duration::from_millis(50), Duration::from_secs(5));
/// Delay before an ended subscription is retried.
const RETRY_DELAY: Duration = Duration::from_millis(500);

/// Subscribes to all live members, once `enabled` becomes true.
pub(crate) async fn follow(directory: Directory, mut enabled: watch::Receiver<bool>) {
    if enabled.wait_for(|enabled| *enabled).await.is_err() {
        return;
    }
    // The local endpoints are needed too.
    let _local = directory.local().listen();
    tokio::join!(follow_members(&directory), follow_roles(&directory));
}

async fn follow_members(directory: &Directory) {
    let mut subscriptions: SortedMap<NodeId, AbortOnDropHandle<()>> = SortedMap::new();
    let mut changes = directory.engine().member_changes();
    loop {
        if let Ok(there) = directory.engine().read(others).await {
            for (_, subscription) in
                Vec::from_iter(subscriptions.extract_if(.., |node, _| !there.contains(node)))
            {
                // Otherwise it could still record a report.
                subscription.abort();
                let _ = subscription.await;
            }
            directory.set_members(
                &there,
                there
                    .iter()
                    .copied()
                    .filter(|it| !subscriptions.contains_key(it)),
            );
            for node in there {
                subscriptions.entry(node).or_insert_with(|| {
                    AbortOnDropHandle::new(starling_spawn::spawn(subscribe(
                        directory.clone(),
                        node,
                    )))
                });
            }
        }
        let _ = tokio::join!(
            timeout(CHECK_INTERVAL.1, changes.changed()),
            sleep(CHECK_INTERVAL.0)
        );
    }
}

/// Has the members' reports checked again when their roles change.
async fn follow_roles(directory: &Directory) {
    let mut rosters = directory.engine().roster();
    while rosters.changed().await.is_ok() {
        let roster = rosters.borrow_and_update().clone();
        let confirmed = directory.confirmed();
        confirmed.send_modify(|confirmed| confirmed.update(&roster));
    }
}

/// The other live members.
fn others(engine: &Engine) -> SortedSet<NodeId> {
    let me = engine.gossip().me();
    let members = engine.gossip().members();
    let others = members.filter(|member| {
        member.node != me && matches!(member.state, MemberState::Alive | MemberState::Suspect)
    });
    others.map(|member| member.node).collect()
}

/// Subscribes to a member, and retries until aborted.
async fn subscribe(directory: Directory, node: NodeId) {
    loop {
        let problem = listen(&directory, node).await;
        directory.set_endpoints_of(node, None);
        tracing::debug!(node = %node.short(), ?problem, "the endpoint subscription to a member ended");
        sleep(RETRY_DELAY).await;
    }
}

/// Records a member's reports until the stream ends. Returns the error, if any.
async fn listen(directory: &Directory, node: NodeId) -> Option<ApiError> {
    let mut reports = match starling_peer::subscribe(directory.net(), node, &Endpoints).await {
        Ok(stream) => stream,
        Err(error) => return Some(error),
    };

    let (mut confirmed, mut last) = (directory.confirmed().subscribe(), None);
    loop {
        tokio::select! {
            report = reports.next() => match report? {
                Ok(report) => directory.confirm(node, last.insert(report.bounded().0)),
                Err(error) => return Some(error),
            },
            _ = confirmed.changed(), if last.is_some() => {}
        }
        let is_admin = directory.engine().roster().borrow().is_admin(&node);
        let counted = last.clone().map(|report| {
            let confirmed = confirmed.borrow_and_update();
            match is_admin {
                true => report,
                false => confirmed.filter(node, report),
            }
        });
        directory.set_endpoints_of(node, counted.map(Arc::new));
    }
}
