//! The ResourceQuota API kind: limits a namespace's total resource usage. Source: Kubernetes documentation, "Resource
//! Quotas".

use crate::kinds::prelude::*;

pub(super) fn kind() -> Kind {
    Kind::builtin("", "v1", "ResourceQuota", ResourceQuota).short("quota").status()
}

struct ResourceQuota;

impl Rules for ResourceQuota {
    fn revalidates_metadata(&self) -> bool {
        false
    }

    fn validate(&self, errors: &mut Vec<FieldError>, object: &Value) {
        validate::policy::quota(errors, object);
    }

    fn validate_change(&self, errors: &mut Vec<FieldError>, new: &Value, old: &Value) {
        validate::policy::quota_update(errors, new, old);
    }

    fn is_returned_by_deletion(&self) -> bool {
        true
    }

    fn columns(&self) -> Vec<Column> {
        columns_from_specs(&[
            ("Request", "string", 0, "Usage and quota for requests and object counts"),
            ("Limit", "string", 0, "Usage and quota for limits"),
            AGE,
        ])
    }

    fn cells(&self, object: &Value, now: Timestamp) -> Vec<Value> {
        let mut hard: Vec<(&String, &Value)> =
            meta::map_at(object, &["status", "hard"]).into_iter().flatten().collect();
        hard.sort_by_key(|(name, _)| *name);

        let mut requests = Vec::new();
        let mut limits = Vec::new();
        for (name, hard_limit) in hard {
            let used = meta::str_at(object, &["status", "used", name]);
            let cell = format!(
                "{name}: {}/{}",
                if used.is_empty() { "0" } else { used },
                hard_limit.as_str().unwrap_or_default()
            );
            if name.starts_with("limits") { limits.push(cell) } else { requests.push(cell) }
        }

        vec![requests.join(", ").into(), limits.join(", ").into(), age(object, now)]
    }

    fn usage(&self, _object: &Value, used: &mut Usage) {
        quota::count(used, "resourcequotas");
    }

    fn defaults(&self, map: &mut Map) {
        for (part, key) in [("spec", "hard"), ("status", "hard"), ("status", "used")] {
            defaults::with(map, part, |part| defaults::with(part, key, defaults::pod::round));
        }
    }

    fn validate_status(&self, errors: &mut Vec<FieldError>, new: &Value, _old: &Value) {
        validate::policy::quota_status(errors, new);
    }
}
