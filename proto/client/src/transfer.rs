//! An image's archive on its way over gRPC: a thread's writer becomes chunks, and chunks become a thread's reader.
//!
//! Agents take images from servers with it, and servers from each other.

use crate::grpc;
use anyhow::Context as _;
use skiff_proto::fleet as pb;
use skiff_runtime::image::{Digest, Meter, Named};
use skiff_runtime::{ImageRecord, ImageStore};
use std::collections::BTreeSet;
use std::io::{Read, Write};
use tokio::sync::mpsc;
use tonic::transport::Channel;

/// A server holds about ten of them for each node that fetches.
const CHUNK_BYTES: usize = 256 << 10;
/// Chunks under way at once: what a slow disk or a slow network may hold in memory.
const CHUNKS: usize = 4;

/// What `write` writes, in chunks; it ends early if the reader goes.
fn chunks(
    what: String,
    write: impl FnOnce(&mut dyn Write) -> skiff_runtime::Result<()> + Send + 'static,
) -> mpsc::Receiver<pb::ImageChunk> {
    let (send, receive) = mpsc::channel(CHUNKS);
    tokio::task::spawn_blocking(move || {
        let mut writer = std::io::BufWriter::with_capacity(CHUNK_BYTES, ChunkWriter { send });
        if let Err(e) = write(&mut writer) {
            tracing::warn!("sending image {what}: {e}");
        }
    });
    receive
}

/// The archive of an image that `store` holds unpacked, under these full names alone.
pub fn send_as(store: &ImageStore, reference: String, names: Vec<String>) -> mpsc::Receiver<pb::ImageChunk> {
    let (store, image) = (store.clone(), reference.clone());
    chunks(reference, move |to| store.export_as(&image, Some(&names), to))
}

/// The archive of what `store` keeps packed below a manifest, but for what the receiver has.
pub fn send_packed(
    store: &ImageStore,
    root: Digest,
    name: String,
    without: BTreeSet<Digest>,
) -> mpsc::Receiver<pb::ImageChunk> {
    let store = store.clone();
    chunks(name.clone(), move |to| store.send_out(&root, &[name], &without, to))
}

/// Takes an archive that comes in chunks by `read`, which reads it on a thread.
pub async fn take<T: Send + 'static>(
    store: &ImageStore,
    chunks: mpsc::Receiver<pb::ImageChunk>,
    read: impl FnOnce(&ImageStore, ChunkReader) -> skiff_runtime::Result<T> + Send + 'static,
) -> anyhow::Result<T> {
    let store = store.clone();
    let reader = ChunkReader { chunks, current: bytes::Bytes::new() };
    Ok(tokio::task::spawn_blocking(move || read(&store, reader)).await??)
}

/// Copies an image that the server behind `channel` keeps (and told of, when it was asked for this one) into `store`, packed and unpacked.
pub async fn fetch(store: &ImageStore, channel: Channel, kept: &pb::ImageRecord) -> anyhow::Result<Vec<ImageRecord>> {
    // What is here now must be here still when the rest has come.
    let _writing = store.writing();
    let request = request(kept, store.architecture(), |blob| store.blob_bytes(blob).is_none());
    receive(store, channel, request, None, |store, archive| store.import(archive)).await
}

/// The same for everything that its name stands for, to be kept for others.
pub async fn fetch_packed(store: &ImageStore, channel: Channel, kept: &pb::ImageRecord) -> anyhow::Result<Vec<Named>> {
    let _writing = store.writing();
    let request = request(kept, "", |blob| store.blob_bytes(blob).is_none());
    receive(store, channel, request, None, |store, archive| store.take_in(archive)).await
}

/// The same for a node: the server says what the image is, other nodes give the layers that they have, and the server the rest.
pub async fn fetch_unpacked(
    store: &ImageStore,
    channel: Channel,
    kept: &pb::ImageRecord,
    meter: &Meter<'_>,
) -> anyhow::Result<ImageRecord> {
    let (writing, architecture) = (store.writing(), store.architecture());
    // An older server names an index, and not which of the blobs is the manifest: all of them come then.
    let is_told = kept.blobs.contains(&kept.manifest);
    let documents =
        request(kept, architecture, |blob| !is_told || blob.as_str() == kept.manifest || blob.as_str() == kept.digest);
    let mut named = receive(store, channel.clone(), documents, None, |store, archive| store.take_in(archive)).await?;
    let (manifest, names) = named.pop().context("the server sent no image")?;
    let missing = store.ask_peers(&manifest, meter).await?;
    if !missing.is_empty() {
        let rest = request(kept, architecture, |blob| missing.iter().any(|layer| layer.blob == *blob));
        receive(store, channel, rest, Some(meter), move |store, archive| store.take_layers(archive, &missing)).await?;
        meter.count(|progress| progress.layers = progress.layers_total);
    }
    let store = store.clone();
    let add = move || {
        // It goes on when nobody waits for it any more.
        let _writing = writing;
        store.add(&manifest, &names)
    };
    Ok(tokio::task::spawn_blocking(add).await??)
}

fn request(kept: &pb::ImageRecord, architecture: &str, is_wanted: impl Fn(&Digest) -> bool) -> pb::ImageRequest {
    let spared = kept.blobs.iter().filter(|text| Digest::parse(text).is_ok_and(|blob| !is_wanted(&blob)));
    pb::ImageRequest {
        reference: kept.reference.clone(),
        have: spared.cloned().collect(),
        architecture: architecture.to_owned(),
    }
}

async fn receive<T: Send + 'static>(
    store: &ImageStore,
    channel: Channel,
    request: pb::ImageRequest,
    meter: Option<&Meter<'_>>,
    read: impl FnOnce(&ImageStore, ChunkReader) -> skiff_runtime::Result<T> + Send + 'static,
) -> anyhow::Result<T> {
    let reference = request.reference.clone();
    let mut stream = grpc::client(channel).image(request).await?.into_inner();
    let (send, receive) = mpsc::channel(CHUNKS);
    let copy = async move {
        while let Some(chunk) = stream.message().await? {
            if let Some(meter) = meter {
                meter.count(|progress| progress.bytes += chunk.data.len() as u64);
            }
            if send.send(chunk).await.is_err() {
                break;
            }
        }
        Ok::<_, tonic::Status>(())
    };
    let (copied, taken) = tokio::join!(copy, take(store, receive, read));
    copied.with_context(|| format!("receiving the image {reference}"))?;
    taken
}

/// Chunks as a reader, for a thread.
pub struct ChunkReader {
    chunks: mpsc::Receiver<pb::ImageChunk>,
    current: bytes::Bytes,
}

impl Read for ChunkReader {
    fn read(&mut self, buffer: &mut [u8]) -> std::io::Result<usize> {
        while self.current.is_empty() {
            match self.chunks.blocking_recv() {
                Some(chunk) => self.current = chunk.data,
                None => return Ok(0),
            }
        }
        let count = self.current.len().min(buffer.len());
        buffer[..count].copy_from_slice(&self.current.split_to(count));
        Ok(count)
    }
}

struct ChunkWriter {
    send: mpsc::Sender<pb::ImageChunk>,
}

impl Write for ChunkWriter {
    fn write(&mut self, data: &[u8]) -> std::io::Result<usize> {
        let part = &data[..data.len().min(CHUNK_BYTES)];
        let chunk = pb::ImageChunk { data: bytes::Bytes::copy_from_slice(part) };
        self.send.blocking_send(chunk).map_err(|_| std::io::ErrorKind::BrokenPipe)?;
        Ok(part.len())
    }
    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}
