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
    restart: &'static [&'static str],
}

fn selector_of(errs: &mut Errors, spec: &Value, path: &Path, empty: &str) -> Option<LabelSelector> {
    let at = path.child("selector");
    let Some(selector) = some(spec, "selector") else {
        errs.push(FieldError::required(at, ""));
        return Some(LabelSelector::nothing());
    };

    let parsed = parsed_selector(errs, selector, &at);
    let blank = |key: &str| {
        selector.get(key).is_none_or(|value| {
            value.as_object().is_none_or(Map::is_empty) && value.as_array().is_none_or(Vec::is_empty)
        })
    };
    if blank("matchLabels") && blank("matchExpressions") {
        errs.push(FieldError::invalid(&at, selector.clone(), empty));
    }
    if parsed.is_none() {
        errs.push(FieldError::invalid(&at, selector.clone(), "invalid label selector"));
    }
    parsed
}

fn template(errs: &mut Errors, spec: &Value, selector: &LabelSelector, rules: &TemplateRules, path: &Path) {
    let at = path.child("template");
    let null = Value::Null;
    let template = some(spec, "template").unwrap_or(&null);
    if !selector.is_everything() && !selector.matches(meta::labels(template)) {
        let labels = meta::at(template, &["metadata", "labels"]).map(sorted).unwrap_or(Value::Null);
        errs.push(FieldError::invalid(at.child("metadata").child("labels"), labels, MISMATCH));
    }
    pod::template(errs, template, &at);

    let pod_spec = template.get("spec").unwrap_or(&null);
    let policy = text(pod_spec, "restartPolicy");
    let is_known = matches!(policy, "Always" | "Never" | "OnFailure");
    if is_known && !rules.restart.contains(&policy) {
        errs.push(FieldError::not_supported(at.child("spec").child("restartPolicy"), policy, rules.restart));
    }
    if some(pod_spec, "activeDeadlineSeconds").is_some() {
        let detail = format!("activeDeadlineSeconds in {} is not Supported", rules.kind);
        errs.push(FieldError::forbidden(at.child("spec").child("activeDeadlineSeconds"), detail));
    }
}

fn spec_of(obj: &Value) -> (&Value, Path) {
    (obj.get("spec").unwrap_or(&Value::Null), Path::new("spec"))
}

pub(crate) fn deployment(errs: &mut Errors, obj: &Value) {
    let (spec, path) = spec_of(obj);
    non_negative(errs, spec, "replicas", &path);
    if let Some(selector) = selector_of(errs, spec, &path, "empty selector is invalid for deployment") {
        template(errs, spec, &selector, &TemplateRules { kind: "ReplicaSet", restart: &["Always"] }, &path);
    }

    strategy(errs, spec.get("strategy").unwrap_or(&Value::Null), &path.child("strategy"));
    non_negative(errs, spec, "minReadySeconds", &path);
    non_negative(errs, spec, "revisionHistoryLimit", &path);
    non_negative(errs, spec, "progressDeadlineSeconds", &path);
    if let Some(deadline) = int(spec, "progressDeadlineSeconds")
        && deadline <= int(spec, "minReadySeconds").unwrap_or(0)
    {
        let detail = "must be greater than minReadySeconds";
        errs.push(FieldError::invalid(path.child("progressDeadlineSeconds"), deadline, detail));
    }
}

