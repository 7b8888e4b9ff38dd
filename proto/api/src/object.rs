//! Where an object stands, and what is told of it: the words that the API server's feed and whoever follows it have in common.

use crate::kinds::Registry;
use std::sync::Arc;

/// Namespace (empty for what has none) and name.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Key {
    pub namespace: String,
    pub name: String,
}

impl Key {
    pub fn new(namespace: impl Into<String>, name: impl Into<String>) -> Key {
        Key { namespace: namespace.into(), name: name.into() }
    }
}

impl std::fmt::Display for Key {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        if self.namespace.is_empty() { f.write_str(&self.name) } else { write!(f, "{}/{}", self.namespace, self.name) }
    }
}

/// Which table of the API an object stands in.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Resource {
    pub group: String,
    pub version: String,
    /// Plural, lower case.
    pub plural: String,
}

impl Resource {
    pub fn new(group: &str, version: &str, plural: &str) -> Resource {
        Resource { group: group.into(), version: version.into(), plural: plural.into() }
    }
}

/// One thing that a follower of the store takes in, in the store's order.
#[derive(Clone, Debug, PartialEq)]
pub enum News {
    /// Forget everything: what there is follows, up to the next [`News::Reached`].
    Reset,
    /// An object as it stands (JSON with its resourceVersion), or None where it went away.
    Object { resource: Resource, key: Key, json: Option<Vec<u8>> },
    /// The kinds whose objects have all been told. Of an object of any other kind nobody can say that it is not there.
    Kinds(Arc<Registry>),
    /// Everything up to this revision of the store has been told.
    Reached(u64),
}
