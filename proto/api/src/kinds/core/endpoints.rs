//! The Endpoints API kind: a Service's backend addresses, superseded by EndpointSlices. Source: Kubernetes API
//! reference, "Endpoints".

use crate::defaults::{each, or};
use crate::kinds::prelude::*;

pub(super) fn kind() -> Kind {
    Kind::builtin("", "v1", "Endpoints", Endpoints).short("ep")
}

struct Endpoints;

impl Rules for Endpoints {
    fn defaults(&self, map: &mut Map) {
        each(map, "subsets", |subset| each(subset, "ports", |port| or(port, "protocol", "TCP")));
    }

    fn allows_create_on_update(&self) -> bool {
        true
    }

    fn validate(&self, errors: &mut Vec<FieldError>, object: &Value) {
        validate::service::endpoints(errors, object);
    }

    fn columns(&self) -> Vec<Column> {
        columns_from_specs(&[("Endpoints", "string", 0, "Addresses behind the service"), AGE])
    }

    fn cells(&self, object: &Value, now: Timestamp) -> Vec<Value> {
        vec![endpoints(object).into(), age(object, now)]
    }

    fn deprecation(&self) -> Option<&'static str> {
        Some("v1 Endpoints is deprecated in v1.33+; use discovery.k8s.io/v1 EndpointSlice")
    }
}

fn endpoints(object: &Value) -> String {
    let mut endpoints = Vec::new();
    for subset in meta::list_at(object, &["subsets"]) {
        let ports = meta::list_at(subset, &["ports"]);
        for address in meta::list_at(subset, &["addresses"]) {
            let ip = meta::str_at(address, &["ip"]);
            if ports.is_empty() {
                endpoints.push(ip.to_string());
            }
            for port in ports {
                let number = meta::i64_at(port, &["port"]).unwrap_or(0);
                endpoints.push(if ip.contains(':') { format!("[{ip}]:{number}") } else { format!("{ip}:{number}") });
            }
        }
    }
    first_three(&endpoints, NONE)
}
