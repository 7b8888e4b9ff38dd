//! Uploads, pulls, lists and removes the cluster's images.

use crate::api::Api;
use anyhow::Context as _;
use skiff_proto::fleet;
use std::path::Path;

impl Api {
    /// Uploads an image archive (`docker save` or OCI) to the cluster. Returns one record per image name, at least one.
    pub async fn put_image(&self, archive: &Path) -> anyhow::Result<Vec<fleet::ImageRecord>> {
        self.put_image_with_progress(archive, |_| {}).await
    }

    /// Like [`Api::put_image`]. `on_bytes` receives the size of each chunk that is sent.
    pub async fn put_image_with_progress(
        &self,
        archive: &Path,
        on_bytes: impl Fn(u64) + Send + 'static,
    ) -> anyhow::Result<Vec<fleet::ImageRecord>> {
        use tokio::io::AsyncReadExt as _;
        let mut file = tokio::fs::File::open(archive)
            .await
            .with_context(|| format!("opening the archive {}", archive.display()))?;

        let (sender, chunks) = tokio::sync::mpsc::channel(4);
        let reader = tokio::spawn(async move {
            loop {
                let mut data = vec![0; 1 << 20];
                let count = file.read(&mut data).await?;
                data.truncate(count);
                let chunk = fleet::ImageChunk { data: data.into() };
                if count == 0 || sender.send(chunk).await.is_err() {
                    return Ok::<_, std::io::Error>(());
                }
            }
        });

        let response = self.put_chunks(chunks, on_bytes).await;
        reader.await?.with_context(|| format!("reading the archive {}", archive.display()))?;
        response
    }

    /// Uploads an image archive from a stream of chunks. `on_bytes` receives the size of each.
    pub async fn put_chunks(
        &self,
        chunks: tokio::sync::mpsc::Receiver<fleet::ImageChunk>,
        on_bytes: impl Fn(u64) + Send + 'static,
    ) -> anyhow::Result<Vec<fleet::ImageRecord>> {
        let stream = tokio_stream::wrappers::ReceiverStream::new(chunks);
        let stream = futures_util::StreamExt::inspect(stream, move |chunk| on_bytes(chunk.data.len() as u64));
        let response = crate::grpc::client(self.grpc()?).put_image(stream).await;
        Ok(response.map_err(|status| crate::grpc::status_to_error(self.host(), &status))?.into_inner().images)
    }

    /// Has a server pull an image from its registry and store it for the cluster. `docker_config` may be empty.
    pub async fn pull_image(
        &self,
        reference: &str,
        docker_config: Vec<u8>,
        mut on_progress: impl FnMut(&fleet::PullProgress),
    ) -> anyhow::Result<fleet::ImageRecord> {
        let request = fleet::PullRequest { reference: reference.to_owned(), docker_config: docker_config.into() };
        let response = crate::grpc::client(self.grpc()?).pull_image(request).await;
        let to_error = |status| crate::grpc::status_to_error(self.host(), &status);
        let mut updates = response.map_err(to_error)?.into_inner();

        loop {
            let progress = updates
                .message()
                .await
                .map_err(to_error)?
                .context("the server closed the stream before the pull finished")?;
            on_progress(&progress);
            if let Some(image) = progress.image {
                return Ok(image);
            }
        }
    }

    /// Lists the images stored in the cluster.
    pub async fn images(&self) -> anyhow::Result<Vec<fleet::ImageRecord>> {
        let response = crate::grpc::client(self.grpc()?).images(fleet::ImageRequest::default()).await;
        Ok(response.map_err(|status| crate::grpc::status_to_error(self.host(), &status))?.into_inner().images)
    }

    /// Removes an image name from the cluster.
    pub async fn remove_image(&self, reference: &str) -> anyhow::Result<fleet::ImageRecord> {
        let request = fleet::ImageRequest { reference: reference.to_owned(), ..Default::default() };
        let response = crate::grpc::client(self.grpc()?).remove_image(request).await;
        Ok(response.map_err(|status| crate::grpc::status_to_error(self.host(), &status))?.into_inner())
    }
}
