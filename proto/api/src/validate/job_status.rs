//! Job status validation.
//!
//! An external controller may manage a Job (`spec.managedBy`), and clients must still see the same lifecycle.

use super::batch::index_ranges;
use crate::common::check::{Errors, IMMUTABLE, Path, field, flag, indexed, int, list, non_negative, shown, some, text};
use crate::field_error::FieldError;
use skiff_json::Value;
use skiff_types::meta;
use std::collections::HashSet;

const COMPLETE: &str = "Complete";
const FAILED: &str = "Failed";
const FAILURE_TARGET: &str = "FailureTarget";
const SUCCESS: &str = "SuccessCriteriaMet";

fn is_condition_true(status: &Value, kind: &str) -> bool {
    list(status, "conditions")
        .iter()
        .any(|condition| text(condition, "type") == kind && text(condition, "status") == "True")
}

pub(crate) fn update(errors: &mut Errors, new: &Value, old: &Value) {
    let spec = field(new, "spec");
    let status = field(new, "status");
    let old_status = field(old, "status");
    let path = Path::new("status");
    counts(errors, spec, status, old_status, &path);
    conditions(errors, status, old_status, &path.child("conditions"));
    times(errors, spec, status, old_status, &path);
    indexes(errors, spec, status, &path);
}

fn counts(errors: &mut Errors, spec: &Value, status: &Value, old_status: &Value, path: &Path) {
    let count = |status: &Value, key: &str| int(status, key).unwrap_or(0);
    for key in ["active", "succeeded", "failed", "ready", "terminating"] {
        non_negative(errors, status, key, path);
    }

    let uncounted = field(status, "uncountedTerminatedPods");
    let uncounted_path = path.child("uncountedTerminatedPods");
    let mut seen = HashSet::new();
    for (uid, uid_path) in ["succeeded", "failed"].into_iter().flat_map(|key| indexed(uncounted, key, &uncounted_path))
    {
        if uid == "" {
            errors.push(FieldError::invalid(uid_path, "", "must not be empty"));
        } else if !seen.insert(uid) {
            errors.push(FieldError::duplicate(uid_path, uid.clone()));
        }
    }

    if is_condition_true(status, COMPLETE) || is_condition_true(status, FAILED) {
        for key in ["active", "terminating"].into_iter().filter(|key| count(status, key) > 0) {
            errors.push(FieldError::invalid(path.child(key), count(status, key), "must be 0 for a finished job"));
        }
        if !list(uncounted, "succeeded").is_empty() || !list(uncounted, "failed").is_empty() {
            errors.push(FieldError::invalid(uncounted_path, uncounted.clone(), "must be empty for a finished job"));
        }
    }
    if int(status, "ready").is_some_and(|ready| ready > count(status, "active")) {
        let detail = "must be at most the number of active pods";
        errors.push(FieldError::invalid(path.child("ready"), count(status, "ready"), detail));
    }

    // An indexed Job that is scaled down loses the indexes that are out of range.
    let may_shrink = text(spec, "completionMode") == "Indexed"
        && (int(spec, "completions") == int(spec, "parallelism")
            || index_ranges(text(old_status, "completedIndexes"), int(spec, "completions").unwrap_or(0)).is_err());
    for key in ["failed", "succeeded"] {
        if count(status, key) < count(old_status, key) && !(key == "succeeded" && may_shrink) {
            let detail = format!("cannot decrease the {key} counter");
            errors.push(FieldError::invalid(path.child(key), count(status, key), detail));
        }
    }
}

fn conditions(errors: &mut Errors, status: &Value, old_status: &Value, path: &Path) {
    let mut reject = |detail: String| errors.push(FieldError::invalid_without_value(path, detail));
    for kind in [COMPLETE, FAILED, FAILURE_TARGET, SUCCESS] {
        if is_condition_true(old_status, kind) && !is_condition_true(status, kind) {
            reject(format!("cannot disable the {kind}=True condition"));
        }
    }
    for (success, failure) in
        [(COMPLETE, FAILED), (COMPLETE, FAILURE_TARGET), (SUCCESS, FAILED), (SUCCESS, FAILURE_TARGET)]
    {
        if is_condition_true(status, success) && is_condition_true(status, failure) {
            reject(format!("cannot set both {success}=True and {failure}=True"));
        }
    }
    for (terminal, interim) in [(COMPLETE, SUCCESS), (FAILED, FAILURE_TARGET)] {
        if is_condition_true(status, terminal) && !is_condition_true(status, interim) {
            reject(format!("cannot set {terminal}=True without {interim}=True"));
        }
    }
}

fn times(errors: &mut Errors, spec: &Value, status: &Value, old_status: &Value, path: &Path) {
    let time = |status: &Value, key: &str| meta::time_at(status, &[key]);
    let start = time(status, "startTime");
    let end = time(status, "completionTime");

    let problem = match (end, is_condition_true(status, COMPLETE)) {
        (None, true) => Some("is required when the Complete condition is true"),
        (Some(_), false) => Some("cannot be set unless the Complete condition is true"),
        (Some(_), true) if end < start => Some("cannot be before `startTime`"),
        (None, false) => None,
        _ => time(old_status, "completionTime").filter(|old_time| Some(*old_time) != end).map(|_| IMMUTABLE),
    };
    if let Some(detail) = problem {
        errors.push(FieldError::invalid(path.child("completionTime"), shown(status, "completionTime"), detail));
    }

    let is_paused = flag(spec, "suspend") || is_condition_true(old_status, "Suspended");
    if !is_paused && time(old_status, "startTime").is_some_and(|old_time| Some(old_time) != start) {
        errors
            .push(FieldError::required(path.child("startTime"), "cannot be changed or removed for an unsuspended job"));
    }
}

fn indexes(errors: &mut Errors, spec: &Value, status: &Value, path: &Path) {
    let mut reject =
        |key: &str, detail: &str| errors.push(FieldError::invalid(path.child(key), shown(status, key), detail));
    if text(spec, "completionMode") != "Indexed" && !text(status, "completedIndexes").is_empty() {
        reject("completedIndexes", "requires indexed completion mode");
    }
    if some(spec, "backoffLimitPerIndex").is_none() && some(status, "failedIndexes").is_some() {
        reject("failedIndexes", "requires backoffLimitPerIndex");
    }

    let Some(completions) = int(spec, "completions") else { return };
    let mut ranges = Vec::new();
    for key in ["completedIndexes", "failedIndexes"] {
        match index_ranges(text(status, key), completions) {
            Ok(parsed) => ranges.extend(parsed),
            Err(error) => reject(key, &format!("error parsing {key}: {error}")),
        }
    }

    ranges.sort_unstable();
    if ranges.windows(2).any(|pair| pair[1].0 <= pair[0].1) {
        reject("failedIndexes", "must not overlap with completedIndexes");
    }
}
