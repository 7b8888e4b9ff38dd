//! Validation of admission and conversion webhook configuration.
//!
//! Source: Kubernetes API reference, `ValidatingWebhook`, `MutatingWebhook`, `WebhookClientConfig` and
//! `WebhookConversion`.

use super::admission::{conditions, resource_rule};
use super::selectors::label_selector;
use crate::cel::webhook_declarations;
use crate::common::check::{Errors, Path, int, invalid_all, list, one_of_if_set, required_one_of, some, text};
use crate::field_error::FieldError;
use skiff_json::Value;
use skiff_types::meta::names;
use std::collections::HashSet;

/// Supported review versions.
const REVIEW_VERSIONS: [&str; 2] = ["v1", "v1beta1"];
const URL_FORM: &str = "; desired format: https://host[/path]";

/// The webhooks of a configuration.
pub(crate) fn all(errors: &mut Errors, object: &Value) {
    let mut seen = HashSet::new();
    for (i, webhook) in list(object, "webhooks").iter().enumerate() {
        let webhook_path = Path::new("webhooks").index(i);
        check_webhook(errors, webhook, &webhook_path);
        review_versions(
            errors,
            list(webhook, "admissionReviewVersions"),
            &webhook_path.child("admissionReviewVersions"),
        );
        let name = text(webhook, "name");
        if !name.is_empty() && !seen.insert(name) {
            errors.push(FieldError::duplicate(webhook_path.child("name"), name));
        }
    }
}

fn check_webhook(errors: &mut Errors, webhook: &Value, path: &Path) {
    qualified_name(errors, text(webhook, "name"), &path.child("name"));
    for (i, rule) in list(webhook, "rules").iter().enumerate() {
        resource_rule(errors, rule, &path.child("rules").index(i));
    }

    one_of_if_set(errors, webhook, "failurePolicy", path, &["Fail", "Ignore"]);
    one_of_if_set(errors, webhook, "matchPolicy", path, &["Equivalent", "Exact"]);
    if some(webhook, "sideEffects").is_none() {
        errors.push(FieldError::required(path.child("sideEffects"), "must specify one of None, NoneOnDryRun"));
    } else {
        required_one_of(errors, webhook, "sideEffects", path, &["None", "NoneOnDryRun"]);
    }
    let seconds = int(webhook, "timeoutSeconds").unwrap_or(10);
    if !(1..=30).contains(&seconds) {
        let detail = "must be from 1 to 30";
        errors.push(FieldError::invalid(path.child("timeoutSeconds"), seconds, detail));
    }

    for key in ["namespaceSelector", "objectSelector"] {
        if let Some(selector) = some(webhook, key) {
            label_selector(errors, selector, &path.child(key));
        }
    }
    client(errors, webhook.get("clientConfig").unwrap_or(&Value::Null), &path.child("clientConfig"));
    one_of_if_set(errors, webhook, "reinvocationPolicy", path, &["IfNeeded", "Never"]);
    conditions(errors, list(webhook, "matchConditions"), &webhook_declarations(), &path.child("matchConditions"));
}

/// A webhook name must be a domain with at least three segments, which identifies its owner.
fn qualified_name(errors: &mut Errors, name: &str, path: &Path) {
    let problems = names::dns1123_subdomain(name);
    if name.is_empty() {
        errors.push(FieldError::required(path, ""));
    } else if !problems.is_empty() {
        errors.push(FieldError::invalid(path, name, problems.join(",")));
    } else if name.split('.').count() < 3 {
        errors.push(FieldError::invalid(path, name, "needs a name with two dots or more, such as check.example.com"));
    }
}

