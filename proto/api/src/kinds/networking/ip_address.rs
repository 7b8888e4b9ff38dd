//! The IPAddress API kind: an allocated address and its owner. A Service's IPAddress is created and deleted with it.
//!
//! Source: Kubernetes documentation, "Service ClusterIP allocation".

use crate::kinds::prelude::*;
use skiff_types::meta::names;
use std::net::IpAddr;

pub(super) fn kind() -> Kind {
    Kind::builtin("networking.k8s.io", "v1", "IPAddress", IpAddress).cluster().short("ip")
}

struct IpAddress;

/// Requires the canonical form, because two spellings of one address could have two owners.
fn canonical(name: &str, _prefix: bool) -> Vec<String> {
    match name.parse::<IpAddr>() {
        Ok(address) if address.to_string() != name => vec!["must be a valid canonical format IP address".into()],
        _ => names::ip(name),
    }
}

impl Rules for IpAddress {
    fn name_rule(&self) -> NameRule {
        canonical
    }

    fn validate(&self, errors: &mut Vec<FieldError>, object: &Value) {
        validate::networking::parent_reference(errors, object);
    }

    fn validate_change(&self, errors: &mut Vec<FieldError>, new: &Value, old: &Value) {
        validate::networking::parent_reference_update(errors, new, old);
    }

    fn columns(&self) -> Vec<Column> {
        columns_from_specs(&[("ParentRef", "string", 0, "Object that owns the address"), AGE])
    }

    fn cells(&self, object: &Value, now: Timestamp) -> Vec<Value> {
        let part = |key: &str| meta::str_at(object, &["spec", "parentRef", key]);
        let group = if part("group").is_empty() { String::new() } else { format!(".{}", part("group")) };
        let name_parts = [part("namespace"), part("name")].into_iter().filter(|part| !part.is_empty());
        let parent = std::iter::once(format!("{}{group}", part("resource"))).chain(name_parts.map(String::from));
        let parent = if part("name").is_empty() { NONE.into() } else { parent.collect::<Vec<_>>().join("/") };
        vec![parent.into(), age(object, now)]
    }
}
