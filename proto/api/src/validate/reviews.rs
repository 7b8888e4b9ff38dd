//! Validation of the three SubjectAccessReview kinds.

use super::selectors::label_requirement;
use crate::common::check::{Errors, Path, entries, field, indexed, list, required, some, text};
use crate::field_error::FieldError;
use skiff_json::{Value, json};

/// Validates an access review. `namespace` is the URL namespace of a LocalSubjectAccessReview.
pub fn access(review: &Value, is_self: bool, namespace: Option<&str>) -> Vec<FieldError> {
    let spec = field(review, "spec");
    let mut errors = Errors::new();
    let resource = some(spec, "resourceAttributes");
    let non_resource = some(spec, "nonResourceAttributes");
    match (resource, non_resource) {
        (Some(_), Some(non_resource)) => {
            let value = json!({"Path": text(non_resource, "path"), "Verb": text(non_resource, "verb")});
            let detail = "cannot be specified in combination with resourceAttributes";
            errors.push(FieldError::invalid("spec.nonResourceAttributes", value, detail));
        }
        (None, None) => {
            let detail = "exactly one of nonResourceAttributes or resourceAttributes must be specified";
            errors.push(FieldError::invalid("spec.resourceAttributes", Value::Null, detail));
        }
        _ => {}
    }

    if !is_self && text(spec, "user").is_empty() && list(spec, "groups").is_empty() {
        errors.push(FieldError::invalid("spec.user", "", "at least one of user or group must be specified"));
    }
    for key in ["fieldSelector", "labelSelector"] {
        if let Some(requested) = resource.and_then(|resource| some(resource, key)) {
            selector(&mut errors, requested, key == "labelSelector", &Path::new("spec.resourceAttributes").child(key));
        }
    }

    let is_set = |(key, value): (&str, &Value)| !matches!(key, "managedFields" | "namespace") && !value.is_null();
    if entries(review, "metadata").any(is_set) {
        errors.push(FieldError::invalid_without_value("metadata", "must be empty"));
    }
    if let Some(namespace) = namespace {
        if let Some(requested) =
            resource.map(|resource| text(resource, "namespace")).filter(|requested| *requested != namespace)
        {
            errors.push(FieldError::invalid(
                "spec.resourceAttributes.namespace",
                requested,
                "must match metadata.namespace",
            ));
        }
        if let Some(non_resource) = non_resource {
            let detail = "a review in a namespace cannot have it";
            errors.push(FieldError::invalid("spec.nonResourceAttributes", non_resource.clone(), detail));
        }
    }
    errors
}

fn selector(errors: &mut Errors, selector: &Value, is_label_selector: bool, path: &Path) {
    match (text(selector, "rawSelector"), list(selector, "requirements")) {
        ("", []) => errors.push(FieldError::required(path.child("requirements"), "set requirements or rawSelector")),
        ("", _) | (_, []) => {}
        (raw, _) => errors.push(FieldError::invalid(
            path.child("rawSelector"),
            raw,
            "may not be specified together with requirements",
        )),
    }

    for (requirement, requirement_path) in indexed(selector, "requirements", path) {
        let mut requirement_errors = Errors::new();
        label_requirement(&mut requirement_errors, requirement, &requirement_path);
        // A newer client may use additional operators, and field selector keys and values have no required format.
        let is_relevant = |error: &FieldError| {
            error.field.ends_with(".values") || is_label_selector && !error.field.ends_with(".operator")
        };
        errors.extend(requirement_errors.into_iter().filter(is_relevant));
        if !is_label_selector {
            required(errors, requirement, "key", &requirement_path);
        }
    }
}
