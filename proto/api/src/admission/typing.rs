//! Static type checking of an admission policy's CEL expressions against the schemas of the kinds that it matches.
//!
//! The results are warnings in `status.typeChecking`. The policy still applies, because it may match more kinds than
//! are checked.
//!
//! Source: Kubernetes documentation, "Type checking" of validating policies.

use crate::cel::{Declarations, Schema, Type, add_variable, compile_typed, policy_declarations};
use crate::registry::{Kind, Registry};
use skiff_json::{Value, json};
use skiff_objects::api_version::split_api_version;
use skiff_types::meta;
use std::sync::Arc;

/// Maximum kinds checked, as upstream.
const KINDS_MAX: usize = 10;

/// The kinds that a policy's rules name explicitly.
fn kinds_of(policy: &Value, kinds: &Registry) -> Vec<Arc<Kind>> {
    let mut matched: Vec<Arc<Kind>> = Vec::new();
    for rule in meta::list_at(policy, &["spec", "matchConstraints", "resourceRules"]) {
        let values = |key: &str| meta::list_at(rule, &[key]).iter().filter_map(Value::as_str).collect::<Vec<_>>();
        for group in values("apiGroups") {
            for version in values("apiVersions") {
                let named_kinds =
                    values("resources").into_iter().filter_map(|plural| kinds.by_resource(group, version, plural));
                matched.extend(named_kinds);
            }
        }
    }

    matched.sort_by_key(|kind| (kind.group.clone(), kind.version.clone(), kind.kind.clone()));
    matched.dedup();
    matched.truncate(KINDS_MAX);
    matched
}

/// `status.typeChecking.expressionWarnings` of a validating policy.
pub fn warnings(policy: &Value, kinds: &Registry) -> Vec<Value> {
    let checked_kinds = kinds_of(policy, kinds);
    let param_kind = &policy["spec"]["paramKind"];
    let (group, version) = split_api_version(meta::api_version(param_kind));
    let params = kinds.by_kind(group, version, meta::kind(param_kind));

    let scopes: Vec<(String, Declarations<'_>)> = checked_kinds
        .iter()
        .filter_map(|kind| {
            let object = Type::Schema(Schema(kind.schema()?));
            let mut declarations = policy_declarations();
            declarations.retain(|(name, _)| name != "object" && name != "oldObject");
            declarations.extend([("object".to_string(), object.clone()), ("oldObject".to_string(), object)]);
            if param_kind.is_object() {
                let params = params.as_ref().and_then(|kind| kind.schema());
                declarations.push(("params".into(), params.map_or(Type::Dyn, |schema| Type::Schema(Schema(schema)))));
            }
            for variable in meta::list_at(policy, &["spec", "variables"]) {
                add_variable(
                    &mut declarations,
                    meta::str_at(variable, &["name"]),
                    meta::str_at(variable, &["expression"]),
                );
            }
            Some((format!("{}/{}, Kind={}", kind.group, kind.version, kind.kind), declarations))
        })
        .collect();

    let mut warnings = Vec::new();
    for (i, validation) in meta::list_at(policy, &["spec", "validations"]).iter().enumerate() {
        for key in ["expression", "messageExpression"] {
            let text = meta::str_at(validation, &[key]);
            let compile_error = |(kind, declarations): &(String, Declarations<'_>)| {
                Some(format!("{kind}: {}\n", compile_typed(text, declarations).err()?))
            };
            let errors: Vec<String> = scopes.iter().filter(|_| !text.is_empty()).filter_map(compile_error).collect();
            if !errors.is_empty() {
                warnings
                    .push(json!({"fieldRef": format!("spec.validations[{i}].{key}"), "warning": errors.join("\n")}));
            }
        }
    }
    warnings
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn warns_about_unknown_fields() {
        let check = |expression: &str, expected: Option<&str>| {
            let rule = json!({"apiGroups": ["apps"], "apiVersions": ["v1"], "resources": ["deployments", "deployments/scale"]});
            let policy = json!({"spec": {"matchConstraints": {"resourceRules": [rule]}, "variables": [{"name": "n", "expression": "object.spec.replicas"}],
                "validations": [{"expression": expression}]}});
            let found = warnings(&policy, crate::kinds::builtin());
            let message = found.first().map(|warning| warning["warning"].as_str().unwrap_or_default().to_string());
            match expected {
                None => assert_eq!(message, None, "{expression}"),
                Some(fragment) => {
                    assert!(
                        message.as_ref().is_some_and(|message| message.contains(fragment)),
                        "{expression}: {message:?}"
                    )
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
        check("object.spec.replicas == '3'", Some("no overload of '_==_' takes '(int, string)'"));
        check("variables.n.startsWith('a')", Some("no overload of 'startsWith' takes 'int.(string)'"));
    }
}
