//! Validation of admission policies and their bindings, including their CEL expressions.
//!
//! Source: Kubernetes API reference, `ValidatingAdmissionPolicySpec`, `MutatingAdmissionPolicySpec` and their bindings.
//! Messages match the reference server.

use super::selectors::label_selector;
use crate::cel::{Declarations, ExpectedType, Type, add_variable, compile_error, policy_declarations};
use crate::common::check::{
    Errors, Path, field, indexed, invalid_all, list, one_of, one_of_if_set, required, required_formatted,
    required_one_of, some, strings, text,
};
use crate::field_error::FieldError;
use skiff_json::Value;
use skiff_types::meta::names;
use std::collections::HashSet;

const OPERATIONS: [&str; 5] = ["*", "CONNECT", "CREATE", "DELETE", "UPDATE"];
const REASONS: [&str; 3] = ["Forbidden", "Invalid", "RequestEntityTooLarge"];
const ACTIONS: [&str; 3] = ["Audit", "Deny", "Warn"];
const CONDITIONS_MAX: usize = 64;
const ANNOTATIONS_MAX: usize = 20;
/// Maximum size of an audit annotation's value expression, in bytes.
const ANNOTATION_BYTES_MAX: usize = 5 * 1024;

/// Validates the fields common to both policy kinds and returns the variables available to expressions.
fn policy(errors: &mut Errors, spec: &Value, path: &Path) -> Declarations<'static> {
    required_one_of(errors, spec, "failurePolicy", path, &["Fail", "Ignore"]);

    let mut declarations = policy_declarations();
    if let Some(kind) = some(spec, "paramKind") {
        declarations.push(("params".into(), Type::Dyn));
        param_kind(errors, kind, &path.child("paramKind"));
    }

    match some(spec, "matchConstraints") {
        None => errors.push(FieldError::required(path.child("matchConstraints"), "")),
        Some(constraints) => {
            let constraints_path = path.child("matchConstraints");
            resources(errors, constraints, &constraints_path);
            if list(constraints, "resourceRules").is_empty() {
                errors.push(FieldError::required(constraints_path.child("resourceRules"), ""));
            }
        }
    }

    conditions(errors, list(spec, "matchConditions"), &declarations, &path.child("matchConditions"));
    variables(errors, list(spec, "variables"), &mut declarations, &path.child("variables"));
    declarations
}

pub(crate) fn validating(errors: &mut Errors, object: &Value) {
    let path = Path::new("spec");
    let spec = object.get("spec").unwrap_or(&Value::Null);
    let declarations = policy(errors, spec, &path);

    let validations = list(spec, "validations");
    let annotations = list(spec, "auditAnnotations");
    if validations.is_empty() && annotations.is_empty() {
        for key in ["validations", "auditAnnotations"] {
            let detail = "list one or more validations or auditAnnotations";
            errors.push(FieldError::required(path.child(key), detail));
        }
    }
    for (i, entry) in validations.iter().enumerate() {
        validation(errors, entry, &declarations, &path.child("validations").index(i));
    }

    if annotations.len() > ANNOTATIONS_MAX {
        let detail = format!("can have at most {ANNOTATIONS_MAX} entries");
        errors.push(FieldError::invalid(path.child("auditAnnotations"), annotations.to_vec(), detail));
    }

    let name = skiff_types::meta::name(object);
    let mut keys = HashSet::new();
    for (i, annotation) in annotations.iter().enumerate() {
        let annotation_path = path.child("auditAnnotations").index(i);
        let key = text(annotation, "key");
        invalid_all(
            errors,
            &annotation_path.child("key"),
            format!("{name}/{key}"),
            names::qualified_name(&format!("{name}/{key}")),
        );

        let value_path = annotation_path.child("valueExpression");
        let value = text(annotation, "valueExpression");
        if value.trim().is_empty() {
            errors.push(FieldError::required(value_path, "valueExpression is not specified"));
        } else if value.trim().len() > ANNOTATION_BYTES_MAX {
            let detail = format!("must not exceed {ANNOTATION_BYTES_MAX} bytes in length");
            errors.push(FieldError::required(value_path, detail));
        } else {
            expression(errors, value, &declarations, ExpectedType::TextOrNull, &value_path);
        }

        if !keys.insert(key) {
            errors.push(FieldError::duplicate(annotation_path.child("key"), key));
        }
    }
}

