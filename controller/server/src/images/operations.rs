//! Adds, finds, sends and removes the cluster's images, for the gRPC calls and the routes. The caller authorizes.

use super::replicate::{self, record};
use super::{catalog, naming, retained};
use crate::state::features::Images;
use crate::state::images::{blocking, rejected};
use skiff_fleet::NodeApiError;
use skiff_images::transfer;
use skiff_proto::fleet as pb;
use skiff_runtime::image::{Credentials, Digest, ImageName, PullProgress};
use std::sync::Arc;
use tokio::sync::mpsc;

fn not_found(reference: &str) -> String {
    format!("the cluster has no image {reference:?}; `skiff image ls` lists images, `skiff image import` adds one")
}

/// Adds images to the catalog. Returns once all reachable servers have them, so that losing this server loses no image.
pub(crate) async fn publish(
    server: &Arc<Images>,
    named: Vec<(ImageName, Digest)>,
    entering: tokio::sync::RwLockReadGuard<'_, ()>,
) -> Result<Vec<pb::ImageRecord>, NodeApiError> {
    publish_private(server, named, "", entering).await
}

/// Like [`publish`], but only the pods of `namespace` may run the images, unless that is empty.
pub(crate) async fn publish_private(
    server: &Arc<Images>,
    named: Vec<(ImageName, Digest)>,
    namespace: &str,
    entering: tokio::sync::RwLockReadGuard<'_, ()>,
) -> Result<Vec<pb::ImageRecord>, NodeApiError> {
    let store = server.images.store.clone();
    blocking(move || store.sync()).await?;

    let mut records = Vec::new();
    for (name, manifest) in named {
        let record = record(server, &name, &manifest).await?;
        records.push(pb::ImageRecord { namespace: namespace.into(), is_private: !namespace.is_empty(), ..record });
    }

    retained::put(server, &records).await?;
    drop(entering);
    replicate::wait_for_replication(server, &records).await;
    Ok(records)
}

/// Imports an archive into the cluster. Returns one record per name, at least one.
pub async fn import(
    server: &Arc<Images>,
    chunks: mpsc::Receiver<pb::ImageChunk>,
) -> Result<Vec<pb::ImageRecord>, NodeApiError> {
    let entering = server.images.entering.read().await;
    let imported = transfer::read_archive(&server.images.store, chunks, |store, archive| {
        let images = store.import_blobs(archive)?;
        // An archive may reference blobs that it does not contain.
        images.iter().try_for_each(|(manifest, _)| store.check(manifest))?;
        Ok(images)
    });

    let mut named = Vec::new();
    for (manifest, names) in imported.await.map_err(rejected)? {
        for name in names {
            named.push((naming::name(server, &name.to_string()).map_err(rejected)?, manifest.clone()));
        }
    }
    if named.is_empty() {
        return Err(rejected("the archive names no image; give it a tag when you save it"));
    }

    publish(server, named, entering).await
}

/// Pulls an image from its registry into the cluster.
pub async fn pull(
    server: &Arc<Images>,
    request: pb::PullRequest,
    progress: tokio::sync::watch::Sender<pb::PullProgress>,
) -> Result<pb::ImageRecord, NodeApiError> {
    let name = ImageName::parse(&request.reference).map_err(rejected)?;
    let credentials = Credentials::from_docker_config(&request.docker_config, &name);

    let entering = server.images.entering.read().await;
    let on_progress = |PullProgress { layers, layers_total, bytes, bytes_total, .. }| {
        progress.send_replace(pb::PullProgress { layers, layers_total, bytes, bytes_total, image: None });
    };
    let pulled = server.images.store.pull_packed(&name, credentials.as_ref(), &on_progress).await;
    let manifest = pulled.map_err(rejected)?;
    let records = publish(server, vec![(name, manifest)], entering).await?;
    records.into_iter().next().ok_or_else(|| rejected("nothing was pulled"))
}

/// Finds the record for a name, preferring its digest over its tag. An image pulled by both matches either; the digest
/// may be that of an index of which only one platform is stored.
fn match_record<'r>(records: &'r [pb::ImageRecord], name: &ImageName) -> Option<&'r pb::ImageRecord> {
    records.iter().find(|record| {
        ImageName::parse(&record.reference).is_ok_and(|stored| match &name.digest {
            Some(_) => stored.digest == name.digest,
            None => stored.tag == name.tag,
        })
    })
}

/// The manifest or index that a reference leads to.
pub(super) struct Resolved {
    pub root: Digest,
    is_private: bool,
}

impl Resolved {
    fn of(record: &pb::ImageRecord) -> Option<Resolved> {
        Some(Resolved { root: Digest::parse(&record.manifest).ok()?, is_private: record.is_private })
    }
}

/// The namespace that will run an image, or `None` for a server that replicates it. COMPAT(0.4): those nodes send their
/// architecture without a namespace, and get no private image, because they would let every pod use it.
fn user_of(request: &pb::ImageRequest) -> Option<&str> {
    (!request.architecture.is_empty() || !request.namespace.is_empty()).then_some(&request.namespace)
}

/// Resolves a reference by tag, or by the digest of a manifest or of an index that contains it. A `namespace` also gets
/// its own copies, but no private image of another.
pub(super) async fn find(
    server: &Images,
    reference: &str,
    namespace: Option<&str>,
) -> Result<Option<Resolved>, NodeApiError> {
    let name = naming::name(server, reference).map_err(rejected)?;
    if let Some(found) = find_by_name(server, name.clone(), namespace).await? {
        return Ok(Some(found));
    }

    if let Some(owner) = namespace
        && name.digest.is_some()
        && let Some(found) = find_by_name(server, name.copy_in(owner), namespace).await?
    {
        return Ok(Some(found));
    }

    match naming::by_recorded_host(&server.store, &name).await.map_err(catalog::unavailable)? {
        Some(name) => find_by_name(server, name, namespace).await,
        None => Ok(None),
    }
}

