//! Defaults and table columns shared by admission policies and their bindings.
//!
//! Source: Kubernetes API reference, `ValidatingAdmissionPolicySpec`.

use crate::defaults::{each, empty, or, with};
use crate::kinds::prelude::*;

pub(super) fn defaults(map: &mut Map) {
    with(map, "spec", |spec| {
        or(spec, "failurePolicy", "Fail");
        with(spec, "matchConstraints", match_resources);
    });
}

pub(super) fn binding_defaults(map: &mut Map) {
    with(map, "spec", |spec| with(spec, "matchResources", match_resources));
}

fn match_resources(resources: &mut Map) {
    or(resources, "matchPolicy", "Equivalent");
    or(resources, "namespaceSelector", empty());
    or(resources, "objectSelector", empty());
    for key in ["resourceRules", "excludeResourceRules"] {
        each(resources, key, |rule| or(rule, "scope", "*"));
    }
}

/// Formats a policy's `paramKind`, such as `apps/v1/Deployment`.
pub(super) fn param_kind(object: &Value) -> Value {
    match meta::at(object, &["spec", "paramKind"]).filter(|kind| !kind.is_null()) {
        Some(kind) => format!("{}/{}", meta::api_version(kind), meta::kind(kind)).into(),
        None => UNSET.into(),
    }
}

pub(super) fn binding_columns() -> Vec<Column> {
    columns_from_specs(&[
        ("PolicyName", "string", 0, "Name of the bound policy"),
        ("ParamRef", "string", 0, "Parameter resource for the policy"),
        AGE,
    ])
}

pub(super) fn binding_cells(object: &Value, now: Timestamp) -> Vec<Value> {
    let param_ref = |key: &str| meta::str_at(object, &["spec", "paramRef", key]);
    let param = match (param_ref("namespace"), param_ref("name")) {
        (_, "") => UNSET.to_owned(),
        // Parameters without a namespace are cluster-scoped or in the admitted object's namespace.
        ("", name) => format!("*/{name}"),
        (namespace, name) => format!("{namespace}/{name}"),
    };
    vec![text(object, &["spec", "policyName"]), param.into(), age(object, now)]
}
