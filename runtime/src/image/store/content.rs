//! The image content store: blobs by digest, unpacked layers by the digest of their tar, and an index of images.
//!
//! An image references its blobs and layers while it has a name or a container pins it. [`ImageStore::collect`] removes
//! unreferenced content; the only other removal is a node deleting the blobs of unpacked layers. An image enters the
//! index only after its layers are synced, so a power failure leaves a complete image or none.
//!
//! Processes may share a store. Each has a private working directory, changes the index under a lock, and reloads it
//! after another process changes it. Garbage collection does not run while more than one process has the store open.

use super::closure_cache::ClosureCache;
use super::index::{ImageRecord, Index, IndexFile, LayerRecord, PullAccess};
use crate::error::{Context, Error, Result, on};
use crate::image::auth::providers::CredentialProviders;
use crate::image::build::compression::LayerCompression;
use crate::image::layer::peers::Peers;
use crate::owned::{ProcessDir, lock_dir};
use crate::private;
use parking_lot::{Mutex, MutexGuard};
use skiff_oci::Credentials;
use skiff_oci::ImageName;
use skiff_oci::blobs::{self, Blobs as _};
use skiff_oci::digest::{Digest, Hashing};
use skiff_oci::registry::hosts::RegistryHosts;
use skiff_oci::spec::{ConfigBlob, Manifest, architecture, choose_for};
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::SystemTime;

/// Maximum number of `VOLUME` paths of an image.
const VOLUMES_MAX: usize = 256;

/// The result of a garbage collection.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct GcStats {
    /// Images that had neither name nor container.
    pub images: usize,
    /// Layers and blobs that no image refers to any more.
    pub objects: usize,
    /// Bytes of the removed blobs.
    pub bytes: u64,
    /// It was skipped or cut short, because an import or pull was in progress, or another process uses the store.
    pub busy: bool,
}

/// Images on this host. Cheap to clone.
#[derive(Clone)]
pub struct ImageStore {
    inner: Arc<Inner>,
    /// The architecture for which names are resolved and images are added.
    architecture: &'static str,
    /// The namespace to which added images are private.
    pub(in crate::image) owner: Option<Arc<str>>,
    pub(in crate::image) compression: LayerCompression,
}

struct Inner {
    dir: PathBuf,
    /// This process's directory for temporary files.
    process_dir: ProcessDir,
    sources: Mutex<Sources>,
    state: Mutex<State>,
    closures: ClosureCache,
    /// Bytes of disk space that must stay free.
    reserved_bytes: AtomicU64,
    /// Layer blobs are deleted once unpacked.
    unpacked_only: AtomicBool,
}

#[derive(Default)]
struct State {
    file: IndexFile,
    /// Containers by image id.
    pins: BTreeMap<Digest, usize>,
    /// Number of imports and pulls in progress, whose content no image refers to yet.
    writers: usize,
    temporary: u64,
}

/// Protects an image from garbage collection while a container uses it.
pub struct Pin {
    store: ImageStore,
    record: ImageRecord,
}

impl Pin {
    /// Layer directories below [`ImageStore::layers_dir`], top first, as overlayfs expects.
    pub fn layers(&self) -> Vec<String> {
        self.record.layers.iter().rev().map(LayerRecord::dir_name).collect()
    }

    /// The paths that the image declares as volumes. Each becomes a mount, so their number is limited.
    pub(crate) fn volumes(&self) -> Result<Vec<String>> {
        let volumes = &self.record.config.volumes;
        if volumes.len() > VOLUMES_MAX {
            let reason = format!("it declares {} volumes; rebuild it with at most {VOLUMES_MAX}", volumes.len());
            return Err(Error::Invalid { what: "image", value: self.record.id.to_string(), reason });
        }
        Ok(volumes.keys().cloned().collect())
    }
}

impl Drop for Pin {
    fn drop(&mut self) {
        let mut state = self.store.state();
        if let Some(count) = state.pins.get_mut(&self.record.id) {
            *count -= 1;
            if *count == 0 {
                state.pins.remove(&self.record.id);
                // Records the time of last use for image garbage collection. On failure the older time remains.
                let file = fs::File::open(self.store.blob_path(&self.record.id));
                let _ = file.and_then(|file| file.set_modified(SystemTime::now()));
            }
        }
    }
}

/// Blocks garbage collection while content is being added.
pub struct WriteGuard {
    store: ImageStore,
}