fn strategy(errs: &mut Errors, strategy: &Value, path: &Path) {
    let rolling = some(strategy, "rollingUpdate");
    match text(strategy, "type") {
        "Recreate" => {
            if rolling.is_some() {
                let detail = "may not be specified when strategy `type` is 'Recreate'";
                errs.push(FieldError::forbidden(path.child("rollingUpdate"), detail));
            }
        }
        "RollingUpdate" => match rolling {
            None => errs
                .push(FieldError::required(path.child("rollingUpdate"), "this should be defaulted and never be nil")),
            Some(update) => {
                let at = path.child("rollingUpdate");
                let unavailable = shown(update, "maxUnavailable");
                let surge = shown(update, "maxSurge");
                int_or_percent(errs, &unavailable, &at.child("maxUnavailable"));
                int_or_percent(errs, &surge, &at.child("maxSurge"));
                if int_or_percent_value(&unavailable) == 0 && int_or_percent_value(&surge) == 0 {
                    let detail = "may not be 0 when `maxSurge` is 0";
                    errs.push(FieldError::invalid(at.child("maxUnavailable"), unavailable.clone(), detail));
                }
                not_more_than_100_percent(errs, &unavailable, &at.child("maxUnavailable"));
            }
        },
        other => errs.push(FieldError::not_supported(path, other, &["Recreate", "RollingUpdate"])),
    }
}

pub(crate) fn replica_set(errs: &mut Errors, obj: &Value) {
    let (spec, path) = spec_of(obj);
    non_negative(errs, spec, "replicas", &path);
    non_negative(errs, spec, "minReadySeconds", &path);
    if let Some(selector) = selector_of(errs, spec, &path, "empty selector is invalid for deployment") {
        template(errs, spec, &selector, &TemplateRules { kind: "ReplicaSet", restart: &["Always"] }, &path);
    }
}

pub(crate) fn replication_controller(errs: &mut Errors, obj: &Value) {
    let (spec, path) = spec_of(obj);
    non_negative(errs, spec, "minReadySeconds", &path);
    let selector = meta::map_at(spec, &["selector"]).filter(|selector| !selector.is_empty());
    if selector.is_none() {
        errs.push(FieldError::required(path.child("selector"), ""));
    }
    if some(spec, "replicas").is_none() {
        errs.push(FieldError::required(path.child("replicas"), ""));
    }
    non_negative(errs, spec, "replicas", &path);
    if some(spec, "template").is_none() {
        errs.push(FieldError::required(path.child("template"), ""));
        return;
    }
    let selector = selector.map(LabelSelector::from_map).unwrap_or_default();
    template(errs, spec, &selector, &TemplateRules { kind: "ReplicationController", restart: &["Always"] }, &path);
}

pub(crate) fn daemon_set(errs: &mut Errors, obj: &Value) {
    let (spec, path) = spec_of(obj);
    let at = path.child("selector");
    let selector = match some(spec, "selector") {
        Some(selector) => parsed_selector(errs, selector, &at),
        None => Some(LabelSelector::nothing()),
    };
    if selector.as_ref().is_some_and(LabelSelector::is_everything) {
        errs.push(FieldError::invalid(&at, shown(spec, "selector"), "empty selector is invalid for daemonset"));
    }

    let selector = selector.unwrap_or_else(LabelSelector::everything);
    template(errs, spec, &selector, &TemplateRules { kind: "DaemonSet", restart: &["Always"] }, &path);
    non_negative(errs, spec, "minReadySeconds", &path);
    daemon_strategy(errs, spec, &path.child("updateStrategy"));
    non_negative(errs, spec, "revisionHistoryLimit", &path);
}

fn daemon_strategy(errs: &mut Errors, spec: &Value, path: &Path) {
    let strategy = shown(spec, "updateStrategy");
    match text(&strategy, "type") {
        "OnDelete" => {}
        "RollingUpdate" => {
            let at = path.child("rollingUpdate");
            let Some(update) = some(&strategy, "rollingUpdate") else {
                errs.push(FieldError::required(at, ""));
                return;
            };

            let unavailable = shown(update, "maxUnavailable");
            let surge = shown(update, "maxSurge");
            int_or_percent(errs, &unavailable, &at.child("maxUnavailable"));
            int_or_percent(errs, &surge, &at.child("maxSurge"));
            not_more_than_100_percent(errs, &unavailable, &at.child("maxUnavailable"));
            not_more_than_100_percent(errs, &surge, &at.child("maxSurge"));

            match (int_or_percent_value(&unavailable) != 0, int_or_percent_value(&surge) != 0) {
                (true, true) => {
                    let detail = "may not be set when maxUnavailable is non-zero";
                    errs.push(FieldError::invalid(at.child("maxSurge"), surge.clone(), detail));
                }
                (false, false) => {
                    errs.push(FieldError::required(at.child("maxUnavailable"), "cannot be 0 when maxSurge is 0"));
                }
                _ => {}
            }
        }
        _ => {
            let value = json!({"Type": text(&strategy, "type"), "RollingUpdate": shown(&strategy, "rollingUpdate")});
            errs.push(FieldError::not_supported(path, value, &["RollingUpdate", "OnDelete"]));
        }
    }
}

