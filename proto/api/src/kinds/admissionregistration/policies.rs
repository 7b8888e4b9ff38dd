//! What the two kinds of admission policies are when nobody says otherwise. Source: Kubernetes API reference, `ValidatingAdmissionPolicySpec`.

use crate::defaults::{each, empty, or, with};
use crate::kinds::prelude::*;

pub(super) fn defaults(map: &mut Map<String, Value>) {
    with(map, "spec", |spec| {
        or(spec, "failurePolicy", "Fail");
        with(spec, "matchConstraints", match_resources);
    });
}

pub(super) fn binding_defaults(map: &mut Map<String, Value>) {
    with(map, "spec", |spec| with(spec, "matchResources", match_resources));
}

fn match_resources(resources: &mut Map<String, Value>) {
    or(resources, "matchPolicy", "Equivalent");
    or(resources, "namespaceSelector", empty());
    or(resources, "objectSelector", empty());
    for key in ["resourceRules", "excludeResourceRules"] {
        each(resources, key, |rule| or(rule, "scope", "*"));
    }
}

/// `apps/v1/Deployment` of a policy's parameters.
pub(super) fn param_kind(object: &Value) -> Value {
    match meta::at(object, &["spec", "paramKind"]).filter(|kind| !kind.is_null()) {
        Some(kind) => format!("{}/{}", meta::api_version(kind), meta::kind(kind)).into(),
        None => UNSET.into(),
    }
}

pub(super) fn binding_columns() -> Vec<Column> {
    heads(&[
        ("PolicyName", "string", 0, "The policy that it puts into force"),
        ("ParamRef", "string", 0, "The parameters that the policy gets"),
        AGE,
    ])
}

pub(super) fn binding_cells(object: &Value, now: Timestamp) -> Vec<Value> {
    let named = |key: &str| meta::str_at(object, &["spec", "paramRef", key]);
    let param = match (named("namespace"), named("name")) {
        (_, "") => UNSET.to_owned(),
        // Parameters without a namespace are the cluster's, or in the namespace of the object that is judged.
        ("", name) => format!("*/{name}"),
        (namespace, name) => format!("{namespace}/{name}"),
    };
    vec![text(object, &["spec", "policyName"]), param.into(), age(object, now)]
}
