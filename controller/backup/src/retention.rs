//! Decides which expired backups are held because they have the last good copy of a volume or an image.
//!
//! A server cannot read its encrypted backups, so it stores their inventories. Without a limit, a cluster that deletes
//! a volume or an image every day would hold every backup until its disk is full and no new one fits. The limit applies
//! only to what a user deleted while it was intact.

use crate::{Stored, Summary, VolumeCopy};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// The volumes and images that one backup has, by descriptions such as `image skiff.local/web:1`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Inventory {
    /// Orders the backups, whose names may come from a wrong clock.
    pub sequence: u64,
    /// A file of another size is damaged, and replaces no older copy.
    pub bytes: u64,
    /// Whether each copy is consistent.
    pub copies: BTreeMap<String, bool>,
    /// The digest of the file as it was written. COMPAT(0.3): `None` from those releases.
    pub sha256: Option<String>,
    /// For a backup in the bucket that was read back from there, when it was taken.
    pub proven: Option<Timestamp>,
    /// `NAMESPACE:PATH` by the ID of each folder.
    pub folders: BTreeMap<String, String>,
}

impl Inventory {
    /// Names a key of `copies` for a user.
    pub fn describe(&self, item: &str) -> String {
        let folder = item.strip_prefix("volume ").and_then(|id| self.folders.get(id));
        folder.map_or_else(|| item.into(), |folder| format!("folder {folder}"))
    }

    /// The volumes and folders that the backup has, and whether each copy is consistent.
    pub fn volumes(&self) -> impl Iterator<Item = (&str, bool)> {
        self.copies.iter().filter_map(|(item, is_consistent)| Some((item.strip_prefix("volume ")?, *is_consistent)))
    }
}

/// Inventories by the backup's file name.
pub type Inventories = BTreeMap<String, Inventory>;
/// The held backups by file name, with the items for which each is held.
pub type Held = BTreeMap<String, Vec<String>>;

/// The volumes and images whose last copy is held without a limit.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Protected {
    /// That of the latest backup.
    sequence: u64,
    /// Those in the cluster at the latest backup.
    existing: BTreeSet<String>,
    /// Those whose last attempted copy failed, also if they were deleted since.
    failed: BTreeSet<String>,
}

impl Protected {
    /// Notes a new backup and returns its inventory.
    pub fn note(&mut self, summary: &Summary, has_images: bool, bytes: u64) -> Inventory {
        let volumes = summary.data().map(|volume| (format!("volume {}", volume.name), volume.copy.clone()));
        let images = summary.images.iter().map(|image| {
            let copy = match (has_images, summary.missing_images.contains(image)) {
                (false, _) => VolumeCopy::NotRequested,
                (true, true) => VolumeCopy::Failed(String::new()),
                (true, false) => VolumeCopy::Consistent,
            };
            (format!("image {image}"), copy)
        });

        let mut copies = BTreeMap::new();
        self.existing.clear();
        for (item, copy) in volumes.chain(images) {
            self.existing.insert(item.clone());
            if matches!(copy, VolumeCopy::Failed(_)) {
                self.failed.insert(item);
            } else if copy != VolumeCopy::NotRequested {
                self.failed.remove(&item);
                copies.insert(item, copy == VolumeCopy::Consistent);
            }
        }

        self.sequence += 1;
        let folders = summary.data().filter_map(|copy| Some((copy.name.clone(), copy.folder.as_ref()?.to_string())));
        Inventory { sequence: self.sequence, bytes, copies, folders: folders.collect(), ..Inventory::default() }
    }

    /// Selects the backups to hold among those after the first `keep`. At most `keep` are held for deleted items.
    pub fn held(&self, newest_first: &[&Stored], inventories: &Inventories, keep: usize) -> Held {
        let mut held = Held::new();
        let mut best_copies = BTreeMap::new();
        let mut held_for_deleted = 0;

        for (position, backup) in by_sequence(newest_first, inventories) {
            let last_copies: Vec<String> = match inventories.get(backup.name()) {
                Some(inventory) if inventory.bytes == backup.bytes => {
                    let mut better = inventory.copies.clone();
                    better.retain(|item, is_consistent| best_copies.get(item) < Some(&*is_consistent));
                    best_copies.extend(better.clone());
                    better.into_keys().collect()
                }
                // COMPAT(0.2): those backups have no inventory, and may have anything that the newer ones lack.
                _ => self.failed.iter().filter(|item| !best_copies.contains_key(*item)).cloned().collect(),
            };
            if position < keep || last_copies.is_empty() {
                continue;
            }

            let is_protected =
                last_copies.iter().any(|item| self.existing.contains(item) || self.failed.contains(item));
            held_for_deleted += usize::from(!is_protected);
            if is_protected || held_for_deleted <= keep {
                held.insert(backup.name().to_owned(), last_copies);
            }
        }
        held
    }
}

