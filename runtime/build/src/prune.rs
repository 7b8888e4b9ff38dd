//! Bounds the build cache: the results of steps, cache mounts, and images whose name has moved to a newer one.
//!
//! The most recently used items stay. A layer counts once, and not at all if an image with a name has it.

use crate::builder::Builder;
use crate::error::{Error, Result};
use skiff_runtime::image::{Digest, LayerRecord};
use skiff_runtime::{ImageRecord, ImageStore};
use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

/// Items expire after being unused for this long.
const TTL: Duration = Duration::from_secs(14 * 24 * 3600);
/// By default, the cache gets a tenth of its disk, up to this.
const DEFAULT_LIMIT_MAX: u64 = 20 << 30;
/// The cache leaves a part of its disk free, which is more than a server reserves for its store.
const FREE_PERCENT: u64 = 15;
const FREE_BYTES_MAX: u64 = 5 << 30;

/// How much of the cache stays.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Keep {
    /// As much as the size and the free space of the disk allow.
    Default,
    /// At most this many bytes, and less if the disk is nearly full.
    Bytes(u64),
    /// Not even the steps whose layers an image has.
    Nothing,
}

/// The result of pruning.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Pruned {
    /// The size of the removed items.
    pub removed_bytes: u64,
    /// The size of the remaining cache.
    pub kept_bytes: u64,
    /// Another process uses the image store, so the removed layers stay on the disk until the next pruning.
    pub is_deferred: bool,
}

enum Content {
    Step(PathBuf),
    /// The file holds the directory's lock.
    Mount(PathBuf, File),
    Image(Digest),
}

struct Item {
    content: Content,
    layers: Vec<LayerRecord>,
    cost: Cost,
}

#[derive(Clone)]
struct Cost {
    age: Duration,
    /// The keys of its parts in [`Sizes`].
    parts: Vec<String>,
}

/// Bytes by the name of a layer, or by the path and the last use of a cache mount. They are stored, because measuring
/// a large tree would delay every build.
type Sizes = BTreeMap<String, u64>;

fn budget(limit: Option<u64>, cache_bytes: u64, free_bytes: u64, disk_bytes: u64) -> u64 {
    let limit = limit.unwrap_or((disk_bytes / 10).min(DEFAULT_LIMIT_MAX));
    let reserve = (disk_bytes / 100 * FREE_PERCENT).min(FREE_BYTES_MAX);

    limit.min(cache_bytes.saturating_add(free_bytes).saturating_sub(reserve))
}

/// Decides for each item, youngest first, whether it stays. Also returns the size of those that do.
fn select<'a>(costs: impl Iterator<Item = &'a Cost>, sizes: &Sizes, budget: Option<u64>) -> (Vec<bool>, u64) {
    let mut counted = BTreeSet::new();
    let mut total = 0;
    let mut decisions = Vec::new();

    for cost in costs {
        let added: BTreeSet<_> = cost.parts.iter().filter(|part| !counted.contains(part)).collect();
        let bytes: u64 = added.iter().filter_map(|part| sizes.get(*part)).sum();
        let stays = cost.age <= TTL && budget.is_some_and(|budget| total + bytes <= budget);
        if stays {
            total += bytes;
            counted.extend(added);
        }
        decisions.push(stays);
    }
    (decisions, total)
}

/// An image that was pulled by its digest alone never had a tag, and counts as named.
fn is_superseded(image: &ImageRecord) -> bool {
    image.names.is_empty() && (!image.tag_digests.is_empty() || image.repo_digests.is_empty())
}

/// The modification time records the last use.
fn age(metadata: io::Result<fs::Metadata>) -> Duration {
    let modified = metadata.and_then(|metadata| metadata.modified());
    modified.map_or(Duration::ZERO, |time| time.elapsed().unwrap_or_default())
}

/// Another process may have removed the path already.
fn unless_missing<T: Default>(result: io::Result<T>, action: &'static str, path: &Path) -> Result<T> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(T::default()),
        result => result.map_err(Error::io(action, path)),
    }
}

