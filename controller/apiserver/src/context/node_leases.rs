//! Node Leases in `kube-node-lease`. Each is stored once. Responses and watch events get their `renewTime` from the
//! node's last heartbeat, so that a renewal costs no write.

use crate::config::HeartbeatSource;
use crate::context::Context;
use crate::storage::encode::Stored;
use skiff_api::Kind;
use skiff_types::meta;
use std::time::Duration;

const NAMESPACE: &str = "kube-node-lease";
/// How often a watch reports renewals, which is how often a kubelet renews.
pub const RENEW_INTERVAL: Duration = Duration::from_secs(10);

/// Whether a request in this namespace (empty for all) can return node Leases.
pub fn applies(context: &Context, kind: &Kind, namespace: &str) -> bool {
    kind.is("coordination.k8s.io", "Lease")
        && matches!(namespace, "" | NAMESPACE)
        && context.config.heartbeats.is_some()
}

/// The Lease as of the last heartbeat. `None` if it is no node's Lease, or the heartbeat is older than `max_age`.
pub fn renewed(context: &Context, lease: &Stored, max_age: Duration) -> Option<Stored> {
    let HeartbeatSource(heartbeat_age) = context.config.heartbeats.as_ref()?;
    let mut object = lease.decode();
    let name = meta::name(&object);
    if object["metadata"]["namespace"] != NAMESPACE || object["spec"]["holderIdentity"] != name {
        return None;
    }

    let age = heartbeat_age(name).filter(|age| *age <= max_age)?;
    let renewed_at = context.now().checked_sub(age).ok()?;
    object["spec"]["renewTime"] = format!("{renewed_at:.6}").into();
    Some(Stored { bytes: Stored::encode(&object, "Lease", "coordination.k8s.io/v1"), revision: lease.revision })
}

/// The Lease as a client sees it.
pub fn current(context: &Context, lease: Stored) -> Stored {
    renewed(context, &lease, Duration::MAX).unwrap_or(lease)
}
