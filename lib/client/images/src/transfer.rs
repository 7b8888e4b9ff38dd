//! Image archive streaming over gRPC.
//!
//! Agents use it to fetch images from servers, and servers to fetch from each other.

use crate::chunks::{self, ChunkReader, MAX_CHUNKS_IN_FLIGHT};
use anyhow::Context as _;
use skiff_client::grpc;
use skiff_proto::fleet as pb;
use skiff_runtime::image::{Digest, NamedManifest, ProgressMeter};
use skiff_runtime::{ImageRecord, ImageStore};
use std::collections::BTreeSet;
use std::io::Write;
use tokio::sync::mpsc;
use tonic::transport::Channel;

/// Streams the output of `write` as chunks. Stops early if the receiver is dropped.
fn chunks(
    description: String,
    write: impl FnOnce(&mut dyn Write) -> skiff_runtime::Result<()> + Send + 'static,
) -> mpsc::Receiver<pb::ImageChunk> {
    let (sender, receiver) = mpsc::channel(MAX_CHUNKS_IN_FLIGHT);
    tokio::task::spawn_blocking(move || {
        let mut writer = chunks::writer(sender);
        if let Err(error) = write(&mut writer) {
            tracing::warn!("sending image {description}: {error}");
        }
    });
    receiver
}

/// Streams the packed blobs under a manifest, except those that the receiver has.
pub fn send_packed(
    store: &ImageStore,
    root: Digest,
    name: String,
    excluded: BTreeSet<Digest>,
) -> mpsc::Receiver<pb::ImageChunk> {
    let store = store.clone();
    chunks(name.clone(), move |writer| store.export_closure(&root, &[name], &excluded, writer))
}

/// Runs `read` on a blocking thread over an archive that arrives in chunks.
pub async fn read_archive<T: Send + 'static>(
    store: &ImageStore,
    chunks: mpsc::Receiver<pb::ImageChunk>,
    read: impl FnOnce(&ImageStore, ChunkReader) -> skiff_runtime::Result<T> + Send + 'static,
) -> anyhow::Result<T> {
    let store = store.clone();
    let reader = ChunkReader::new(chunks);
    Ok(tokio::task::spawn_blocking(move || read(&store, reader)).await??)
}

/// Copies the packed blobs of all platforms of an image, to serve them to others.
pub async fn fetch_packed(
    store: &ImageStore,
    channel: Channel,
    record: &pb::ImageRecord,
    meter: Option<&ProgressMeter<'_>>,
) -> anyhow::Result<Vec<NamedManifest>> {
    let _writing = store.writing();
    let request = request(record, "", |blob| store.blob_bytes(blob).is_none());
    receive(store, channel, request, meter, |store, archive| store.import_blobs(archive)).await
}

/// Fetches an image for a node: the manifest from the server, layers from peers where possible, and the rest from the
/// server.
pub async fn fetch_unpacked(
    store: &ImageStore,
    channel: Channel,
    record: &pb::ImageRecord,
    meter: &ProgressMeter<'_>,
) -> anyhow::Result<ImageRecord> {
    let store = &if record.is_private { store.private_to(&record.namespace) } else { store.clone() };
    let write_guard = store.writing();
    let architecture = store.architecture();
    // COMPAT(0.1): servers of format 1 do not identify the manifest blob, so all blobs are fetched.
    let lists_manifest = record.blobs.contains(&record.manifest);
    let manifest_request = request(record, architecture, |blob| {
        !lists_manifest || blob.as_str() == record.manifest || blob.as_str() == record.digest
    });
    let mut manifests =
        receive(store, channel.clone(), manifest_request, None, |store, archive| store.import_blobs(archive)).await?;
    let (manifest, mut names) = manifests.pop().context("the server sent no image")?;
    for name in names.iter_mut().filter(|name| name.digest.is_none()) {
        name.digest = Digest::parse(&record.index).ok();
    }

    let missing = store.fetch_from_peers(&manifest, meter).await?;
    if !missing.is_empty() {
        let layer_request = request(record, architecture, |blob| missing.iter().any(|layer| layer.blob == *blob));
        receive(store, channel, layer_request, Some(meter), move |store, archive| {
            store.import_layers(archive, &missing)
        })
        .await?;
        meter.count(|progress| progress.layers = progress.layers_total);
    }
    let store = store.clone();
    let add = move || {
        // The task continues after cancellation, so it holds the guard.
        let _writing = write_guard;
        store.add(&manifest, &names)
    };
    Ok(tokio::task::spawn_blocking(add).await??)
}

fn request(record: &pb::ImageRecord, architecture: &str, is_wanted: impl Fn(&Digest) -> bool) -> pb::ImageRequest {
    let skipped = record.blobs.iter().filter(|text| Digest::parse(text).is_ok_and(|blob| !is_wanted(&blob)));
    pb::ImageRequest {
        reference: record.reference.clone(),
        have: skipped.cloned().collect(),
        architecture: architecture.to_owned(),
        namespace: record.namespace.clone(),
    }
}

async fn receive<T: Send + 'static>(
    store: &ImageStore,
    channel: Channel,
    request: pb::ImageRequest,
    meter: Option<&ProgressMeter<'_>>,
    read: impl FnOnce(&ImageStore, ChunkReader) -> skiff_runtime::Result<T> + Send + 'static,
) -> anyhow::Result<T> {
    let reference = request.reference.clone();
    let mut stream = grpc::client(channel).image(request).await?.into_inner();
    let (sender, receiver) = mpsc::channel(MAX_CHUNKS_IN_FLIGHT);

    let copy = async move {
        while let Some(chunk) = stream.message().await? {
            if let Some(meter) = meter {
                meter.count(|progress| progress.bytes += chunk.data.len() as u64);
            }
            if sender.send(chunk).await.is_err() {
                break;
            }
        }
        Ok::<_, tonic::Status>(())
    };

    let (copied, imported) = tokio::join!(copy, read_archive(store, receiver, read));
    copied.with_context(|| format!("receiving the image {reference}"))?;
    imported
}
