//! Workload validation: Deployment, ReplicaSet, ReplicationController, StatefulSet and DaemonSet.

use super::selectors::parsed_selector;
use super::{pod, storage};
use crate::common::check::{
    Errors, IMMUTABLE, Path, entries, field, int, int_or_percent, int_or_percent_value, invalid_all, list,
    non_negative, not_more_than_100_percent, one_of, shown, some, sorted, text,
};
use crate::field_error::FieldError;
use skiff_json::{Map, Value, json};
use skiff_objects::selector::LabelSelector;
use skiff_types::meta::{self, names};
use std::collections::BTreeSet;

const MISMATCH: &str = "`selector` does not match template `labels`";

/// Kind-specific rules for a pod template.
struct TemplateRules {
    /// The kind named in the `activeDeadlineSeconds` error.
    kind: &'static str,
    restart_policies: &'static [&'static str],
}

fn selector_of(errors: &mut Errors, spec: &Value, path: &Path, empty_detail: &str) -> Option<LabelSelector> {
    let selector_path = path.child("selector");
    let Some(selector) = some(spec, "selector") else {
        errors.push(FieldError::required(selector_path, ""));
        return Some(LabelSelector::nothing());
    };

    let parsed = parsed_selector(errors, selector, &selector_path);
    let is_blank = |key: &str| {
        selector.get(key).is_none_or(|value| {
            value.as_object().is_none_or(Map::is_empty) && value.as_array().is_none_or(Vec::is_empty)
        })
    };
    if is_blank("matchLabels") && is_blank("matchExpressions") {
        errors.push(FieldError::invalid(&selector_path, selector.clone(), empty_detail));
    }
    if parsed.is_none() {
        errors.push(FieldError::invalid(&selector_path, selector.clone(), "invalid label selector"));
    }
    parsed
}

fn template(errors: &mut Errors, spec: &Value, selector: &LabelSelector, rules: &TemplateRules, path: &Path) {
    let template_path = path.child("template");
    let null = Value::Null;
    let template = some(spec, "template").unwrap_or(&null);
    if !selector.is_everything() && !selector.matches(meta::labels(template)) {
        let labels = meta::at(template, &["metadata", "labels"]).map(sorted).unwrap_or(Value::Null);
        errors.push(FieldError::invalid(template_path.child("metadata").child("labels"), labels, MISMATCH));
    }
    pod::template(errors, template, &template_path);

    let pod_spec = template.get("spec").unwrap_or(&null);
    let policy = text(pod_spec, "restartPolicy");
    let is_known = matches!(policy, "Always" | "Never" | "OnFailure");
    if is_known && !rules.restart_policies.contains(&policy) {
        errors.push(FieldError::not_supported(
            template_path.child("spec").child("restartPolicy"),
            policy,
            rules.restart_policies,
        ));
    }
    if some(pod_spec, "activeDeadlineSeconds").is_some() {
        let detail = format!("activeDeadlineSeconds in {} is not Supported", rules.kind);
        errors.push(FieldError::forbidden(template_path.child("spec").child("activeDeadlineSeconds"), detail));
    }
}

fn spec_of(object: &Value) -> (&Value, Path) {
    (object.get("spec").unwrap_or(&Value::Null), Path::new("spec"))
}

pub(crate) fn deployment(errors: &mut Errors, object: &Value) {
    let (spec, path) = spec_of(object);
    non_negative(errors, spec, "replicas", &path);
    if let Some(selector) = selector_of(errors, spec, &path, "an empty selector would match every pod") {
        template(errors, spec, &selector, &TemplateRules { kind: "ReplicaSet", restart_policies: &["Always"] }, &path);
    }

    strategy(errors, spec.get("strategy").unwrap_or(&Value::Null), &path.child("strategy"));
    non_negative(errors, spec, "minReadySeconds", &path);
    non_negative(errors, spec, "revisionHistoryLimit", &path);
    non_negative(errors, spec, "progressDeadlineSeconds", &path);
    if let Some(deadline) = int(spec, "progressDeadlineSeconds")
        && deadline <= int(spec, "minReadySeconds").unwrap_or(0)
    {
        let detail = "must exceed minReadySeconds";
        errors.push(FieldError::invalid(path.child("progressDeadlineSeconds"), deadline, detail));
    }
}

