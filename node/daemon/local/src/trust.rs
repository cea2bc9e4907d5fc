//! The engine's roster and date, for the requests that cannot wait for the engine.

use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use parking_lot::Mutex;
use starling_engine::Engine;
use starling_engine::trust::{CLOCK_TOLERANCE, Roster};
use starling_wire::Time;
use tokio::sync::watch;
use tokio::time::Instant;

/// Maximum age of the published date.
const REFRESH_INTERVAL: Duration = Duration::from_secs(1);
/// Difference up to which the wall clock is taken, because it is more precise. The engine ignores a minute of drift.
const MAX_DRIFT: Duration = Duration::from_secs(61);

#[derive(Clone, Copy)]
struct Reading {
    at: Instant,
    date: Time,
    /// The time of the log's newest entry, if the date is well before most entries.
    floor: Option<Time>,
}

/// The published state. Clones share it.
#[derive(Clone, Default)]
pub struct Published {
    roster: watch::Sender<Arc<Roster>>,
    reading: Arc<Mutex<Option<Reading>>>,
}

impl Published {
    pub(crate) fn roster(&self) -> watch::Receiver<Arc<Roster>> {
        self.roster.subscribe()
    }

    pub fn update_roster(&self, engine: &Engine) {
        if !Arc::ptr_eq(&self.roster.borrow(), engine.roster()) {
            self.roster.send_replace(Arc::clone(engine.roster()));
        }
    }

    /// Publishes the roster, and the date at the engine's time `now`.
    pub fn update(&self, engine: &Engine, now: Time) {
        self.update_roster(engine);
        let mut reading = self.reading.lock();
        if reading.is_none_or(|it| it.at.elapsed() >= REFRESH_INTERVAL) {
            let (date, log) = (engine.cluster_time(now), engine.trust_log());
            let is_behind = log.date().since(date) > CLOCK_TOLERANCE;
            let newest = || log.entries().map(|entry| entry.at).max();
            *reading = Some(Reading {
                at: Instant::now(),
                date,
                floor: is_behind.then(newest).flatten(),
            });
        }
    }

    fn reading(&self) -> Option<Reading> {
        *self.reading.lock()
    }

    /// The admins' wall-clock time, by which credentials expire.
    pub fn date(&self) -> Time {
        let wall = SystemTime::now().duration_since(UNIX_EPOCH);
        let wall = Time::ZERO + wall.unwrap_or_default();
        let agreed = self.reading().map(|it| it.date + it.at.elapsed());
        let is_off = |agreed: &Time| agreed.since(wall).max(wall.since(*agreed)) > MAX_DRIFT;
        agreed.filter(is_off).unwrap_or(wall)
    }

    /// The date for a record. If the clock is known to be behind, it is the latest time that has certainly passed.
    pub fn record_date(&self) -> Time {
        let floor = self.reading().and_then(|it| it.floor);
        self.date().max(floor.unwrap_or_default())
    }
}
