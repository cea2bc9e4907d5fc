//! Reads the volumes of a run from their nodes into the repository.

use futures::StreamExt as _;
use starling_api::{ApiError, VolumeKind, codes};
use starling_backup::coverage::{Coverage, Needed, Source, Step, Table};
use starling_backup::manifest::{Archive, Volume};
use starling_backup::retention::Part;
use starling_peer::backup::Piece;

use super::{Run, Saved};
use crate::backups::inventory::SETTLE_TIME;

impl Run<'_> {
    pub(super) async fn save_volumes(&mut self) -> Result<(), ApiError> {
        let mut coverage = Coverage::default();
        loop {
            let nodes = self.cluster.inventories().await?;
            let table = self.cluster.local.read(Table::of).await?;
            let needed = Needed::of(&table, &nodes, &self.manifest, &self.previous);
            match coverage.next_step(needed, &self.manifest) {
                Step::Read { batches, is_retry } => {
                    for batch in batches {
                        let result = self.capture(&batch, is_retry).await?;
                        coverage.record(batch, result);
                    }
                }
                Step::Wait => tokio::time::sleep(SETTLE_TIME).await,
                Step::Done => break,
            }
        }
        coverage.finish(&mut self.manifest, &self.previous);
        Ok(())
    }

    /// Stores volumes of one node.
    async fn capture(&self, sources: &[Source], copies_all: bool) -> Saved<Vec<Volume>> {
        let names = Vec::from_iter(sources.iter().map(|it| it.name.clone()));
        self.progress
            .step(format!("reading {}", names.join(", ")), 0);
        let mut pieces = match self
            .cluster
            .capture_on(sources[0].node, names, copies_all)
            .await
        {
            Ok(pieces) => pieces,
            Err(error) => return Ok(Err(error)),
        };
        let (mut saved, mut open) = (Vec::<Volume>::new(), None);
        loop {
            open = match (pieces.next().await, open) {
                (Some(Err(error)), _) => return Ok(Err(error)),
                (Some(Ok(Piece::Alive)), open) => open,
                (Some(Ok(Piece::Done)), None) => return Ok(Ok(saved)),
                (Some(Ok(Piece::Begin(name, kind))), None) => {
                    let is_new = !saved.iter().any(|it| it.name == name && it.kind == kind);
                    let Some(source) = sources.iter().find(|it| it.name == name && is_new) else {
                        break;
                    };
                    let volume = Volume {
                        name,
                        node: source.node_name.clone(),
                        has_home: source.has_home,
                        kind,
                        at_ms: self.cluster.local.date_ms(),
                        archive: Archive::default(),
                    };
                    let is_second = kind == VolumeKind::Container
                        && saved.iter().any(|it| it.name == volume.name);
                    let file = format!(
                        "{}{}.tar",
                        volume.label().replace('/', "-"),
                        if is_second { ".container" } else { "" }
                    );
                    let size = self
                        .previous
                        .volumes
                        .iter()
                        .find(|it| it.archive.file == file)
                        .map_or(0, |it| it.archive.size);
                    self.progress
                        .step(format!("volume {}", volume.label()), size);
                    Some((
                        volume,
                        self.repository
                            .upload(&self.manifest.id, Part::Archive, &file)?,
                    ))
                }
                (Some(Ok(Piece::Data(bytes))), Some((volume, upload))) => {
                    self.progress.add(bytes.len());
                    Some((volume, upload.write(&bytes).await?))
                }
                (Some(Ok(Piece::End)), Some((volume, upload))) => {
                    saved.push(Volume {
                        archive: upload.finish().await?,
                        ..volume
                    });
                    None
                }
                _ => break,
            };
        }
        Ok(Err(ApiError::new(
            codes::UNAVAILABLE,
            "its node interrupted the transfer",
        )))
    }
}
