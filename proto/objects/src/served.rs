//! The kinds that a server serves, as controllers see them: their names, without the rules for writes.

use crate::api_version::split_api_version;
use crate::object::Resource;
use crate::quota::QuotaRules;
use skiff_json::Value;
use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

/// One kind in one version.
pub struct ServedKind {
    pub kind: String,
    pub resource: Resource,
    pub is_namespaced: bool,
    /// The resource that the view lists its objects under. `None` for a kind that is never stored, such as a review.
    pub stored_as: Option<Resource>,
    pub quota: Arc<dyn QuotaRules>,
}

impl PartialEq for ServedKind {
    fn eq(&self, other: &ServedKind) -> bool {
        self.kind == other.kind && self.resource == other.resource
    }
}

impl fmt::Debug for ServedKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ServedKind({}, {:?})", self.kind, self.resource)
    }
}

/// A set of kinds, by group. The default is empty.
#[derive(Debug, Default, PartialEq)]
pub struct ServedKinds(BTreeMap<String, Vec<ServedKind>>);

impl FromIterator<ServedKind> for ServedKinds {
    fn from_iter<I: IntoIterator<Item = ServedKind>>(kinds: I) -> ServedKinds {
        let mut groups: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for kind in kinds {
            groups.entry(kind.resource.group.clone()).or_default().push(kind);
        }
        ServedKinds(groups)
    }
}

impl ServedKinds {
    fn in_group(&self, group: &str) -> std::slice::Iter<'_, ServedKind> {
        self.0.get(group).map(Vec::as_slice).unwrap_or_default().iter()
    }

    pub fn by_resource(&self, resource: &Resource) -> Option<&ServedKind> {
        self.in_group(&resource.group).rfind(|served| served.resource == *resource)
    }

    pub fn by_kind(&self, api_version: &str, kind: &str) -> Option<&ServedKind> {
        let (group, version) = split_api_version(api_version);
        self.in_group(group).rfind(|served| served.kind == kind && served.resource.version == version)
    }

    /// The kind of an object or an owner reference, by its `apiVersion` and `kind`.
    pub fn of_object(&self, object: &Value) -> Option<&ServedKind> {
        self.by_kind(object["apiVersion"].as_str()?, object["kind"].as_str()?)
    }

    /// The kind whose objects are stored under a group and plural.
    pub fn stored(&self, group: &str, plural: &str) -> Option<&ServedKind> {
        let is_storage_version = |served: &ServedKind| served.stored_as.as_ref() == Some(&served.resource);
        self.in_group(group).find(|served| served.resource.plural == plural && is_storage_version(served))
    }
}