impl Drop for WriteGuard {
    fn drop(&mut self) {
        self.store.state().writers -= 1;
    }
}

/// Where pulls get images from.
#[derive(Clone, Default)]
pub(in crate::image) struct Sources {
    pub hosts: RegistryHosts,
    /// Credential provider plugins of this machine.
    pub providers: CredentialProviders,
    /// Other nodes, which are tried first for layers.
    pub peers: Option<Arc<dyn Peers>>,
}

impl ImageStore {
    /// Opens a store, creating its directories if needed. `insecure`: registries (`host:port`) without TLS.
    pub fn open(dir: &Path, insecure: &[String]) -> Result<ImageStore> {
        private::dir(dir).context(on("make", dir))?;
        for name in ["blobs/sha256", "layers", "outlines", "tmp"] {
            let dir = dir.join(name);
            fs::create_dir_all(&dir).context(on("make", &dir))?;
        }

        let temporary = dir.join("tmp");
        let clear = |path: &Path| if path.is_dir() { skiff_tree::remove_dir_all(path) } else { fs::remove_file(path) };
        let process_dir = ProcessDir::create_in(&temporary, clear).context(on("clean", &temporary))?;

        let mut state = State::default();
        state.file.refresh(dir)?;
        if !state.file.is_guarded {
            let _lock = lock_dir(dir).context(on("lock", dir))?;
            state.file.refresh(dir)?;
            // A full disk must not keep the owner from starting, and the next change writes the guard too.
            let _ = state.file.save(dir);
        }

        let inner = Inner {
            dir: dir.to_owned(),
            process_dir,
            sources: Mutex::new(Sources {
                hosts: RegistryHosts { insecure: insecure.to_vec(), ..RegistryHosts::default() },
                ..Sources::default()
            }),
            state: Mutex::new(state),
            closures: ClosureCache::default(),
            reserved_bytes: AtomicU64::default(),
            unpacked_only: AtomicBool::default(),
        };
        Ok(ImageStore {
            inner: Arc::new(inner),
            architecture: architecture(),
            owner: None,
            compression: LayerCompression::default(),
        })
    }

    /// The same store for another architecture (`arm64`), with a separate set of names. Its images are for builds, not
    /// for running.
    pub fn for_architecture(&self, architecture: &'static str) -> ImageStore {
        ImageStore { architecture, ..self.clone() }
    }

    /// The same store, but the images that it adds are for one namespace, and their layers are not shared with peers.
    pub fn private_to(&self, namespace: &str) -> ImageStore {
        ImageStore { owner: Some(namespace.into()), ..self.clone() }
    }

    /// The same store, but it commits layers with this compression.
    pub fn with_compression(&self, compression: LayerCompression) -> ImageStore {
        ImageStore { compression, ..self.clone() }
    }

