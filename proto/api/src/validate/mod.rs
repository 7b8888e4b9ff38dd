//! What is wrong with an object, or with a change of it.
//!
//! [`create`], [`update`] and [`status_update`] ask the rules of a kind, which call what stands here; each topic has its file. Objects must be
//! defaulted and prepared first. Errors come in the order upstream finds them, because clients show them in that order.

pub(crate) mod admission;
pub(crate) mod api_service;
pub(crate) mod autoscaling;
pub(crate) mod batch;
pub(crate) mod certificates;
pub(crate) mod check;
pub(crate) mod cluster;
mod conditions;
pub(crate) mod definition;
pub(crate) mod device_slices;
pub(crate) mod devices;
pub(crate) mod drivers;
pub mod error;
pub(crate) mod events;
pub(crate) mod fairness;
pub(crate) mod job_status;
pub(crate) mod metadata;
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

use crate::kinds::Kind;
use check::Errors;
pub use error::{FieldError, FieldErrorKind};
use serde_json::Value;
use std::collections::HashSet;

/// What is wrong with a new object.
pub fn create(kind: &Kind, obj: &Value) -> Vec<FieldError> {
    let mut errs = Errors::new();
    kind.rules.validate_create(&mut errs, kind.facts(), obj);
    errs
}

/// What is wrong with a change from `old` to `new` through the object's own path.
pub fn update(kind: &Kind, new: &Value, old: &Value) -> Vec<FieldError> {
    ratchet(kind, new, old, |errs, new, old| {
        // Reported twice, once for all kinds and once by the kind's own rules, as upstream.
        metadata::update_of_any(errs, new, old);
        kind.rules.validate_update(errs, kind.facts(), new, old);
    })
}

/// Validates a change, without the errors that the stored object already has.
///
/// An object may have been stored before a rule or a default existed. It must stay writable, or its finalizers could never be removed. Custom resources
/// are ratcheted by their schema instead, because a transition rule may reject a value that did not change.
fn ratchet(kind: &Kind, new: &Value, old: &Value, validate: impl Fn(&mut Errors, &Value, &Value)) -> Errors {
    let run = |new: &Value, old: &Value| {
        let mut errs = Errors::new();
        validate(&mut errs, new, old);
        errs
    };
    let errs = run(new, old);
    if errs.is_empty() || !kind.is_of_kubernetes() {
        return errs;
    }
    let mut defaulted = old.clone();
    crate::defaults::apply_defaults(kind, &mut defaulted);
    // A status write keeps the stored spec, without the newer defaults.
    let keeps_spec = new.get("spec") == old.get("spec");
    let (mut errs, old) =
        if keeps_spec || defaulted == *old { (errs, old) } else { (run(new, &defaulted), &defaulted) };
    let existing: HashSet<String> = run(old, old).iter().map(ToString::to_string).collect();
    if !existing.is_empty() {
        errs.retain(|error| !existing.contains(&error.to_string()));
    }
    errs
}

/// What is wrong with a change of a pod through its `resize` path.
pub fn resize(kind: &Kind, new: &Value, old: &Value) -> Vec<FieldError> {
    let mut errs = pod_subresource(kind, new, old);
    pod::resize(&mut errs, new, old);
    errs
}

/// What is wrong with a change of a pod through its `ephemeralcontainers` path.
pub fn ephemeral_containers(kind: &Kind, new: &Value, old: &Value) -> Vec<FieldError> {
    let mut errs = pod_subresource(kind, new, old);
    pod::ephemeral_containers(&mut errs, new, old);
    errs
}

fn pod_subresource(kind: &Kind, new: &Value, old: &Value) -> Errors {
    ratchet(kind, new, old, |errs, new, old| {
        metadata::update(errs, new, old);
        metadata::revalidate(errs, new, metadata::subdomain);
        pod::whole(errs, new);
    })
}

/// What is wrong with a change through the `status` path.
pub fn status_update(kind: &Kind, new: &Value, old: &Value) -> Vec<FieldError> {
    ratchet(kind, new, old, |errs, new, old| {
        metadata::update_of_any(errs, new, old);
        kind.rules.validate_status_update(errs, kind.facts(), new, old);
    })
}

/// What is wrong with a change of a namespace through its `finalize` path.
pub fn finalize(kind: &Kind, new: &Value, old: &Value) -> Vec<FieldError> {
    ratchet(kind, new, old, |errs, new, old| {
        metadata::update(errs, new, old);
        for (name, at) in check::indexed(check::field(new, "spec"), "finalizers", &check::Path::new("spec")) {
            metadata::namespace_finalizer(errs, name, &at);
        }
    })
}

/// What is wrong with the metadata of a Scale.
pub fn scale_metadata(scale: &Value) -> Vec<FieldError> {
    let mut errs = Errors::new();
    metadata::create(&mut errs, !crate::meta::namespace(scale).is_empty(), scale, metadata::subdomain);
    errs
}

/// What is wrong with a verdict on a CertificateSigningRequest, through its `approval` path.
pub fn approval(new: &Value, old: &Value) -> Vec<FieldError> {
    let mut errs = Errors::new();
    metadata::update_of_any(&mut errs, new, old);
    metadata::update(&mut errs, new, old);
    certificates::change(&mut errs, new, old, true);
    errs
}

/// What is wrong with a Service's cluster IPs and IP families. Upstream reports these errors before all others, and alone.
pub fn service_addresses(service: &Value) -> Vec<FieldError> {
    let mut errs = Errors::new();
    service::cluster_ips(&mut errs, check::field(service, "spec"), &check::Path::new("spec"));
    errs
}
