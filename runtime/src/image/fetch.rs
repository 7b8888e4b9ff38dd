//! One image from one repository: its manifest, its configuration, and then its layers, a few at a time. A layer that has come is unpacked while the
//! others are still on their way.

use std::collections::BTreeMap;

use futures_util::TryStreamExt as _;
use futures_util::stream::FuturesUnordered;
use tokio::sync::Semaphore;

use super::digest::Digest;
use super::distribution::{Fault, Repository};
use super::document::decode;
use super::download::download;
use super::index::LayerRecord;
use super::layers::{Audience, Unpacked};
use super::name::ImageName;
use super::progress::{Meter, Progress};
use super::store::{DOCUMENT_BYTES_MAX, ImageStore};
use super::{Descriptor, Manifest, blocking, choose_for};

/// Blobs that are fetched at the same time.
const FETCHES_MAX: usize = 3;
/// Layers that are unpacked at the same time: pods run on the same cores.
const UNPACKS_MAX: usize = 2;
/// Bytes of a packed layer.
const BLOB_BYTES_MAX: u64 = 64 << 30;
/// Of what is only kept; what is run has fewer.
const LAYERS_MAX: usize = 1000;
/// Indexes within indexes.
const NESTING_MAX: usize = 4;
const ACCEPTED: [&str; 4] = [
    "application/vnd.oci.image.index.v1+json",
    "application/vnd.oci.image.manifest.v1+json",
    "application/vnd.docker.distribution.manifest.list.v2+json",
    "application/vnd.docker.distribution.manifest.v2+json",
];

/// What is wanted.
pub struct Fetch<'a> {
    pub store: &'a ImageStore,
    pub name: &'a ImageName,
    /// To be run here, not only kept.
    pub unpacked: bool,
    pub tell: &'a (dyn Fn(Progress) + Sync),
}

/// Layers by their blobs: the length of each, and what it is unpacked as.
type Layers = BTreeMap<Digest, (u64, Option<LayerRecord>)>;

impl Fetch<'_> {
    /// Brings what is missing; the image's manifest.
    pub async fn from(&self, repository: &Repository) -> Result<Digest, Fault> {
        repository.sign_in().await?;
        let (text, manifest) = self.chosen(repository).await?;
        let config = configuration(&manifest).map_err(Fault::Unfit)?;
        let id = Digest::parse(&config.digest)?;
        let mut private = self.store.private_content(&self.name.family(), repository.credentials());
        if !self.store.has_blob(&id) || private.contains(id.as_str()) {
            download(self.store, repository, (&id, config.size), &|_| {}).await?;
        }
        let (digest, _) = self.store.put_blob(&text[..], None)?;
        // What cannot run here is refused before any layer is fetched.
        let records = if self.unpacked { self.store.read_image(&digest)?.layers } else { Vec::new() };
        let mut layers = Layers::new();
        for (number, layer) in manifest.layers.iter().enumerate() {
            let record = records.get(number);
            if let Some(record) = record.filter(|record| private.remove(&record.dir_name())) {
                self.verify(repository, record, layer.size).await?;
            } else if record.is_none_or(|record| !self.store.does_without(record)) {
                layers.insert(Digest::parse(&layer.digest)?, (layer.size, record.cloned()));
            }
        }
        self.layers(repository, layers).await?;
        Ok(digest)
    }

    /// Downloads and checks a layer that is already here, to prove that the repository has it.
    async fn verify(&self, repository: &Repository, layer: &LayerRecord, size: u64) -> Result<(), Fault> {
        download(self.store, repository, (&layer.blob, size), &|_| {}).await?;
        let (store, layer) = (self.store.clone(), layer.clone());
        Ok(blocking(move || store.unpack_blob(store.open_blob(&layer.blob)?, &layer, Audience::ThisNode).map(drop))
            .await?)
    }

    /// The manifest that the name stands for; of several, the one for this machine.
    async fn chosen(&self, repository: &Repository) -> Result<(Vec<u8>, Manifest), Fault> {
        let architecture = self.store.architecture();
        let mut digest = self.name.digest.clone();
        let is_cached = self.store.resolve(&self.name.to_string()).is_some();
        for _ in 0..=NESTING_MAX {
            let (text, manifest) = self.manifest(repository, digest.as_ref(), is_cached).await?;
            if manifest.manifests.is_empty() {
                return Ok((text, manifest));
            }
            let chosen = choose_for(&manifest.manifests, architecture).ok_or(Fault::NoVariant(architecture))?;
            digest = Some(Digest::parse(&chosen.digest)?);
            // Kept until the next garbage collection, so that the next pull needs only HEAD requests.
            self.store.put_blob(&text[..], None)?;
        }
        Err(Fault::Unfit(format!("indexes nested more than {NESTING_MAX} deep")))
    }

    /// `is_cached`: a HEAD request goes first, because only GET requests count against Docker Hub's quota.
    async fn manifest(
        &self,
        repository: &Repository,
        digest: Option<&Digest>,
        is_cached: bool,
    ) -> Result<(Vec<u8>, Manifest), Fault> {
        let reference = digest.map(Digest::as_str).or(self.name.tag.as_deref()).unwrap_or("latest");
        let current = if is_cached { repository.manifest_digest(reference, &ACCEPTED).await } else { None };
        let text = match current.and_then(|digest| self.store.document_text(&digest).ok()) {
            Some(text) => text,
            None => repository.manifest(reference, &ACCEPTED, DOCUMENT_BYTES_MAX as usize).await?,
        };
        if let Some(expected) = digest {
            Digest::of(&text).must_be(expected, "the registry's manifest")?;
        }
        let manifest = decode(&text).map_err(|why| Fault::Malformed("manifest", why))?;
        Ok((text, manifest))
    }

    async fn layers(&self, repository: &Repository, layers: Layers) -> Result<(), Fault> {
        let absent = layers.iter().filter(|(blob, _)| !self.store.has_blob(blob));
        let absent: &BTreeMap<Digest, u64> = &absent.map(|(blob, (size, _))| (blob.clone(), *size)).collect();
        let meter = &Meter::new(self.tell);
        self.store.need_room(meter.begin(absent.values().copied()))?;
        let (fetches, unpacks) = (&Semaphore::new(FETCHES_MAX), &Semaphore::new(UNPACKS_MAX));
        let mut layers = Vec::from_iter(layers);
        // The longest first: the others are done while it is.
        layers.sort_by_key(|(_, (size, _))| std::cmp::Reverse(*size));
        let mut work = FuturesUnordered::new();
        for (blob, (size, record)) in layers {
            work.push(async move {
                // A blob that is here may have come by somebody's password.
                let is_open = absent.contains_key(&blob) && !repository.has_password();
                let audience = if is_open { Audience::Nodes } else { Audience::ThisNode };
                if absent.contains_key(&blob) {
                    let _slot = fetches.acquire().await;
                    if let Some(record) = &record
                        && let Some(unpacked) = self.store.of_a_peer(record, size, audience, meter).await
                    {
                        return Ok(Some(unpacked));
                    }
                    let came = |bytes: u64| meter.count(|progress| progress.bytes += bytes);
                    download(self.store, repository, (&blob, size), &came).await?;
                    meter.count(|progress| progress.layers += 1);
                }
                let Some(record) = record else { return Ok(None) };
                let (_slot, store) = (unpacks.acquire().await, self.store.clone());
                Ok::<_, Fault>(blocking(move || store.unpack_beside(&record, audience)).await?)
            });
        }
        let mut ready = Ready::default();
        while let Some(unpacked) = work.try_next().await? {
            ready.0.extend(unpacked);
        }
        let (store, ready) = (self.store.clone(), std::mem::take(&mut ready.0));
        Ok(blocking(move || store.settle(&ready)).await?)
    }
}

