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
fn policy(errs: &mut Errors, spec: &Value, at: &Path) -> Declarations<'static> {
    required_one_of(errs, spec, "failurePolicy", at, &["Fail", "Ignore"]);

    let mut names = policy_declarations();
    if let Some(kind) = some(spec, "paramKind") {
        names.push(("params".into(), Type::Dyn));
        param_kind(errs, kind, &at.child("paramKind"));
    }

    match some(spec, "matchConstraints") {
        None => errs.push(FieldError::required(at.child("matchConstraints"), "")),
        Some(constraints) => {
            let at = at.child("matchConstraints");
            resources(errs, constraints, &at);
            if list(constraints, "resourceRules").is_empty() {
                errs.push(FieldError::required(at.child("resourceRules"), ""));
            }
        }
    }

    conditions(errs, list(spec, "matchConditions"), &names, &at.child("matchConditions"));
    variables(errs, list(spec, "variables"), &mut names, &at.child("variables"));
    names
}

pub(crate) fn validating(errs: &mut Errors, object: &Value) {
    let at = Path::new("spec");
    let spec = object.get("spec").unwrap_or(&Value::Null);
    let names = policy(errs, spec, &at);

    let validations = list(spec, "validations");
    let annotations = list(spec, "auditAnnotations");
    if validations.is_empty() && annotations.is_empty() {
        for key in ["validations", "auditAnnotations"] {
            let detail = "validations or auditAnnotations must contain at least one item";
            errs.push(FieldError::required(at.child(key), detail));
        }
    }
    for (i, entry) in validations.iter().enumerate() {
        validation(errs, entry, &names, &at.child("validations").index(i));
    }

    if annotations.len() > ANNOTATIONS_MAX {
        let detail = format!("must not have more than {ANNOTATIONS_MAX} auditAnnotations");
        errs.push(FieldError::invalid(at.child("auditAnnotations"), annotations.to_vec(), detail));
    }

    let name = skiff_types::meta::name(object);
    let mut keys = HashSet::new();
    for (i, annotation) in annotations.iter().enumerate() {
        let at = at.child("auditAnnotations").index(i);
        let key = text(annotation, "key");
        invalid_all(errs, &at.child("key"), format!("{name}/{key}"), names::qualified_name(&format!("{name}/{key}")));

        let at_value = at.child("valueExpression");
        let value = text(annotation, "valueExpression");
        if value.trim().is_empty() {
            errs.push(FieldError::required(at_value, "valueExpression is not specified"));
        } else if value.trim().len() > ANNOTATION_BYTES_MAX {
            let detail = format!("must not exceed {ANNOTATION_BYTES_MAX} bytes in length");
            errs.push(FieldError::required(at_value, detail));
        } else {
            expression(errs, value, &names, ExpectedType::TextOrNull, &at_value);
        }

        if !keys.insert(key) {
            errs.push(FieldError::duplicate(at.child("key"), key));
        }
    }
}

pub(crate) fn mutating(errs: &mut Errors, object: &Value) {
    let at = Path::new("spec");
    let spec = object.get("spec").unwrap_or(&Value::Null);
    let names = policy(errs, spec, &at);
    required_one_of(errs, spec, "reinvocationPolicy", &at, &["IfNeeded", "Never"]);
    mutable_operations(errs, spec, "matchConstraints");

    let mutations = list(spec, "mutations");
    if mutations.is_empty() {
        errs.push(FieldError::required(at.child("mutations"), "mutations must contain at least one item"));
    }
    for (i, mutation) in mutations.iter().enumerate() {
        let at = at.child("mutations").index(i);
        let (patch_field, other, expected_type) = match text(mutation, "patchType") {
            "ApplyConfiguration" => ("applyConfiguration", "jsonPatch", ExpectedType::Object),
            "JSONPatch" => ("jsonPatch", "applyConfiguration", ExpectedType::JsonPatch),
            _ => {
                required_one_of(errs, mutation, "patchType", &at, &["ApplyConfiguration", "JSONPatch"]);
                continue;
            }
        };

        let patch_type = text(mutation, "patchType");
        if some(mutation, other).is_some() {
            let detail = format!("must not be specified when patchType is {patch_type}");
            errs.push(FieldError::invalid(at.child(other), mutation[other].clone(), detail));
        }
        let Some(part) = some(mutation, patch_field) else {
            errs.push(FieldError::required(
                at.child(patch_field),
                format!("must be specified when patchType is {patch_type}"),
            ));
            continue;
        };

        let at = at.child(patch_field).child("expression");
        match text(part, "expression") {
            empty if empty.trim().is_empty() => errs.push(FieldError::required(at, "expression is not specified")),
            source => expression(errs, source, &names, expected_type, &at),
        }
    }
}

