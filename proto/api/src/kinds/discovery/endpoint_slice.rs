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

    fn validate(&self, errs: &mut Vec<FieldError>, object: &Value) {
        validate::service::endpoint_slice(errs, object);
    }

    fn validate_change(&self, errs: &mut Vec<FieldError>, new: &Value, old: &Value) {
        check::immutable(errs, new, old, "addressType", &check::Path::new(""));
    }

    fn columns(&self) -> Vec<Column> {
        columns_from_specs(&[
            ("AddressType", "string", 0, "Family of the addresses"),
            ("Ports", "string", 0, "Ports of each endpoint"),
            ("Endpoints", "string", 0, "Addresses behind the service"),
            AGE,
        ])
    }

    fn cells(&self, obj: &Value, now: Timestamp) -> Vec<Value> {
        let ports: Vec<String> = meta::list_at(obj, &["ports"])
            .iter()
            .map(|port| match meta::i64_at(port, &["port"]) {
                Some(number) => number.to_string(),
                None if meta::str_at(port, &["name"]).is_empty() => "*".into(),
                None => meta::str_at(port, &["name"]).into(),
            })
            .collect();

        let endpoints = meta::list_at(obj, &["endpoints"]).iter();
        let addresses: Vec<String> = endpoints
            .flat_map(|endpoint| meta::list_at(endpoint, &["addresses"]))
            .filter_map(Value::as_str)
            .map(str::to_string)
            .collect();

        vec![
            text(obj, &["addressType"]),
            first_three(&ports, UNSET).into(),
            first_three(&addresses, UNSET).into(),
            age(obj, now),
        ]
    }

    /// Endpoints that did not change are not validated again, as upstream.
    fn validate_change_last(&self, errs: &mut Vec<FieldError>, new: &Value, old: &Value) {
        if new.get("endpoints") == old.get("endpoints") {
            errs.retain(|error| !error.field.starts_with("endpoints"));
        }
    }
}
