//! Store keys of objects: `/registry/<group or core>/<resource>/<namespace>/<name>`, without the namespace for
//! cluster-scoped kinds. All objects of a kind, or of a kind in a namespace, form one range.

use skiff_api::Kind;
use skiff_store::KeyRange;

/// The root of all objects.
pub const ROOT: &str = "/registry/";

/// The prefix of all objects of a kind.
pub fn prefix(kind: &Kind) -> String {
    let (group, resource) = kind.store_resource();
    prefix_of(group, resource)
}

/// The prefix of a resource, by group and plural name.
pub fn prefix_of(group: &str, resource: &str) -> String {
    let group = if group.is_empty() { "core" } else { group };
    format!("{ROOT}{group}/{resource}/")
}

/// The prefix of the objects of a kind in a namespace; in all namespaces when it is empty.
pub fn scope(kind: &Kind, namespace: &str) -> String {
    match namespace {
        "" => prefix(kind),
        namespace => format!("{}{namespace}/", prefix(kind)),
    }
}

/// The key of one object. `namespace` is ignored for cluster-scoped kinds.
pub fn object(kind: &Kind, namespace: &str, name: &str) -> String {
    let (group, resource) = kind.store_resource();
    let namespace = if kind.namespaced { namespace } else { "" };
    object_of(group, resource, namespace, name)
}

/// The key of one object, by group and plural name. An empty namespace means cluster scope.
pub fn object_of(group: &str, resource: &str, namespace: &str, name: &str) -> String {
    let group = if group.is_empty() { "core" } else { group };
    [ROOT, group, "/", resource, "/", namespace, if namespace.is_empty() { "" } else { "/" }, name].concat()
}

/// Namespace and name from a key below `prefix`.
pub fn split<'k>(prefix: &str, key: &'k [u8]) -> Option<(&'k str, &'k str)> {
    let rest = std::str::from_utf8(key.strip_prefix(prefix.as_bytes())?).ok()?;
    Some(rest.split_once('/').unwrap_or(("", rest)))
}

pub fn range(prefix: &str) -> KeyRange {
    KeyRange::prefix(prefix.as_bytes().to_vec())
}