/// A deletion has no object to mutate.
fn mutable_operations(errs: &mut Errors, spec: &Value, key: &str) {
    const MUTABLE: [&str; 4] = ["*", "CONNECT", "CREATE", "UPDATE"];
    let operations = list(field(spec, key), "resourceRules").iter().flat_map(|rule| strings(rule, "operations"));
    for operation in operations.filter(|operation| !MUTABLE.contains(operation)) {
        errs.push(FieldError::not_supported(format!("spec.{key}.resourceRules.operations"), operation, &MUTABLE));
    }
}

pub(crate) fn policy_status(errs: &mut Errors, object: &Value) {
    let status = field(object, "status");
    let path = Path::new("status");
    for (warning, at) in indexed(field(status, "typeChecking"), "expressionWarnings", &path.child("typeChecking")) {
        required(errs, warning, "warning", &at);
        required_formatted(errs, warning, "fieldRef", &at, |path| {
            // These may be part of a name, but cannot start the path or follow a recursive descent.
            const INNER: [char; 4] = ['/', ':', '*', '%'];
            let is_path = path.chars().all(|character| {
                character.is_alphanumeric() || "._-[] ".contains(character) || INNER.contains(&character)
            }) && !path.split("..").any(|part| part.starts_with(INNER));
            if is_path { Vec::new() } else { vec!["must be a JSONPath, such as spec.validations[0].expression".into()] }
        });
    }
    super::conditions::standard(errs, status, &path);
}

fn param_kind(errs: &mut Errors, kind: &Value, at: &Path) {
    if required(errs, kind, "apiVersion", at) {
        let api_version = text(kind, "apiVersion");
        let at = at.child("apiVersion");
        let (group, version) = api_version.split_once('/').unwrap_or(("", api_version));
        if version.contains('/') {
            errs.push(FieldError::invalid(&at, api_version, format!("unexpected GroupVersion string: {api_version}")));
        } else {
            if !group.is_empty() {
                invalid_all(errs, &at, group, names::dns1123_subdomain(group));
            }
            invalid_all(errs, &at, version, names::dns1035_label(version));
        }
    }

    if required(errs, kind, "kind", at) {
        let kind_name = text(kind, "kind");
        let problems = names::dns1035_label(&kind_name.to_lowercase());
        if !problems.is_empty() {
            let detail = format!("may have mixed case, but should otherwise match: {}", problems.join(","));
            errs.push(FieldError::invalid(at.child("kind"), kind_name, detail));
        }
    }
}

/// `MatchResources`.
fn resources(errs: &mut Errors, resources: &Value, at: &Path) {
    one_of_if_set(errs, resources, "matchPolicy", at, &["Equivalent", "Exact"]);
    for key in ["namespaceSelector", "objectSelector"] {
        if let Some(selector) = some(resources, key) {
            label_selector(errs, selector, &at.child(key));
        }
    }
    for key in ["resourceRules", "excludeResourceRules"] {
        for (i, rule) in list(resources, key).iter().enumerate() {
            resource_rule(errs, rule, &at.child(key).index(i));
        }
    }
}

