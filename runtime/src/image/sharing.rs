//! Layers from and for other nodes (docs/decisions/0034). What a peer sends is bounded in length and time, and nothing of it is read before its digest is
//! the one that the image's configuration names. Whatever goes wrong, the layer comes from where the image does.

use std::fs;
use std::io::{self, Write};
use std::sync::Arc;
use std::time::Duration;

use tokio::io::AsyncReadExt as _;
use tokio::time::{Instant, timeout_at};

use super::digest::Digest;
use super::index::LayerRecord;
use super::layers::{Audience, Unpacked};
use super::peers::{Offer, Peers};
use super::progress::Meter;
use super::room::explained;
use super::store::ImageStore;
use super::{Manifest, blocking, outline};
use crate::error::{Context, Error, Result};

/// A smaller layer is fetched sooner than peers are asked.
const WORTH_BYTES: u64 = 1 << 20;
/// What is gathered before it is written, and how long that may take.
const PIECE_BYTES: u64 = 1 << 20;
const PIECE_WITHIN: Duration = Duration::from_secs(10);
/// No manifest says how long a packed layer's tar is: about three times as long is usual.
const GROWTH_MAX: u64 = 6;
/// Packed bytes a second, below which a peer is no gain.
const RATE_MIN: u64 = 2 << 20;

impl ImageStore {
    /// Asks these first for layers, and keeps those that come from now on so that they can be given to others. For a store that keeps them
    /// [unpacked only](ImageStore::keep_unpacked_only).
    pub fn share_with(&self, peers: Arc<dyn Peers>) {
        self.hosts().peers = Some(peers);
    }

    /// The names of the layers that every node may have.
    pub fn shared_layers(&self) -> Vec<String> {
        let entries = fs::read_dir(self.outlines_dir()).into_iter().flatten().flatten();
        entries.filter_map(|entry| entry.file_name().into_string().ok()).collect()
    }

    /// Writes the tar of one of [`ImageStore::shared_layers`].
    pub fn send_layer(&self, name: &str, to: impl Write) -> Result<()> {
        let mut to = io::BufWriter::with_capacity(1 << 18, to);
        let sent = outline::fill(&self.outlines_dir().join(name), &self.layers_dir().join(name), &mut to);
        sent.context(|| "send a layer".into())
    }

    /// Brings what peers have of an image that every node may have, and whose manifest and configuration are here; the layers that are missing still.
    pub async fn ask_peers(&self, manifest: &Digest, meter: &Meter<'_>) -> Result<Vec<LayerRecord>> {
        let image = self.read_image(manifest)?;
        let described = self.document::<Manifest>(&image.manifest)?.layers;
        let mut wanted: Vec<(LayerRecord, u64)> = Vec::new();
        let private = self.private_content("", &[]);
        for (layer, described) in image.layers.into_iter().zip(described) {
            let is_here =
                !private.contains(&layer.dir_name()) && (self.does_without(&layer) || self.has_blob(&layer.blob));
            if !is_here && wanted.iter().all(|(other, _)| other.diff_id != layer.diff_id) {
                wanted.push((layer, described.size));
            }
        }
        let bytes = meter.begin(wanted.iter().map(|(_, size)| *size));
        self.need_room(bytes).map_err(|error| explained(error, self.dir()))?;
        let mut missing = Vec::new();
        for (layer, size) in wanted {
            let store = self.clone();
            match self.of_a_peer(&layer, size, Audience::Nodes, meter).await {
                Some(unpacked) => blocking(move || store.settle(&[unpacked])).await?,
                None => missing.push(layer),
            }
        }
        Ok(missing)
    }

    /// A layer of `size` packed bytes, if a peer gives it.
    pub(super) async fn of_a_peer(
        &self,
        layer: &LayerRecord,
        size: u64,
        audience: Audience,
        meter: &Meter<'_>,
    ) -> Option<Unpacked> {
        let (bytes_max, within) = bounds(layer.blob != layer.diff_id, size);
        let peers = self.hosts().peers.clone()?;
        // The tar and its files lie side by side for a moment.
        if size < WORTH_BYTES || !self.has_room(bytes_max.saturating_mul(2)) {
            return None;
        }
        let (mut offer, mut counted) = (peers.offer(&layer.dir_name()).await?, 0);
        let mut reached = |bytes: u64| {
            meter.count(|progress| progress.bytes = progress.bytes - counted + bytes.min(size));
            counted = bytes.min(size);
        };
        let unpacked = match self.receive(&mut offer, &layer.diff_id, (bytes_max, within), &mut reached).await {
            Ok(tar) => {
                let (store, layer) = (self.clone(), layer.clone());
                // What is wrong with the right tar is said when it has come from the image's own place.
                blocking(move || store.unpack_tar(io::BufReader::with_capacity(1 << 16, tar), &layer, audience))
                    .await
                    .ok()
            }
            Err(error) => {
                peers.failed(&offer.peer, &error.to_string());
                None
            }
        };
        reached(if unpacked.is_some() { size } else { 0 });
        unpacked.inspect(|_| {
            meter.count(|progress| {
                progress.layers += 1;
                progress.layers_of_peers += 1;
            })
        })
    }

    async fn receive(
        &self,
        offer: &mut Offer,
        expected: &Digest,
        (bytes_max, within): (u64, Duration),
        reached: &mut (dyn FnMut(u64) + Send),
    ) -> Result<fs::File> {
        let (mut upload, end) = (self.upload()?, Instant::now() + within);
        loop {
            let (mut piece, mut next) = (Vec::with_capacity(PIECE_BYTES as usize), (&mut offer.tar).take(PIECE_BYTES));
            let read = timeout_at(end.min(Instant::now() + PIECE_WITHIN), next.read_to_end(&mut piece)).await;
            if read.unwrap_or_else(|late| Err(late.into())).context(|| "receive a layer".into())? == 0 {
                return upload.into_file("what it sent", expected);
            }
            if upload.bytes() + piece.len() as u64 > bytes_max {
                return Err(Error::Format {
                    what: "the layer".into(),
                    why: format!("it has more than {bytes_max} bytes"),
                });
            }
            upload = blocking(move || upload.write(&piece).map(|()| upload)).await?;
            reached(upload.bytes());
        }
    }
}

/// How many bytes a peer may send for a blob of this size, and how long it may take.
fn bounds(is_packed: bool, size: u64) -> (u64, Duration) {
    let bytes_max = if is_packed { size.saturating_mul(GROWTH_MAX) } else { size };
    (bytes_max, PIECE_WITHIN + Duration::from_secs(size / RATE_MIN))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_peer_has_bounds() {
        let check = |is_packed, size, bytes, s| assert_eq!(bounds(is_packed, size), (bytes, Duration::from_secs(s)));
        check(false, 1 << 20, 1 << 20, 10);
        check(true, 100 << 20, 600 << 20, 60);
        check(true, u64::MAX, u64::MAX, (1 << 43) + 9);
    }
}
