//! Validation of label selectors and node selectors in objects.

use crate::common::check::{Errors, Path, indexed, invalid_all, list, strings, text};
use crate::common::metadata;
use crate::field_error::FieldError;
use skiff_json::Value;
use skiff_objects::selector::LabelSelector;
use skiff_types::meta::{self, names};

/// A `LabelSelector` object.
pub(crate) fn label_selector(errors: &mut Errors, selector: &Value, path: &Path) {
    metadata::labels(errors, meta::map_at(selector, &["matchLabels"]), &path.child("matchLabels"));
    for (i, term) in list(selector, "matchExpressions").iter().enumerate() {
        let term_path = path.child("matchExpressions").index(i);
        label_requirement(errors, term, &term_path);
    }
}

/// One of the `matchExpressions` of a label selector.
pub(crate) fn label_requirement(errors: &mut Errors, term: &Value, path: &Path) {
    let values = list(term, "values");
    match text(term, "operator") {
        "In" | "NotIn" => {
            if values.is_empty() {
                let detail = "the operators In and NotIn need at least one value";
                errors.push(FieldError::required(path.child("values"), detail));
            }
        }
        "Exists" | "DoesNotExist" => {
            if !values.is_empty() {
                let detail = "may not be specified when `operator` is 'Exists' or 'DoesNotExist'";
                errors.push(FieldError::forbidden(path.child("values"), detail));
            }
        }
        other => errors.push(FieldError::invalid(path.child("operator"), other, "not a valid selector operator")),
    }

    let key = text(term, "key");
    invalid_all(errors, &path.child("key"), key, names::qualified_name(key));
    for (value_index, value) in values.iter().enumerate() {
        let value = value.as_str().unwrap_or_default();
        invalid_all(errors, &path.child("values").index(value_index), value, names::label_value(value));
    }
}

/// A `NodeSelector`, whose terms are ORed.
pub(crate) fn node_selector(errors: &mut Errors, selector: &Value, path: &Path) {
    let terms_path = path.child("nodeSelectorTerms");
    let terms = list(selector, "nodeSelectorTerms");
    if terms.is_empty() {
        errors.push(FieldError::required(terms_path, "must have at least one node selector term"));
        return;
    }

    for (i, term) in terms.iter().enumerate() {
        node_selector_term(errors, term, &terms_path.index(i));
        for (requirement, requirement_path) in indexed(term, "matchExpressions", &terms_path.index(i)) {
            for (value_index, value) in strings(requirement, "values").enumerate() {
                invalid_all(
                    errors,
                    &requirement_path.child("values").index(value_index),
                    value,
                    names::label_value(value),
                );
            }
        }
    }
}

pub(crate) fn node_selector_term(errors: &mut Errors, term: &Value, path: &Path) {
    for (i, requirement) in list(term, "matchExpressions").iter().enumerate() {
        let requirement_path = path.child("matchExpressions").index(i);
        requirement_shape(errors, requirement, &requirement_path);
        let key = text(requirement, "key");
        invalid_all(errors, &requirement_path.child("key"), key, names::qualified_name(key));
    }

    for (i, requirement) in list(term, "matchFields").iter().enumerate() {
        let requirement_path = path.child("matchFields").index(i);
        let values = list(requirement, "values");
        match text(requirement, "operator") {
            "In" | "NotIn" => {
                if values.len() != 1 {
                    let detail = "a selector of a node's field takes exactly one value";
                    errors.push(FieldError::required(requirement_path.child("values"), detail));
                }
            }
            other => errors.push(FieldError::invalid(
                requirement_path.child("operator"),
                other,
                "not a valid selector operator",
            )),
        }

        let key = text(requirement, "key");
        if key != "metadata.name" {
            errors.push(FieldError::invalid(
                requirement_path.child("key"),
                key,
                "the only field that can be selected is metadata.name",
            ));
            continue;
        }
        for (value_index, name) in strings(requirement, "values").enumerate() {
            invalid_all(
                errors,
                &requirement_path.child("values").index(value_index),
                name,
                names::dns1123_subdomain(name),
            );
        }
    }
}

fn requirement_shape(errors: &mut Errors, requirement: &Value, path: &Path) {
    let values = list(requirement, "values");
    match text(requirement, "operator") {
        "In" | "NotIn" => {
            if values.is_empty() {
                let detail = "must be specified when `operator` is 'In' or 'NotIn'";
                errors.push(FieldError::required(path.child("values"), detail));
            }
        }
        "Exists" | "DoesNotExist" => {
            if !values.is_empty() {
                let detail = "the operators Exists and DoesNotExist take no values; remove them";
                errors.push(FieldError::forbidden(path.child("values"), detail));
            }
        }
        "Gt" | "Lt" => {
            if values.len() != 1 {
                let detail = "the operators 'Lt' and 'Gt' take exactly one value";
                errors.push(FieldError::required(path.child("values"), detail));
            }
        }
        other => errors.push(FieldError::invalid(path.child("operator"), other, "not a valid selector operator")),
    }
}

/// As [`label_selector`], and returns the selector if it is valid.
pub(crate) fn parsed_selector(errors: &mut Errors, selector: &Value, path: &Path) -> Option<LabelSelector> {
    let error_count = errors.len();
    label_selector(errors, selector, path);
    LabelSelector::from_json(selector).ok().filter(|_| errors.len() == error_count)
}