/// Validates a resource rule of a webhook or policy.
pub(crate) fn resource_rule(errs: &mut Errors, rule: &Value, at: &Path) {
    let mut seen = HashSet::new();
    for (i, name) in list(rule, "resourceNames").iter().enumerate() {
        let name = name.as_str().unwrap_or_default();
        let at = at.child("resourceNames").index(i);
        invalid_all(errs, &at, name, names::path_segment(name));
        if !seen.insert(name) {
            errs.push(FieldError::duplicate(&at, name));
        }
    }

    let operations = list(rule, "operations");
    if operations.is_empty() {
        errs.push(FieldError::required(at.child("operations"), ""));
    }
    if operations.len() > 1 && operations.iter().any(|operation| operation == "*") {
        let detail = "if '*' is present, must not specify other operations";
        errs.push(FieldError::invalid(at.child("operations"), operations.to_vec(), detail));
    }
    for (i, operation) in operations.iter().enumerate() {
        let name = operation.as_str().unwrap_or_default();
        if !OPERATIONS.contains(&name) {
            errs.push(FieldError::not_supported(at.child("operations").index(i), name, &OPERATIONS));
        }
    }

    for key in ["apiGroups", "apiVersions", "resources"] {
        let values = list(rule, key);
        let at = at.child(key);
        if values.is_empty() {
            errs.push(FieldError::required(&at, ""));
        }
        if key != "resources" && values.len() > 1 && values.iter().any(|entry| entry == "*") {
            let noun = if key == "apiGroups" { "API groups" } else { "API versions" };
            let detail = format!("if '*' is present, must not specify other {noun}");
            errs.push(FieldError::invalid(&at, values.to_vec(), detail));
        }
        for (i, _) in values.iter().enumerate().filter(|(_, entry)| key != "apiGroups" && *entry == "") {
            errs.push(FieldError::required(at.index(i), ""));
        }
    }

    wildcards(errs, list(rule, "resources"), &at.child("resources"));
    one_of_if_set(errs, rule, "scope", at, &["*", "Cluster", "Namespaced"]);
}

/// Rejects resources that a wildcard in the same list already covers.
fn wildcards(errs: &mut Errors, resources: &[Value], at: &Path) {
    let names: Vec<&str> = resources.iter().map(|entry| entry.as_str().unwrap_or_default()).collect();
    let mut seen = HashSet::new();
    for (i, resource) in names.iter().enumerate() {
        let Some((parent, sub)) = resource.split_once('/') else { continue };
        for covering in [format!("{parent}/*"), format!("*/{sub}")] {
            if seen.contains(covering.as_str()) {
                let detail = format!("if '{covering}' is present, must not specify {resource}");
                errs.push(FieldError::invalid(at.index(i), *resource, detail));
            }
        }
        seen.insert(*resource);
    }

    if names.len() > 1 && names.contains(&"*/*") {
        let detail = "if '*/*' is present, must not specify other resources";
        errs.push(FieldError::invalid(at, resources.to_vec(), detail));
    }

    // Upstream checks only the last resource without a subresource.
    let last = names.iter().rfind(|entry| !entry.is_empty() && !entry.contains('/'));
    if names.contains(&"*") && last.is_some_and(|entry| *entry != "*") {
        let detail = "if '*' is present, must not specify other resources without subresources";
        errs.push(FieldError::invalid(at, resources.to_vec(), detail));
    }
}

/// Validates the match conditions of a policy or webhook against the given variables.
pub(crate) fn conditions(errs: &mut Errors, conditions: &[Value], names: &Declarations<'_>, at: &Path) {
    if conditions.len() > CONDITIONS_MAX {
        errs.push(FieldError::too_many(at, conditions.len(), CONDITIONS_MAX));
    }
    let mut seen = HashSet::new();
    for (i, condition) in conditions.iter().enumerate() {
        let at = at.index(i);
        let name = text(condition, "name");
        match text(condition, "expression").trim() {
            "" => errs.push(FieldError::required(at.child("expression"), "")),
            source => expression(errs, source, names, ExpectedType::Bool, &at.child("expression")),
        }
        if required(errs, condition, "name", &at) {
            invalid_all(errs, &at.child("name"), name, names::qualified_name(name));
            if !seen.insert(name) {
                errs.push(FieldError::duplicate(at.child("name"), name));
            }
        }
    }
}

fn variables(errs: &mut Errors, variables: &[Value], names: &mut Declarations<'_>, at: &Path) {
    let mut seen = HashSet::new();
    for (i, variable) in variables.iter().enumerate() {
        let at = at.index(i);
        let name = text(variable, "name");
        let is_name = !name.starts_with(|character: char| character.is_ascii_digit())
            && name.chars().all(|character| character.is_ascii_alphanumeric() || character == '_');
        if name.trim().is_empty() {
            errs.push(FieldError::required(at.child("name"), "name is not specified"));
        } else if !is_name {
            errs.push(FieldError::invalid(at.child("name"), name, "name is not a valid CEL identifier"));
        } else if !seen.insert(name) {
            errs.push(FieldError::duplicate(at.child("name"), name));
        }

        match text(variable, "expression") {
            empty if empty.trim().is_empty() => {
                errs.push(FieldError::required(at.child("expression"), "expression is not specified"));
            }
            source => {
                if let Some(error) = add_variable(names, name, source) {
                    errs.push(FieldError::invalid(at.child("expression"), source, error));
                }
            }
        }
    }
}