pub(crate) fn stateful_set(errs: &mut Errors, obj: &Value) {
    let (spec, path) = spec_of(obj);
    match text(spec, "podManagementPolicy") {
        "" => errs.push(FieldError::required(path.child("podManagementPolicy"), "")),
        "OrderedReady" | "Parallel" => {}
        other => {
            let detail = "must be 'OrderedReady' or 'Parallel'";
            errs.push(FieldError::invalid(path.child("podManagementPolicy"), other, detail));
        }
    }

    stateful_strategy(errs, spec, &path.child("updateStrategy"));
    if let Some(policy) = some(spec, "persistentVolumeClaimRetentionPolicy") {
        let at = path.child("persistentVolumeClaimRetentionPolicy");
        one_of(errs, policy, "whenDeleted", &at, &["Retain", "Delete"]);
        one_of(errs, policy, "whenScaled", &at, &["Retain", "Delete"]);
    }

    non_negative(errs, spec, "replicas", &path);
    non_negative(errs, spec, "minReadySeconds", &path);
    if let Some(ordinals) = some(spec, "ordinals") {
        non_negative(errs, ordinals, "start", &path.child("ordinals"));
    }
    let service = text(spec, "serviceName");
    if !service.is_empty() {
        invalid_all(errs, &path.child("serviceName"), service, names::dns1123_label(service));
    }

    let selector = selector_of(errs, spec, &path, "empty selector is invalid for statefulset");
    for (i, claim) in list(spec, "volumeClaimTemplates").iter().enumerate() {
        let at = path.child("volumeClaimTemplates").index(i);
        storage::claim_spec(errs, claim.get("spec").unwrap_or(&Value::Null), &at.child("spec"));
    }
    if let Some(selector) = selector {
        let rules = TemplateRules { kind: "StatefulSet", restart: &["Always"] };
        template_with_claims(errs, spec, &selector, &rules, &path);
    }
    non_negative(errs, spec, "revisionHistoryLimit", &path);
}

/// A StatefulSet's pods also have the volumes from its claim templates.
fn template_with_claims(errs: &mut Errors, spec: &Value, selector: &LabelSelector, rules: &TemplateRules, path: &Path) {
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
    template(errs, &spec, selector, rules, path);
}

fn stateful_strategy(errs: &mut Errors, spec: &Value, path: &Path) {
    let strategy = shown(spec, "updateStrategy");
    let rolling = some(&strategy, "rollingUpdate");
    match text(&strategy, "type") {
        "" => errs.push(FieldError::required(path, "")),
        "OnDelete" => {
            if rolling.is_some() {
                let detail = "only allowed for updateStrategy 'RollingUpdate'";
                errs.push(FieldError::invalid(
                    path.child("rollingUpdate"),
                    rolling.cloned().unwrap_or(Value::Null),
                    detail,
                ));
            }
        }
        "RollingUpdate" => {
            if let Some(update) = rolling {
                let at = path.child("rollingUpdate");
                non_negative(errs, update, "partition", &at);
                if let Some(unavailable) = some(update, "maxUnavailable") {
                    int_or_percent(errs, unavailable, &at.child("maxUnavailable"));
                    if int_or_percent_value(unavailable) == 0 {
                        errs.push(FieldError::invalid(at.child("maxUnavailable"), unavailable.clone(), "cannot be 0"));
                    }
                    not_more_than_100_percent(errs, unavailable, &at.child("maxUnavailable"));
                }
            }
        }
        other => {
            let value = json!({"Type": other, "RollingUpdate": shown(&strategy, "rollingUpdate")});
            errs.push(FieldError::invalid(path, value, "must be 'RollingUpdate' or 'OnDelete'"));
        }
    }
}

