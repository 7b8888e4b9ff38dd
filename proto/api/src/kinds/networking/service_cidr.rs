//! The ServiceCIDR API kind: an IP range for Services. The server manages the one named `kubernetes`, and others extend
//! it.
//!
//! Source: Kubernetes documentation, "Extend Service IP Ranges".

use crate::kinds::prelude::*;

pub(super) fn kind() -> Kind {
    Kind::builtin("networking.k8s.io", "v1", "ServiceCIDR", ServiceCidr).cluster().status()
}

struct ServiceCidr;

impl Rules for ServiceCidr {
    fn validate_new(&self, errors: &mut Vec<FieldError>, object: &Value) {
        validate::networking::service_ranges(errors, object);
    }

    fn validate_change(&self, errors: &mut Vec<FieldError>, new: &Value, old: &Value) {
        validate::networking::service_ranges_update(errors, new, old);
    }

    fn columns(&self) -> Vec<Column> {
        columns_from_specs(&[("CIDRs", "string", 0, "IP ranges, one per IP family"), AGE])
    }

    fn cells(&self, object: &Value, now: Timestamp) -> Vec<Value> {
        let ranges = meta::list_at(object, &["spec", "cidrs"]).iter().filter_map(Value::as_str).map(String::from);
        vec![joined(ranges).into(), age(object, now)]
    }

    fn revalidates_metadata(&self) -> bool {
        false
    }

    fn prepare_status_update(&self, new: &mut Value, old: &Value) {
        strategy::keep_user_metadata(new, old);
    }
}