/// Validates the review versions that a webhook accepts.
pub(crate) fn review_versions(errors: &mut Errors, versions: &[Value], path: &Path) {
    if versions.is_empty() {
        errors.push(FieldError::required(path, format!("must specify one of {}", REVIEW_VERSIONS.join(", "))));
        return;
    }

    let names: Vec<&str> = versions.iter().map(|version| version.as_str().unwrap_or_default()).collect();
    let mut seen = HashSet::new();
    for (i, version) in names.iter().enumerate() {
        if !seen.insert(version) {
            errors.push(FieldError::invalid(path.index(i), *version, "duplicate version"));
        } else {
            invalid_all(errors, &path.index(i), *version, names::dns1035_label(version));
        }
    }

    if !names.iter().any(|version| REVIEW_VERSIONS.contains(version)) {
        let detail = format!("lists none of the supported versions: {}", REVIEW_VERSIONS.join(", "));
        errors.push(FieldError::invalid(path, versions.to_vec(), detail));
    }
}

/// Validates a webhook's `clientConfig`.
pub(crate) fn client(errors: &mut Errors, config: &Value, path: &Path) {
    match (some(config, "url").and_then(Value::as_str), some(config, "service")) {
        (Some(address), None) => url(errors, address, &path.child("url")),
        (None, Some(service_ref)) => service(errors, service_ref, &path.child("service")),
        _ => errors.push(FieldError::required(path, "set either url or service")),
    }
}

fn url(errors: &mut Errors, url: &str, path: &Path) {
    let (scheme, rest) = url.split_once("://").unwrap_or(("", url));
    if !scheme.eq_ignore_ascii_case("https") {
        errors.push(FieldError::invalid(path, scheme, format!("must start with https://{URL_FORM}")));
    }

    let (rest, fragment) = rest.split_once('#').unwrap_or((rest, ""));
    let (rest, query) = rest.split_once('?').unwrap_or((rest, ""));
    // Without a scheme, the entire URL is a path.
    let authority = if scheme.is_empty() { "" } else { rest.split('/').next().unwrap_or_default() };
    let (user, host) = authority.rsplit_once('@').unwrap_or(("", authority));

    if host.is_empty() {
        errors.push(FieldError::invalid(path, host, format!("host must be provided{URL_FORM}")));
    }
    if authority.contains('@') {
        errors.push(FieldError::invalid(path, user, "remove the credentials from the URL"));
    }
    if !fragment.is_empty() {
        errors.push(FieldError::invalid(path, fragment, "remove the fragment from the URL"));
    }
    if !query.is_empty() {
        errors.push(FieldError::invalid(path, query, "remove the query from the URL"));
    }
}