pub(crate) fn mutating(errors: &mut Errors, object: &Value) {
    let path = Path::new("spec");
    let spec = object.get("spec").unwrap_or(&Value::Null);
    let declarations = policy(errors, spec, &path);
    required_one_of(errors, spec, "reinvocationPolicy", &path, &["IfNeeded", "Never"]);
    mutable_operations(errors, spec, "matchConstraints");

    let mutations = list(spec, "mutations");
    if mutations.is_empty() {
        errors.push(FieldError::required(path.child("mutations"), "list one or more mutations"));
    }
    for (i, mutation) in mutations.iter().enumerate() {
        let mutation_path = path.child("mutations").index(i);
        let (patch_field, other_field, expected_type) = match text(mutation, "patchType") {
            "ApplyConfiguration" => ("applyConfiguration", "jsonPatch", ExpectedType::Object),
            "JSONPatch" => ("jsonPatch", "applyConfiguration", ExpectedType::JsonPatch),
            _ => {
                required_one_of(errors, mutation, "patchType", &mutation_path, &["ApplyConfiguration", "JSONPatch"]);
                continue;
            }
        };

        let patch_type = text(mutation, "patchType");
        if some(mutation, other_field).is_some() {
            let detail = format!("does not apply to the patchType {patch_type}");
            errors.push(FieldError::invalid(mutation_path.child(other_field), mutation[other_field].clone(), detail));
        }
        let Some(patch) = some(mutation, patch_field) else {
            errors.push(FieldError::required(
                mutation_path.child(patch_field),
                format!("the patchType {patch_type} needs it"),
            ));
            continue;
        };

        let expression_path = mutation_path.child(patch_field).child("expression");
        match text(patch, "expression") {
            empty if empty.trim().is_empty() => {
                errors.push(FieldError::required(expression_path, "expression is not specified"))
            }
            source => expression(errors, source, &declarations, expected_type, &expression_path),
        }
    }
}

/// A deletion has no object to mutate.
fn mutable_operations(errors: &mut Errors, spec: &Value, key: &str) {
    const MUTABLE: [&str; 4] = ["*", "CONNECT", "CREATE", "UPDATE"];
    let operations = list(field(spec, key), "resourceRules").iter().flat_map(|rule| strings(rule, "operations"));
    for operation in operations.filter(|operation| !MUTABLE.contains(operation)) {
        errors.push(FieldError::not_supported(format!("spec.{key}.resourceRules.operations"), operation, &MUTABLE));
    }
}

pub(crate) fn policy_status(errors: &mut Errors, object: &Value) {
    let status = field(object, "status");
    let path = Path::new("status");
    for (warning, warning_path) in
        indexed(field(status, "typeChecking"), "expressionWarnings", &path.child("typeChecking"))
    {
        required(errors, warning, "warning", &warning_path);
        required_formatted(errors, warning, "fieldRef", &warning_path, |path| {
            // These may be part of a name, but cannot start the path or follow a recursive descent.
            const INNER: [char; 4] = ['/', ':', '*', '%'];
            let is_allowed = |character: char| {
                character.is_alphanumeric() || "._-[] ".contains(character) || INNER.contains(&character)
            };
            let is_path = path.chars().all(is_allowed) && !path.split("..").any(|part| part.starts_with(INNER));
            if is_path { Vec::new() } else { vec!["must be a JSONPath, such as spec.validations[0].expression".into()] }
        });
    }

    super::conditions::standard(errors, status, &path);
}

fn param_kind(errors: &mut Errors, kind: &Value, path: &Path) {
    if required(errors, kind, "apiVersion", path) {
        let api_version = text(kind, "apiVersion");
        let api_version_path = path.child("apiVersion");
        let (group, version) = api_version.split_once('/').unwrap_or(("", api_version));
        if version.contains('/') {
            errors.push(FieldError::invalid(
                &api_version_path,
                api_version,
                format!("unexpected GroupVersion string: {api_version}"),
            ));
        } else {
            if !group.is_empty() {
                invalid_all(errors, &api_version_path, group, names::dns1123_subdomain(group));
            }
            invalid_all(errors, &api_version_path, version, names::dns1035_label(version));
        }
    }

    if required(errors, kind, "kind", path) {
        let kind_name = text(kind, "kind");
        let problems = names::dns1035_label(&kind_name.to_lowercase());
        if !problems.is_empty() {
            let detail = format!("is not a valid name, even in lower case: {}", problems.join(","));
            errors.push(FieldError::invalid(path.child("kind"), kind_name, detail));
        }
    }
}

/// `MatchResources`.
fn resources(errors: &mut Errors, resources: &Value, path: &Path) {
    one_of_if_set(errors, resources, "matchPolicy", path, &["Equivalent", "Exact"]);
    for key in ["namespaceSelector", "objectSelector"] {
        if let Some(selector) = some(resources, key) {
            label_selector(errors, selector, &path.child(key));
        }
    }
    for key in ["resourceRules", "excludeResourceRules"] {
        for (i, rule) in list(resources, key).iter().enumerate() {
            resource_rule(errors, rule, &path.child(key).index(i));
        }
    }
}

