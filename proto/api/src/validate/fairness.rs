//! FlowSchema and PriorityLevelConfiguration validation.
//!
//! Source: Kubernetes API reference, and upstream's responses.

use crate::common::check::{Errors, Path, flag, int, invalid_all, list, shown, some, text};
use crate::fairness;
use crate::field_error::FieldError;
use skiff_json::{Value, json};
use skiff_types::meta::{self, names};
use std::collections::HashSet;

const PRECEDENCE_MAX: i64 = 10_000;
const QUEUES_MAX: i64 = 10_000_000;
/// Bits of the flow hash available for shuffle sharding.
const HASH_BITS_MAX: u32 = 60;
const VERBS: [&str; 9] = ["create", "delete", "deletecollection", "get", "list", "patch", "proxy", "update", "watch"];

/// A mandatory object must match its bootstrap spec.
fn check_mandatory(errors: &mut Errors, object: &Value, mandatory: &[Value], mutable_field: Option<&str>) {
    let name = meta::name(object);
    if !fairness::is_mandatory(name) {
        return;
    }

    let immutable_spec = |object: &Value| {
        let mut spec = shown(object, "spec");
        if let (Some(spec), Some(key)) = (spec.as_object_mut(), mutable_field) {
            spec.shift_remove(key);
        }
        spec
    };
    if mandatory.iter().any(|builtin| meta::name(builtin) == name && immutable_spec(builtin) != immutable_spec(object))
    {
        let exception = mutable_field.map(|key| format!(" except the 'spec.{key}' field")).unwrap_or_default();
        let detail = format!("the spec of the built-in object '{name}'{exception} cannot change");
        errors.push(FieldError::invalid("spec", shown(object, "spec"), detail));
    }
}

pub(crate) fn flow_schema(errors: &mut Errors, object: &Value) {
    let spec = shown(object, "spec");
    let path = Path::new("spec");

    let precedence = int(&spec, "matchingPrecedence").unwrap_or(0);
    let precedence_path = path.child("matchingPrecedence");
    if precedence <= 0 {
        errors.push(FieldError::invalid(&precedence_path, precedence, "must be above 0"));
    }
    if precedence > PRECEDENCE_MAX {
        errors.push(FieldError::invalid(&precedence_path, precedence, format!("must be at most {PRECEDENCE_MAX}")));
    }
    if precedence == 1 && meta::name(object) != "exempt" {
        let detail = "1 is reserved for the FlowSchema 'exempt'";
        errors.push(FieldError::invalid(&precedence_path, precedence, detail));
    }

    if let Some(method) = some(&spec, "distinguisherMethod")
        && !["ByNamespace", "ByUser"].contains(&text(method, "type"))
    {
        let type_path = path.child("distinguisherMethod").child("type");
        errors.push(FieldError::not_supported(type_path, method.clone(), &["ByNamespace", "ByUser"]));
    }

    let level = meta::str_at(&spec, &["priorityLevelConfiguration", "name"]);
    let level_name_path = path.child("priorityLevelConfiguration").child("name");
    match level {
        "" => errors.push(FieldError::required(level_name_path, "name a PriorityLevelConfiguration")),
        level => invalid_all(errors, &level_name_path, level, names::dns1123_subdomain(level)),
    }

    for (i, rule) in list(&spec, "rules").iter().enumerate() {
        policy_rule(errors, rule, &path.child("rules").index(i));
    }
    check_mandatory(errors, object, &fairness::schemas(), None);
    conditions(errors, object);
}

fn policy_rule(errors: &mut Errors, rule: &Value, path: &Path) {
    let subjects = list(rule, "subjects");
    if subjects.is_empty() {
        errors.push(FieldError::required(path.child("subjects"), "list one or more subjects"));
    }
    for (i, entry) in subjects.iter().enumerate() {
        subject(errors, entry, &path.child("subjects").index(i));
    }

    let resources = list(rule, "resourceRules");
    let paths = list(rule, "nonResourceRules");
    if resources.is_empty() && paths.is_empty() {
        let detail = "a rule needs resourceRules, nonResourceRules or both";
        errors.push(FieldError::required(path, detail));
    }
    for (i, entry) in resources.iter().enumerate() {
        resource_rule(errors, entry, &path.child("resourceRules").index(i));
    }
    for (i, entry) in paths.iter().enumerate() {
        path_rule(errors, entry, &path.child("nonResourceRules").index(i));
    }
}