/// A workload's selector is immutable.
pub(crate) fn same_selector(errs: &mut Errors, new: &Value, old: &Value) {
    let selector_of = |obj: &Value| meta::at(obj, &["spec", "selector"]).cloned().unwrap_or(Value::Null);
    if selector_of(new) != selector_of(old) {
        errs.push(FieldError::invalid("spec.selector", selector_of(new), IMMUTABLE));
    }
}

pub(crate) fn stateful_set_update(errs: &mut Errors, new: &Value, old: &Value) {
    const MAY_CHANGE: [&str; 8] = [
        "replicas",
        "ordinals",
        "template",
        "updateStrategy",
        "revisionHistoryLimit",
        "persistentVolumeClaimRetentionPolicy",
        "minReadySeconds",
        "maxUnavailable",
    ];

    let immutable_part = |obj: &Value| {
        let mut spec = meta::map_at(obj, &["spec"]).cloned().unwrap_or_default();
        spec.retain(|key, _| !MAY_CHANGE.contains(&key.as_str()));
        for claim in spec.get_mut("volumeClaimTemplates").and_then(Value::as_array_mut).into_iter().flatten() {
            // Earlier releases stored both fields.
            crate::defaults::storage::pair_data_sources(claim);
        }
        spec
    };

    if immutable_part(new) != immutable_part(old) {
        // Other errors in immutable fields are irrelevant.
        errs.retain(|error| !error.field.starts_with("spec.volumeClaimTemplates") && error.field != "spec.serviceName");
        let detail = "updates to statefulset spec for fields other than 'replicas', 'ordinals', 'template', 'updateStrategy', 'revisionHistoryLimit', 'persistentVolumeClaimRetentionPolicy' and 'minReadySeconds' are forbidden";
        errs.push(FieldError::forbidden("spec", detail));
    }
}

/// A workload's status counts must be non-negative and consistent.
pub(crate) fn status_counts(errs: &mut Errors, obj: &Value, old: &Value) {
    let status = field(obj, "status");
    let path = Path::new("status");
    for (key, _) in entries(obj, "status") {
        non_negative(errs, status, key, &path);
    }

    let count = |key: &str| int(status, key).unwrap_or(0);
    let kind_counts: &[&str] = match meta::kind(obj) {
        "Deployment" => &["updatedReplicas"],
        "StatefulSet" => &["updatedReplicas", "currentReplicas"],
        _ => &["fullyLabeledReplicas"],
    };
    for &key in ["readyReplicas", "availableReplicas"].iter().chain(kind_counts) {
        if count(key) > count("replicas") {
            errs.push(FieldError::invalid(path.child(key), count(key), "cannot be greater than status.replicas"));
        }
    }
    if count("availableReplicas") > count("readyReplicas") {
        let detail = "cannot be greater than readyReplicas";
        errs.push(FieldError::invalid(path.child("availableReplicas"), count("availableReplicas"), detail));
    }

    if int(status, "collisionCount") < int(field(old, "status"), "collisionCount") {
        errs.push(FieldError::invalid(path.child("collisionCount"), count("collisionCount"), "cannot be decremented"));
    }
}

/// A ControllerRevision is immutable except for its revision number.
pub(crate) fn revision(errs: &mut Errors, obj: &Value) {
    non_negative(errs, obj, "revision", &Path::new(""));
    match some(obj, "data") {
        None => errs.push(FieldError::required("data", "data is mandatory")),
        Some(data) if !data.is_object() => errs.push(FieldError::required("data", "data must be a valid JSON object")),
        Some(_) => {}
    }
}

pub(crate) fn scale(errs: &mut Errors, obj: &Value) {
    let (spec, path) = spec_of(obj);
    non_negative(errs, spec, "replicas", &path);
}
