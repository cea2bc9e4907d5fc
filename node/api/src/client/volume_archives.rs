//! Export and import of volumes.

use hyper::Method;

use super::{Client, escape};
use crate::{ArchiveProgress, ClientError, ExportVolume, ImportVolume, Streamed};

impl Client {
    /// Exports a volume. After the item with the archive, the daemon keeps its content until the stream is dropped.
    pub async fn export_volume(
        &self,
        volume: &str,
        request: &ExportVolume,
    ) -> Result<Streamed<ArchiveProgress>, ClientError> {
        let path = format!("/v1/volumes/{}/export", escape(volume));
        self.stream_of(Method::POST, &path, self.encoded(request)?)
            .await
    }

    /// Imports a volume. Dropping the stream cancels that, unless the data is already being replaced.
    pub async fn import_volume(
        &self,
        volume: &str,
        request: &ImportVolume,
    ) -> Result<Streamed<ArchiveProgress>, ClientError> {
        let path = format!("/v1/volumes/{}/import", escape(volume));
        self.stream_of(Method::POST, &path, self.encoded(request)?)
            .await
    }
}