/// Validates a resource rule of a webhook or policy.
pub(crate) fn resource_rule(errors: &mut Errors, rule: &Value, path: &Path) {
    let mut seen = HashSet::new();
    for (i, name) in list(rule, "resourceNames").iter().enumerate() {
        let name = name.as_str().unwrap_or_default();
        let name_path = path.child("resourceNames").index(i);
        invalid_all(errors, &name_path, name, names::path_segment(name));
        if !seen.insert(name) {
            errors.push(FieldError::duplicate(&name_path, name));
        }
    }

    let operations = list(rule, "operations");
    if operations.is_empty() {
        errors.push(FieldError::required(path.child("operations"), ""));
    }
    if operations.len() > 1 && operations.iter().any(|operation| operation == "*") {
        let detail = "'*' covers all operations, so it must stand alone";
        errors.push(FieldError::invalid(path.child("operations"), operations.to_vec(), detail));
    }
    for (i, operation) in operations.iter().enumerate() {
        let name = operation.as_str().unwrap_or_default();
        if !OPERATIONS.contains(&name) {
            errors.push(FieldError::not_supported(path.child("operations").index(i), name, &OPERATIONS));
        }
    }

    for key in ["apiGroups", "apiVersions", "resources"] {
        let values = list(rule, key);
        let list_path = path.child(key);
        if values.is_empty() {
            errors.push(FieldError::required(&list_path, ""));
        }
        if key != "resources" && values.len() > 1 && values.iter().any(|entry| entry == "*") {
            let noun = if key == "apiGroups" { "API groups" } else { "API versions" };
            let detail = format!("'*' covers all {noun}, so it must stand alone");
            errors.push(FieldError::invalid(&list_path, values.to_vec(), detail));
        }
        for (i, _) in values.iter().enumerate().filter(|(_, entry)| key != "apiGroups" && *entry == "") {
            errors.push(FieldError::required(list_path.index(i), ""));
        }
    }

    wildcards(errors, list(rule, "resources"), &path.child("resources"));
    one_of_if_set(errors, rule, "scope", path, &["*", "Cluster", "Namespaced"]);
}

/// Rejects resources that a wildcard in the same list already covers.
fn wildcards(errors: &mut Errors, resources: &[Value], path: &Path) {
    let names: Vec<&str> = resources.iter().map(|entry| entry.as_str().unwrap_or_default()).collect();
    let mut seen = HashSet::new();
    for (i, resource) in names.iter().enumerate() {
        let Some((parent, subresource)) = resource.split_once('/') else { continue };
        for covering in [format!("{parent}/*"), format!("*/{subresource}")] {
            if seen.contains(covering.as_str()) {
                let detail = format!("'{covering}' already covers {resource}");
                errors.push(FieldError::invalid(path.index(i), *resource, detail));
            }
        }
        seen.insert(*resource);
    }

    if names.len() > 1 && names.contains(&"*/*") {
        let detail = "'*/*' covers all resources, so it must stand alone";
        errors.push(FieldError::invalid(path, resources.to_vec(), detail));
    }

    // Upstream checks only the last resource without a subresource.
    let last = names.iter().rfind(|entry| !entry.is_empty() && !entry.contains('/'));
    if names.contains(&"*") && last.is_some_and(|entry| *entry != "*") {
        let detail = "'*' covers all resources, so only subresources can stand beside it";
        errors.push(FieldError::invalid(path, resources.to_vec(), detail));
    }
}

/// Validates the match conditions of a policy or webhook against the given variables.
pub(crate) fn conditions(errors: &mut Errors, conditions: &[Value], declarations: &Declarations<'_>, path: &Path) {
    if conditions.len() > CONDITIONS_MAX {
        errors.push(FieldError::too_many(path, conditions.len(), CONDITIONS_MAX));
    }
    let mut seen = HashSet::new();
    for (i, condition) in conditions.iter().enumerate() {
        let condition_path = path.index(i);
        let name = text(condition, "name");
        match text(condition, "expression").trim() {
            "" => errors.push(FieldError::required(condition_path.child("expression"), "")),
            source => expression(errors, source, declarations, ExpectedType::Bool, &condition_path.child("expression")),
        }
        if required(errors, condition, "name", &condition_path) {
            invalid_all(errors, &condition_path.child("name"), name, names::qualified_name(name));
            if !seen.insert(name) {
                errors.push(FieldError::duplicate(condition_path.child("name"), name));
            }
        }
    }
}

