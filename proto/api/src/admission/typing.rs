//! What can be told of a policy's expressions before a write comes: fields that the objects it is for do not have, things that cannot be compared.
//!
//! It is a hint in the policy's status (`typeChecking`). The policy acts nonetheless: it may be for more kinds than are looked at.
//!
//! Source: Kubernetes documentation, "Type checking" of validating policies.

use crate::cel::{Names, Schema, Type, add_variable, of_write, typed};
use crate::kinds::{Kind, Registry, split_api_version};
use crate::meta;
use serde_json::{Value, json};
use std::sync::Arc;

/// At most so many kinds are looked at, as upstream.
const KINDS_MAX: usize = 10;

/// The kinds that the rules of a policy name, where they name them.
fn kinds_of(policy: &Value, kinds: &Registry) -> Vec<Arc<Kind>> {
    let mut found: Vec<Arc<Kind>> = Vec::new();
    for rule in meta::list_at(policy, &["spec", "matchConstraints", "resourceRules"]) {
        let words = |key: &str| meta::list_at(rule, &[key]).iter().filter_map(Value::as_str).collect::<Vec<_>>();
        for group in words("apiGroups") {
            for version in words("apiVersions") {
                let named =
                    words("resources").into_iter().filter_map(|plural| kinds.by_resource(group, version, plural));
                found.extend(named);
            }
        }
    }
    found.sort_by_key(|kind| (kind.group.clone(), kind.version.clone(), kind.kind.clone()));
    found.dedup();
    found.truncate(KINDS_MAX);
    found
}

/// `status.typeChecking.expressionWarnings` of a validating policy.
pub fn warnings(policy: &Value, kinds: &Registry) -> Vec<Value> {
    let shown = kinds_of(policy, kinds);
    let param_kind = &policy["spec"]["paramKind"];
    let (group, version) = split_api_version(meta::api_version(param_kind));
    let params = kinds.by_kind(group, version, meta::kind(param_kind));
    let scopes: Vec<(String, Names<'_>)> = shown
        .iter()
        .filter_map(|kind| {
            let object = Type::Schema(Schema(kind.schema()?));
            let mut names = of_write();
            names.retain(|(name, _)| name != "object" && name != "oldObject");
            names.extend([("object".to_string(), object.clone()), ("oldObject".to_string(), object)]);
            if param_kind.is_object() {
                let params = params.as_ref().and_then(|kind| kind.schema());
                names.push(("params".into(), params.map_or(Type::Dyn, |schema| Type::Schema(Schema(schema)))));
            }
            for variable in meta::list_at(policy, &["spec", "variables"]) {
                add_variable(&mut names, meta::str_at(variable, &["name"]), meta::str_at(variable, &["expression"]));
            }
            Some((format!("{}/{}, Kind={}", kind.group, kind.version, kind.kind), names))
        })
        .collect();
    let mut found = Vec::new();
    for (i, validation) in meta::list_at(policy, &["spec", "validations"]).iter().enumerate() {
        for key in ["expression", "messageExpression"] {
            let text = meta::str_at(validation, &[key]);
            let wrong = |(kind, names): &(String, Names<'_>)| Some(format!("{kind}: {}\n", typed(text, names).err()?));
            let told: Vec<String> = scopes.iter().filter(|_| !text.is_empty()).filter_map(wrong).collect();
            if !told.is_empty() {
                found.push(json!({"fieldRef": format!("spec.validations[{i}].{key}"), "warning": told.join("\n")}));
            }
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fields_that_are_not_there_are_told() {
        let check = |expression: &str, expect: Option<&str>| {
            let rule = json!({"apiGroups": ["apps"], "apiVersions": ["v1"], "resources": ["deployments", "deployments/scale"]});
            let policy = json!({"spec": {"matchConstraints": {"resourceRules": [rule]}, "variables": [{"name": "n", "expression": "object.spec.replicas"}],
                "validations": [{"expression": expression}]}});
            let found = warnings(&policy, crate::kinds::builtin());
            let told = found.first().map(|one| one["warning"].as_str().unwrap_or_default().to_string());
            match expect {
                None => assert_eq!(told, None, "{expression}"),
                Some(words) => {
                    assert!(told.as_ref().is_some_and(|told| told.contains(words)), "{expression}: {told:?}")
                }
            }
        };
        check("object.spec.replicas > 1 && object.metadata.labels['a'] == 'b'", None);
        check(
            "object.spec.template.spec.containers.all(c, c.image.startsWith('x') && !has(c.resources.limits.cpu))",
            None,
        );
        check("object.metadata.creationTimestamp != '' && variables.n < 3", None);
        check(
            "object.replicas > 1",
            Some(
                "apps/v1, Kind=Deployment: ERROR: <input>:1:7: undefined field 'replicas'\n | object.replicas > 1\n | ......^",
            ),
        );
        check("object.spec.replicas == '3'", Some("found no matching overload for '_==_' applied to '(int, string)'"));
        check(
            "variables.n.startsWith('a')",
            Some("found no matching overload for 'startsWith' applied to 'int.(string)'"),
        );
    }
}
