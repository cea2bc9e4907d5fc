//! The state of volumes, and their recovery.

use hyper::Method;
use serde::Serialize;

use super::{Client, escape};
use crate::{
    AdoptVolume, ClientError, ForgetVolume, PromoteVolume, RemovedVolume, Streamed, VolumeList,
    VolumeView,
};

impl Client {
    /// All volumes with their copies, errors and leftovers. Unlike [`Client::volumes`], this asks every node.
    pub async fn volume_status(&self) -> Result<VolumeList, ClientError> {
        self.get("/v1/volumes/status").await
    }

    /// Makes a copy of a volume its data. The one item of the stream is the new home.
    pub async fn promote_volume(
        &self,
        volume: &str,
        request: &PromoteVolume,
    ) -> Result<Streamed<VolumeView>, ClientError> {
        self.recover_volume(volume, "promote", request).await
    }

    /// Declares the data that a node has to be the volume. The one item of the stream is the new home.
    pub async fn adopt_volume(
        &self,
        volume: &str,
        request: &AdoptVolume,
    ) -> Result<Streamed<VolumeView>, ClientError> {
        self.recover_volume(volume, "adopt", request).await
    }

    async fn recover_volume(
        &self,
        volume: &str,
        action: &str,
        request: &impl Serialize,
    ) -> Result<Streamed<VolumeView>, ClientError> {
        let path = format!("/v1/volumes/{}/{action}", escape(volume));
        let body = self.encoded(request)?;
        self.stream_of(Method::POST, &path, body).await
    }

    /// As [`Client::remove_volume`], even if the volume has copies.
    pub async fn force_remove_volume(&self, volume: &str) -> Result<RemovedVolume, ClientError> {
        let path = format!("/v1/volumes/{}/remove?force=true", escape(volume));
        self.post(&path, None::<&()>).await
    }

    /// Deletes the leftovers of a volume on all reachable nodes, and keeps the volume.
    pub async fn remove_volume_leftovers(
        &self,
        volume: &str,
    ) -> Result<RemovedVolume, ClientError> {
        let path = format!("/v1/volumes/{}/remove?leftovers=true", escape(volume));
        self.post(&path, None::<&()>).await
    }

    /// As [`Client::forget_volume`], even if the volume has copies.
    pub async fn force_forget_volume(&self, volume: &str) -> Result<ForgetVolume, ClientError> {
        let volume = volume.to_owned();
        let request = ForgetVolume { volume };
        self.post("/v1/volumes/forget?force=true", Some(&request))
            .await
    }
}
