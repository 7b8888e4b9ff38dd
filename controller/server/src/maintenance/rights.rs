//! The permissions that an operation needs. They are those with which a client could do the same by itself.

use skiff_apiserver::{Permission, PermissionCheck};
use skiff_routes::operations::Request;
use skiff_view::Key;

/// A plan and its progress name objects of these resources, in any namespace.
const NAMED: [(&str, &str); 5] = [
    ("", "nodes"),
    ("", "pods"),
    ("", "persistentvolumes"),
    ("", "persistentvolumeclaims"),
    ("policy", "poddisruptionbudgets"),
];

fn permission(verb: &str, group: &str, resource: &str) -> Permission {
    Permission { verb: verb.into(), group: group.into(), resource: resource.into(), ..Permission::default() }
}

pub async fn is_administrator(may: &PermissionCheck) -> bool {
    may(permission("*", "*", "*")).await
}

pub(crate) async fn may_follow(may: &PermissionCheck) -> bool {
    for (group, resource) in NAMED {
        if !may(permission("list", group, resource)).await {
            return false;
        }
    }
    true
}

/// Whether it has an effect for which RBAC has no narrower right.
pub fn needs_administrator(request: &Request) -> bool {
    match request {
        Request::Drain(drain) => !drain.moves.is_empty(),
        Request::Rebalance { .. } => false,
        Request::Removal { .. } | Request::Deletion { .. } | Request::Upgrade(_) => true,
    }
}

/// [`may_evict`] checks the planned evictions, and each is authorized again when the leader sends it.
pub async fn may_start(may: &PermissionCheck, request: &Request, dry_run: bool) -> bool {
    match request {
        _ if needs_administrator(request) => is_administrator(may).await,
        Request::Drain(drain) if !dry_run => {
            may(Permission { name: drain.node.clone(), ..permission("patch", "", "nodes") }).await
                && may_follow(may).await
        }
        _ => may_follow(may).await,
    }
}

pub async fn may_evict(may: &PermissionCheck, pods: Vec<Key>) -> bool {
    for Key { namespace, name } in pods {
        if !may(Permission { namespace, name, ..permission("create", "", "pods/eviction") }).await {
            return false;
        }
    }
    true
}

/// For the operation of another user. One who may start a drain could also end it with an uncordon.
pub async fn may_cancel(may: &PermissionCheck, request: &Request) -> bool {
    match request {
        Request::Drain(_) => may_start(may, request, false).await,
        _ => is_administrator(may).await,
    }
}