pub(super) async fn find_by_name(
    server: &Images,
    name: ImageName,
    namespace: Option<&str>,
) -> Result<Option<Resolved>, NodeApiError> {
    let mut records = catalog::of(&server.store, &name.family()).await?;
    if let Some(old) = name.without_library().filter(|_| match_record(&records, &name).is_none()) {
        records.extend(catalog::of(&server.store, &old.family()).await?);
    }
    records.retain(|record| !record.is_private || namespace.is_none_or(|namespace| namespace == record.namespace));

    if let Some(found) = match_record(&records, &name) {
        return Ok(Resolved::of(found));
    }
    let Some(wanted) = name.digest else { return Ok(None) };

    let store = server.images.store.clone();
    blocking(move || {
        let mut images = records.iter().filter_map(Resolved::of);
        let parent = images.find(|image| store.closure(&image.root).is_ok_and(|below| below.contains(&wanted)));
        Ok(parent.map(|parent| Resolved { root: wanted, ..parent }))
    })
    .await
}

/// Lists the catalog, or looks up one reference if this server has it completely. With an architecture, returns that
/// platform's manifest.
pub async fn list(server: &Arc<Images>, request: pb::ImageRequest) -> Result<Vec<pb::ImageRecord>, NodeApiError> {
    if request.reference.is_empty() {
        return catalog::all(&server.store).await;
    }
    let Some(found) = find(server, &request.reference, user_of(&request)).await? else { return Ok(Vec::new()) };
    describe(server, found, request).await
}

/// The record of a manifest or index with its blobs, unless this server lacks some, or the requested platform.
pub(super) async fn describe(
    server: &Images,
    Resolved { root, is_private }: Resolved,
    request: pb::ImageRequest,
) -> Result<Vec<pb::ImageRecord>, NodeApiError> {
    let store = server.images.store.clone();
    blocking(move || {
        if !store.is_complete(&root) {
            return Ok(Vec::new());
        }

        let architecture = Some(request.architecture.as_str()).filter(|architecture| !architecture.is_empty());
        let sent = match architecture {
            Some(architecture) => store.manifest_for(&root, architecture)?,
            None => Some(root.clone()),
        };
        let Some(sent) = sent else { return Ok(Vec::new()) };

        let summary = store.summary(&sent, architecture)?;
        Ok(vec![pb::ImageRecord {
            reference: request.reference,
            namespace: request.namespace,
            is_private,
            digest: summary.id.to_string(),
            size: summary.size_bytes,
            created: summary.created,
            manifest: sent.to_string(),
            index: if sent == root { String::new() } else { root.to_string() },
            blobs: store.closure(&sent)?.iter().map(Digest::to_string).collect(),
        }])
    })
    .await
}

/// Streams an image archive under the requested name.
pub async fn send(
    server: &Arc<Images>,
    request: pb::ImageRequest,
) -> Result<mpsc::Receiver<pb::ImageChunk>, NodeApiError> {
    let mut name = ImageName::parse(&request.reference).map_err(rejected)?;
    // The tag beside a digest may have moved, so the receiver must not store the image under it.
    name.tag = name.tag.filter(|_| name.digest.is_none());
    let name = name.to_string();
    let found = find(server, &request.reference, user_of(&request)).await?;
    let root = found.ok_or_else(|| rejected(not_found(&request.reference)))?.root;

    let sent = match request.architecture.as_str() {
        "" => Some(root),
        architecture => {
            let store = server.images.store.clone();
            let architecture = architecture.to_owned();
            blocking(move || store.manifest_for(&root, &architecture)).await?
        }
    };
    let sent = sent.ok_or_else(|| rejected(format!("{name} has no variant for linux/{}", request.architecture)))?;

    let without = request.have.iter().filter_map(|text| Digest::parse(text).ok()).collect();
    Ok(transfer::send_packed(&server.images.store, sent, name, without))
}

/// Removes a name from the catalog. Servers then delete unreferenced blobs; nodes retain their copies.
pub async fn remove(server: &Arc<Images>, reference: &str) -> Result<pb::ImageRecord, NodeApiError> {
    let name = naming::name(server, reference).map_err(rejected)?;
    let mut removed = catalog::remove(&server.store, &name.to_string()).await?;
    if let Some(old) = name.without_library() {
        removed = removed.or(catalog::remove(&server.store, &old.to_string()).await?);
    }
    removed.ok_or_else(|| rejected(not_found(reference)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_image_by_tag_and_digest() {
        let digest = |byte: &str| format!("sha256:{}", byte.repeat(64));
        let expand_digests =
            |text: &str| text.replace("@a", &format!("@{}", digest("a"))).replace("@b", &format!("@{}", digest("b")));

        // Sorted, as in the catalog.
        let names = ["docker.io/library/nginx:1.27", "docker.io/library/nginx:1.28@a", "docker.io/library/nginx@b"];
        let record = |name: &&str| pb::ImageRecord { reference: expand_digests(name), ..Default::default() };
        let records: Vec<_> = names.iter().map(record).collect();

        let check = |reference: &str, expected: Option<usize>| {
            let found = match_record(&records, &ImageName::parse(&expand_digests(reference)).unwrap());
            assert_eq!(found, expected.map(|n| &records[n]), "{reference}");
        };

        check("nginx:1.27", Some(0));
        check("nginx:1.28@a", Some(1));
        check("nginx@a", Some(1));
        check("nginx:1.28", Some(1));
        check("nginx:1.29@b", Some(2));
        check("nginx:1.29", None);
        check(&format!("nginx:1.27@{}", digest("c")), None);
    }
}
