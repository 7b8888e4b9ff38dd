//! The content store: blobs by digest, unpacked layers by the digest of their tar, and an index of images.
//!
//! References are counted from what refers: an image counts for its blobs and layers while it has a name or a container
//! pins it. [`ImageStore::collect`] removes what counts zero; nothing else removes content, but that a node drops packed layers. An image enters the
//! index only after its layers reached the disk, so a power cut leaves a whole image or none.
//!
//! Processes may share a store. Each works in a directory of its own, changes the index in its turn, and reads it again when another has changed it;
//! nothing is collected while more than one is there.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::SystemTime;

use super::below::Known;
use super::credentials::Credentials;
use super::digest::{Digest, Hashing};
use super::document::decode;
use super::hosts::Hosts;
use super::index::{Access, ImageRecord, Index, IndexFile, LayerRecord};
use super::name::ImageName;
use super::{ConfigBlob, Manifest, architecture, choose_for};
use crate::error::{Context, Error, Result, on};
use crate::owned::{OwnDir, turn};
use crate::private;

/// Manifests and configurations are read into memory; a larger one is not a document.
pub(super) const DOCUMENT_BYTES_MAX: u64 = 8 << 20;

/// `VOLUME` paths of an image that runs with a read-only root.
const VOLUMES_MAX: usize = 256;

/// What a collection freed.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Collected {
    /// Images that had neither name nor container.
    pub images: usize,
    /// Layers and blobs that no image refers to any more.
    pub objects: usize,
    /// Bytes of the removed blobs.
    pub bytes: u64,
    /// It was not done, or not to its end, because an import or pull was going on, or another process uses the store.
    pub busy: bool,
}

/// Images on this host. Cheap to clone.
#[derive(Clone)]
pub struct ImageStore {
    inner: Arc<Inner>,
    /// Whose images names mean, and are taken in.
    architecture: &'static str,
}

struct Inner {
    dir: PathBuf,
    /// Where this process puts what is not finished.
    own: OwnDir,
    hosts: Mutex<Hosts>,
    state: Mutex<State>,
    known: Known,
    /// Bytes of the disk that are for others.
    left: AtomicU64,
    /// Packed layers go when they are unpacked.
    unpacked_only: AtomicBool,
}

#[derive(Default)]
struct State {
    file: IndexFile,
    /// Containers by image id.
    pins: BTreeMap<Digest, usize>,
    /// Imports and pulls that have put content there which no image refers to yet.
    writers: usize,
    temporary: u64,
}

/// Keeps an image while a container uses it.
pub struct Pin {
    store: ImageStore,
    record: ImageRecord,
}

impl Pin {
    /// Layer directories below [`ImageStore::layers_dir`], the top one first, as overlayfs wants them.
    pub fn layers(&self) -> Vec<String> {
        self.record.layers.iter().rev().map(LayerRecord::dir_name).collect()
    }

    /// The paths that the image declares as volumes. Each becomes a mount, so their number is limited.
    pub(crate) fn volumes(&self) -> Result<Vec<String>> {
        let volumes = &self.record.config.volumes;
        if volumes.len() > VOLUMES_MAX {
            let why = format!("it declares {} volumes; rebuild it with at most {VOLUMES_MAX}", volumes.len());
            return Err(Error::Invalid { what: "image", value: self.record.id.to_string(), why });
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
                // Who looks for images that nobody uses finds here since when; a file that cannot be changed keeps an older time.
                let file = fs::File::open(self.store.blob_path(&self.record.id));
                let _ = file.and_then(|file| file.set_modified(SystemTime::now()));
            }
        }
    }
}

/// Holds off collection while content is being added.
pub struct Writing {
    store: ImageStore,
}

impl Drop for Writing {
    fn drop(&mut self) {
        self.store.state().writers -= 1;
    }
}

