//! Validation of API objects and their updates.
//!
//! [`create`], [`update`] and [`status_update`] dispatch to a kind's rules, which call the per-topic functions in this
//! module. Objects must be defaulted and prepared first. Errors are in upstream's order, because clients show them in
//! that order.

pub(crate) mod admission;
pub(crate) mod api_service;
pub(crate) mod autoscaling;
pub(crate) mod batch;
pub(crate) mod certificates;
pub(crate) mod cluster;
mod conditions;
pub(crate) mod crd;
pub(crate) mod device_slices;
pub(crate) mod devices;
pub(crate) mod drivers;
pub(crate) mod events;
pub(crate) mod fairness;
pub(crate) mod job_status;
pub(crate) mod networking;
pub(crate) mod pod;
pub(crate) mod policy;
pub(crate) mod rbac;
pub mod reviews;
pub(crate) mod selectors;
pub(crate) mod service;
mod sources;
pub(crate) mod storage;
pub(crate) mod webhooks;
pub(crate) mod workloads;

#[cfg(test)]
mod tests;

use crate::common::check;
use crate::common::check::Errors;
use crate::common::metadata;
use crate::field_error::FieldError;
use crate::registry::Kind;
use skiff_json::Value;
use std::collections::HashSet;

/// Validates a new object.
pub fn create(kind: &Kind, object: &Value) -> Vec<FieldError> {
    let mut errors = Errors::new();
    kind.rules.validate_create(&mut errors, kind.facts(), object);
    errors
}

/// Validates an update of the main resource from `old` to `new`.
pub fn update(kind: &Kind, new: &Value, old: &Value) -> Vec<FieldError> {
    ratchet(kind, new, old, |errors, new, old| {
        // Reported twice, once for all kinds and once by the kind's own rules, as upstream.
        metadata::update_common(errors, new, old);
        kind.rules.validate_update(errors, kind.facts(), new, old);
    })
}

/// Validates an update, omitting errors that the stored object already has.
///
/// An object may have been stored before a rule or a default existed. It must remain writable, or its finalizers could
/// never be removed. Custom resources are ratcheted by their schema instead, because a transition rule may reject an
/// unchanged value.
fn ratchet(kind: &Kind, new: &Value, old: &Value, validate: impl Fn(&mut Errors, &Value, &Value)) -> Errors {
    let run = |new: &Value, old: &Value| {
        let mut errors = Errors::new();
        validate(&mut errors, new, old);
        errors
    };

    let errors = run(new, old);
    if errors.is_empty() || !kind.is_builtin() {
        return errors;
    }

    let mut defaulted = old.clone();
    crate::defaults::apply_defaults(kind, &mut defaulted);
    // A status write retains the stored spec, without the newer defaults.
    let keeps_spec = new.get("spec") == old.get("spec");
    let (mut errors, old) =
        if keeps_spec || defaulted == *old { (errors, old) } else { (run(new, &defaulted), &defaulted) };

    let existing: HashSet<String> = run(old, old).iter().map(ToString::to_string).collect();
    if !existing.is_empty() {
        errors.retain(|error| !existing.contains(&error.to_string()));
    }
    errors
}

/// Validates a pod `resize` update.
pub fn resize(kind: &Kind, new: &Value, old: &Value) -> Vec<FieldError> {
    let mut errors = pod_subresource(kind, new, old);
    pod::resize(&mut errors, new, old);
    errors
}

/// Validates a pod `ephemeralcontainers` update.
pub fn ephemeral_containers(kind: &Kind, new: &Value, old: &Value) -> Vec<FieldError> {
    let mut errors = pod_subresource(kind, new, old);
    pod::ephemeral_containers(&mut errors, new, old);
    errors
}

fn pod_subresource(kind: &Kind, new: &Value, old: &Value) -> Errors {
    ratchet(kind, new, old, |errors, new, old| {
        metadata::update(errors, new, old);
        metadata::revalidate(errors, new, metadata::subdomain);
        pod::common_rules(errors, new);
    })
}

/// Validates a `status` update.
pub fn status_update(kind: &Kind, new: &Value, old: &Value) -> Vec<FieldError> {
    ratchet(kind, new, old, |errors, new, old| {
        metadata::update_common(errors, new, old);
        kind.rules.validate_status_update(errors, kind.facts(), new, old);
    })
}

/// Validates a namespace `finalize` update.
pub fn finalize(kind: &Kind, new: &Value, old: &Value) -> Vec<FieldError> {
    ratchet(kind, new, old, |errors, new, old| {
        metadata::update(errors, new, old);
        for (name, name_path) in check::indexed(check::field(new, "spec"), "finalizers", &check::Path::new("spec")) {
            metadata::namespace_finalizer(errors, name, &name_path);
        }
    })
}

/// Validates the metadata of a Scale.
pub fn scale_metadata(scale: &Value) -> Vec<FieldError> {
    let mut errors = Errors::new();
    metadata::create(&mut errors, !skiff_types::meta::namespace(scale).is_empty(), scale, metadata::subdomain);
    errors
}

/// Validates a CertificateSigningRequest `approval` update.
pub fn approval(new: &Value, old: &Value) -> Vec<FieldError> {
    let mut errors = Errors::new();
    metadata::update_common(&mut errors, new, old);
    metadata::update(&mut errors, new, old);
    certificates::change(&mut errors, new, old, true);
    errors
}

/// Validates a Service's cluster IPs and IP families. Upstream reports these errors first and omits all others.
pub fn service_addresses(service: &Value) -> Vec<FieldError> {
    let mut errors = Errors::new();
    service::cluster_ips(&mut errors, check::field(service, "spec"), &check::Path::new("spec"));
    errors
}
