//! Index of the metadata of all API objects, by resource, namespace and name and by UID, with their owner references.
//!
//! It is independent of the set of kinds, because CRDs are added at runtime. It ignores API versions, because each
//! object is stored once.

use crate::identity::{Identity, Location};
use crate::index::Index;
use imbl::OrdMap;
use skiff_objects::object::{Key, Resource};
use std::ops::Bound;
use std::sync::Arc;

/// The identities of all objects.
#[derive(Clone, Debug, Default)]
pub(crate) struct Identities {
    /// By [`location_key`].
    by_location: OrdMap<Arc<str>, Arc<Identity>>,
    /// Locations by UID. Each UID has one, except after an inconsistent restore.
    uids: Index<Arc<str>>,
    /// The dependents' locations, by owner UID.
    dependents: Index<Arc<str>>,
}

/// The namespace comes first, so a namespace's objects are adjacent. No part contains a zero byte.
fn location_key(resource: &Resource, key: &Key) -> String {
    format!("{}\0{}\0{}\0{}", key.namespace, resource.group, resource.plural, key.name)
}

impl Identities {
    /// Inserts or removes an identity, and returns the previous one.
    pub fn set(&mut self, location: &Location, new: Option<Arc<Identity>>) -> Option<Arc<Identity>> {
        let index_key: Arc<str> = location_key(&location.resource, &location.key).into();
        let before = match &new {
            Some(new) => self.by_location.insert(index_key.clone(), new.clone()),
            None => self.by_location.remove(&*index_key),
        };

        let owners = |identity: &Option<Arc<Identity>>| {
            identity.as_ref().map(|identity| identity.owners.clone()).unwrap_or_default()
        };
        let old_owners = owners(&before);
        let new_owners = owners(&new);
        for owner in old_owners.iter().filter(|owner| !new_owners.iter().any(|new_owner| new_owner.uid == owner.uid)) {
            self.dependents.remove(&owner.uid, &index_key);
        }
        for owner in new_owners.iter().filter(|owner| !old_owners.iter().any(|old_owner| old_owner.uid == owner.uid)) {
            self.dependents.insert(&owner.uid, index_key.clone());
        }

        let [old_uid, new_uid] =
            [&before, &new].map(|identity| identity.as_ref().map(|identity| identity.uid.as_str()).unwrap_or_default());
        if old_uid != new_uid {
            self.uids.remove(old_uid, &index_key);
            if !new_uid.is_empty() {
                self.uids.insert(new_uid, index_key);
            }
        }

        before
    }

    pub fn by_uid(&self, uid: &str) -> Option<&Arc<Identity>> {
        self.uids.find(uid).find_map(|location_key| self.by_location.get(location_key))
    }

    pub fn at(&self, resource: &Resource, key: &Key) -> Option<&Arc<Identity>> {
        self.by_location.get(location_key(resource, key).as_str())
    }

    pub fn dependents<'a>(&'a self, uid: &'a str) -> impl Iterator<Item = &'a Arc<Identity>> {
        self.dependents.find(uid).filter_map(|location_key| self.by_location.get(location_key))
    }

    pub fn all(&self) -> impl Iterator<Item = &Arc<Identity>> {
        self.by_location.values()
    }

    pub fn namespace<'a>(&'a self, namespace: &'a str) -> impl Iterator<Item = &'a Arc<Identity>> {
        let prefix = format!("{namespace}\0");
        let range = self.by_location.range::<_, str>((Bound::Included(prefix.as_str()), Bound::Unbounded));
        range.map(|(_, identity)| identity).take_while(move |identity| identity.key.namespace == namespace)
    }
}