fn validation(errs: &mut Errors, validation: &Value, names: &Declarations<'_>, at: &Path) {
    match text(validation, "expression") {
        empty if empty.trim().is_empty() => {
            errs.push(FieldError::required(at.child("expression"), "expression is not specified"));
        }
        source => expression(errs, source, names, ExpectedType::Bool, &at.child("expression")),
    }

    match text(validation, "messageExpression") {
        "" => {}
        blank if blank.trim().is_empty() => {
            let detail = "must be non-empty if specified";
            errs.push(FieldError::invalid(at.child("messageExpression"), blank, detail));
        }
        source => {
            let names = names.iter().filter(|(name, _)| !name.starts_with("authorizer")).cloned().collect();
            expression(errs, source, &names, ExpectedType::Text, &at.child("messageExpression"));
        }
    }

    let message = text(validation, "message");
    if !message.is_empty() && message.trim().is_empty() {
        errs.push(FieldError::invalid(at.child("message"), message, "message must be non-empty if specified"));
    } else if message.trim().contains(['\n', '\r']) {
        errs.push(FieldError::invalid(at.child("message"), message, "message must not contain line breaks"));
    }
    one_of_if_set(errs, validation, "reason", at, &REASONS);
}

fn expression(errs: &mut Errors, text: &str, names: &Declarations<'_>, form: ExpectedType, at: &Path) {
    if let Some(error) = compile_error(text, names, form) {
        errs.push(FieldError::invalid(at, text, error));
    }
}

/// Validates a binding of either policy kind. Only validating bindings have actions.
pub(crate) fn binding(errs: &mut Errors, object: &Value, has_actions: bool) {
    let at = Path::new("spec");
    let spec = object.get("spec").unwrap_or(&Value::Null);
    if required(errs, spec, "policyName", &at) {
        let name = text(spec, "policyName");
        invalid_all(errs, &at.child("policyName"), name, names::dns1123_subdomain(name));
    }
    if let Some(param) = some(spec, "paramRef") {
        param_ref(errs, param, &at.child("paramRef"));
    }
    if let Some(match_resources) = some(spec, "matchResources") {
        resources(errs, match_resources, &at.child("matchResources"));
    }
    if has_actions {
        actions(errs, list(spec, "validationActions"), &at.child("validationActions"));
    } else {
        mutable_operations(errs, spec, "matchResources");
    }
}

fn param_ref(errs: &mut Errors, param: &Value, at: &Path) {
    let name = text(param, "name");
    let selector = some(param, "selector");
    if !name.is_empty() {
        invalid_all(errs, &at.child("name"), name, names::path_segment(name));
    }
    if let Some(selector) = selector {
        label_selector(errs, selector, &at.child("selector"));
    }

    match (name.is_empty(), selector) {
        (false, Some(_)) => {
            let detail = "name and selector are mutually exclusive";
            errs.extend(["name", "selector"].map(|key| FieldError::forbidden(at.child(key), detail)));
        }
        (true, None) => errs.push(FieldError::required(at, "one of name or selector must be specified")),
        _ => {}
    }

    if required(errs, param, "parameterNotFoundAction", at) {
        one_of(errs, param, "parameterNotFoundAction", at, &["Allow", "Deny"]);
    }
}

fn actions(errs: &mut Errors, actions: &[Value], at: &Path) {
    let mut seen = HashSet::new();
    for (i, action) in actions.iter().enumerate() {
        let name = action.as_str().unwrap_or_default();
        if !ACTIONS.contains(&name) {
            errs.push(FieldError::not_supported(at.index(i), name, &ACTIONS));
        }
        if !seen.insert(name) {
            errs.push(FieldError::duplicate(at.index(i), name));
        }
    }
    if seen.contains("Deny") && seen.contains("Warn") {
        let detail = "must not contain both Deny and Warn (repeating the same validation failure information in the API response and headers serves no purpose)";
        errs.push(FieldError::invalid(at, actions.to_vec(), detail));
    }
    if actions.is_empty() {
        errs.push(FieldError::required(at, "at least one validation action is required"));
    }
}