fn variables(errors: &mut Errors, variables: &[Value], declarations: &mut Declarations<'_>, path: &Path) {
    let mut seen = HashSet::new();
    for (i, variable) in variables.iter().enumerate() {
        let variable_path = path.index(i);
        let name = text(variable, "name");
        let is_identifier = !name.starts_with(|character: char| character.is_ascii_digit())
            && name.chars().all(|character| character.is_ascii_alphanumeric() || character == '_');
        if name.trim().is_empty() {
            errors.push(FieldError::required(variable_path.child("name"), "name is not specified"));
        } else if !is_identifier {
            errors.push(FieldError::invalid(variable_path.child("name"), name, "name is not a valid CEL identifier"));
        } else if !seen.insert(name) {
            errors.push(FieldError::duplicate(variable_path.child("name"), name));
        }

        match text(variable, "expression") {
            empty if empty.trim().is_empty() => {
                errors.push(FieldError::required(variable_path.child("expression"), "expression is not specified"));
            }
            source => {
                if let Some(error) = add_variable(declarations, name, source) {
                    errors.push(FieldError::invalid(variable_path.child("expression"), source, error));
                }
            }
        }
    }
}

fn validation(errors: &mut Errors, validation: &Value, declarations: &Declarations<'_>, path: &Path) {
    match text(validation, "expression") {
        empty if empty.trim().is_empty() => {
            errors.push(FieldError::required(path.child("expression"), "expression is not specified"));
        }
        source => expression(errors, source, declarations, ExpectedType::Bool, &path.child("expression")),
    }

    match text(validation, "messageExpression") {
        "" => {}
        blank if blank.trim().is_empty() => {
            let detail = "has only white space; write a text or leave it out";
            errors.push(FieldError::invalid(path.child("messageExpression"), blank, detail));
        }
        source => {
            let declarations =
                declarations.iter().filter(|(name, _)| !name.starts_with("authorizer")).cloned().collect();
            expression(errors, source, &declarations, ExpectedType::Text, &path.child("messageExpression"));
        }
    }

    let message = text(validation, "message");
    if !message.is_empty() && message.trim().is_empty() {
        errors.push(FieldError::invalid(
            path.child("message"),
            message,
            "has only white space; write a text or leave it out",
        ));
    } else if message.trim().contains(['\n', '\r']) {
        errors.push(FieldError::invalid(path.child("message"), message, "must be a single line"));
    }
    one_of_if_set(errors, validation, "reason", path, &REASONS);
}

fn expression(
    errors: &mut Errors,
    text: &str,
    declarations: &Declarations<'_>,
    expected_type: ExpectedType,
    path: &Path,
) {
    if let Some(error) = compile_error(text, declarations, expected_type) {
        errors.push(FieldError::invalid(path, text, error));
    }
}

/// Validates a binding of either policy kind. Only validating bindings have actions.
pub(crate) fn binding(errors: &mut Errors, object: &Value, has_actions: bool) {
    let path = Path::new("spec");
    let spec = object.get("spec").unwrap_or(&Value::Null);
    if required(errors, spec, "policyName", &path) {
        let name = text(spec, "policyName");
        invalid_all(errors, &path.child("policyName"), name, names::dns1123_subdomain(name));
    }
    if let Some(param) = some(spec, "paramRef") {
        param_ref(errors, param, &path.child("paramRef"));
    }
    if let Some(match_resources) = some(spec, "matchResources") {
        resources(errors, match_resources, &path.child("matchResources"));
    }
    if has_actions {
        actions(errors, list(spec, "validationActions"), &path.child("validationActions"));
    } else {
        mutable_operations(errors, spec, "matchResources");
    }
}

fn param_ref(errors: &mut Errors, param: &Value, path: &Path) {
    let name = text(param, "name");
    let selector = some(param, "selector");
    if !name.is_empty() {
        invalid_all(errors, &path.child("name"), name, names::path_segment(name));
    }
    if let Some(selector) = selector {
        label_selector(errors, selector, &path.child("selector"));
    }

    match (name.is_empty(), selector) {
        (false, Some(_)) => {
            let detail = "set name or selector, not both";
            errors.extend(["name", "selector"].map(|key| FieldError::forbidden(path.child(key), detail)));
        }
        (true, None) => errors.push(FieldError::required(path, "set name or selector")),
        _ => {}
    }

    if required(errors, param, "parameterNotFoundAction", path) {
        one_of(errors, param, "parameterNotFoundAction", path, &["Allow", "Deny"]);
    }
}

fn actions(errors: &mut Errors, actions: &[Value], path: &Path) {
    let mut seen = HashSet::new();
    for (i, action) in actions.iter().enumerate() {
        let name = action.as_str().unwrap_or_default();
        if !ACTIONS.contains(&name) {
            errors.push(FieldError::not_supported(path.index(i), name, &ACTIONS));
        }
        if !seen.insert(name) {
            errors.push(FieldError::duplicate(path.index(i), name));
        }
    }

    if seen.contains("Deny") && seen.contains("Warn") {
        let detail = "set Deny or Warn, not both: a denial already shows the message";
        errors.push(FieldError::invalid(path, actions.to_vec(), detail));
    }
    if actions.is_empty() {
        errors.push(FieldError::required(path, "list one or more actions"));
    }
}
