//! The kinds of Kubernetes' own, which every server serves.

use super::kind::Kind;
use super::registry::Registry;
use super::{
    admissionregistration, apiextensions, apiregistration, apps, authentication, authorization, autoscaling, batch,
    certificates, coordination, core, discovery, events, flowcontrol, metrics, networking, node, policy, rbac,
    resource, scheduling, storage,
};
use std::sync::{Arc, LazyLock};

static BUILTIN: LazyLock<Arc<Registry>> = LazyLock::new(|| {
    // The group of the most used kinds stands first, as clients that ask for a bare name expect.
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

/// The kinds that every server serves. Whoever answers requests or follows objects takes the registry of its server instead, which may know more.
pub fn builtin() -> &'static Arc<Registry> {
    &BUILTIN
}

/// A built-in kind by its place in paths: for the control plane's own reads and writes.
pub fn by_resource(group: &str, version: &str, plural: &str) -> Option<Arc<Kind>> {
    BUILTIN.by_resource(group, version, plural)
}

/// A built-in kind by its name in objects: for the control plane's own reads and writes.
pub fn by_kind(group: &str, version: &str, kind: &str) -> Option<Arc<Kind>> {
    BUILTIN.by_kind(group, version, kind)
}

/// The built-in kind that is stored under a group and plural: for the control plane's own reads and writes.
pub fn stored(group: &str, plural: &str) -> Option<Arc<Kind>> {
    BUILTIN.stored(group, plural)
}