fn subject(errors: &mut Errors, subject: &Value, path: &Path) {
    const KINDS: [(&str, &str); 3] = [("Group", "group"), ("ServiceAccount", "serviceAccount"), ("User", "user")];
    let kind = text(subject, "kind");
    let Some((_, kind_field)) = KINDS.iter().find(|(name, _)| *name == kind) else {
        errors.push(FieldError::not_supported(path.child("kind"), kind, &KINDS.map(|(name, _)| name)));
        return;
    };

    match some(subject, kind_field) {
        None => errors.push(FieldError::required(
            path.child(kind_field),
            format!("a subject of the kind '{kind}' needs {kind_field}"),
        )),
        Some(details) => subject_name(errors, details, *kind_field == "serviceAccount", &path.child(kind_field)),
    }

    // Upstream's order: service account, user, group.
    for index in [1, 2, 0] {
        let (other, field) = KINDS[index];
        if field != *kind_field && some(subject, field).is_some() {
            let detail = format!("{field} applies only to a subject of the kind '{other}'");
            errors.push(FieldError::forbidden(path.child(field), detail));
        }
    }
}

fn subject_name(errors: &mut Errors, subject: &Value, is_account: bool, path: &Path) {
    let name = text(subject, "name");
    if name.is_empty() {
        errors.push(FieldError::required(path.child("name"), ""));
    }
    if !is_account {
        return;
    }

    if !name.is_empty() && name != "*" {
        invalid_all(errors, &path.child("name"), name, names::dns1123_subdomain(name));
    }
    match text(subject, "namespace") {
        "" => errors.push(FieldError::required(path.child("namespace"), "name the namespace of the service account")),
        namespace => invalid_all(errors, &path.child("namespace"), namespace, names::dns1123_label(namespace)),
    }
}

/// Returns whether the list contains `*`, which must then be its only entry. `others` names the other entries in the
/// error.
fn wildcard(errors: &mut Errors, rule: &Value, key: &str, others: &str, path: &Path) -> bool {
    let values = list(rule, key);
    let has_wildcard = values.iter().any(|entry| entry == "*");
    if has_wildcard && values.len() > 1 {
        let detail = format!("'*' covers all {others}, so it must stand alone");
        errors.push(FieldError::invalid(path.child(key), json!(values), detail));
    }
    has_wildcard
}

fn verbs(errors: &mut Errors, rule: &Value, path: &Path) {
    let verbs = list(rule, "verbs");
    if verbs.is_empty() {
        errors.push(FieldError::required(path.child("verbs"), "verbs must contain at least one value"));
    } else if !wildcard(errors, rule, "verbs", "verbs", path)
        && !verbs.iter().all(|verb| verb.as_str().is_some_and(|verb| VERBS.contains(&verb)))
    {
        errors.push(FieldError::not_supported(path.child("verbs"), json!(verbs), &VERBS));
    }
}

fn resource_rule(errors: &mut Errors, rule: &Value, path: &Path) {
    verbs(errors, rule, path);
    for (key, noun, others) in [("apiGroups", "api group", "api groups"), ("resources", "resource", "resources")] {
        if list(rule, key).is_empty() {
            errors
                .push(FieldError::required(path.child(key), format!("resource rules must supply at least one {noun}")));
        } else {
            wildcard(errors, rule, key, others, path);
        }
    }

    let namespaces = list(rule, "namespaces");
    if namespaces.is_empty() && !flag(rule, "clusterScope") {
        let detail = "list one or more namespaces, or set clusterScope";
        errors.push(FieldError::required(path.child("namespaces"), detail));
    } else if !wildcard(errors, rule, "namespaces", "namespaces", path) {
        for (i, namespace) in namespaces.iter().enumerate() {
            let namespace = namespace.as_str().unwrap_or_default();
            let intro = "must be '*' or the name of a namespace: ";
            let problems = names::dns1123_label(namespace).into_iter().map(|problem| format!("{intro}{problem}"));
            invalid_all(errors, &path.child("namespaces").index(i), namespace, problems.collect());
        }
    }
}

fn path_rule(errors: &mut Errors, rule: &Value, path: &Path) {
    verbs(errors, rule, path);

    let urls = list(rule, "nonResourceURLs");
    let key = "nonResourceURLs";
    if urls.is_empty() {
        errors.push(FieldError::required(path.child(key), "list one or more paths"));
    } else if !wildcard(errors, rule, key, "non-resource URLs", path) {
        for (i, url) in urls.iter().enumerate() {
            let url = url.as_str().unwrap_or_default();
            if let Some(detail) = path_problem(url) {
                errors.push(FieldError::invalid(path.child(key).index(i), url, detail));
            }
        }
    }
}

fn path_problem(path: &str) -> Option<&'static str> {
    let wildcard_count = path.matches('*').count();
    match path {
        "" => Some("must not be empty"),
        "/" => None,
        path if !path.starts_with('/') => Some("must start with slash"),
        path if path.contains(' ') => Some("must not contain white-space"),
        path if path.contains("//") => Some("cannot have spaces"),
        path if wildcard_count > 1 || wildcard_count == 1 && !path.ends_with("/*") => {
            Some("can have '*' only at its end, after a '/'")
        }
        _ => None,
    }
}