    /// This machine's architecture, unless overridden by [`ImageStore::for_architecture`].
    pub fn architecture(&self) -> &'static str {
        self.architecture
    }

    /// Drops the images whose layers are gone, so that they are pulled again. On a full disk, garbage collection
    /// deletes layers although it cannot save the index.
    pub fn forget_incomplete(&self) {
        self.refreshed_state().file.index.images.retain(|image| {
            let is_complete = image.foreign.is_some() || image.layers.iter().all(|layer| self.layer_path(layer).exists());
            if !is_complete {
                tracing::warn!(names = ?image.names, "an image has lost a layer, and is pulled again when a pod needs it");
            }
            is_complete
        });
    }

    fn foreign(&self) -> Option<&'static str> {
        Some(self.architecture).filter(|configured| *configured != architecture())
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.inner.state.lock()
    }

    /// Locks the state after reloading the index.
    fn refreshed_state(&self) -> MutexGuard<'_, State> {
        let mut state = self.state();
        if let Err(error) = state.file.refresh(&self.inner.dir) {
            tracing::warn!("cannot reload the image index; using the cached one: {error}");
        }
        state
    }

    /// Updates the latest index under the inter-process lock, and saves it if it changed.
    fn change<T>(&self, work: impl FnOnce(&mut State) -> Result<T>) -> Result<T> {
        let _lock = lock_dir(&self.inner.dir).context(on("lock", &self.inner.dir))?;
        let mut state = self.state();
        state.file.refresh(&self.inner.dir)?;
        let before = state.file.index.clone();
        let result = work(&mut state)?;
        if state.file.index != before {
            state.file.save(&self.inner.dir)?;
        }
        Ok(result)
    }

    pub(in crate::image) fn sources(&self) -> MutexGuard<'_, Sources> {
        self.inner.sources.lock()
    }

    pub(in crate::image) fn dir(&self) -> &Path {
        &self.inner.dir
    }

    pub(in crate::image) fn closures(&self) -> &ClosureCache {
        &self.inner.closures
    }

    pub(in crate::image) fn reserved_bytes(&self) -> &AtomicU64 {
        &self.inner.reserved_bytes
    }

    pub(in crate::image) fn unpacked_only(&self) -> &AtomicBool {
        &self.inner.unpacked_only
    }

    /// Where unpacked layers are.
    pub fn layers_dir(&self) -> PathBuf {
        self.inner.dir.join("layers")
    }

    /// Directory of the outlines of shareable layers, under the layers' names.
    pub(in crate::image) fn outlines_dir(&self) -> PathBuf {
        self.inner.dir.join("outlines")
    }

    /// Every image, by name.
    pub fn list(&self) -> Vec<ImageRecord> {
        let mut images = self.refreshed_state().file.index.images.clone();
        images.sort_by(|left, right| left.names.cmp(&right.names).then_with(|| left.id.cmp(&right.id)));
        images
    }

    /// An image by id, by name in any form, or by `repository@digest`.
    pub fn resolve(&self, text: &str) -> Option<ImageRecord> {
        let state = self.refreshed_state();
        let images = &state.file.index.images;
        if let Some(image) = images.iter().find(|image| image.id.as_str() == text) {
            return Some(image.clone());
        }

        let name = ImageName::parse(text).ok()?;
        let find = |name: &ImageName| {
            let mut images = images.iter().filter(|image| image.foreign.as_deref() == self.foreign());
            match &name.digest {
                Some(digest) => {
                    let full_name = format!("{}@{digest}", name.family());
                    images.find(|image| image.repo_digests.contains(&full_name))
                }
                None => {
                    let full_name = name.to_string();
                    images.find(|image| image.names.contains(&full_name))
                }
            }
        };
        find(&name).or_else(|| find(&name.without_library()?)).cloned()
    }

    /// The configurations (by digest) and layers (by directory name) that only private images of other repositories
    /// than `family` have.
    ///
    /// A manifest can name any digest, so these have to be downloaded again to prove that its source has them.
    pub(in crate::image) fn private_content(&self, family: &str, credentials: &[Credentials]) -> BTreeSet<String> {
        let state = self.refreshed_state();
        let is_open = |image: &&ImageRecord| {
            let is_own = self.owner.as_ref().is_some_and(|namespace| image.is_granted_to(namespace));
            is_own || image.pulled.contains_key(family) || image.is_open(credentials)
        };
        let (open, private): (Vec<_>, Vec<_>) = state.file.index.images.iter().partition(is_open);
        let content = |images: Vec<&ImageRecord>| -> BTreeSet<String> {
            let layers = images.iter().flat_map(|image| &image.layers).map(LayerRecord::dir_name);
            layers.chain(images.iter().map(|image| image.id.to_string())).collect()
        };
        &content(private) - &content(open)
    }

    /// Pins an image (by id or name) for a container.
    pub fn pin(&self, image: &str) -> Result<Pin> {
        let record = self.resolve(image).ok_or_else(|| Error::NotFound { kind: "image", name: image.into() })?;
        *self.state().pins.entry(record.id.clone()).or_default() += 1;
        Ok(Pin { store: self.clone(), record })
    }

    /// Call before adding content, and hold the guard until the image is in the index.
    pub fn writing(&self) -> WriteGuard {
        self.state().writers += 1;
        WriteGuard { store: self.clone() }
    }

    /// Lets other processes collect garbage while this one runs. It must add no more content, and use only images that
    /// have a name.
    pub fn allow_collection(&self) -> Result<()> {
        self.inner.process_dir.abandon().context(on("unlock", self.inner.process_dir.path()))
    }

    pub(in crate::image) fn temporary(&self) -> PathBuf {
        let mut state = self.state();
        state.temporary += 1;
        self.inner.process_dir.path().join(state.temporary.to_string())
    }

    pub(in crate::image) fn blob_path(&self, digest: &Digest) -> PathBuf {
        self.inner.dir.join("blobs/sha256").join(digest.hex())
    }

    pub(in crate::image) fn has_blob(&self, digest: &Digest) -> bool {
        self.blob_path(digest).exists()
    }

    /// Stores bytes under their digest, which must be `expected` if that is given.
    pub fn put_blob(&self, source: impl Read, expected: Option<&Digest>) -> Result<(Digest, u64)> {
        let temporary = self.temporary();
        let stored = self.write_blob(source, &temporary, expected);
        if stored.is_err() {
            let _ = fs::remove_file(&temporary);
        }
        stored
    }

    fn write_blob(&self, mut source: impl Read, temporary: &Path, expected: Option<&Digest>) -> Result<(Digest, u64)> {
        let file = fs::File::create(temporary).context(on("write", temporary))?;
        let mut hashing = Hashing::new(file);
        io::copy(&mut source, &mut hashing).context(on("write", temporary))?;
        let (_, digest, bytes) = hashing.finish();
        self.commit_blob(temporary, digest, expected).map(|digest| (digest, bytes))
    }

    pub(in crate::image) fn commit_blob(
        &self,
        temporary: &Path,
        digest: Digest,
        expected: Option<&Digest>,
    ) -> Result<Digest> {
        if let Some(expected) = expected.filter(|expected| **expected != digest) {
            return Err(Error::Digest {
                what: "a blob".into(),
                expected: expected.to_string(),
                actual: digest.to_string(),
            });
        }
        let path = self.blob_path(&digest);
        fs::rename(temporary, &path).context(on("store", &path))?;
        Ok(digest)
    }

    /// Reads a manifest or configuration and verifies its digest.
    pub(in crate::image) fn document<T: serde::de::DeserializeOwned>(&self, digest: &Digest) -> Result<T> {
        Ok(blobs::read(self, digest)?)
    }

    /// The raw bytes of a manifest or configuration, verified against its digest.
    pub fn document_text(&self, digest: &Digest) -> Result<Vec<u8>> {
        Ok(self.text(digest)?)
    }

    /// Adds an image whose blobs are all stored to the index, unpacking and verifying its layers. An index manifest
    /// resolves to this machine's platform.
    pub fn add(&self, manifest: &Digest, names: &[ImageName]) -> Result<ImageRecord> {
        let access = self.owner.as_deref().map(PullAccess::of_namespace);
        let pulled = names.iter().filter_map(|name| Some((name.family(), access.clone()?)));
        self.add_pulled(manifest, names, pulled.collect())
    }

    /// Like [`ImageStore::add`], also recording the pull credentials by repository.
    pub(in crate::image) fn add_pulled(
        &self,
        manifest: &Digest,
        names: &[ImageName],
        pulled: BTreeMap<String, PullAccess>,
    ) -> Result<ImageRecord> {
        let record = ImageRecord { pulled, ..self.read_image(manifest)? };
        let layers = record.layers.clone();
        self.unpack_layers(&layers)?;
        self.insert_record(record, manifest, names).inspect(|_| self.remove_layer_blobs(&layers))
    }

    /// Builds an image record from a manifest and its configuration. Fails if this machine cannot run it.
    pub(in crate::image) fn read_image(&self, manifest: &Digest) -> Result<ImageRecord> {
        let (manifest_digest, manifest) = self.image_manifest(manifest, 0)?;
        let malformed =
            |reason: &str| Error::Format { what: format!("the manifest {manifest_digest}"), reason: reason.into() };
        let config = manifest.config.as_ref().ok_or_else(|| malformed("it names no configuration"))?;
        let id = Digest::parse(&config.digest)?;
        let blob: ConfigBlob = self.document(&id)?;

        if !blob.architecture.is_empty() && (blob.architecture != self.architecture || blob.os != "linux") {
            return Err(malformed(&format!(
                "it is for {}/{}, and one for linux/{} is needed",
                blob.os, blob.architecture, self.architecture
            )));
        }
        if blob.rootfs.diff_ids.len() != manifest.layers.len() {
            return Err(malformed("its configuration lists a different number of layers"));
        }

        let pairs = blob.rootfs.diff_ids.iter().zip(&manifest.layers);
        let layers: Vec<LayerRecord> = pairs
            .map(|(diff_id, layer)| {
                Ok(LayerRecord { diff_id: Digest::parse(diff_id)?, blob: Digest::parse(&layer.digest)? })
            })
            .collect::<Result<_>>()?;
        if layers.is_empty() || layers.len() > 127 {
            return Err(malformed("an image has 1 to 127 layers"));
        }

        let size_bytes = manifest.layers.iter().fold(config.size, |sum, layer| sum.saturating_add(layer.size));
        Ok(ImageRecord {
            id,
            manifest: manifest_digest,
            names: Vec::new(),
            repo_digests: Vec::new(),
            layers,
            size_bytes,
            created: blob.created,
            config: blob.config,
            pulled: BTreeMap::new(),
            foreign: self.foreign().map(str::to_owned),
            tag_digests: BTreeMap::new(),
        })
    }

    fn image_manifest(&self, digest: &Digest, depth: usize) -> Result<(Digest, Manifest)> {
        let manifest: Manifest = self.document(digest)?;
        if manifest.manifests.is_empty() || depth > 3 {
            return Ok((digest.clone(), manifest));
        }
        let chosen = choose_for(&manifest.manifests, self.architecture).ok_or_else(|| Error::Format {
            what: format!("the index {digest}"),
            reason: format!("it has no image for linux/{}", self.architecture),
        })?;
        self.image_manifest(&Digest::parse(&chosen.digest)?, depth + 1)
    }

    fn insert_record(&self, record: ImageRecord, root: &Digest, names: &[ImageName]) -> Result<ImageRecord> {
        self.change(|state| Ok(state.file.index.insert(record, root, names)))
    }

    /// Adds a name to an image.
    pub fn tag(&self, image: &str, name: &str) -> Result<ImageRecord> {
        let record = self.resolve(image).ok_or_else(|| Error::NotFound { kind: "image", name: image.into() })?;
        let manifest = record.manifest.clone();
        self.insert_record(record, &manifest, &[ImageName::parse(name)?])
    }

    /// Removes a name (or, by id, all names). The next garbage collection deletes the content if no container uses it.
    pub fn remove(&self, image: &str) -> Result<()> {
        let record = self.resolve(image).ok_or_else(|| Error::NotFound { kind: "image", name: image.into() })?;
        let name = ImageName::parse(image).map(|name| name.to_string()).unwrap_or_default();
        self.change(|state| {
            for entry in state.file.index.images.iter_mut().filter(|entry| entry.id == record.id) {
                if entry.names.contains(&name) {
                    entry.names.retain(|existing| *existing != name);
                } else {
                    entry.names.clear();
                }
                if entry.names.is_empty() {
                    entry.repo_digests.clear();
                }
            }
            Ok(())
        })
    }

    /// Removes images that have no name, no repository and no container, and then the content that no image refers to.
    pub fn collect(&self) -> Result<GcStats> {
        self.collect_except(&[])
    }

    /// Like [`ImageStore::collect`], but retains the given layers and their blobs.
    pub fn collect_except(&self, retained: &[LayerRecord]) -> Result<GcStats> {
        self.collect_garbage(retained, None)
    }

    /// Images that no container uses, least recently used first.
    pub fn unused(&self) -> Vec<ImageRecord> {
        let state = self.refreshed_state();
        let is_used = |image: &&ImageRecord| state.pins.contains_key(&image.id);
        let mut unused: Vec<_> = state.file.index.images.iter().filter(|image| !is_used(image)).cloned().collect();
        // The time it was last unpinned, or else added.
        let last_used = |id: &Digest| fs::metadata(self.blob_path(id)).and_then(|metadata| metadata.modified()).ok();
        unused.sort_by_cached_key(|image| (last_used(&image.id), image.id.clone()));
        unused
    }

    /// Removes an image with all its names, unless a container uses it, and collects garbage.
    pub fn discard(&self, image: &Digest) -> Result<GcStats> {
        self.collect_garbage(&[], Some(image))
    }

    fn collect_garbage(&self, retained: &[LayerRecord], discarded: Option<&Digest>) -> Result<GcStats> {
        let dir = &self.inner.dir;
        let busy = GcStats { busy: true, ..GcStats::default() };
        let Some(_exclusive) = self.inner.process_dir.try_exclusive().context(on("lock", dir))? else {
            return Ok(busy);
        };
        let lock = lock_dir(dir).context(on("lock", dir))?;
        let mut state = self.state();
        if state.writers > 0 {
            return Ok(busy);
        }

        state.file.refresh(dir)?;
        let State { file, pins, .. } = &mut *state;
        let before = file.index.images.len();
        file.index.images.retain(|image| {
            let is_named = !image.names.is_empty() || !image.repo_digests.is_empty();
            pins.contains_key(&image.id) || (is_named && discarded != Some(&image.id))
        });
        let images = before - file.index.images.len();
        if images > 0 {
            file.save(dir)?;
        }

        let (blobs, layers) = find_referenced(&file.index, retained);
        let garbage = self.move_aside(&mut state, blobs, layers)?;

        // Deletion can be slow, and container starts wait for these locks.
        drop((state, lock));
        let mut freed = GcStats { images, ..GcStats::default() };
        garbage.iter().try_for_each(|path| delete(path, &mut freed))?;
        Ok(freed)
    }

    /// Clears the index, and removes all unpacked layers and every blob whose hex digest `is_kept` rejects.
    pub(in crate::image) fn collect_all_except(&self, is_kept: impl Fn(&str) -> bool) -> Result<GcStats> {
        let dir = &self.inner.dir;
        let _lock = lock_dir(dir).context(on("lock", dir))?;

        let mut freed = GcStats::default();
        {
            let mut state = self.state();
            if state.writers > 0 {
                return Ok(GcStats { busy: true, ..freed });
            }
            state.file.refresh(dir)?;
            freed.images = std::mem::take(&mut state.file.index.images).len();
            if freed.images > 0 {
                state.file.save(dir)?;
            }
        }

        self.clear(&self.layers_dir(), |_| false, &mut freed)?;
        self.clear(&dir.join("blobs/sha256"), is_kept, &mut freed)?;
        Ok(freed)
    }

    /// Removes unreferenced entries of a directory without blocking other work. Each is moved aside while no writer is
    /// active, and then deleted, which can be slow.
    fn clear(&self, dir: &Path, is_kept: impl Fn(&str) -> bool, freed: &mut GcStats) -> Result<()> {
        let temp_path = self.temporary();
        for entry in fs::read_dir(dir).context(on("list", dir))?.flatten() {
            let state = self.state();
            if state.writers > 0 {
                freed.busy = true;
                return Ok(());
            }
            if is_kept(&entry.file_name().to_string_lossy()) {
                continue;
            }
            fs::rename(entry.path(), &temp_path).context(on("remove", &entry.path()))?;
            drop(state);
            delete(&temp_path, freed)?;
        }
        Ok(())
    }

    /// Moves everything except these blobs and layers aside, and returns the new paths.
    fn move_aside(&self, state: &mut State, blobs: BTreeSet<String>, layers: BTreeSet<String>) -> Result<Vec<PathBuf>> {
        let mut moved = Vec::new();
        let blobs_dir = self.inner.dir.join("blobs/sha256");
        for (dir, referenced) in [(blobs_dir, &blobs), (self.outlines_dir(), &layers), (self.layers_dir(), &layers)] {
            for entry in fs::read_dir(&dir).context(on("list", &dir))?.flatten() {
                if referenced.contains(&*entry.file_name().to_string_lossy()) {
                    continue;
                }
                state.temporary += 1;
                let destination = self.inner.process_dir.path().join(state.temporary.to_string());
                fs::rename(entry.path(), &destination).context(on("remove", &entry.path()))?;
                moved.push(destination);
            }
        }
        Ok(moved)
    }
}

/// Deletes a blob or an unpacked layer, and counts it.
fn delete(path: &Path, freed: &mut GcStats) -> Result<()> {
    let metadata = fs::symlink_metadata(path).context(on("read", path))?;
    if metadata.is_dir() {
        skiff_tree::remove_dir_all(path).context(on("remove", path))?;
    } else {
        freed.bytes += metadata.len();
        fs::remove_file(path).context(on("remove", path))?;
    }
    freed.objects += 1;
    Ok(())
}

/// The names of the blobs and unpacked layers that images and the caller refer to.
fn find_referenced(index: &Index, retained: &[LayerRecord]) -> (BTreeSet<String>, BTreeSet<String>) {
    let mut blobs: BTreeSet<String> = retained.iter().map(|layer| layer.blob.hex().to_owned()).collect();
    let mut layers: BTreeSet<String> = retained.iter().map(LayerRecord::dir_name).collect();
    for image in &index.images {
        blobs.extend([image.id.hex().to_owned(), image.manifest.hex().to_owned()]);
        blobs.extend(image.layers.iter().map(|layer| layer.blob.hex().to_owned()));
        layers.extend(image.layers.iter().map(LayerRecord::dir_name));
    }
    (blobs, layers)
}
