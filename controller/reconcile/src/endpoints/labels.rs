//! Labels and annotations of EndpointSlices and Endpoints, and the actions that both controllers use.

use crate::action::Action;
use jiff::Timestamp;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use skiff_view::{Key, Resource};

pub(super) const SERVICE_LABEL: &str = "kubernetes.io/service-name";

pub(super) const MANAGED_BY: &str = "endpointslice.kubernetes.io/managed-by";

pub(super) const MANAGER: &str = "endpointslice-controller.k8s.io";

pub(super) const HEADLESS: &str = "service.kubernetes.io/headless";

pub(super) const LEGACY_MANAGED_BY: &str = "endpoints.kubernetes.io/managed-by";

/// The time of the change that triggered the last update. It is used to measure network programming latency.
pub(super) const TRIGGER: &str = "endpoints.kubernetes.io/last-change-trigger-time";

pub(super) fn slices() -> Resource {
    Resource::new("discovery.k8s.io", "v1", "endpointslices")
}

pub(super) fn legacy() -> Resource {
    Resource::new("", "v1", "endpoints")
}

pub(super) fn delete(resource: Resource, meta: &ObjectMeta) -> Action {
    Action::Delete {
        resource,
        key: Key::new(meta.namespace.clone().unwrap_or_default(), meta.name.clone().unwrap_or_default()),
        uid: meta.uid.clone().unwrap_or_default(),
        resource_version: None,
        propagation: None,
        grace_seconds: None,
    }
}

/// Sets the trigger time to the earliest change in this write, or removes the annotation if that is unknown.
pub(super) fn set_trigger(meta: &mut ObjectMeta, changed_at: Option<Timestamp>) {
    let mut annotations = meta.annotations.take().unwrap_or_default();
    match changed_at {
        Some(changed_at) => annotations.insert(TRIGGER.into(), skiff_types::meta::format_time(changed_at)),
        None => annotations.remove(TRIGGER),
    };
    meta.annotations = Some(annotations).filter(|annotations| !annotations.is_empty());
}