fn strategy(errors: &mut Errors, strategy: &Value, path: &Path) {
    let rolling = some(strategy, "rollingUpdate");
    match text(strategy, "type") {
        "Recreate" => {
            if rolling.is_some() {
                let detail = "may not be specified when strategy `type` is 'Recreate'";
                errors.push(FieldError::forbidden(path.child("rollingUpdate"), detail));
            }
        }
        "RollingUpdate" => match rolling {
            None => {
                errors.push(FieldError::required(path.child("rollingUpdate"), "the strategy RollingUpdate needs it"))
            }
            Some(update) => {
                let rolling_path = path.child("rollingUpdate");
                let unavailable = shown(update, "maxUnavailable");
                let surge = shown(update, "maxSurge");
                int_or_percent(errors, &unavailable, &rolling_path.child("maxUnavailable"));
                int_or_percent(errors, &surge, &rolling_path.child("maxSurge"));
                if int_or_percent_value(&unavailable) == 0 && int_or_percent_value(&surge) == 0 {
                    let detail = "a rollout cannot progress if both it and `maxSurge` are 0";
                    errors.push(FieldError::invalid(rolling_path.child("maxUnavailable"), unavailable.clone(), detail));
                }
                not_more_than_100_percent(errors, &unavailable, &rolling_path.child("maxUnavailable"));
            }
        },
        other => errors.push(FieldError::not_supported(path, other, &["Recreate", "RollingUpdate"])),
    }
}

pub(crate) fn replica_set(errors: &mut Errors, object: &Value) {
    let (spec, path) = spec_of(object);
    non_negative(errors, spec, "replicas", &path);
    non_negative(errors, spec, "minReadySeconds", &path);
    if let Some(selector) = selector_of(errors, spec, &path, "an empty selector would match every pod") {
        template(errors, spec, &selector, &TemplateRules { kind: "ReplicaSet", restart_policies: &["Always"] }, &path);
    }
}

pub(crate) fn replication_controller(errors: &mut Errors, object: &Value) {
    let (spec, path) = spec_of(object);
    non_negative(errors, spec, "minReadySeconds", &path);

    let selector = meta::map_at(spec, &["selector"]).filter(|selector| !selector.is_empty());
    if selector.is_none() {
        errors.push(FieldError::required(path.child("selector"), ""));
    }

    if some(spec, "replicas").is_none() {
        errors.push(FieldError::required(path.child("replicas"), ""));
    }
    non_negative(errors, spec, "replicas", &path);
    if some(spec, "template").is_none() {
        errors.push(FieldError::required(path.child("template"), ""));
        return;
    }

    let selector = selector.map(LabelSelector::from_map).unwrap_or_default();
    template(
        errors,
        spec,
        &selector,
        &TemplateRules { kind: "ReplicationController", restart_policies: &["Always"] },
        &path,
    );
}

pub(crate) fn daemon_set(errors: &mut Errors, object: &Value) {
    let (spec, path) = spec_of(object);
    let selector_path = path.child("selector");
    let selector = match some(spec, "selector") {
        Some(selector) => parsed_selector(errors, selector, &selector_path),
        None => Some(LabelSelector::nothing()),
    };
    if selector.as_ref().is_some_and(LabelSelector::is_everything) {
        errors.push(FieldError::invalid(
            &selector_path,
            shown(spec, "selector"),
            "an empty selector would match every pod",
        ));
    }

    let selector = selector.unwrap_or_else(LabelSelector::everything);
    template(errors, spec, &selector, &TemplateRules { kind: "DaemonSet", restart_policies: &["Always"] }, &path);
    non_negative(errors, spec, "minReadySeconds", &path);
    daemon_strategy(errors, spec, &path.child("updateStrategy"));
    non_negative(errors, spec, "revisionHistoryLimit", &path);
}

fn daemon_strategy(errors: &mut Errors, spec: &Value, path: &Path) {
    let strategy = shown(spec, "updateStrategy");
    match text(&strategy, "type") {
        "OnDelete" => {}
        "RollingUpdate" => {
            let rolling_path = path.child("rollingUpdate");
            let Some(update) = some(&strategy, "rollingUpdate") else {
                errors.push(FieldError::required(rolling_path, ""));
                return;
            };

            let unavailable = shown(update, "maxUnavailable");
            let surge = shown(update, "maxSurge");
            int_or_percent(errors, &unavailable, &rolling_path.child("maxUnavailable"));
            int_or_percent(errors, &surge, &rolling_path.child("maxSurge"));
            not_more_than_100_percent(errors, &unavailable, &rolling_path.child("maxUnavailable"));
            not_more_than_100_percent(errors, &surge, &rolling_path.child("maxSurge"));

            match (int_or_percent_value(&unavailable) != 0, int_or_percent_value(&surge) != 0) {
                (true, true) => {
                    let detail = "may not be set when maxUnavailable is non-zero";
                    errors.push(FieldError::invalid(rolling_path.child("maxSurge"), surge.clone(), detail));
                }
                (false, false) => {
                    errors.push(FieldError::required(
                        rolling_path.child("maxUnavailable"),
                        "cannot be 0 when maxSurge is 0",
                    ));
                }
                _ => {}
            }
        }
        _ => {
            let value = json!({"Type": text(&strategy, "type"), "RollingUpdate": shown(&strategy, "rollingUpdate")});
            errors.push(FieldError::not_supported(path, value, &["RollingUpdate", "OnDelete"]));
        }
    }
}

