//! Reports this node's traffic to the engine, which passes it to the hosts of the tasks.

use starling_engine::sizing::{MEASUREMENT_INTERVAL, SizingInput};
use tokio::time::{MissedTickBehavior, interval};

use crate::directory::Directory;
use crate::wait::Waker;

/// Reports the traffic to tasks. Never returns.
pub(crate) async fn report_traffic(directory: &Directory) {
    let mut ticks = interval(MEASUREMENT_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        ticks.tick().await;
        let traffic = directory.traffic();
        if !traffic.is_empty() {
            directory.engine().measure(SizingInput::Traffic(traffic));
        }
    }
}

/// Wakes a service that fell asleep before its owner learned of a new connection. Its tasks have been withdrawn, but
/// keep running if the wake arrives within their drain period.
pub(crate) async fn keep_awake(directory: &Directory) {
    let mut changes = directory.changes();
    let mut _wakers: Vec<Waker> = Vec::new();
    while changes.next().await.is_some() {
        let sleepers = directory.sleepers(|_| true).into_iter();
        let in_use = sleepers.filter(|it| it.is_asleep && directory.meters().is_in_use(it.job()));
        _wakers = in_use.map(|it| directory.wake(it.job())).collect();
    }
}
