//! The EndpointSlice API kind: a subset of a Service's backend addresses. Source: Kubernetes documentation,
//! "EndpointSlices".

use crate::defaults::{each, or};
use crate::kinds::prelude::*;

pub(super) fn kind() -> Kind {
    Kind::builtin("discovery.k8s.io", "v1", "EndpointSlice", EndpointSlice)
}

struct EndpointSlice;

impl Rules for EndpointSlice {
    fn defaults(&self, map: &mut Map) {
        each(map, "endpoints", |endpoint| drop(endpoint.shift_remove("deprecatedTopology")));
        each(map, "ports", |port| {
            or(port, "name", "");
            or(port, "protocol", "TCP");
        });
    }

    fn generation(&self) -> Generation {
        Generation::Of(&["metadata.labels", "endpoints", "ports"])
    }

    fn validate(&self, errors: &mut Vec<FieldError>, object: &Value) {
        validate::service::endpoint_slice(errors, object);
    }

    fn validate_change(&self, errors: &mut Vec<FieldError>, new: &Value, old: &Value) {
        check::immutable(errors, new, old, "addressType", &check::Path::new(""));
    }

    fn columns(&self) -> Vec<Column> {
        columns_from_specs(&[
            ("AddressType", "string", 0, "Family of the addresses"),
            ("Ports", "string", 0, "Ports of each endpoint"),
            ("Endpoints", "string", 0, "Addresses behind the service"),
            AGE,
        ])
    }

    fn cells(&self, object: &Value, now: Timestamp) -> Vec<Value> {
        let ports: Vec<String> = meta::list_at(object, &["ports"])
            .iter()
            .map(|port| match meta::i64_at(port, &["port"]) {
                Some(number) => number.to_string(),
                None if meta::str_at(port, &["name"]).is_empty() => "*".into(),
                None => meta::str_at(port, &["name"]).into(),
            })
            .collect();

        let endpoints = meta::list_at(object, &["endpoints"]).iter();
        let addresses: Vec<String> = endpoints
            .flat_map(|endpoint| meta::list_at(endpoint, &["addresses"]))
            .filter_map(Value::as_str)
            .map(str::to_string)
            .collect();

        vec![
            text(object, &["addressType"]),
            first_three(&ports, UNSET).into(),
            first_three(&addresses, UNSET).into(),
            age(object, now),
        ]
    }

    /// Endpoints that did not change are not validated again, as upstream.
    fn validate_change_last(&self, errors: &mut Vec<FieldError>, new: &Value, old: &Value) {
        if new.get("endpoints") == old.get("endpoints") {
            errors.retain(|error| !error.field.starts_with("endpoints"));
        }
    }
}