impl ImageStore {
    /// Opens a store, making its directories when absent. `insecure`: registries (`host:port`) without TLS.
    pub fn open(dir: &Path, insecure: &[String]) -> Result<ImageStore> {
        private::dir(dir).context(on("make", dir))?;
        for name in ["blobs/sha256", "layers", "outlines", "tmp"] {
            let dir = dir.join(name);
            fs::create_dir_all(&dir).context(on("make", &dir))?;
        }
        let temporary = dir.join("tmp");
        let clear = |path: &Path| if path.is_dir() { fs::remove_dir_all(path) } else { fs::remove_file(path) };
        let own = OwnDir::among(&temporary, clear).context(on("clean", &temporary))?;
        let mut state = State::default();
        state.file.refresh(dir)?;
        if !state.file.is_guarded {
            let _turn = turn(dir).context(on("lock", dir))?;
            state.file.refresh(dir)?;
            // A full disk must not keep the owner from starting, and the next change writes the guard too.
            let _ = state.file.save(dir);
        }
        let inner = Inner {
            dir: dir.to_owned(),
            own,
            hosts: Mutex::new(Hosts { insecure: insecure.to_vec(), ..Hosts::default() }),
            state: Mutex::new(state),
            known: Known::default(),
            left: AtomicU64::default(),
            unpacked_only: AtomicBool::default(),
        };
        Ok(ImageStore { inner: Arc::new(inner), architecture: architecture() })
    }

    /// The same store for the images of another architecture (`arm64`), which have names of their own: to be built on, not to be run.
    pub fn of_architecture(&self, architecture: &'static str) -> ImageStore {
        ImageStore { inner: self.inner.clone(), architecture }
    }

