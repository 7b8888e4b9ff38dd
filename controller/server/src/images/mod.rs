//! The cluster's images: what was built, pushed, imported or pulled is kept by every server, packed, and nodes take it from any of them.
//!
//! ```text
//!   push, import, pull, rm -> this server's blobs, then the catalogue (names, in the replicated store)
//!   catalogue              -> every server: fetch what is missing from another server, drop what no name leads to
//! ```

mod catalogue;
mod door;
mod home;
mod keep;
mod store;

use super::Shared;
use keep::record;
use skiff_apiserver::Service;
use skiff_client::transfer;
use skiff_fleet::NodeApiError;
use skiff_proto::fleet as pb;
use skiff_runtime::image::{Credentials, Digest, ImageName, Progress};
use std::sync::Arc;
use tokio::sync::mpsc;

pub use keep::run as keep;
pub use store::Images;
use store::{blocking, refused};

/// The registry of images, for the API server to serve. What is left unfinished there ends after a while.
pub fn registry(shared: &Arc<Shared>) -> Service {
    let (registry, service) = door::open(shared);
    tokio::spawn(async move {
        loop {
            tokio::time::sleep(keep::LOOK).await;
            registry.tidy(std::time::Instant::now());
        }
    });
    service
}

fn not_kept(reference: &str) -> String {
    format!("the cluster keeps no image {reference:?}; `skiff image ls` lists them, `skiff image import` hands one in")
}

/// Enters what has come in. Returns when the other servers that answer have it too, so that the loss of this one loses no image.
async fn enter(
    shared: &Arc<Shared>,
    named: Vec<(ImageName, Digest)>,
    entering: tokio::sync::RwLockReadGuard<'_, ()>,
) -> Result<Vec<pb::ImageRecord>, NodeApiError> {
    let store = shared.images.store.clone();
    blocking(move || store.sync()).await?;
    let mut records = Vec::new();
    for (name, manifest) in named {
        records.push(record(shared, &name, &manifest).await?);
    }
    catalogue::put(&shared.store, &records).await?;
    drop(entering);
    keep::everywhere(shared, &records).await;
    Ok(records)
}

/// Takes an archive in and keeps its images for the cluster; a record for each name, at least one.
pub async fn take(
    shared: &Arc<Shared>,
    chunks: mpsc::Receiver<pb::ImageChunk>,
) -> Result<Vec<pb::ImageRecord>, NodeApiError> {
    let entering = shared.images.entering.read().await;
    let taken = transfer::take(&shared.images.store, chunks, |store, archive| {
        let images = store.take_in(archive)?;
        // An archive may name what it does not hold.
        images.iter().try_for_each(|(manifest, _)| store.check(manifest))?;
        Ok(images)
    });
    let mut named = Vec::new();
    for (manifest, names) in taken.await.map_err(refused)? {
        for name in names {
            named.push((home::name(shared, &name.to_string()).map_err(refused)?, manifest.clone()));
        }
    }
    if named.is_empty() {
        return Err(refused("the archive names no image; give it a tag when you save it"));
    }
    enter(shared, named, entering).await
}

/// Fetches an image from its registry and keeps it for the cluster.
pub async fn pull(
    shared: &Arc<Shared>,
    request: pb::PullRequest,
    progress: tokio::sync::watch::Sender<pb::PullProgress>,
) -> Result<pb::ImageRecord, NodeApiError> {
    let name = ImageName::parse(&request.reference).map_err(refused)?;
    let credentials = Credentials::from_docker_config(&request.docker_config, &name);
    let entering = shared.images.entering.read().await;
    let tell = |Progress { layers, layers_total, bytes, bytes_total, .. }| {
        progress.send_replace(pb::PullProgress { layers, layers_total, bytes, bytes_total, image: None });
    };
    let pulled = shared.images.store.pull_packed(&name, credentials.as_ref(), &tell).await;
    let manifest = pulled.map_err(refused)?;
    let records = enter(shared, vec![(name, manifest)], entering).await?;
    records.into_iter().next().ok_or_else(|| refused("nothing was pulled"))
}

/// The record that a name means; a digest counts before a tag. What was pulled by both is found by either: the digest may be that of an index, of
/// which only the manifest for one platform is here.
fn meant<'r>(records: &'r [pb::ImageRecord], name: &ImageName) -> Option<&'r pb::ImageRecord> {
    records.iter().find(|record| {
        ImageName::parse(&record.reference).is_ok_and(|own| match &name.digest {
            Some(_) => own.digest == name.digest,
            None => own.tag == name.tag,
        })
    })
}

