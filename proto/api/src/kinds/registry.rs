//! Which kinds there are: a value, made from a list of kinds, that never changes.
//!
//! A kind that comes at run time gives a new registry ([`Registry::with`]); whoever holds the old one goes on with it, so that a request sees one
//! set of kinds from its beginning to its end. Kinds themselves are shared, never copied.

use super::{Kind, split_api_version};
use serde_json::Value;
use std::collections::hash_map::Entry;
use std::collections::{HashMap, HashSet};
use std::sync::Arc;

/// Group, version and either plural or kind.
type Name = (String, String, String);

/// The kinds of a server, found by each of their names.
#[derive(Debug, Clone, Default)]
pub struct Registry {
    served: Vec<Arc<Kind>>,
    spoken: Vec<Arc<Kind>>,
    by_resource: HashMap<Name, Arc<Kind>>,
    by_kind: HashMap<Name, Arc<Kind>>,
    by_store: HashMap<(String, String), Arc<Kind>>,
}

/// The same kinds by their names, in the same order.
impl PartialEq for Registry {
    fn eq(&self, other: &Registry) -> bool {
        self.served == other.served && self.spoken == other.spoken
    }
}

impl Registry {
    /// Groups stand in the order in which `kinds` first names them, and so do the versions of a group; resources by name. Of two kinds of one
    /// group, version and name, the later counts.
    pub fn new(kinds: impl IntoIterator<Item = Kind>) -> Registry {
        Registry::of(kinds.into_iter().map(Arc::new))
    }

    fn of(kinds: impl IntoIterator<Item = Arc<Kind>>) -> Registry {
        let mut places: HashMap<(String, String), usize> = HashMap::new();
        let mut known: HashMap<Name, usize> = HashMap::new();
        let mut all: Vec<Arc<Kind>> = Vec::new();
        for kind in kinds {
            let next = places.len();
            places.entry((kind.group.clone(), kind.version.clone())).or_insert(next);
            match known.entry((kind.group.clone(), kind.version.clone(), kind.kind.clone())) {
                Entry::Occupied(have) => all[*have.get()] = kind,
                Entry::Vacant(free) => {
                    free.insert(all.len());
                    all.push(kind);
                }
            }
        }
        let (mut served, spoken): (Vec<_>, Vec<_>) = all.into_iter().partition(|kind| !kind.plural.is_empty());
        served.sort_by_cached_key(|k| (places.get(&(k.group.clone(), k.version.clone())).copied(), k.plural.clone()));
        let name = |k: &Kind, name: &str| (k.group.clone(), k.version.clone(), name.to_string());
        let by_resource = served.iter().map(|k| (name(k, &k.plural), k.clone())).collect();
        let by_kind = served.iter().map(|k| (name(k, &k.kind), k.clone())).collect();
        // Of several versions the first, so from the last on.
        let own = served.iter().rev().filter(|k| k.is_stored() && k.stored_as.is_none());
        let by_store = own.map(|k| ((k.group.clone(), k.plural.clone()), k.clone())).collect();
        Registry { served, spoken, by_resource, by_kind, by_store }
    }

    fn all(&self) -> impl Iterator<Item = &Arc<Kind>> {
        self.served.iter().chain(&self.spoken)
    }

    /// With one kind more, or another in the place of the one of its group, version and name.
    #[must_use]
    pub fn with(&self, kind: Kind) -> Registry {
        Registry::of(self.all().cloned().chain([Arc::new(kind)]))
    }

    /// Without the kinds that are `gone`, and with those that `come`.
    #[must_use]
    pub fn exchanged(&self, gone: &[Arc<Kind>], come: Vec<Arc<Kind>>) -> Registry {
        let gone: HashSet<*const Kind> = gone.iter().map(Arc::as_ptr).collect();
        Registry::of(self.all().filter(|kind| !gone.contains(&Arc::as_ptr(kind))).cloned().chain(come))
    }

    /// Without a kind.
    #[must_use]
    pub fn without(&self, group: &str, version: &str, kind: &str) -> Registry {
        let is_it = |k: &&Arc<Kind>| k.group == group && k.version == version && k.kind == kind;
        Registry::of(self.all().filter(|k| !is_it(k)).cloned())
    }

    /// Every kind that has a path, grouped by group and version, resources sorted by name.
    pub fn served(&self) -> &[Arc<Kind>] {
        &self.served
    }

    /// Whether any kind of this version of a group has a path.
    pub fn has_group(&self, group: &str, version: &str) -> bool {
        self.served.iter().any(|kind| kind.group == group && kind.version == version)
    }

    /// By its place in paths.
    pub fn by_resource(&self, group: &str, version: &str, plural: &str) -> Option<Arc<Kind>> {
        self.by_resource.get(&(group.into(), version.into(), plural.into())).cloned()
    }

    /// By its name in objects.
    pub fn by_kind(&self, group: &str, version: &str, kind: &str) -> Option<Arc<Kind>> {
        self.by_kind.get(&(group.into(), version.into(), kind.into())).cloned()
    }

    /// The kind whose objects are stored under a group and plural, in whichever version is served (the first, where there are several).
    pub fn stored(&self, group: &str, plural: &str) -> Option<Arc<Kind>> {
        self.by_store.get(&(group.into(), plural.into())).cloned()
    }

    /// The kind of an object by its `apiVersion` and `kind`.
    pub fn of_object(&self, object: &Value) -> Option<Arc<Kind>> {
        let (group, version) = split_api_version(object.get("apiVersion")?.as_str()?);
        self.by_kind(group, version, object.get("kind")?.as_str()?)
    }

    /// The kind that a subresource speaks, which may have no path of its own (`autoscaling/v1` Scale).
    pub fn spoken(&self, group: &str, version: &str, kind: &str) -> Option<Arc<Kind>> {
        let same = |k: &&Arc<Kind>| k.group == group && k.version == version && k.kind == kind;
        self.by_kind(group, version, kind).or_else(|| self.spoken.iter().find(same).cloned())
    }
}
