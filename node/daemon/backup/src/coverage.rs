//! The volumes of a run, and the proof that the run has read them all.
//!
//! Volumes move while others are read. So a run has rounds: each asks the nodes again, and reads the volumes that are
//! still lacking from where they are now. Whatever lacks after the last round makes the backup partial.

mod sources;

use starling_api::text::span;
use starling_api::{ApiError, codes};
use starling_sorted::SortedSet;

use crate::manifest::{Manifest, Volume};
pub use sources::{Needed, Source, Table};

/// Maximum number of rounds that read volumes.
const ROUNDS: usize = 3;

/// Volumes of one node that are read at one instant.
pub type Batch = Vec<Source>;

/// The next step of a run.
pub enum Step {
    /// Read these volumes. If they were tried before, the node copies all their files first.
    Read {
        batches: Vec<Batch>,
        is_retry: bool,
    },
    /// The home of a volume is changing. Ask the nodes again after a moment.
    Wait,
    Done,
}

/// The result of reading a batch.
struct Capture {
    batch: Batch,
    result: Result<Vec<Volume>, ApiError>,
}

impl Capture {
    /// The archives of a volume. A volume with a home may have been read on an earlier one.
    fn archives<'a>(&'a self, source: &'a Source) -> impl Iterator<Item = &'a Volume> {
        self.result.iter().flatten().filter(|it| source.is(it))
    }

    fn is_of(&self, batch: &[Source]) -> bool {
        let place = |source: &Source| (source.name.clone(), source.node);
        self.batch.iter().map(place).eq(batch.iter().map(place))
    }
}

/// The state of a batch.
enum Verdict<'a> {
    /// The backup has all data that exists.
    Stored(&'a Capture),
    /// Another attempt may succeed. The text is the problem if there is none.
    Lacking(String),
    Failed(String),
}

#[derive(Default)]
pub struct Coverage {
    rounds: usize,
    /// The volumes that the run is responsible for. One that a later job creates belongs to the next run.
    names: Option<SortedSet<String>>,
    needed: Needed,
    /// Oldest first.
    captures: Vec<Capture>,
}

impl Coverage {
    /// Compares the volumes that were read with those that the cluster has now.
    pub fn next_step(&mut self, mut needed: Needed, manifest: &Manifest) -> Step {
        let names = self.names.get_or_insert_with(|| needed.names());
        let specs = || manifest.jobs.iter().map(|job| &job.spec.0);
        needed.batches.retain(|batch| {
            batch.iter().any(|source| {
                names.contains(&source.name) || specs().any(|it| it.keeps_volume(&source.name))
            })
        });
        self.needed = needed;
        self.rounds += 1;
        let all = self.needed.batches.iter();
        let lacking = all.filter(|batch| matches!(self.judge(batch), Verdict::Lacking(_)));
        let (waiting, batches): (Vec<_>, Vec<_>) = lacking
            .cloned()
            .partition(|batch| batch.iter().any(|source| source.is_moving));
        if self.rounds > ROUNDS || (batches.is_empty() && waiting.is_empty()) {
            Step::Done
        } else if batches.is_empty() {
            Step::Wait
        } else {
            let is_retry = !self.captures.is_empty();
            Step::Read { batches, is_retry }
        }
    }

    pub fn record(&mut self, batch: Batch, result: Result<Vec<Volume>, ApiError>) {
        self.captures.push(Capture { batch, result });
    }

    fn judge(&self, batch: &[Source]) -> Verdict<'_> {
        let mut latest_first = self.captures.iter().rev();
        let has_all = |capture: &&Capture| {
            let mut sources = batch.iter();
            sources.all(|source| capture.archives(source).next().is_some())
        };
        if let Some(capture) = latest_first.clone().find(has_all) {
            return Verdict::Stored(capture);
        }
        if let Some(problem) = batch.iter().find_map(|source| source.problem.clone()) {
            return Verdict::Failed(problem);
        }
        if batch.iter().any(|source| source.is_moving) {
            return Verdict::Lacking("its home is changing".to_owned());
        }
        let Some(capture) = latest_first.find(|capture| capture.is_of(batch)) else {
            return Verdict::Lacking("it has moved during the run".to_owned());
        };
        let node = batch.first().map_or("", |source| &source.node_name);
        let is_lost =
            |source: &Source| source.must_exist && capture.archives(source).next().is_none();
        match &capture.result {
            Ok(_) if batch.iter().any(is_lost) => {
                Verdict::Lacking(format!("{node} has none of its data"))
            }
            Ok(_) => Verdict::Stored(capture),
            Err(error) => {
                let text = match error.message.contains(node) {
                    true => error.to_string(),
                    false => format!("on {node}, {error}"),
                };
                match error.code == codes::BUSY {
                    true => Verdict::Lacking(text),
                    false => Verdict::Failed(text),
                }
            }
        }
    }

    /// Adds the volumes to the manifest. One that was not read is missing, and has its data from the `previous` backup.
    pub fn finish(self, manifest: &mut Manifest, previous: &Manifest) {
        for batch in &self.needed.batches {
            let verdict = self.judge(batch);
            for source in batch {
                let cause = match &verdict {
                    Verdict::Stored(capture) => {
                        manifest.volumes.extend(capture.archives(source).cloned());
                        continue;
                    }
                    Verdict::Lacking(cause) | Verdict::Failed(cause) => cause,
                };
                let old = previous.volumes.iter().filter(|it| source.is(it));
                let age = old.clone().next().map(|volume| {
                    let age = span(manifest.at_ms.saturating_sub(volume.at_ms));
                    format!(", so its data is {age} old")
                });
                manifest.missing.push(format!(
                    "volume {}: {cause}{}",
                    source.name,
                    age.unwrap_or_default()
                ));
                manifest.volumes.extend(old.cloned());
            }
        }
        let excluded = self.needed.excluded.iter();
        manifest
            .not_covered
            .extend(excluded.map(|name| format!("the volume {name}, which has backup=false")));
    }
}