/// Returns the backups with their positions, after those that have inventories are sorted among themselves.
fn by_sequence<'s>(backups: &[&'s Stored], inventories: &Inventories) -> Vec<(usize, &'s Stored)> {
    let sequence = |position: &usize| inventories.get(backups[*position].name()).map(|inventory| inventory.sequence);
    let mut known: Vec<usize> = (0..backups.len()).filter(|position| sequence(position).is_some()).collect();
    known.sort_by_key(sequence);

    let positions =
        (0..backups.len()).map(|position| sequence(&position).and_then(|_| known.pop()).unwrap_or(position));
    positions.map(|position| (position, backups[position])).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Volume;

    /// A letter is a volume, followed by `+` (consistent), `~` (in use), `!` (failed) or `-` (not requested). `I+` and
    /// `I!` are an image.
    fn summary(text: &str) -> Summary {
        let mut summary = Summary::default();
        for (name, state) in text.split(' ').filter(|word| word.len() == 2).map(|word| word.split_at(1)) {
            if name == "I" {
                summary.images.push(name.into());
                summary.missing_images.extend((state == "!").then(|| name.into()));
                continue;
            }

            let copy = match state {
                "+" => VolumeCopy::Consistent,
                "~" => VolumeCopy::WhileInUse,
                "!" => VolumeCopy::Failed("the node is down".into()),
                _ => VolumeCopy::NotRequested,
            };
            summary.volumes.push(Volume { name: name.into(), copy, ..Volume::default() });
        }
        summary
    }

    #[test]
    fn an_inventory_names_a_folder_by_its_path() {
        let folder = Volume::of_folder(skiff_compose_proto::folders::Folder::new("shop", "n1", "/srv/db"));
        let folders = vec![Volume { copy: VolumeCopy::Consistent, ..folder }];
        let inventory = Protected::default().note(&Summary { folders, ..summary("a+") }, false, 9);

        let names = inventory.copies.keys().map(|item| inventory.describe(item));
        assert_eq!(Vec::from_iter(names), ["volume a", "folder shop:/srv/db"]);
    }

    #[test]
    fn retention_holds_the_last_good_copy() {
        for (case, oldest_first, expect) in [
            ("all is well", "a+ I+, a+ I+, a+ I+", ""),
            ("a node is lost", "a+, a+, a!, a!", "1"),
            ("it returns", "a+, a!, a+", ""),
            ("two are lost in turn", "a+ b+, a! b+, a! b!, a! b!", "0 1"),
            ("volumes are no longer requested", "a+, a-, a-", "0"),
            ("newer copies are inconsistent", "a+, a~, a~, a!", "0 2"),
            ("an image's blobs are lost", "I+, I!, I!", "0"),
            ("deleted volumes have a limit", "a+, b+, c+, d+", "2"),
            ("a lost volume has none", "a+, a! b+, c+, d+", "0 2"),
            ("an older release may have it", "unknown, unknown, a!, a!", "0 1"),
            ("a newer copy replaces those", "unknown, a+, a!", "1"),
            ("the clock was wrong", "a+, a+ backdated, a!", "1"),
            ("the newest copy is damaged", "a+, a+ truncated, a-", "0"),
        ] {
            let mut protected = Protected::default();
            let mut inventories = Inventories::new();
            let mut files = Vec::new();
            for (number, text) in oldest_first.split(", ").enumerate() {
                if text != "unknown" {
                    inventories.insert(number.to_string(), protected.note(&summary(text), true, 9));
                }
                let bytes = if text.ends_with("truncated") { 4 } else { 9 };
                files.push(Stored {
                    location: number.to_string(),
                    server: None,
                    bytes,
                    modified: jiff::Timestamp::MIN,
                });
                if text.ends_with("backdated") {
                    files.rotate_right(1);
                }
            }

            let held = protected.held(&files.iter().rev().collect::<Vec<_>>(), &inventories, 1);
            assert_eq!(held.into_keys().collect::<Vec<_>>().join(" "), expect, "{case}");
        }
    }
}
