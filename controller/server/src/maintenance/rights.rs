//! The permissions that an operation needs. They are those with which a client could do the same by itself.

use skiff_api::status::Status;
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

/// The first permission that the requester lacks.
pub struct Denied(Permission);

impl Denied {
    pub fn to_status(&self, user: &str) -> Status {
        let Permission { verb, resource, namespace, .. } = &self.0;
        let reason = match (verb.as_str(), namespace.as_str()) {
            ("*", _) => "is not a cluster administrator".to_owned(),
            (_, "") => format!("cannot {verb} resource {resource:?} at the cluster scope"),
            _ => format!("cannot {verb} resource {resource:?} in the namespace {namespace:?}"),
        };

        let message =
            format!("user {user:?} {reason}, so nothing was changed; an administrator can grant that, or do it");
        Status::forbidden("", "", "", &message)
    }
}

fn permission(verb: &str, group: &str, resource: &str) -> Permission {
    Permission { verb: verb.into(), group: group.into(), resource: resource.into(), ..Permission::default() }
}

async fn require(may: &PermissionCheck, permission: Permission) -> Result<(), Denied> {
    if may(permission.clone()).await { Ok(()) } else { Err(Denied(permission)) }
}

pub async fn require_administrator(may: &PermissionCheck) -> Result<(), Denied> {
    require(may, permission("*", "*", "*")).await
}

pub(crate) async fn may_follow(may: &PermissionCheck) -> Result<(), Denied> {
    for (group, resource) in NAMED {
        require(may, permission("list", group, resource)).await?;
    }
    Ok(())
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
pub async fn may_start(may: &PermissionCheck, request: &Request, dry_run: bool) -> Result<(), Denied> {
    if needs_administrator(request) {
        return require_administrator(may).await;
    }

    may_follow(may).await?;
    match request {
        Request::Drain(drain) if !dry_run => {
            require(may, Permission { name: drain.node.clone(), ..permission("patch", "", "nodes") }).await
        }
        _ => Ok(()),
    }
}

pub async fn may_evict(may: &PermissionCheck, pods: Vec<Key>) -> Result<(), Denied> {
    for Key { namespace, name } in pods {
        require(may, Permission { namespace, name, ..permission("create", "", "pods/eviction") }).await?;
    }
    Ok(())
}

/// For the operation of another user. One who may start a drain could also end it with an uncordon.
pub async fn may_cancel(may: &PermissionCheck, request: &Request) -> Result<(), Denied> {
    match request {
        Request::Drain(_) => may_start(may, request, false).await,
        _ => require_administrator(may).await,
    }
}