/// Validates status conditions. A status update runs only this check.
pub(crate) fn conditions(errors: &mut Errors, object: &Value) {
    let path = Path::new("status").child("conditions");
    let mut seen = HashSet::new();
    for (i, condition) in meta::list_at(object, &["status", "conditions"]).iter().enumerate() {
        let kind = text(condition, "type");
        let type_path = path.index(i).child("type");
        if !seen.insert(kind) {
            errors.push(FieldError::duplicate(&type_path, kind));
        }
        if kind.is_empty() {
            errors.push(FieldError::required(type_path, "must not be empty"));
        }
    }
}

pub(crate) fn level(errors: &mut Errors, object: &Value) {
    let spec = shown(object, "spec");
    let path = Path::new("spec");
    let name = meta::name(object);
    let kind = text(&spec, "type");
    if (name == "exempt") != (kind == "Exempt") {
        let detail = "the level 'exempt', and no other, has the type 'Exempt'";
        errors.push(FieldError::invalid(path.child("type"), kind, detail));
    }

    let exempt = some(&spec, "exempt");
    let limited = some(&spec, "limited");
    match kind {
        "Exempt" => {
            if limited.is_some() {
                errors.push(FieldError::forbidden(path.child("limited"), "applies only to the type Limited"));
            }
            if let Some(exempt) = exempt {
                shares(errors, exempt, &path.child("exempt"));
            }
        }
        "Limited" => {
            if exempt.is_some() {
                errors.push(FieldError::forbidden(path.child("exempt"), "applies only to the type Exempt"));
            }
            match limited {
                None => errors.push(FieldError::required(path.child("limited"), "the type Limited needs it")),
                Some(limited) => check_limited(errors, limited, &path.child("limited")),
            }
        }
        "" => errors.push(FieldError::required(path.child("type"), "")),
        other => errors.push(FieldError::not_supported(path.child("type"), other, &["Exempt", "Limited"])),
    }

    check_mandatory(errors, object, &fairness::levels(), (name == "exempt").then_some("exempt"));
    conditions(errors, object);
}

fn shares(errors: &mut Errors, spec: &Value, path: &Path) {
    nominal(errors, spec, path);
    lendable(errors, spec, path);
}

fn nominal(errors: &mut Errors, spec: &Value, path: &Path) {
    if let Some(shares) = int(spec, "nominalConcurrencyShares").filter(|shares| *shares < 0) {
        let detail = "cannot be negative";
        errors.push(FieldError::invalid(path.child("nominalConcurrencyShares"), shares, detail));
    }
}

fn lendable(errors: &mut Errors, spec: &Value, path: &Path) {
    if let Some(percent) = int(spec, "lendablePercent").filter(|percent| !(0..=100).contains(percent)) {
        let detail = "must be a percentage from 0 to 100";
        errors.push(FieldError::invalid(path.child("lendablePercent"), percent, detail));
    }
}

fn check_limited(errors: &mut Errors, spec: &Value, path: &Path) {
    nominal(errors, spec, path);
    limit_response(errors, &shown(spec, "limitResponse"), &path.child("limitResponse"));
    lendable(errors, spec, path);
    if let Some(percent) = int(spec, "borrowingLimitPercent").filter(|percent| *percent < 0) {
        let detail = "cannot be negative";
        errors.push(FieldError::invalid(path.child("borrowingLimitPercent"), percent, detail));
    }
}

fn limit_response(errors: &mut Errors, response: &Value, path: &Path) {
    let queuing_path = path.child("queuing");
    match (text(response, "type"), some(response, "queuing")) {
        ("Reject", Some(_)) => {
            errors.push(FieldError::forbidden(queuing_path, "applies only to the response type Queue"))
        }
        ("Queue", None) => errors.push(FieldError::required(queuing_path, "the response type Queue needs it")),
        ("Queue", Some(spec)) => queuing(errors, spec, &queuing_path),
        ("Reject", None) => {}
        ("", _) => errors.push(FieldError::required(path.child("type"), "")),
        (other, _) => errors.push(FieldError::not_supported(path.child("type"), other, &["Queue", "Reject"])),
    }
}

