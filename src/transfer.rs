//! An image's archive on its way over gRPC: a thread's writer becomes chunks, and chunks become a thread's reader.
//!
//! Agents take images from servers with it, and servers from each other.

use crate::agent::wire;
use anyhow::Context as _;
use skiff_proto::fleet as pb;
use skiff_runtime::image::{Digest, Named, architecture};
use skiff_runtime::{ImageRecord, ImageStore};
use std::collections::BTreeSet;
use std::io::{Read, Write};
use tokio::sync::mpsc;
use tonic::transport::Channel;

const CHUNK_BYTES: usize = 1 << 20;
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
    read: ReadArchive<T>,
) -> anyhow::Result<T> {
    let store = store.clone();
    let reader = ChunkReader { chunks, current: bytes::Bytes::new() };
    Ok(tokio::task::spawn_blocking(move || read(&store, reader)).await??)
}

/// What becomes of an archive.
type ReadArchive<T> = fn(&ImageStore, ChunkReader) -> skiff_runtime::Result<T>;

/// Copies an image that the server behind `channel` keeps (and told of, when it was asked for this one) into `store`, to be run here.
pub async fn fetch(store: &ImageStore, channel: Channel, kept: &pb::ImageRecord) -> anyhow::Result<Vec<ImageRecord>> {
    let _writing = store.writing();
    let without =
        |spared| fetch_by(store, channel.clone(), kept, spared, architecture(), |store, archive| store.import(archive));
    let unpacked = store.unpacked_blobs();
    let spares = unpacked.iter().any(|blob| kept.blobs.contains(&blob.to_string()));
    match without(unpacked).await {
        // Another image may have lied about what a blob holds: that must not keep this one away.
        Err(_) if spares => without(BTreeSet::new()).await,
        fetched => fetched,
    }
}

/// The same for everything that its name stands for, to be kept for others.
pub async fn fetch_packed(store: &ImageStore, channel: Channel, kept: &pb::ImageRecord) -> anyhow::Result<Vec<Named>> {
    fetch_by(store, channel, kept, BTreeSet::new(), "", |store, archive| store.take_in(archive)).await
}

async fn fetch_by<T: Send + 'static>(
    store: &ImageStore,
    channel: Channel,
    kept: &pb::ImageRecord,
    spared: BTreeSet<Digest>,
    architecture: &str,
    read: ReadArchive<T>,
) -> anyhow::Result<T> {
    // What is here now must be here still when the rest has come.
    let _writing = store.writing();
    let is_here = |text: &&String| {
        Digest::parse(text).is_ok_and(|blob| spared.contains(&blob) || store.blob_bytes(&blob).is_some())
    };
    let request = pb::ImageRequest {
        reference: kept.reference.clone(),
        have: kept.blobs.iter().filter(is_here).cloned().collect(),
        architecture: architecture.to_owned(),
    };
    let mut stream = wire::client(channel).image(request).await?.into_inner();
    let (send, receive) = mpsc::channel(CHUNKS);
    let copy = async move {
        while let Some(chunk) = stream.message().await? {
            if send.send(chunk).await.is_err() {
                break;
            }
        }
        Ok::<_, tonic::Status>(())
    };
    let (copied, taken) = tokio::join!(copy, take(store, receive, read));
    copied.with_context(|| format!("receiving the image {}", kept.reference))?;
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