fn service(errors: &mut Errors, service: &Value, service_path: &Path) {
    for key in ["name", "namespace"] {
        if text(service, key).is_empty() {
            errors.push(FieldError::required(service_path.child(key), format!("service {key} is required")));
        }
    }

    let port = int(service, "port").unwrap_or(443);
    let problems = names::port_number(port);
    if !problems.is_empty() {
        let detail = format!("port is not valid: {}", problems.join(", "));
        errors.push(FieldError::invalid(service_path.child("port"), port, detail));
    }

    let path = text(service, "path");
    let url_path = service_path.child("path");
    if matches!(path, "" | "/") {
        return;
    }
    if !path.starts_with('/') {
        errors.push(FieldError::invalid(&url_path, path, "must have a leading '/'"));
    }

    let relative = path.get(1..).unwrap_or_default();
    for (i, segment) in relative.strip_suffix('/').unwrap_or(relative).split('/').enumerate() {
        if segment.is_empty() {
            errors.push(FieldError::invalid(&url_path, path, format!("part {i} of the path is empty")));
            continue;
        }
        let problems = names::dns1123_subdomain(segment);
        errors.extend(
            problems.iter().map(|problem| FieldError::invalid(&url_path, path, format!("segment[{i}]: {problem}"))),
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_json::json;

    /// Validates a valid webhook with one change. `expected` has one substring per error, in order.
    fn check(pointer: &str, value: Value, expected: &[&str]) {
        let mut webhook = json!({
            "name": "a.example.com", "sideEffects": "None", "admissionReviewVersions": ["v1"],
            "clientConfig": {"service": {"name": "s", "namespace": "n", "path": "/x"}},
            "rules": [{"operations": ["CREATE"], "apiGroups": [""], "apiVersions": ["v1"], "resources": ["pods"]}],
        });
        match webhook.pointer_mut(pointer) {
            Some(field) => *field = value.clone(),
            None => webhook[pointer.trim_start_matches('/')] = value.clone(),
        }
        let mut errors = Errors::new();
        all(&mut errors, &json!({"webhooks": [webhook]}));
        let found: Vec<String> = errors.iter().map(ToString::to_string).collect();
        let is_match =
            found.len() == expected.len() && found.iter().zip(expected).all(|(found, part)| found.contains(part));

        assert!(is_match, "{pointer} {value}: {found:?}");
    }

    #[test]
    fn validates_webhook_fields() {
        check("/name", json!("a.example.com"), &[]);
        check("/name", json!("a"), &["webhooks[0].name: Invalid value: \"a\": needs a name with two dots"]);
        check("/sideEffects", json!("Some"), &["sideEffects: Unsupported value: \"Some\": supported values"]);
        check("/sideEffects", json!(null), &["sideEffects: Required value: must specify one of None, NoneOnDryRun"]);
        check("/failurePolicy", json!("fail"), &["failurePolicy: Unsupported value: \"fail\""]);
        check("/matchPolicy", json!("All"), &["supported values: \"Equivalent\", \"Exact\""]);
        check("/reinvocationPolicy", json!("Always"), &["supported values: \"IfNeeded\", \"Never\""]);
        check("/timeoutSeconds", json!(0), &["must be from 1 to 30"]);
        check("/objectSelector", json!({"matchLabels": {"-": "x"}}), &["objectSelector.matchLabels"]);
        check("/admissionReviewVersions", json!([]), &["must specify one of v1, v1beta1"]);
        check("/admissionReviewVersions", json!(["v2"]), &["lists none of the supported versions: v1, v1beta1"]);
        check("/admissionReviewVersions", json!(["v1", "v1"]), &["[1]: Invalid value: \"v1\": duplicate version"]);
    }

    #[test]
    fn rejects_redundant_rules() {
        let path = "/rules/0/resources";
        check(path, json!(["*"]), &[]);
        check(path, json!(["*/*"]), &[]);
        check(path, json!(["pods/*", "*/status"]), &[]);
        check(path, json!([]), &["rules[0].resources: Required value"]);
        check(path, json!(["*/*", "pods"]), &["'*/*' covers all resources"]);
        check(path, json!(["*", "pods"]), &["only subresources can stand beside it"]);
        check(path, json!(["pods/*", "pods/log"]), &["'pods/*' already covers pods/log"]);
        check(path, json!(["*/status", "pods/status"]), &["'*/status' already covers pods/status"]);
        check("/rules/0/operations", json!(["PATCH"]), &["operations[0]: Unsupported value: \"PATCH\""]);
        check("/rules/0/apiVersions", json!(["*", "v1"]), &["covers all API versions"]);
    }

    #[test]
    fn client_config_must_use_https() {
        let url = |url: &str, expected: &[&str]| check("/clientConfig", json!({"url": url}), expected);
        url("https://a.example/x", &[]);
        url("https://[::1]:9443", &[]);
        url("http://a.example", &["Invalid value: \"http\": must start with https://"]);
        url("a.example", &["must start with https://", "host must be provided"]);
        url("https://u:p@a.example/?q#f", &["remove the credentials", "remove the fragment", "remove the query"]);

        let service = |service: Value, expected: &[&str]| check("/clientConfig", json!({"service": service}), expected);
        service(json!({"name": "s", "namespace": "n", "port": 0}), &["port is not valid: must be between 1 and 65535"]);
        service(json!({"name": "s"}), &["service.namespace: Required value: service namespace is required"]);

        let path =
            |path: &str, expected: &[&str]| service(json!({"name": "s", "namespace": "n", "path": path}), expected);
        path("/", &[]);
        path("/a/b/", &[]);
        path("//", &["part 0 of the path is empty"]);
        path("/a//b", &["part 1 of the path is empty"]);
        path("/A", &["segment[0]: a lowercase RFC 1123 subdomain"]);
        path("é", &["must have a leading '/'", "part 0"]);
        check("/clientConfig", json!({}), &["set either url or service"]);
    }
}
