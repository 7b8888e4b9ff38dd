//! The LimitRange API kind: minimum and maximum resources for containers, pods and PVCs in a namespace. Source:
//! Kubernetes documentation, "Limit Ranges".

use crate::defaults::{each, empty, or, with};
use crate::kinds::prelude::*;

pub(super) fn kind() -> Kind {
    Kind::builtin("", "v1", "LimitRange", LimitRange).short("limits")
}

struct LimitRange;

impl Rules for LimitRange {
    /// For containers, the default limit falls back to `max`, and the default request to the default limit, then to
    /// `min`.
    fn defaults(&self, map: &mut Map) {
        with(map, "spec", |spec| {
            each(spec, "limits", |limit| {
                for key in ["max", "min", "default", "defaultRequest", "maxLimitRequestRatio"] {
                    with(limit, key, defaults::pod::round);
                }
                if defaults::text(limit, "type") == "Container" {
                    copy_missing_amounts(limit, "default", "max");
                    copy_missing_amounts(limit, "defaultRequest", "default");
                    copy_missing_amounts(limit, "defaultRequest", "min");
                }
            });
        });
    }

    fn allows_create_on_update(&self) -> bool {
        true
    }

    fn validate(&self, errors: &mut Vec<FieldError>, object: &Value) {
        validate::policy::limit_range(errors, object);
    }
}

fn copy_missing_amounts(limit: &mut Map, target: &str, source: &str) {
    let Some(amounts) = limit.get(source).and_then(Value::as_object).cloned() else { return };
    or(limit, target, empty());
    with(limit, target, |target| {
        for (name, amount) in amounts {
            or(target, &name, amount);
        }
    });
}