fn queuing(errors: &mut Errors, spec: &Value, path: &Path) {
    let number = |key: &str| int(spec, key).unwrap_or(0);
    let queues = number("queues");
    let hand_size = number("handSize");
    for (key, max) in [("queueLengthLimit", i64::MAX), ("queues", QUEUES_MAX)] {
        if number(key) <= 0 {
            errors.push(FieldError::invalid(path.child(key), number(key), "must be positive"));
        } else if number(key) > max {
            errors.push(FieldError::invalid(path.child(key), number(key), format!("must be at most {max}")));
        }
    }

    let entropy_bits = || (0..hand_size).map(|dealt| ((queues - dealt) as f64).log2()).sum::<f64>().ceil();
    let detail = if hand_size <= 0 {
        "must be positive".to_owned()
    } else if hand_size > queues {
        format!("must be at most the number of queues, {queues}")
    } else if hand_size > i64::from(HASH_BITS_MAX) || entropy_bits() > f64::from(HASH_BITS_MAX) {
        format!(
            "picking {hand_size} of {queues} queues takes more than {HASH_BITS_MAX} bits of hash; lower one of them"
        )
    } else {
        return;
    };
    errors.push(FieldError::invalid(path.child("handSize"), hand_size, detail));
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fields(errors: &[FieldError]) -> Vec<&str> {
        errors.iter().map(|error| error.field.as_str()).collect()
    }

    #[test]
    fn validates_flow_schemas() {
        let check = |change: Value, expected: &[&str]| {
            let rule = json!({"subjects": [{"kind": "User", "user": {"name": "ann"}}],
                "resourceRules": [{"verbs": ["get"], "apiGroups": [""], "resources": ["pods"], "namespaces": ["a"]}]});
            let mut object = json!({"metadata": {"name": "a"}, "spec": {
                "matchingPrecedence": 100, "priorityLevelConfiguration": {"name": "l"}, "rules": [rule]}});
            object["spec"] = crate::patch::merge_patch(&object["spec"], &change).expect("a merge patch");
            let mut errors = Errors::new();
            flow_schema(&mut errors, &object);
            assert_eq!(fields(&errors), expected, "{change}: {errors:?}");
        };

        check(json!({}), &[]);
        check(json!({"matchingPrecedence": 1}), &["spec.matchingPrecedence"]);
        check(json!({"matchingPrecedence": 10001}), &["spec.matchingPrecedence"]);
        check(json!({"priorityLevelConfiguration": null}), &["spec.priorityLevelConfiguration.name"]);
        check(json!({"distinguisherMethod": {"type": "ByMood"}}), &["spec.distinguisherMethod.type"]);
        check(json!({"rules": [{}]}), &["spec.rules[0].subjects", "spec.rules[0]"]);

        let rule = json!({"subjects": [{"kind": "Group", "user": {"name": "ann"}}, {"kind": "Dog"}],
            "nonResourceRules": [{"verbs": ["*", "get"], "nonResourceURLs": ["a", "/a*", "/a/*"]}]});
        let expected = [
            "spec.rules[0].subjects[0].group",
            "spec.rules[0].subjects[0].user",
            "spec.rules[0].subjects[1].kind",
            "spec.rules[0].nonResourceRules[0].verbs",
            "spec.rules[0].nonResourceRules[0].nonResourceURLs[0]",
            "spec.rules[0].nonResourceRules[0].nonResourceURLs[1]",
        ];

        check(json!({"rules": [rule]}), &expected);
    }

    #[test]
    fn validates_priority_levels() {
        let check = |name: &str, spec: Value, expected: &[&str]| {
            let mut errors = Errors::new();
            level(&mut errors, &json!({"metadata": {"name": name}, "spec": spec}));
            assert_eq!(fields(&errors), expected, "{name} {spec}: {errors:?}");
        };

        let queued = |queues: i64, hand: i64| {
            json!({"type": "Limited", "limited": {"limitResponse": {"type": "Queue",
                "queuing": {"queues": queues, "handSize": hand, "queueLengthLimit": 1}}}})
        };
        let hand = "spec.limited.limitResponse.queuing.handSize";

        check("a", queued(128, 6), &[]);
        check("a", queued(4, 5), &[hand]);
        check("a", queued(10_000_000, 3), &[hand]);
        check("a", queued(0, 1), &["spec.limited.limitResponse.queuing.queues", hand]);
        check("a", json!({"type": "Exempt"}), &["spec.type"]);
        check("exempt", json!({"type": "Exempt", "exempt": {"lendablePercent": 7}}), &[]);
        check(
            "exempt",
            json!({"type": "Exempt", "exempt": {"lendablePercent": 101}}),
            &["spec.exempt.lendablePercent"],
        );
        check("catch-all", queued(128, 6), &["spec"]);
        check(
            "a",
            json!({"type": "Limited", "limited": {"limitResponse": {"type": "Reject", "queuing": {}}}}),
            &["spec.limited.limitResponse.queuing"],
        );
    }
}
