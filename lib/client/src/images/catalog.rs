//! Lists and removes images, and has a server pull one.

use super::session::next_data;
use crate::api::Api;
use anyhow::{anyhow, bail};
use hyper::body::Incoming;
use skiff_oci::PullProgress;
use skiff_proto::fleet as pb;
use skiff_routes::images::{self, CopyRequest, ImageRecord, Pull, PullEvent};

type OnProgress<'a> = &'a (dyn Fn(PullProgress) + Sync);

impl Api {
    /// Lists the images that the user may pull.
    pub async fn images(&self) -> anyhow::Result<Vec<ImageRecord>> {
        self.plain(self.request(&images::LIST, &()).await)
    }

    /// Removes an image name from the cluster.
    pub async fn remove_image(&self, reference: &str) -> anyhow::Result<ImageRecord> {
        self.plain(self.request(&images::REMOVE, &reference.to_owned()).await)
    }

    /// Has a server pull an image from its registry and store it for the cluster.
    pub async fn pull_image(&self, pull: Pull, on_progress: OnProgress<'_>) -> anyhow::Result<ImageRecord> {
        let body = self.plain(self.request_stream(&images::PULL, &pull).await)?;
        self.follow_pull(body, on_progress).await
    }

    /// Has the cluster store a namespace's copy of an image.
    pub async fn copy_image(&self, request: &CopyRequest) -> anyhow::Result<ImageRecord> {
        let body = self.plain(self.request_stream(&images::COPY, request).await)?;
        self.follow_pull(body, &|_| {}).await
    }

    async fn follow_pull(&self, mut body: Incoming, on_progress: OnProgress<'_>) -> anyhow::Result<ImageRecord> {
        let mut unread = Vec::new();
        while let Some(data) = next_data(&mut body).await? {
            unread.extend_from_slice(&data);

            while let Some(end) = unread.iter().position(|byte| *byte == b'\n') {
                let event = skiff_json::from_slice(unread.drain(..=end).as_slice())?;
                match event {
                    PullEvent::Progress { layers, layers_total, bytes, bytes_total } => {
                        on_progress(PullProgress { layers, layers_total, bytes, bytes_total, layers_from_peers: 0 });
                    }
                    PullEvent::Pulled(record) => return Ok(record),
                    PullEvent::Failed(reason) => {
                        return Err(anyhow!(reason).context(format!("calling the server at {}", self.host())));
                    }
                }
            }
        }
        bail!("the server closed the stream before the pull finished")
    }
}

/// Converts the record of a gRPC call to that of a route.
pub fn record_of(pb::ImageRecord { reference, digest, manifest, size, created, .. }: pb::ImageRecord) -> ImageRecord {
    ImageRecord { reference, digest, manifest, size, created }
}
