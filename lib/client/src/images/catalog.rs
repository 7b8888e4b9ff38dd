//! Lists and removes images, and has a server pull one.

use super::session::next_data;
use crate::api::Api;
use crate::error::{Error, Result};
use crate::grpc;
use anyhow::{anyhow, bail};
use hyper::body::Incoming;
use skiff_oci::PullProgress;
use skiff_proto::fleet as pb;
use skiff_routes::images::{self, CopyRequest, ImageRecord, Pull, PullEvent};

const PULL_INTERRUPTED: &str = "the server closed the stream before the pull finished";

type OnProgress<'a> = &'a (dyn Fn(PullProgress) + Sync);

impl Api {
    /// Lists the images that the user may pull.
    pub async fn images(&self) -> anyhow::Result<Vec<ImageRecord>> {
        if let Some(records) = self.if_images_supported(self.request(&images::LIST, &()).await)? {
            return Ok(records);
        }

        let response = grpc::client(self.grpc()?).images(pb::ImageRequest::default()).await;
        let list = response.map_err(|status| self.explain_older(&status))?.into_inner();
        Ok(list.images.into_iter().map(record_of).collect())
    }

    /// Removes an image name from the cluster.
    pub async fn remove_image(&self, reference: &str) -> anyhow::Result<ImageRecord> {
        let reference = reference.to_owned();
        if let Some(record) = self.if_images_supported(self.request(&images::REMOVE, &reference).await)? {
            return Ok(record);
        }

        let response =
            grpc::client(self.grpc()?).remove_image(pb::ImageRequest { reference, ..Default::default() }).await;
        Ok(record_of(response.map_err(|status| self.explain_older(&status))?.into_inner()))
    }

    /// Has a server pull an image from its registry and store it for the cluster.
    pub async fn pull_image(&self, pull: Pull, on_progress: OnProgress<'_>) -> anyhow::Result<ImageRecord> {
        let Some(body) = self.if_images_supported(self.request_stream(&images::PULL, &pull).await)? else {
            return self.pull_by_grpc(pull, on_progress).await;
        };

        self.follow_pull(body, on_progress).await
    }

    /// Has the cluster store a namespace's copy of an image. Returns `None` for an older server.
    pub async fn copy_image(&self, request: &CopyRequest) -> anyhow::Result<Option<ImageRecord>> {
        match self.if_images_supported(self.request_stream(&images::COPY, request).await)? {
            Some(body) => self.follow_pull(body, &|_| {}).await.map(Some),
            None => Ok(None),
        }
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
        bail!(PULL_INTERRUPTED)
    }

    async fn pull_by_grpc(&self, pull: Pull, on_progress: OnProgress<'_>) -> anyhow::Result<ImageRecord> {
        let request = pb::PullRequest { reference: pull.reference, docker_config: pull.docker_config.into() };
        let response = grpc::client(self.grpc()?).pull_image(request).await;
        let mut updates = response.map_err(|status| self.explain_older(&status))?.into_inner();

        while let Some(update) = updates.message().await.map_err(|status| self.explain_older(&status))? {
            let pb::PullProgress { layers, layers_total, bytes, bytes_total, image } = update;
            on_progress(PullProgress { layers, layers_total, bytes, bytes_total, layers_from_peers: 0 });
            if let Some(image) = image {
                return Ok(record_of(image));
            }
        }
        bail!(PULL_INTERRUPTED)
    }

    /// Returns `None` for an older server, which denies these paths to all but administrators.
    pub(super) fn if_images_supported<T>(&self, response: Result<T>) -> anyhow::Result<Option<T>> {
        match response {
            Err(Error::Forbidden(status)) if status.resource == "*" => Ok(None),
            response => self.if_supported(response),
        }
    }
}

/// Converts the record of a gRPC call to that of a route.
pub fn record_of(pb::ImageRecord { reference, digest, manifest, size, created, .. }: pb::ImageRecord) -> ImageRecord {
    ImageRecord { reference, digest, manifest, size, created }
}