pub(crate) fn stateful_set(errors: &mut Errors, object: &Value) {
    let (spec, path) = spec_of(object);
    match text(spec, "podManagementPolicy") {
        "" => errors.push(FieldError::required(path.child("podManagementPolicy"), "")),
        "OrderedReady" | "Parallel" => {}
        other => {
            let detail = "must be 'OrderedReady' or 'Parallel'";
            errors.push(FieldError::invalid(path.child("podManagementPolicy"), other, detail));
        }
    }

    stateful_strategy(errors, spec, &path.child("updateStrategy"));
    if let Some(policy) = some(spec, "persistentVolumeClaimRetentionPolicy") {
        let retention_path = path.child("persistentVolumeClaimRetentionPolicy");
        one_of(errors, policy, "whenDeleted", &retention_path, &["Retain", "Delete"]);
        one_of(errors, policy, "whenScaled", &retention_path, &["Retain", "Delete"]);
    }

    non_negative(errors, spec, "replicas", &path);
    non_negative(errors, spec, "minReadySeconds", &path);
    if let Some(ordinals) = some(spec, "ordinals") {
        non_negative(errors, ordinals, "start", &path.child("ordinals"));
    }
    let service = text(spec, "serviceName");
    if !service.is_empty() {
        invalid_all(errors, &path.child("serviceName"), service, names::dns1123_label(service));
    }

    let selector = selector_of(errors, spec, &path, "an empty selector would match every pod");
    for (i, claim) in list(spec, "volumeClaimTemplates").iter().enumerate() {
        let claim_path = path.child("volumeClaimTemplates").index(i);
        storage::claim_spec(errors, claim.get("spec").unwrap_or(&Value::Null), &claim_path.child("spec"));
    }
    if let Some(selector) = selector {
        let rules = TemplateRules { kind: "StatefulSet", restart_policies: &["Always"] };
        template_with_claims(errors, spec, &selector, &rules, &path);
    }
    non_negative(errors, spec, "revisionHistoryLimit", &path);
}

/// A StatefulSet's pods also have the volumes from its claim templates.
fn template_with_claims(
    errors: &mut Errors,
    spec: &Value,
    selector: &LabelSelector,
    rules: &TemplateRules,
    path: &Path,
) {
    let claims: BTreeSet<&str> = list(spec, "volumeClaimTemplates").iter().map(meta::name).collect();
    let mut spec = json!({"template": field(spec, "template")});
    if let Some(pod) = spec.pointer_mut("/template/spec").and_then(Value::as_object_mut) {
        // The controller sets these two fields, and a claim replaces a volume with the same name.
        pod.retain(|key, _| key != "hostname" && key != "subdomain");
        if let Some(volumes) = pod.entry("volumes").or_insert_with(|| json!([])).as_array_mut() {
            volumes.retain(|volume| !claims.contains(text(volume, "name")));
            volumes.splice(
                ..0,
                claims.iter().map(|name| json!({"name": name, "persistentVolumeClaim": {"claimName": name}})),
            );
        }
    }

    template(errors, &spec, selector, rules, path);
}