/// Layers that wait for the others. If those never come they are deleted, which takes too long for a thread that runs tasks.
#[derive(Default)]
struct Ready(Vec<Unpacked>);

impl Drop for Ready {
    fn drop(&mut self) {
        let layers = std::mem::take(&mut self.0);
        if let Ok(executor) = tokio::runtime::Handle::try_current() {
            executor.spawn_blocking(move || drop(layers));
        }
    }
}

/// The configuration of a manifest that is within all bounds.
fn configuration(manifest: &Manifest) -> Result<&Descriptor, String> {
    let config = manifest.config.as_ref().filter(|_| manifest.manifests.is_empty());
    let config =
        config.ok_or("no configuration (Docker's first form has none: push the image again with a newer tool)")?;
    if manifest.layers.len() > LAYERS_MAX {
        return Err(format!("{} layers, more than the {LAYERS_MAX} that are taken", manifest.layers.len()));
    }
    let layers = manifest.layers.iter().map(|layer| (layer.size, BLOB_BYTES_MAX));
    match layers.chain([(config.size, DOCUMENT_BYTES_MAX)]).find(|(size, most)| size > most) {
        Some((size, most)) => Err(format!("a blob of {size} bytes, more than the {most} that are taken")),
        None => Ok(config),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn manifests_have_bounds() {
        let check = |config: Option<u64>, layers: &[u64], expect: bool| {
            let blob = |size| Descriptor { size, ..Descriptor::default() };
            let layers = layers.iter().copied().map(blob).collect();
            let manifest = Manifest { config: config.map(blob), layers, ..Manifest::default() };
            assert_eq!(configuration(&manifest).is_ok(), expect, "{config:?} {}", manifest.layers.len());
        };
        check(Some(DOCUMENT_BYTES_MAX), &[BLOB_BYTES_MAX; LAYERS_MAX], true);
        check(None, &[1], false);
        check(Some(DOCUMENT_BYTES_MAX + 1), &[1], false);
        check(Some(1), &[1, u64::MAX], false);
        check(Some(1), &[1; LAYERS_MAX + 1], false);
    }
}