fn list(dir: &Path) -> Result<Vec<PathBuf>> {
    let paths = fs::read_dir(dir).map(|entries| entries.flatten().map(|entry| entry.path()).collect());
    unless_missing(paths, "list", dir)
}

fn tree_bytes(dir: &Path) -> Result<u64> {
    unless_missing(skiff_tree::usage(dir).map(|usage| usage.bytes), "measure", dir)
}

/// The items of a cache, with the sizes of their parts.
struct Inventory<'a> {
    store: &'a ImageStore,
    named_layers: BTreeSet<String>,
    stored_sizes: Sizes,
    sizes: Sizes,
    items: Vec<Item>,
}

impl Inventory<'_> {
    fn measure(&mut self, part: &str, measure: impl FnOnce() -> Result<u64>) -> Result<()> {
        let known = self.sizes.get(part).or(self.stored_sizes.get(part)).copied();
        self.sizes.insert(part.to_owned(), known.map_or_else(measure, Ok)?);
        Ok(())
    }

    fn add_layers(&mut self, content: Content, age: Duration, layers: Vec<LayerRecord>) -> Result<()> {
        let store = self.store;
        let mut parts = Vec::new();

        for layer in &layers {
            let name = layer.dir_name();
            if self.named_layers.contains(&name) {
                continue;
            }

            let packed_bytes = store.blob_bytes(&layer.blob).unwrap_or(0);
            self.measure(&name, || Ok(packed_bytes + tree_bytes(&store.layers_dir().join(&name))?))?;
            parts.push(name);
        }

        self.items.push(Item { content, layers, cost: Cost { age, parts } });
        Ok(())
    }

    /// Skips a mount that a step is using.
    fn add_mount(&mut self, dir: PathBuf) -> Result<()> {
        let lock = unless_missing(File::open(&dir).map(Some), "open", &dir)?;
        let Some(lock) = lock.filter(|lock| lock.try_lock().is_ok()) else { return Ok(()) };

        let used = lock.metadata().and_then(|metadata| metadata.modified()).map_err(Error::io("read", &dir))?;
        let stamp = used.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default().as_nanos();
        let part = format!("{}@{stamp}", dir.display());
        self.measure(&part, || tree_bytes(&dir))?;

        let cost = Cost { age: age(lock.metadata()), parts: vec![part] };
        self.items.push(Item { content: Content::Mount(dir, lock), layers: Vec::new(), cost });
        Ok(())
    }
}

impl Builder {
    fn inventory(&self) -> Result<Inventory<'_>> {
        let store = self.images();
        let (superseded, named): (Vec<_>, Vec<_>) = store.list().into_iter().partition(is_superseded);
        let stored_sizes = fs::read(self.sizes_file()).ok().and_then(|text| serde_json::from_slice(&text).ok());
        let mut inventory = Inventory {
            store,
            named_layers: named.iter().flat_map(|image| &image.layers).map(LayerRecord::dir_name).collect(),
            stored_sizes: stored_sizes.unwrap_or_default(),
            sizes: Sizes::new(),
            items: Vec::new(),
        };

        for (path, layer) in self.cache.entries()? {
            let age = age(fs::metadata(&path));
            inventory.add_layers(Content::Step(path), age, layer.into_iter().collect())?;
        }
        for image in superseded {
            let age = store.open_blob(&image.id).map_or(Duration::MAX, |configuration| age(configuration.metadata()));
            inventory.add_layers(Content::Image(image.id), age, image.layers)?;
        }
        for cache in list(&self.caches())? {
            list(&cache)?.into_iter().try_for_each(|dir| inventory.add_mount(dir))?;
        }