fn stateful_strategy(errors: &mut Errors, spec: &Value, path: &Path) {
    let strategy = shown(spec, "updateStrategy");
    let rolling = some(&strategy, "rollingUpdate");
    match text(&strategy, "type") {
        "" => errors.push(FieldError::required(path, "")),
        "OnDelete" => {
            if rolling.is_some() {
                let detail = "only allowed for updateStrategy 'RollingUpdate'";
                errors.push(FieldError::invalid(
                    path.child("rollingUpdate"),
                    rolling.cloned().unwrap_or(Value::Null),
                    detail,
                ));
            }
        }
        "RollingUpdate" => {
            if let Some(update) = rolling {
                let rolling_path = path.child("rollingUpdate");
                non_negative(errors, update, "partition", &rolling_path);
                if let Some(unavailable) = some(update, "maxUnavailable") {
                    int_or_percent(errors, unavailable, &rolling_path.child("maxUnavailable"));
                    if int_or_percent_value(unavailable) == 0 {
                        errors.push(FieldError::invalid(
                            rolling_path.child("maxUnavailable"),
                            unavailable.clone(),
                            "cannot be 0",
                        ));
                    }
                    not_more_than_100_percent(errors, unavailable, &rolling_path.child("maxUnavailable"));
                }
            }
        }
        other => {
            let value = json!({"Type": other, "RollingUpdate": shown(&strategy, "rollingUpdate")});
            errors.push(FieldError::invalid(path, value, "must be 'RollingUpdate' or 'OnDelete'"));
        }
    }
}

/// A workload's selector is immutable.
pub(crate) fn same_selector(errors: &mut Errors, new: &Value, old: &Value) {
    let selector_of = |object: &Value| meta::at(object, &["spec", "selector"]).cloned().unwrap_or(Value::Null);
    if selector_of(new) != selector_of(old) {
        errors.push(FieldError::invalid("spec.selector", selector_of(new), IMMUTABLE));
    }
}

pub(crate) fn stateful_set_update(errors: &mut Errors, new: &Value, old: &Value) {
    const MUTABLE_FIELDS: [&str; 8] = [
        "replicas",
        "ordinals",
        "template",
        "updateStrategy",
        "revisionHistoryLimit",
        "persistentVolumeClaimRetentionPolicy",
        "minReadySeconds",
        "maxUnavailable",
    ];

    let immutable_part = |object: &Value| {
        let mut spec = meta::map_at(object, &["spec"]).cloned().unwrap_or_default();
        spec.retain(|key, _| !MUTABLE_FIELDS.contains(&key.as_str()));
        for claim in spec.get_mut("volumeClaimTemplates").and_then(Value::as_array_mut).into_iter().flatten() {
            // COMPAT(0.1): that release stored both fields.
            crate::defaults::storage::pair_data_sources(claim);
        }
        spec
    };

    if immutable_part(new) != immutable_part(old) {
        // Other errors in immutable fields are irrelevant.
        errors
            .retain(|error| !error.field.starts_with("spec.volumeClaimTemplates") && error.field != "spec.serviceName");
        let detail = "updates to statefulset spec for fields other than 'replicas', 'ordinals', 'template', 'updateStrategy', 'revisionHistoryLimit', 'persistentVolumeClaimRetentionPolicy' and 'minReadySeconds' are forbidden";
        errors.push(FieldError::forbidden("spec", detail));
    }
}

/// A workload's status counts must be non-negative and consistent.
pub(crate) fn status_counts(errors: &mut Errors, object: &Value, old: &Value) {
    let status = field(object, "status");
    let path = Path::new("status");
    for (key, _) in entries(object, "status") {
        non_negative(errors, status, key, &path);
    }

    let count = |key: &str| int(status, key).unwrap_or(0);
    let kind_counts: &[&str] = match meta::kind(object) {
        "Deployment" => &["updatedReplicas"],
        "StatefulSet" => &["updatedReplicas", "currentReplicas"],
        _ => &["fullyLabeledReplicas"],
    };
    for &key in ["readyReplicas", "availableReplicas"].iter().chain(kind_counts) {
        if count(key) > count("replicas") {
            errors.push(FieldError::invalid(path.child(key), count(key), "must be at most status.replicas"));
        }
    }
    if count("availableReplicas") > count("readyReplicas") {
        let detail = "must be at most readyReplicas";
        errors.push(FieldError::invalid(path.child("availableReplicas"), count("availableReplicas"), detail));
    }

    if int(status, "collisionCount") < int(field(old, "status"), "collisionCount") {
        errors.push(FieldError::invalid(
            path.child("collisionCount"),
            count("collisionCount"),
            "cannot be decremented",
        ));
    }
}

/// A ControllerRevision is immutable except for its revision number.
pub(crate) fn revision(errors: &mut Errors, object: &Value) {
    non_negative(errors, object, "revision", &Path::new(""));
    match some(object, "data") {
        None => errors.push(FieldError::required("data", "data is mandatory")),
        Some(data) if !data.is_object() => errors.push(FieldError::required("data", "is not a JSON object")),
        Some(_) => {}
    }
}

pub(crate) fn scale(errors: &mut Errors, object: &Value) {
    let (spec, path) = spec_of(object);
    non_negative(errors, spec, "replicas", &path);
}
