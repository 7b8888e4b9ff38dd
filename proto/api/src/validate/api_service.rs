//! APIService validation.
//!
//! Source: Kubernetes API reference, "APIService", and upstream's responses.

use crate::common::check::{Errors, Path, field, flag, indexed, int, invalid_all, one_of, shown, some, text};
use crate::field_error::FieldError;
use skiff_json::Value;
use skiff_types::meta::{self, names};

const GROUP_PRIORITY_MAX: i64 = 20_000;
const VERSION_PRIORITY_MAX: i64 = 1000;

pub(crate) fn all(errors: &mut Errors, object: &Value) {
    let spec = shown(object, "spec");
    let path = Path::new("spec");
    let group = text(&spec, "group");
    let version = text(&spec, "version");

    let expected_name = format!("{version}.{group}");
    if meta::name(object) != expected_name {
        let detail = format!("must be `spec.version+\".\"+spec.group`: {expected_name:?}");
        errors.push(FieldError::invalid("metadata.name", meta::name(object), detail));
    }

    if group.is_empty() && version != "v1" {
        let detail = "can be empty only for the core API, v1";
        errors.push(FieldError::required(path.child("group"), detail));
    }
    if !group.is_empty() {
        invalid_all(errors, &path.child("group"), group, names::dns1123_subdomain(group));
    }
    invalid_all(errors, &path.child("version"), version, names::dns1035_label(version));

    for (key, max) in [("groupPriorityMinimum", GROUP_PRIORITY_MAX), ("versionPriority", VERSION_PRIORITY_MAX)] {
        let priority = int(&spec, key).unwrap_or_default();
        if !(1..=max).contains(&priority) {
            errors.push(FieldError::invalid(path.child(key), priority, format!("must be above 0 and below {max}")));
        }
    }

    match some(&spec, "service") {
        Some(service) => remote(errors, &spec, service, &path),
        None => local(errors, &spec, &path),
    }
}

/// The decoded size of `caBundle`.
fn ca_bundle_len(spec: &Value) -> usize {
    skiff_types::base64::decode(text(spec, "caBundle")).map_or(0, |bytes| bytes.len())
}

fn local(errors: &mut Errors, spec: &Value, path: &Path) {
    if let bytes @ 1.. = ca_bundle_len(spec) {
        let detail = "applies only with a service";
        errors.push(FieldError::invalid(path.child("caBundle"), format!("{bytes} bytes"), detail));
    }
    if flag(spec, "insecureSkipTLSVerify") {
        let detail = "applies only with a service";
        errors.push(FieldError::invalid(path.child("insecureSkipTLSVerify"), true, detail));
    }
}

fn remote(errors: &mut Errors, spec: &Value, service: &Value, path: &Path) {
    let service_path = path.child("service");
    for key in ["namespace", "name"] {
        if text(service, key).is_empty() {
            errors.push(FieldError::required(service_path.child(key), ""));
        }
    }

    let port = int(service, "port").unwrap_or_default();
    let problems = names::port_number(port);
    if !problems.is_empty() {
        let detail = format!("port is not valid: {}", problems.join(", "));
        errors.push(FieldError::invalid(service_path.child("port"), port, detail));
    }

    if flag(spec, "insecureSkipTLSVerify") && ca_bundle_len(spec) > 0 {
        let detail = "contradicts caBundle; remove one of them";
        errors.push(FieldError::invalid(path.child("insecureSkipTLSVerify"), true, detail));
    }
}

pub(crate) fn status(errors: &mut Errors, object: &Value) {
    for (condition, condition_path) in indexed(field(object, "status"), "conditions", &Path::new("status")) {
        one_of(errors, condition, "status", &condition_path, &["True", "False", "Unknown"]);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_json::json;

    #[test]
    fn rejects_invalid_api_services() {
        let check = |change: Value, expected: &[&str]| {
            let mut object = json!({"metadata": {"name": "v1.sea.example.com"}, "spec": {
                "group": "sea.example.com", "version": "v1", "groupPriorityMinimum": 100, "versionPriority": 100}});
            object["spec"].as_object_mut().expect("a spec").extend(change.as_object().expect("fields").clone());
            let mut errors = Vec::new();
            all(&mut errors, &object);
            let found: Vec<&str> = errors.iter().map(|error| error.field.as_str()).collect();
            assert_eq!(found, expected, "{change}");
        };

        let service = json!({"namespace": "shop", "name": "api", "port": 443});
        check(json!({}), &[]);
        check(json!({"service": service, "caBundle": "YQ=="}), &[]);
        check(json!({"version": "1"}), &["metadata.name", "spec.version"]);
        check(json!({"group": "", "version": "v2"}), &["metadata.name", "spec.group"]);
        check(
            json!({"groupPriorityMinimum": 20001, "versionPriority": 0}),
            &["spec.groupPriorityMinimum", "spec.versionPriority"],
        );
        check(
            json!({"insecureSkipTLSVerify": true, "caBundle": "YQ=="}),
            &["spec.caBundle", "spec.insecureSkipTLSVerify"],
        );
        check(
            json!({"service": service, "insecureSkipTLSVerify": true, "caBundle": "YQ=="}),
            &["spec.insecureSkipTLSVerify"],
        );
        check(json!({"service": {"port": 0}}), &["spec.service.namespace", "spec.service.name", "spec.service.port"]);
    }
}
