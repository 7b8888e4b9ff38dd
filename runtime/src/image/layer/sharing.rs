//! Peer-to-peer layer sharing between nodes (docs/decisions/0030). A peer's stream is limited in size and time, and is
//! not parsed until its digest matches the image's configuration. After any failure, the layer is fetched from the
//! image's source.

use super::install::{LayerVisibility, StagedLayer};
use super::outline;
use super::peers::{LayerOffer, Peers};
use crate::error::{Context, Error, Result};
use crate::image::blocking;
use crate::image::store::content::ImageStore;
use crate::image::store::disk_space::explain_disk_full;
use crate::image::store::index::LayerRecord;
use skiff_oci::Digest;
use skiff_oci::ProgressMeter;
use skiff_oci::spec::Manifest;
use std::fs;
use std::io::{self, Write};
use std::sync::Arc;
use std::time::Duration;
use tokio::io::AsyncReadExt as _;
use tokio::time::{Instant, timeout_at};

/// Smaller layers are faster to download than to look up on peers.
const MIN_SHARED_BYTES: u64 = 1 << 20;
/// Bytes buffered before each write, and the time limit for receiving them.
const CHUNK_BYTES: u64 = 1 << 20;
const CHUNK_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum decompression ratio. Manifests do not record the tar's size; about 3 is typical.
const COMPRESSION_RATIO_MAX: u64 = 6;
/// Compressed bytes per second below which a peer is not worth using.
const RATE_MIN: u64 = 2 << 20;

impl ImageStore {
    /// Tries these peers first for layers, and stores new layers so that they can be shared. For an
    /// [unpacked-only](ImageStore::keep_unpacked_only) store.
    pub fn share_with(&self, peers: Arc<dyn Peers>) {
        self.sources().peers = Some(peers);
    }

    /// The names of the layers that may be shared with any node.
    pub fn shared_layers(&self) -> Vec<String> {
        let entries = fs::read_dir(self.outlines_dir()).into_iter().flatten().flatten();
        entries.filter_map(|entry| entry.file_name().into_string().ok()).collect()
    }

    /// Writes the tar of one of [`ImageStore::shared_layers`].
    pub fn send_layer(&self, name: &str, writer: impl Write) -> Result<()> {
        let mut writer = io::BufWriter::with_capacity(1 << 18, writer);
        let sent = outline::rebuild_tar(&self.outlines_dir().join(name), &self.layers_dir().join(name), &mut writer);
        sent.context(|| "send a layer".into())
    }

    /// Fetches layers of a public image from peers, and returns those still missing. The manifest and configuration
    /// must already be stored.
    pub async fn fetch_from_peers(&self, manifest: &Digest, meter: &ProgressMeter<'_>) -> Result<Vec<LayerRecord>> {
        let image = self.read_image(manifest)?;
        let descriptors = self.document::<Manifest>(&image.manifest)?.layers;
        let mut to_fetch: Vec<(LayerRecord, u64)> = Vec::new();
        let private = self.private_content("", &[]);
        for (layer, descriptor) in image.layers.into_iter().zip(descriptors) {
            let is_stored =
                !private.contains(&layer.dir_name()) && (self.is_blob_redundant(&layer) || self.has_blob(&layer.blob));
            if !is_stored && to_fetch.iter().all(|(other, _)| other.diff_id != layer.diff_id) {
                to_fetch.push((layer, descriptor.size));
            }
        }

        let bytes = meter.begin(to_fetch.iter().map(|(_, size)| *size));
        self.ensure_space(bytes).map_err(|error| explain_disk_full(error, self.dir()))?;

        let mut missing = Vec::new();
        for (layer, size) in to_fetch {
            let store = self.clone();
            match self.fetch_layer_from_peer(&layer, size, LayerVisibility::Nodes, meter).await {
                Some(unpacked) => blocking(move || store.commit_staged(&[unpacked])).await?,
                None => missing.push(layer),
            }
        }
        Ok(missing)
    }

    /// Fetches and stages a layer of `size` compressed bytes, if a peer provides it.
    pub(in crate::image) async fn fetch_layer_from_peer(
        &self,
        layer: &LayerRecord,
        size: u64,
        visibility: LayerVisibility,
        meter: &ProgressMeter<'_>,
    ) -> Option<StagedLayer> {
        let (bytes_max, timeout) = bounds(layer.blob != layer.diff_id, size);
        let peers = self.sources().peers.clone()?;
        // The tar and its unpacked files briefly coexist on disk.
        if size < MIN_SHARED_BYTES || !self.has_space(bytes_max.saturating_mul(2)) {
            return None;
        }

        let mut offer = peers.offer(&layer.dir_name()).await?;
        let mut reported_bytes = 0;
        let mut on_progress = |bytes: u64| {
            meter.count(|progress| progress.bytes = progress.bytes - reported_bytes + bytes.min(size));
            reported_bytes = bytes.min(size);
        };
        let unpacked = match self.receive(&mut offer, &layer.diff_id, (bytes_max, timeout), &mut on_progress).await {
            Ok(tar) => {
                let store = self.clone();
                let layer = layer.clone();
                // If the verified tar cannot be unpacked, the retry from the image's source reports the error.
                blocking(move || store.unpack_tar(io::BufReader::with_capacity(1 << 16, tar), &layer, visibility))
                    .await
                    .ok()
            }
            Err(error) => {
                peers.failed(&offer.peer, &error.to_string());
                None
            }
        };

        on_progress(if unpacked.is_some() { size } else { 0 });
        unpacked.inspect(|_| {
            meter.count(|progress| {
                progress.layers += 1;
                progress.layers_from_peers += 1;
            })
        })
    }

    async fn receive(
        &self,
        offer: &mut LayerOffer,
        expected: &Digest,
        (bytes_max, timeout): (u64, Duration),
        on_progress: &mut (dyn FnMut(u64) + Send),
    ) -> Result<fs::File> {
        let mut upload = self.upload()?;
        let deadline = Instant::now() + timeout;
        loop {
            let mut chunk = Vec::with_capacity(CHUNK_BYTES as usize);
            let mut next = (&mut offer.tar).take(CHUNK_BYTES);
            let read = timeout_at(deadline.min(Instant::now() + CHUNK_TIMEOUT), next.read_to_end(&mut chunk)).await;
            let count = read.unwrap_or_else(|elapsed| Err(elapsed.into())).context(|| "receive a layer".into())?;
            if count == 0 {
                return upload.into_file("the peer's layer", expected);
            }

            if upload.bytes() + chunk.len() as u64 > bytes_max {
                return Err(Error::Format {
                    what: "the layer".into(),
                    reason: format!("it has more than {bytes_max} bytes"),
                });
            }

            upload = blocking(move || upload.write(&chunk).map(|()| upload)).await?;
            on_progress(upload.bytes());
        }
    }
}

/// The size and time limits for a peer sending a blob of this size.
fn bounds(is_compressed: bool, size: u64) -> (u64, Duration) {
    let bytes_max = if is_compressed { size.saturating_mul(COMPRESSION_RATIO_MAX) } else { size };
    (bytes_max, CHUNK_TIMEOUT + Duration::from_secs(size / RATE_MIN))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limits_peer_size_and_time() {
        let check = |is_packed, size, bytes, seconds| {
            assert_eq!(bounds(is_packed, size), (bytes, Duration::from_secs(seconds)))
        };

        check(false, 1 << 20, 1 << 20, 10);
        check(true, 100 << 20, 600 << 20, 60);
        check(true, u64::MAX, u64::MAX, (1 << 43) + 9);
    }
}