        inventory.items.sort_by_key(|item| item.cost.age);
        Ok(inventory)
    }

    /// Removes the expired items of the cache, and the least recently used ones beyond the limit.
    ///
    /// # Errors
    /// Fails if a file cannot be read or removed.
    pub fn prune(&self, keep: Keep) -> Result<Pruned> {
        let Inventory { store, stored_sizes, sizes, items, .. } = self.inventory()?;
        let cache_bytes: u64 = sizes.values().sum();

        let dir = store.layers_dir();
        let disk = nix::sys::statvfs::statvfs(&dir).map_err(io::Error::from).map_err(Error::io("measure", &dir))?;
        let free_bytes = disk.blocks_available() * disk.fragment_size();
        let within = |limit| Some(budget(limit, cache_bytes, free_bytes, disk.blocks() * disk.fragment_size()));
        let budget = match keep {
            Keep::Default => within(None),
            Keep::Bytes(limit) => within(Some(limit)),
            Keep::Nothing => None,
        };

        let (decisions, kept_bytes) = select(items.iter().map(|item| &item.cost), &sizes, budget);
        let mut kept_layers = Vec::new();
        for (item, stays) in items.into_iter().zip(decisions) {
            match item.content {
                _ if stays => kept_layers.extend(item.layers),
                Content::Step(path) => unless_missing(fs::remove_file(&path), "remove", &path)?,
                Content::Mount(dir, _lock) => unless_missing(skiff_tree::remove_dir_all(&dir), "remove", &dir)?,
                Content::Image(id) => self.forget_image(&id)?,
            }
        }
        let is_deferred = store.collect_except(&kept_layers)?.busy;

        // Losing one only causes a context to be hashed again.
        for digests in list(&self.digest_cache_dir())?.iter().filter(|path| age(fs::metadata(path)) > TTL) {
            unless_missing(fs::remove_file(digests), "remove", digests)?;
        }
        if sizes != stored_sizes {
            let path = self.sizes_file();
            let text = serde_json::to_vec(&sizes).map_err(io::Error::from);
            text.and_then(|text| fs::write(&path, text)).map_err(Error::io("write", &path))?;
        }

        Ok(Pruned { removed_bytes: cache_bytes - kept_bytes, kept_bytes, is_deferred })
    }

    /// Leaves an image to the garbage collection, unless another process has named it meanwhile.
    fn forget_image(&self, id: &Digest) -> Result<()> {
        if self.images().resolve(id.as_str()).is_some_and(|image| image.names.is_empty()) {
            self.images().remove(id.as_str())?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GIB: u64 = 1 << 30;

    #[test]
    fn the_budget_follows_the_size_and_the_free_space_of_the_disk() {
        for (limit, cache, free, disk, expected) in [
            (None, 0, 900, 1000, 100),
            (None, 100, 100, 1000, 50),
            (None, 100, 10, 1000, 0),
            (Some(500), 100, 800, 1000, 500),
            (Some(500), 100, 200, 1000, 150),
            (None, 0, 50 * GIB, 1000 * GIB, 20 * GIB),
        ] {
            assert_eq!(budget(limit, cache, free, disk), expected, "{limit:?} {cache} {free} {disk}");
        }
    }

    #[test]
    fn the_youngest_items_stay_and_a_shared_layer_counts_once() {
        let sizes = Sizes::from([("a".into(), 10), ("b".into(), 20), ("c".into(), 5)]);
        let cost = |days: u64, parts: &str| Cost {
            age: Duration::from_secs(days * 24 * 3600),
            parts: parts.chars().map(String::from).collect(),
        };
        let costs = [cost(0, "a"), cost(1, "ab"), cost(2, ""), cost(3, "a"), cost(15, "c")];

        for (budget, expected, bytes) in [
            (Some(100), [true, true, true, true, false], 30),
            (Some(29), [true, false, true, true, false], 10),
            (Some(0), [false, false, true, false, false], 0),
            (None, [false; 5], 0),
        ] {
            assert_eq!(select(costs.iter(), &sizes, budget), (expected.to_vec(), bytes), "{budget:?}");
        }
    }
}
