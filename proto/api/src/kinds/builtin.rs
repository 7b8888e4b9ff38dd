//! Static registry of the built-in Kubernetes kinds, with lookups by resource and by kind.

use super::{
    admissionregistration, apiextensions, apiregistration, apps, authentication, authorization, autoscaling, batch,
    certificates, coordination, core, discovery, events, flowcontrol, metrics, networking, node, policy, rbac,
    resource, scheduling, storage,
};
use crate::registry::Kind;
use crate::registry::Registry;
use std::sync::{Arc, LazyLock};

static BUILTIN: LazyLock<Arc<Registry>> = LazyLock::new(|| {
    // The core group comes first, as clients that resolve unqualified names expect.
    let groups = [
        core::kinds(),
        apiregistration::kinds(),
        apps::kinds(),
        events::kinds(),
        authentication::kinds(),
        authorization::kinds(),
        autoscaling::kinds(),
        batch::kinds(),
        certificates::kinds(),
        networking::kinds(),
        policy::kinds(),
        rbac::kinds(),
        storage::kinds(),
        admissionregistration::kinds(),
        apiextensions::kinds(),
        scheduling::kinds(),
        coordination::kinds(),
        node::kinds(),
        discovery::kinds(),
        resource::kinds(),
        flowcontrol::kinds(),
        metrics::kinds(),
    ];
    Arc::new(Registry::new(groups.into_iter().flatten()))
});

/// The built-in kinds. Request handlers and watchers should use the server's registry instead, which includes custom
/// kinds.
pub fn builtin() -> &'static Arc<Registry> {
    &BUILTIN
}

/// Looks up a built-in kind by resource name, for the control plane's own reads and writes.
pub fn by_resource(group: &str, version: &str, plural: &str) -> Option<Arc<Kind>> {
    BUILTIN.by_resource(group, version, plural)
}

/// Looks up a built-in kind by kind name, for the control plane's own reads and writes.
pub fn by_kind(group: &str, version: &str, kind: &str) -> Option<Arc<Kind>> {
    BUILTIN.by_kind(group, version, kind)
}

/// Looks up a built-in kind by storage group and plural, for the control plane's own reads and writes.
pub fn stored(group: &str, plural: &str) -> Option<Arc<Kind>> {
    BUILTIN.stored(group, plural)
}