    /// This machine's, unless [`ImageStore::of_architecture`] said another.
    pub fn architecture(&self) -> &'static str {
        self.architecture
    }

    fn foreign(&self) -> Option<&'static str> {
        Some(self.architecture).filter(|own| *own != architecture())
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.inner.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The state with the newest index.
    fn newest(&self) -> MutexGuard<'_, State> {
        let mut state = self.state();
        if let Err(error) = state.file.refresh(&self.inner.dir) {
            tracing::warn!("the index of images cannot be read again, what is known counts: {error}");
        }
        state
    }

    /// Changes the newest index, one process after the other, and writes it if it is another one then.
    fn change<T>(&self, work: impl FnOnce(&mut State) -> Result<T>) -> Result<T> {
        let _turn = turn(&self.inner.dir).context(on("lock", &self.inner.dir))?;
        let mut state = self.state();
        state.file.refresh(&self.inner.dir)?;
        let before = state.file.index.clone();
        let done = work(&mut state)?;
        if state.file.index != before {
            state.file.save(&self.inner.dir)?;
        }
        Ok(done)
    }

    pub(super) fn hosts(&self) -> MutexGuard<'_, Hosts> {
        self.inner.hosts.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn dir(&self) -> &Path {
        &self.inner.dir
    }

    pub(super) fn known(&self) -> &Known {
        &self.inner.known
    }

    pub(super) fn left(&self) -> &AtomicU64 {
        &self.inner.left
    }

    pub(super) fn unpacked_only(&self) -> &AtomicBool {
        &self.inner.unpacked_only
    }

    /// Where unpacked layers are.
    pub fn layers_dir(&self) -> PathBuf {
        self.inner.dir.join("layers")
    }

    /// Where layers that other nodes may have keep their outlines, under the same names.
    pub(super) fn outlines_dir(&self) -> PathBuf {
        self.inner.dir.join("outlines")
    }

    /// Every image, by name.
    pub fn list(&self) -> Vec<ImageRecord> {
        let mut images = self.newest().file.index.images.clone();
        images.sort_by(|a, b| a.names.cmp(&b.names).then_with(|| a.id.cmp(&b.id)));
        images
    }

    /// An image by id, by name in any form, or by `repository@digest`.
    pub fn resolve(&self, text: &str) -> Option<ImageRecord> {
        let state = self.newest();
        let images = &state.file.index.images;
        if let Some(image) = images.iter().find(|image| image.id.as_str() == text) {
            return Some(image.clone());
        }
        let name = ImageName::parse(text).ok()?;
        let find = |name: &ImageName| {
            let mut images = images.iter().filter(|image| image.foreign.as_deref() == self.foreign());
            match &name.digest {
                Some(digest) => {
                    let full = format!("{}@{digest}", name.family());
                    images.find(|image| image.repo_digests.contains(&full))
                }
                None => {
                    let full = name.to_string();
                    images.find(|image| image.names.contains(&full))
                }
            }
        };
        find(&name).or_else(|| find(&name.without_library()?)).cloned()
    }

    /// The configurations (by digest) and layers (by directory name) that only private images of other repositories than `family` have.
    ///
    /// A manifest can name any digest, so these have to be downloaded again to prove that its source has them.
    pub(super) fn private_content(&self, family: &str, credentials: &[Credentials]) -> BTreeSet<String> {
        let state = self.newest();
        let is_open = |image: &&ImageRecord| image.pulled.contains_key(family) || image.is_open(credentials);
        let (open, private): (Vec<_>, Vec<_>) = state.file.index.images.iter().partition(is_open);
        let content = |images: Vec<&ImageRecord>| -> BTreeSet<String> {
            let layers = images.iter().flat_map(|image| &image.layers).map(LayerRecord::dir_name);
            layers.chain(images.iter().map(|image| image.id.to_string())).collect()
        };
        &content(private) - &content(open)
    }

    /// Keeps an image (by id or name) for a container.
    pub fn pin(&self, image: &str) -> Result<Pin> {
        let record = self.resolve(image).ok_or_else(|| Error::NotFound { kind: "image", name: image.into() })?;
        *self.state().pins.entry(record.id.clone()).or_default() += 1;
        Ok(Pin { store: self.clone(), record })
    }

    /// Call before adding content, and keep it until the image is in the index.
    pub fn writing(&self) -> Writing {
        self.state().writers += 1;
        Writing { store: self.clone() }
    }

    pub(super) fn temporary(&self) -> PathBuf {
        let mut state = self.state();
        state.temporary += 1;
        self.inner.own.path().join(state.temporary.to_string())
    }

    pub(super) fn blob_path(&self, digest: &Digest) -> PathBuf {
        self.inner.dir.join("blobs/sha256").join(digest.hex())
    }

    pub(super) fn has_blob(&self, digest: &Digest) -> bool {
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
        self.keep_blob(temporary, digest, expected).map(|digest| (digest, bytes))
    }

    pub(super) fn keep_blob(&self, temporary: &Path, digest: Digest, expected: Option<&Digest>) -> Result<Digest> {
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

    /// Reads a manifest or configuration, checking it against its name.
    pub(super) fn document<T: serde::de::DeserializeOwned>(&self, digest: &Digest) -> Result<T> {
        decode(&self.document_text(digest)?)
            .map_err(|why| Error::Format { what: format!("the document {digest}"), why })
    }

    /// The text of a manifest or configuration, checked against its name.
    pub fn document_text(&self, digest: &Digest) -> Result<Vec<u8>> {
        let path = self.blob_path(digest);
        let size = fs::metadata(&path).context(on("read", &path))?.len();
        if size > DOCUMENT_BYTES_MAX {
            let why = format!("it has {size} bytes, more than {DOCUMENT_BYTES_MAX}");
            return Err(Error::Format { what: format!("the document {digest}"), why });
        }
        let bytes = fs::read(&path).context(on("read", &path))?;
        let actual = Digest::of(&bytes);
        if actual != *digest {
            return Err(Error::Digest {
                what: path.display().to_string(),
                expected: digest.to_string(),
                actual: actual.to_string(),
            });
        }
        Ok(bytes)
    }

    /// Puts an image whose blobs are all stored into the index: layers are unpacked and checked. An index manifest
    /// stands for the image in it that this machine can run.
    pub fn add(&self, manifest: &Digest, names: &[ImageName]) -> Result<ImageRecord> {
        self.add_pulled(manifest, names, BTreeMap::new())
    }

    /// The same for an image that was pulled: with what, by repository.
    pub(super) fn add_pulled(
        &self,
        manifest: &Digest,
        names: &[ImageName],
        pulled: BTreeMap<String, Access>,
    ) -> Result<ImageRecord> {
        let record = ImageRecord { pulled, ..self.read_image(manifest)? };
        let layers = record.layers.clone();
        self.unpack_layers(&layers)?;
        self.enter(record, names).inspect(|_| self.drop_packed(&layers))
    }

    /// What a manifest and its configuration say of an image, if this machine can run it.
    pub(super) fn read_image(&self, manifest: &Digest) -> Result<ImageRecord> {
        let (manifest_digest, manifest) = self.image_manifest(manifest, 0)?;
        let format = |why: &str| Error::Format { what: format!("the manifest {manifest_digest}"), why: why.into() };
        let config = manifest.config.as_ref().ok_or_else(|| format("it names no configuration"))?;
        let id = Digest::parse(&config.digest)?;
        let blob: ConfigBlob = self.document(&id)?;
        if !blob.architecture.is_empty() && (blob.architecture != self.architecture || blob.os != "linux") {
            return Err(format(&format!(
                "it is for {}/{}, and one for linux/{} is needed",
                blob.os, blob.architecture, self.architecture
            )));
        }
        if blob.rootfs.diff_ids.len() != manifest.layers.len() {
            return Err(format("its configuration lists another number of layers"));
        }
        let layers: Vec<LayerRecord> = blob
            .rootfs
            .diff_ids
            .iter()
            .zip(&manifest.layers)
            .map(|(diff_id, layer)| {
                Ok(LayerRecord { diff_id: Digest::parse(diff_id)?, blob: Digest::parse(&layer.digest)? })
            })
            .collect::<Result<_>>()?;
        if layers.is_empty() || layers.len() > 127 {
            return Err(format("an image has 1 to 127 layers"));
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
        })
    }

    fn image_manifest(&self, digest: &Digest, depth: usize) -> Result<(Digest, Manifest)> {
        let manifest: Manifest = self.document(digest)?;
        if manifest.manifests.is_empty() || depth > 3 {
            return Ok((digest.clone(), manifest));
        }
        let chosen = choose_for(&manifest.manifests, self.architecture).ok_or_else(|| Error::Format {
            what: format!("the index {digest}"),
            why: format!("it has no image for linux/{}", self.architecture),
        })?;
        self.image_manifest(&Digest::parse(&chosen.digest)?, depth + 1)
    }

    fn enter(&self, record: ImageRecord, names: &[ImageName]) -> Result<ImageRecord> {
        self.change(|state| Ok(state.file.index.enter(record, names)))
    }

    /// Gives an image one more name.
    pub fn tag(&self, image: &str, name: &str) -> Result<ImageRecord> {
        let record = self.resolve(image).ok_or_else(|| Error::NotFound { kind: "image", name: image.into() })?;
        self.enter(record, &[ImageName::parse(name)?])
    }

    /// Takes a name (or, by id, all names) away. Content goes with the next collection, when no container uses it.
    pub fn remove(&self, image: &str) -> Result<()> {
        let record = self.resolve(image).ok_or_else(|| Error::NotFound { kind: "image", name: image.into() })?;
        let name = ImageName::parse(image).map(|name| name.to_string()).unwrap_or_default();
        self.change(|state| {
            for entry in state.file.index.images.iter_mut().filter(|entry| entry.id == record.id) {
                if entry.names.contains(&name) {
                    entry.names.retain(|have| *have != name);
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
    pub fn collect(&self) -> Result<Collected> {
        self.collect_but(&[])
    }

    /// The same, sparing layers that the caller knows of, with their blobs.
    pub fn collect_but(&self, spared: &[LayerRecord]) -> Result<Collected> {
        self.collect_also(spared, None)
    }

    /// Images that no container uses: the one that nobody has used for longest first.
    pub fn unused(&self) -> Vec<ImageRecord> {
        let state = self.newest();
        let used = |image: &&ImageRecord| state.pins.contains_key(&image.id);
        let mut unused: Vec<_> = state.file.index.images.iter().filter(|image| !used(image)).cloned().collect();
        // When the last container let go of it, or else when it came.
        let time = |id: &Digest| fs::metadata(self.blob_path(id)).and_then(|metadata| metadata.modified()).ok();
        unused.sort_by_cached_key(|image| (time(&image.id), image.id.clone()));
        unused
    }

    /// Removes an image with all its names, and everything else that a collection finds. One that a container uses stays.
    pub fn discard(&self, image: &Digest) -> Result<Collected> {
        self.collect_also(&[], Some(image))
    }

    fn collect_also(&self, spared: &[LayerRecord], discarded: Option<&Digest>) -> Result<Collected> {
        let dir = &self.inner.dir;
        let busy = Collected { busy: true, ..Collected::default() };
        let Some(_alone) = self.inner.own.alone().context(on("lock", dir))? else { return Ok(busy) };
        let turn = turn(dir).context(on("lock", dir))?;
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
        let (blobs, layers) = referred(&file.index, spared);
        let gone = self.take_out(&mut state, blobs, layers)?;
        // To delete can take long, and whoever starts a container waits for these.
        drop((state, turn));
        let mut freed = Collected { images, ..Collected::default() };
        gone.iter().try_for_each(|path| delete(path, &mut freed))?;
        Ok(freed)
    }

    /// Forgets every image, and removes what was unpacked, and every blob but these (by the digits of their digests).
    pub(super) fn collect_all_but(&self, is_kept: impl Fn(&str) -> bool) -> Result<Collected> {
        let dir = &self.inner.dir;
        let _turn = turn(dir).context(on("lock", dir))?;
        let mut freed = Collected::default();
        {
            let mut state = self.state();
            if state.writers > 0 {
                return Ok(Collected { busy: true, ..freed });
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

    /// Removes from a folder what is not kept, while others go on. Each thing is taken out of its place in a moment when nobody adds anything, and
    /// deleted after that, which can take long.
    fn clear(&self, dir: &Path, is_kept: impl Fn(&str) -> bool, freed: &mut Collected) -> Result<()> {
        let gone = self.temporary();
        for entry in fs::read_dir(dir).context(on("list", dir))?.flatten() {
            let state = self.state();
            if state.writers > 0 {
                freed.busy = true;
                return Ok(());
            }
            if is_kept(&entry.file_name().to_string_lossy()) {
                continue;
            }
            fs::rename(entry.path(), &gone).context(on("remove", &entry.path()))?;
            drop(state);
            delete(&gone, freed)?;
        }
        Ok(())
    }

    /// Takes everything but these out of its place; where it is now.
    fn take_out(&self, state: &mut State, blobs: BTreeSet<String>, layers: BTreeSet<String>) -> Result<Vec<PathBuf>> {
        let mut gone = Vec::new();
        let blobs_dir = self.inner.dir.join("blobs/sha256");
        for (dir, keep) in [(blobs_dir, &blobs), (self.outlines_dir(), &layers), (self.layers_dir(), &layers)] {
            for entry in fs::read_dir(&dir).context(on("list", &dir))?.flatten() {
                if keep.contains(&*entry.file_name().to_string_lossy()) {
                    continue;
                }
                state.temporary += 1;
                let to = self.inner.own.path().join(state.temporary.to_string());
                fs::rename(entry.path(), &to).context(on("remove", &entry.path()))?;
                gone.push(to);
            }
        }
        Ok(gone)
    }
}

/// Deletes a blob or an unpacked layer, and counts it.
fn delete(path: &Path, freed: &mut Collected) -> Result<()> {
    let metadata = fs::symlink_metadata(path).context(on("read", path))?;
    if metadata.is_dir() {
        fs::remove_dir_all(path).context(on("remove", path))?;
    } else {
        freed.bytes += metadata.len();
        fs::remove_file(path).context(on("remove", path))?;
    }
    freed.objects += 1;
    Ok(())
}

/// The names of the blobs and unpacked layers that images and the caller refer to.
fn referred(index: &Index, spared: &[LayerRecord]) -> (BTreeSet<String>, BTreeSet<String>) {
    let mut blobs: BTreeSet<String> = spared.iter().map(|layer| layer.blob.hex().to_owned()).collect();
    let mut layers: BTreeSet<String> = spared.iter().map(LayerRecord::dir_name).collect();
    for image in &index.images {
        blobs.extend([image.id.hex().to_owned(), image.manifest.hex().to_owned()]);
        blobs.extend(image.layers.iter().map(|layer| layer.blob.hex().to_owned()));
        layers.extend(image.layers.iter().map(LayerRecord::dir_name));
    }
    (blobs, layers)
}