/// What a name stands for now: by tag, or by the digest of a manifest or of an index that has it.
async fn find(shared: &Shared, reference: &str) -> Result<Option<Digest>, NodeApiError> {
    let name = home::name(shared, reference).map_err(refused)?;
    let mut records = catalogue::of(&shared.store, &name.family()).await?;
    if let Some(old) = name.without_library().filter(|_| meant(&records, &name).is_none()) {
        records.extend(catalogue::of(&shared.store, &old.family()).await?);
    }
    let manifest = |record: &pb::ImageRecord| Digest::parse(&record.manifest).ok();
    if let Some(found) = meant(&records, &name) {
        return Ok(manifest(found));
    }
    let Some(wanted) = name.digest else { return Ok(None) };
    let store = shared.images.store.clone();
    blocking(move || {
        let mut roots = records.iter().filter_map(manifest);
        Ok(roots.any(|root| store.all_below(&root).is_ok_and(|below| below.contains(&wanted))).then_some(wanted))
    })
    .await
}

/// The catalogue; or, for one reference, what this server holds under it, as a whole. For one architecture, the manifest is that of its image.
pub async fn list(shared: &Arc<Shared>, request: pb::ImageRequest) -> Result<Vec<pb::ImageRecord>, NodeApiError> {
    if request.reference.is_empty() {
        return catalogue::all(&shared.store).await;
    }
    let Some(root) = find(shared, &request.reference).await? else { return Ok(Vec::new()) };
    let store = shared.images.store.clone();
    blocking(move || {
        if !store.is_whole(&root) {
            return Ok(Vec::new());
        }
        let of = Some(request.architecture.as_str()).filter(|architecture| !architecture.is_empty());
        let sent = match of {
            Some(architecture) => store.manifest_for(&root, architecture)?,
            None => Some(root.clone()),
        };
        let Some(sent) = sent else { return Ok(Vec::new()) };
        let told = store.summary(&sent, of)?;
        Ok(vec![pb::ImageRecord {
            reference: request.reference,
            digest: told.id.to_string(),
            size: told.size_bytes,
            created: told.created,
            manifest: sent.to_string(),
            blobs: store.all_below(&sent)?.iter().map(Digest::to_string).collect(),
        }])
    })
    .await
}

/// The archive of an image, in chunks, under the name that it is asked for by.
pub async fn send(
    shared: &Arc<Shared>,
    request: pb::ImageRequest,
) -> Result<mpsc::Receiver<pb::ImageChunk>, NodeApiError> {
    let name = ImageName::parse(&request.reference).map_err(refused)?.to_string();
    let root = find(shared, &request.reference).await?.ok_or_else(|| refused(not_kept(&request.reference)))?;
    let sent = match request.architecture.as_str() {
        "" => Some(root),
        architecture => {
            let (store, architecture) = (shared.images.store.clone(), architecture.to_owned());
            blocking(move || store.manifest_for(&root, &architecture)).await?
        }
    };
    let sent = sent.ok_or_else(|| refused(format!("{name} has no variant for linux/{}", request.architecture)))?;
    let without = request.have.iter().filter_map(|text| Digest::parse(text).ok()).collect();
    Ok(transfer::send_packed(&shared.images.store, sent, name, without))
}

/// Takes a name out of the catalogue; every server then drops what no name leads to. Nodes keep what they have already.
pub async fn remove(shared: &Arc<Shared>, reference: &str) -> Result<pb::ImageRecord, NodeApiError> {
    let name = home::name(shared, reference).map_err(refused)?;
    let mut removed = catalogue::remove(&shared.store, &name.to_string()).await?;
    if let Some(old) = name.without_library() {
        removed = removed.or(catalogue::remove(&shared.store, &old.to_string()).await?);
    }
    removed.ok_or_else(|| refused(not_kept(reference)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_image_is_found_by_its_tag_and_by_its_digest() {
        let digest = |byte: &str| format!("sha256:{}", byte.repeat(64));
        let fill =
            |text: &str| text.replace("@a", &format!("@{}", digest("a"))).replace("@b", &format!("@{}", digest("b")));
        // As the catalogue has them: in order.
        let names = ["docker.io/library/nginx:1.27", "docker.io/library/nginx:1.28@a", "docker.io/library/nginx@b"];
        let record = |name: &&str| pb::ImageRecord { reference: fill(name), ..Default::default() };
        let records: Vec<_> = names.iter().map(record).collect();
        let check = |asked: &str, expect: Option<usize>| {
            let found = meant(&records, &ImageName::parse(&fill(asked)).unwrap());
            assert_eq!(found, expect.map(|n| &records[n]), "{asked}");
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
