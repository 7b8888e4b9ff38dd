//! A compacted change log of the encoded API objects sent to agents: the latest state of each, ordered by last change.
//!
//! A reader remembers its position (a [`Mark`]) and gets each changed object once, so a slow reader costs no more than
//! a fast one. Tombstones are bounded; a reader that falls further behind needs a full snapshot.

use super::encode::is_placeholder;
use skiff_proto::fleet::Object;
use skiff_proto::object_updates::Encoded;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

/// A change counter shared by all caches.
pub type Mark = u64;

/// Default number of tombstones.
const TOMBSTONES_MAX: usize = 4096;

/// Resource, namespace and name.
pub type CacheKey = (&'static str, String, String);

pub struct ObjectCache {
    /// The mark of each object's last change.
    marks: BTreeMap<CacheKey, Mark>,
    /// Objects by mark, so that thousands of readers can fetch changes cheaply.
    objects: BTreeMap<Mark, Arc<Encoded>>,
    tombstones: VecDeque<(Mark, Arc<Encoded>)>,
    /// Tombstones up to this mark were dropped.
    compacted_mark: Mark,
    tombstones_max: usize,
}

impl Default for ObjectCache {
    fn default() -> Self {
        ObjectCache {
            marks: BTreeMap::new(),
            objects: BTreeMap::new(),
            tombstones: VecDeque::new(),
            compacted_mark: 0,
            tombstones_max: TOMBSTONES_MAX,
        }
    }
}

impl ObjectCache {
    /// The object at a key.
    pub fn get(&self, key: &CacheKey) -> Option<&Arc<Encoded>> {
        self.objects.get(self.marks.get(key)?)
    }

    /// An empty cache. Readers before `mark` need a full snapshot.
    pub fn starting_at(mark: Mark) -> ObjectCache {
        ObjectCache { compacted_mark: mark, ..ObjectCache::default() }
    }

    /// Sets the number of tombstones.
    pub fn with_tombstones_max(self, tombstones_max: usize) -> ObjectCache {
        ObjectCache { tombstones_max, ..self }
    }

    /// Stores an object, or removes it with `None`. Returns false if nothing changed.
    pub fn set(&mut self, mark: Mark, key: CacheKey, object: Option<Arc<Encoded>>) -> bool {
        let is_unchanged = match (self.get(&key), &object) {
            (Some(old), Some(new)) => {
                old.uid == new.uid && old.json == new.json && (old.revision == new.revision || !is_placeholder(new))
            }
            (None, None) => true,
            _ => false,
        };
        if is_unchanged {
            return false;
        }

        let old = self.marks.remove(&key).and_then(|mark| self.objects.remove(&mark));
        match (object, old) {
            (Some(object), _) => {
                self.marks.insert(key, mark);
                self.objects.insert(mark, object);
            }
            (None, Some(old)) => self.add_tombstone(mark, &old),
            (None, None) => {}
        }
        true
    }

    fn add_tombstone(&mut self, mark: Mark, object: &Object) {
        let tombstone = Object { json: Default::default(), revision: 0, ..object.clone() };
        self.tombstones.push_back((mark, Arc::new(tombstone.into())));
        if self.tombstones.len() > self.tombstones_max
            && let Some((mark, _)) = self.tombstones.pop_front()
        {
            self.compacted_mark = mark;
        }
    }

    /// All changes after a mark, with deletions first because a key may be reused. Returns `None` if the mark is too
    /// old.
    pub fn since(&self, mark: Mark) -> Option<Vec<Arc<Encoded>>> {
        if mark < self.compacted_mark {
            return None;
        }
        let deletions = self
            .tombstones
            .iter()
            .rev()
            .take_while(|(deleted_at, _)| *deleted_at > mark)
            .map(|(_, object)| object.clone());
        let mut changes: Vec<_> = deletions.collect();
        changes.reverse();
        let changed = self.objects.range(mark + 1..).map(|(_, object)| object.clone());
        changes.extend(changed);
        Some(changes)
    }

    /// All current objects.
    pub fn all(&self) -> impl Iterator<Item = &Arc<Encoded>> {
        self.objects.values()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn object(name: &str, json: &str) -> (CacheKey, Arc<Encoded>) {
        let object =
            Object { resource: "pods".into(), name: name.into(), json: json.to_owned().into(), ..Default::default() };
        (("pods", String::new(), name.into()), Arc::new(object.into()))
    }

    fn put(cache: &mut ObjectCache, mark: Mark, name: &str, json: &str) {
        let (key, object) = object(name, json);
        cache.set(mark, key, Some(object));
    }

    fn remove(cache: &mut ObjectCache, mark: Mark, name: &str) {
        cache.set(mark, object(name, "").0, None);
    }

    fn changes(cache: &ObjectCache, mark: Mark) -> Option<String> {
        let describe = |object: Arc<Encoded>| match object.json.is_empty() {
            true => format!("-{}", object.name),
            false => format!("{}={}", object.name, String::from_utf8_lossy(&object.json)),
        };
        cache.since(mark).map(|objects| objects.into_iter().map(describe).collect::<Vec<_>>().join(" "))
    }

    #[test]
    fn reader_gets_each_object_once_in_order() {
        let mut cache = ObjectCache::default();
        put(&mut cache, 1, "a", "1");
        put(&mut cache, 2, "b", "1");
        put(&mut cache, 3, "a", "2");
        put(&mut cache, 4, "b", "1");

        let check = |cache: &ObjectCache, mark, expected: &str| {
            assert_eq!(changes(cache, mark).as_deref(), Some(expected), "{mark}")
        };

        check(&cache, 0, "b=1 a=2");
        check(&cache, 2, "a=2");
        check(&cache, 3, "");

        remove(&mut cache, 5, "b");
        remove(&mut cache, 6, "never there");
        check(&cache, 3, "-b");

        put(&mut cache, 7, "b", "3");
        check(&cache, 3, "-b b=3");
        check(&cache, 5, "b=3");
    }

    #[test]
    fn stale_reader_needs_full_snapshot() {
        let mut cache = ObjectCache::default();
        let mut mark = 0;

        for _ in 0..TOMBSTONES_MAX + 1 {
            mark += 2;
            put(&mut cache, mark - 1, "a", "1");
            remove(&mut cache, mark, "a");
        }

        assert_eq!(changes(&cache, 1), None);
        assert_eq!(changes(&cache, mark - 1).as_deref(), Some("-a"));
        assert_eq!(cache.tombstones.len(), TOMBSTONES_MAX);
    }
}
