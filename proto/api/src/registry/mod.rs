//! The kinds that a server serves.
//!
//! A [`Kind`] holds everything that varies by kind, including its [`Rules`], so generic code needs no special cases.
//! Custom kinds have the same type as built-in ones.
//!
//! A [`Registry`] is immutable. Adding a kind at run time creates a new one ([`Registry::with`]). Holders of the old
//! one continue to use it, so each request sees a consistent set of kinds. Kinds are shared, never copied.

mod kind;
mod rules;

pub use kind::{Kind, Schema, Subresource, storage_version_hash};
pub use rules::{Deletion, Generation, KindFacts, NoRules, Rules, Scale};

use skiff_json::Value;
use skiff_objects::api_version::split_api_version;
use std::collections::hash_map::Entry;
use std::collections::{HashMap, HashSet};
use std::sync::Arc;

/// Group, version and either plural or kind.
type Name = (String, String, String);

fn is_in(kind: &Kind, group: &str, version: &str) -> bool {
    // With AVX-512, glibc compares an empty `String` slowly.
    let is_in_group = if group.is_empty() { kind.group.is_empty() } else { kind.group == group };
    is_in_group && kind.version == version
}

/// Kinds by one of their names, which few of them share. A lookup allocates nothing.
#[derive(Debug, Clone, Default)]
struct NameIndex(HashMap<String, Vec<Arc<Kind>>>);

impl NameIndex {
    fn new(kinds: &[Arc<Kind>], name: fn(&Kind) -> &String) -> NameIndex {
        let mut index = NameIndex::default();
        for kind in kinds {
            index.0.entry(name(kind).clone()).or_default().push(kind.clone());
        }
        index
    }

    fn get(&self, group: &str, version: &str, name: &str) -> Option<Arc<Kind>> {
        self.0.get(name)?.iter().rfind(|kind| is_in(kind, group, version)).cloned()
    }
}

/// A server's kinds, indexed by each of their names.
#[derive(Debug, Clone, Default)]
pub struct Registry {
    served: Vec<Arc<Kind>>,
    for_subresource: Vec<Arc<Kind>>,
    by_resource: NameIndex,
    by_kind: NameIndex,
    by_store: HashMap<(String, String), Arc<Kind>>,
}

/// Compares kinds by name and order.
impl PartialEq for Registry {
    fn eq(&self, other: &Registry) -> bool {
        self.served == other.served && self.for_subresource == other.for_subresource
    }
}

impl Registry {
    /// Groups and versions are ordered by first appearance in `kinds`, and resources by name. A later kind replaces an
    /// earlier one with the same group, version and name.
    pub fn new(kinds: impl IntoIterator<Item = Kind>) -> Registry {
        Registry::of(kinds.into_iter().map(Arc::new))
    }

    fn of(kinds: impl IntoIterator<Item = Arc<Kind>>) -> Registry {
        let mut version_order: HashMap<(String, String), usize> = HashMap::new();
        let mut positions: HashMap<Name, usize> = HashMap::new();
        let mut all_kinds: Vec<Arc<Kind>> = Vec::new();
        for kind in kinds {
            let next_rank = version_order.len();
            version_order.entry((kind.group.clone(), kind.version.clone())).or_insert(next_rank);
            match positions.entry((kind.group.clone(), kind.version.clone(), kind.kind.clone())) {
                Entry::Occupied(existing) => all_kinds[*existing.get()] = kind,
                Entry::Vacant(vacant) => {
                    vacant.insert(all_kinds.len());
                    all_kinds.push(kind);
                }
            }
        }

        let (mut served, for_subresource): (Vec<_>, Vec<_>) =
            all_kinds.into_iter().partition(|kind| !kind.plural.is_empty());
        served.sort_by_cached_key(|kind| {
            (version_order.get(&(kind.group.clone(), kind.version.clone())).copied(), kind.plural.clone())
        });

        let by_resource = NameIndex::new(&served, |kind| &kind.plural);
        let by_kind = NameIndex::new(&served, |kind| &kind.kind);
        // Reversed so that the first of several versions wins.
        let stored = served.iter().rev().filter(|kind| kind.is_stored() && kind.stored_as.is_none());
        let by_store = stored.map(|kind| ((kind.group.clone(), kind.plural.clone()), kind.clone())).collect();
        Registry { served, for_subresource, by_resource, by_kind, by_store }
    }

    fn all(&self) -> impl Iterator<Item = &Arc<Kind>> {
        self.served.iter().chain(&self.for_subresource)
    }

    /// Returns a registry with `kind` added, replacing any kind with the same group, version and name.
    #[must_use]
    pub fn with(&self, kind: Kind) -> Registry {
        Registry::of(self.all().cloned().chain([Arc::new(kind)]))
    }

    /// Returns a registry without `removed` and with `added`.
    #[must_use]
    pub fn replaced(&self, removed: &[Arc<Kind>], added: Vec<Arc<Kind>>) -> Registry {
        let removed: HashSet<*const Kind> = removed.iter().map(Arc::as_ptr).collect();
        Registry::of(self.all().filter(|kind| !removed.contains(&Arc::as_ptr(kind))).cloned().chain(added))
    }

    /// Returns a registry without the given kind.
    #[must_use]
    pub fn without(&self, group: &str, version: &str, kind: &str) -> Registry {
        let is_match =
            |candidate: &&Arc<Kind>| candidate.group == group && candidate.version == version && candidate.kind == kind;
        Registry::of(self.all().filter(|kind| !is_match(kind)).cloned())
    }

    /// All kinds that have a resource path, grouped by group and version and sorted by resource name.
    pub fn served(&self) -> &[Arc<Kind>] {
        &self.served
    }

    /// Whether any kind is served in this group version.
    pub fn has_group(&self, group: &str, version: &str) -> bool {
        self.served.iter().any(|kind| is_in(kind, group, version))
    }

    /// Looks up a kind by resource name.
    pub fn by_resource(&self, group: &str, version: &str, plural: &str) -> Option<Arc<Kind>> {
        self.by_resource.get(group, version, plural)
    }

    /// Looks up a kind by kind name.
    pub fn by_kind(&self, group: &str, version: &str, kind: &str) -> Option<Arc<Kind>> {
        self.by_kind.get(group, version, kind)
    }

    /// The kind stored under a group and plural. If several versions are served, returns the first.
    pub fn stored(&self, group: &str, plural: &str) -> Option<Arc<Kind>> {
        self.by_store.get(&(group.into(), plural.into())).cloned()
    }

    /// The kind of an object by its `apiVersion` and `kind`.
    pub fn of_object(&self, object: &Value) -> Option<Arc<Kind>> {
        let (group, version) = split_api_version(object.get("apiVersion")?.as_str()?);
        self.by_kind(group, version, object.get("kind")?.as_str()?)
    }

    /// Looks up a subresource's kind, which may have no resource path (`autoscaling/v1` Scale).
    pub fn for_subresource(&self, group: &str, version: &str, kind: &str) -> Option<Arc<Kind>> {
        let is_match =
            |candidate: &&Arc<Kind>| candidate.group == group && candidate.version == version && candidate.kind == kind;
        self.by_kind(group, version, kind).or_else(|| self.for_subresource.iter().find(is_match).cloned())
    }
}
