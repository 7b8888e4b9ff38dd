//! Job and CronJob validation.

use super::pod;
use super::selectors::parsed_selector;
use crate::common::check::{
    self, Errors, Path, flag, immutable, int, invalid_all, list, non_negative, required, shown, some, sorted, text,
};
use crate::field_error::FieldError;
use jiff::tz::TimeZone;
use skiff_json::{Value, json};
use skiff_objects::cron::Schedule;
use skiff_objects::selector::LabelSelector;
use skiff_types::meta::{self, names};
use std::collections::HashSet;

const RULES_MAX: usize = 20;
const EXIT_CODES_MAX: usize = 255;
const PARALLELISM_MAX: i64 = 100_000;
const MANAGER_LEN_MAX: usize = 63;
/// A CronJob's name gets an 11-character suffix in the names of its Jobs.
const CRON_NAME_LEN_MAX: usize = 52;
const INDEXED: &str = "Indexed";
const REQUIRES_INDEXED: &str = "requires indexed completion mode";

fn spec_of(object: &Value) -> &Value {
    object.get("spec").unwrap_or(&Value::Null)
}

fn is_indexed(spec: &Value) -> bool {
    text(spec, "completionMode") == INDEXED
}

pub(crate) fn job(errors: &mut Errors, object: &Value) {
    let spec = spec_of(object);
    let path = Path::new("spec");
    generated_selector(errors, object, spec, &path);
    spec_with_selector(errors, spec, &path);

    if let Some(completions) = int(spec, "completions").filter(|completions| *completions > 0 && is_indexed(spec)) {
        let last_pod_name = format!("{}-{}", meta::name(object), completions - 1);
        if !names::dns1123_label(&last_pod_name).is_empty() {
            let detail = format!("will not able to create pod with invalid DNS label: {last_pod_name}");
            errors.push(FieldError::invalid("metadata.name", meta::name(object), detail));
        }
    }
}

/// A generated selector must match only the Job's own pods.
fn generated_selector(errors: &mut Errors, object: &Value, spec: &Value, path: &Path) {
    let Some(selector) = some(spec, "selector").filter(|_| !flag(spec, "manualSelector")) else { return };

    let labels = meta::map_at(spec, &["template", "metadata", "labels"]);
    let labels_path = path.child("template").child("metadata").child("labels");
    let uid = meta::uid(object);
    let name = meta::name(object);
    let expected = [
        ("batch.kubernetes.io/controller-uid", uid),
        ("batch.kubernetes.io/job-name", name),
        ("controller-uid", uid),
        ("job-name", name),
    ];
    for (key, value) in expected {
        match labels.and_then(|labels| labels.get(key)) {
            None => errors.push(FieldError::required(labels_path.key(key), format!("must be '{value}'"))),
            Some(actual) if actual != value => {
                errors.push(FieldError::invalid(labels_path.key(key), actual.clone(), format!("must be '{value}'")))
            }
            Some(_) => {}
        }
    }

    let generated_label = |key: &str| expected.iter().find(|(label, _)| *label == key).map(|(_, value)| *value);
    let parsed = parsed_selector(&mut Errors::new(), selector, path);
    if parsed.is_some_and(|selector| !selector.matches_with(generated_label)) {
        errors.push(FieldError::invalid(path.child("selector"), sorted(selector), "`selector` not auto-generated"));
    }
}

/// Validates the spec of an actual Job, whose selector must match its pod template.
fn spec_with_selector(errors: &mut Errors, spec: &Value, path: &Path) {
    job_spec(errors, spec, path);
    let parsed = match some(spec, "selector") {
        None => {
            errors.push(FieldError::required(path.child("selector"), ""));
            Some(LabelSelector::nothing())
        }
        Some(selector) => parsed_selector(errors, selector, &path.child("selector")),
    };
    if parsed.is_some_and(|selector| !selector.matches(meta::map_at(spec, &["template", "metadata", "labels"]))) {
        let labels = meta::at(spec, &["template", "metadata", "labels"]).map(sorted).unwrap_or(Value::Null);
        let labels_path = path.child("template").child("metadata").child("labels");
        errors.push(FieldError::invalid(labels_path, labels, "`selector` does not match template `labels`"));
    }
}

fn job_spec(errors: &mut Errors, spec: &Value, path: &Path) {
    for key in [
        "parallelism",
        "completions",
        "activeDeadlineSeconds",
        "backoffLimit",
        "ttlSecondsAfterFinished",
        "backoffLimitPerIndex",
    ] {
        non_negative(errors, spec, key, path);
    }
    if some(spec, "maxFailedIndexes").is_some() {
        non_negative(errors, spec, "maxFailedIndexes", path);
        if some(spec, "backoffLimitPerIndex").is_none() {
            let detail = "when maxFailedIndexes is specified";
            errors.push(FieldError::required(path.child("backoffLimitPerIndex"), detail));
        }
    }

    if let Some(manager) = some(spec, "managedBy").and_then(Value::as_str) {
        invalid_all(errors, &path.child("managedBy"), manager, names::domain_prefixed_path(manager));
        if manager.len() > MANAGER_LEN_MAX {
            errors.push(FieldError::too_long(path.child("managedBy"), MANAGER_LEN_MAX));
        }
    }

    completion(errors, spec, path);
    if let Some(policy) = some(spec, "podFailurePolicy") {
        failure_policy(errors, spec, policy, &path.child("podFailurePolicy"));
    }
    if let Some(policy) = some(spec, "successPolicy") {
        if is_indexed(spec) {
            success_policy(errors, spec, policy, &path.child("successPolicy"));
        } else {
            errors.push(FieldError::invalid(path.child("successPolicy"), policy.clone(), REQUIRES_INDEXED));
        }
    }
    if let Some(policy) = some(spec, "podReplacementPolicy").and_then(Value::as_str) {
        let has_failure_policy = some(spec, "podFailurePolicy").is_some();
        let allowed: &[&str] = if has_failure_policy { &["Failed"] } else { &["Failed", "TerminatingOrFailed"] };
        if !allowed.contains(&policy) {
            errors.push(FieldError::not_supported(path.child("podReplacementPolicy"), policy, allowed));
        }
    }

    let template_path = path.child("template");
    pod::template(errors, spec.get("template").unwrap_or(&Value::Null), &template_path);
    restart_policy(errors, spec, &template_path.child("spec").child("restartPolicy"));
}

/// A Job whose pods always restart would never finish.
fn restart_policy(errors: &mut Errors, spec: &Value, path: &Path) {
    match meta::str_at(spec, &["template", "spec", "restartPolicy"]) {
        "" | "Always" => errors.push(FieldError::required(path, "valid values: \"OnFailure\", \"Never\"")),
        "OnFailure" if some(spec, "podFailurePolicy").is_some() => {
            let detail = "only \"Never\" is supported when podFailurePolicy is specified";
            errors.push(FieldError::invalid(path, "OnFailure", detail));
        }
        // Other values are reported by template validation.
        _ => {}
    }
}

fn completion(errors: &mut Errors, spec: &Value, path: &Path) {
    let mode = text(spec, "completionMode");
    if some(spec, "completionMode").is_some() && !matches!(mode, "NonIndexed" | INDEXED) {
        errors.push(FieldError::not_supported(path.child("completionMode"), mode, &["NonIndexed", INDEXED]));
        return;
    }
    if !is_indexed(spec) {
        for key in ["backoffLimitPerIndex", "maxFailedIndexes"] {
            if let Some(value) = some(spec, key) {
                errors.push(FieldError::invalid(path.child(key), value.clone(), REQUIRES_INDEXED));
            }
        }
        return;
    }

    if some(spec, "completions").is_none() {
        errors.push(FieldError::required(path.child("completions"), "when completion mode is Indexed"));
    }
    if let Some(parallelism) = int(spec, "parallelism").filter(|parallelism| *parallelism > PARALLELISM_MAX) {
        let detail = format!("must be less than or equal to {PARALLELISM_MAX} when completion mode is Indexed");
        errors.push(FieldError::invalid(path.child("parallelism"), parallelism, detail));
    }
    if let (Some(max_failed), Some(completions)) = (int(spec, "maxFailedIndexes"), int(spec, "completions"))
        && max_failed > completions
    {
        let detail = "must be at most completions";
        errors.push(FieldError::invalid(path.child("maxFailedIndexes"), max_failed, detail));
    }

    // The status lists the failed indexes and must remain small.
    let is_large = int(spec, "completions").is_some_and(|completions| completions > PARALLELISM_MAX)
        && some(spec, "backoffLimitPerIndex").is_some();
    if is_large && some(spec, "maxFailedIndexes").is_none() {
        let detail = format!("a Job with more than {PARALLELISM_MAX} completions needs it");
        errors.push(FieldError::required(path.child("maxFailedIndexes"), detail));
    }

    let limits: &[(&str, i64)] = if is_large {
        &[("parallelism", 10_000), ("maxFailedIndexes", 10_000)]
    } else {
        &[("maxFailedIndexes", PARALLELISM_MAX)]
    };
    for (key, max) in limits {
        if let Some(count) = int(spec, key).filter(|count| count > max) {
            errors.push(FieldError::invalid(path.child(key), count, format!("must be less than or equal to {max}")));
        }
    }
}

fn failure_policy(errors: &mut Errors, spec: &Value, policy: &Value, path: &Path) {
    let rules = list(policy, "rules");
    let rules_path = path.child("rules");
    if rules.len() > RULES_MAX {
        errors.push(FieldError::too_many(&rules_path, rules.len(), RULES_MAX));
    }

    let pod = meta::at(spec, &["template", "spec"]).unwrap_or(&Value::Null);
    let containers: Vec<&str> = ["containers", "initContainers"]
        .iter()
        .flat_map(|key| list(pod, key).iter().map(|container| text(container, "name")))
        .collect();
    for (i, rule) in rules.iter().enumerate() {
        failure_rule(errors, spec, rule, &containers, &rules_path.index(i));
    }
}

fn failure_rule(errors: &mut Errors, spec: &Value, rule: &Value, containers: &[&str], path: &Path) {
    const ACTIONS: [&str; 4] = ["Count", "FailIndex", "FailJob", "Ignore"];
    let action = text(rule, "action");
    let action_path = path.child("action");
    if action.is_empty() {
        errors.push(FieldError::required(action_path, format!("valid values: {ACTIONS:?}")));
    } else if action == "FailIndex" && some(spec, "backoffLimitPerIndex").is_none() {
        errors.push(FieldError::invalid(action_path, action, "works only with backoffLimitPerIndex"));
    } else if !ACTIONS.contains(&action) {
        errors.push(FieldError::not_supported(action_path, action, &ACTIONS));
    }

    let codes = some(rule, "onExitCodes");
    if let Some(codes) = codes {
        exit_codes(errors, codes, containers, &path.child("onExitCodes"));
    }

    let conditions = list(rule, "onPodConditions");
    let conditions_path = path.child("onPodConditions");
    if conditions.len() > RULES_MAX {
        errors.push(FieldError::too_many(&conditions_path, conditions.len(), RULES_MAX));
    }
    for (i, condition) in conditions.iter().enumerate() {
        let condition_path = conditions_path.index(i);
        let kind = text(condition, "type");
        invalid_all(errors, &condition_path.child("type"), kind, names::qualified_name(kind));
        check::required_one_of(errors, condition, "status", &condition_path, &["False", "True", "Unknown"]);
    }

    match (codes.is_some(), conditions.is_empty()) {
        (true, false) => {
            let detail = "set onExitCodes or onPodConditions, not both";
            errors.push(FieldError::invalid_without_value(path, detail));
        }
        (false, true) => {
            let detail = "specifying one of OnExitCodes and OnPodConditions is required";
            errors.push(FieldError::invalid_without_value(path, detail));
        }
        _ => {}
    }
}

fn exit_codes(errors: &mut Errors, codes: &Value, containers: &[&str], path: &Path) {
    check::required_one_of(errors, codes, "operator", path, &["In", "NotIn"]);
    if let Some(name) = some(codes, "containerName").and_then(Value::as_str)
        && !containers.contains(&name)
    {
        let detail = "the pod template has no container of this name";
        errors.push(FieldError::invalid(path.child("containerName"), name, detail));
    }

    let values: Vec<i64> = list(codes, "values").iter().filter_map(Value::as_i64).collect();
    let values_path = path.child("values");
    if values.is_empty() {
        errors.push(FieldError::invalid(&values_path, shown(codes, "values"), "list one or more exit codes"));
    } else if values.len() > EXIT_CODES_MAX {
        errors.push(FieldError::too_many(&values_path, values.len(), EXIT_CODES_MAX));
    }

    let mut seen = HashSet::new();
    for (i, value) in values.iter().enumerate() {
        if *value == 0 && text(codes, "operator") == "In" {
            errors.push(FieldError::invalid(values_path.index(i), 0, "must not be 0 for the In operator"));
        }
        if !seen.insert(value) {
            errors.push(FieldError::duplicate(values_path.index(i), *value));
        }
    }
    if !values.is_sorted() {
        errors.push(FieldError::invalid(&values_path, json!(values), "must be ordered"));
    }
}

fn success_policy(errors: &mut Errors, spec: &Value, policy: &Value, path: &Path) {
    let rules = list(policy, "rules");
    let rules_path = path.child("rules");
    if rules.is_empty() {
        let detail = "a successPolicy needs one or more rules";
        errors.push(FieldError::required(&rules_path, detail));
    } else if rules.len() > RULES_MAX {
        errors.push(FieldError::too_many(&rules_path, rules.len(), RULES_MAX));
    }

    let completions = int(spec, "completions").unwrap_or(0);
    for (i, rule) in rules.iter().enumerate() {
        let rule_path = rules_path.index(i);
        let indexes = some(rule, "succeededIndexes").and_then(Value::as_str);
        let count = int(rule, "succeededCount");
        if indexes.is_none() && count.is_none() {
            let detail = "set succeededCount, succeededIndexes or both";
            errors.push(FieldError::required(&rule_path, detail));
        }

        let total = indexes.map(|indexes| (indexes, count_indexes(indexes, completions)));
        if let Some((indexes, Err(error))) = &total {
            let detail = format!("error parsing succeededIndexes: {error}");
            errors.push(FieldError::invalid(rule_path.child("succeededIndexes"), *indexes, detail));
        }

        let Some(count) = count else { continue };
        non_negative(errors, rule, "succeededCount", &rule_path);
        if count > completions {
            let detail = format!("must be less than or equal to {completions} (the number of specified completions)");
            errors.push(FieldError::invalid(rule_path.child("succeededCount"), count, detail));
        }
        if let Some(total) = total.map(|(_, total)| total.unwrap_or(0))
            && count > total
        {
            let detail = format!(
                "must be less than or equal to {total} (the number of indexes in the specified succeededIndexes field)"
            );
            errors.push(FieldError::invalid(rule_path.child("succeededCount"), count, detail));
        }
    }
}

/// Counts the indexes in a list such as `0,2-4`. They must be increasing and below `completions`.
fn count_indexes(text: &str, completions: i64) -> Result<i64, String> {
    Ok(index_ranges(text, completions)?.iter().map(|(first, last)| last - first + 1).sum())
}

/// The first and last index of each interval in a list such as `0,2-4`.
pub(super) fn index_ranges(text: &str, completions: i64) -> Result<Vec<(i64, i64)>, String> {
    let mut ranges = Vec::new();
    let mut previous_end = None;
    let parse_index = |part: &str| {
        let index: i64 = part.parse().map_err(|_| format!("the index {part:?} is not a whole number"))?;
        if index >= completions { Err(format!("too large index: {part:?}")) } else { Ok(index) }
    };
    let check_increasing = |previous: Option<i64>, current: i64| match previous {
        Some(previous) if previous >= current => {
            Err(format!("non-increasing order, previous: {previous}, current: {current}"))
        }
        _ => Ok(()),
    };

    for interval in text.split(',').filter(|_| !text.is_empty()) {
        let parts: Vec<&str> = interval.split('-').collect();
        if parts.len() > 2 {
            return Err(format!("{interval:?} is neither an index nor a range such as 1-3"));
        }

        let first = parse_index(parts[0])?;
        check_increasing(previous_end, first)?;
        let end = match parts.get(1) {
            Some(part) => {
                let end = parse_index(part)?;
                check_increasing(Some(first), end)?;
                end
            }
            None => first,
        };
        ranges.push((first, end));
        previous_end = Some(end);
    }
    Ok(ranges)
}

/// Checks a Job's immutable fields. Scheduling fields may change while it is suspended and has not started.
pub(crate) fn job_update(errors: &mut Errors, new: &Value, old: &Value) {
    let spec = spec_of(new);
    let old_spec = spec_of(old);
    let path = Path::new("spec");
    spec_with_selector(errors, spec, &path);

    let completions = some(spec, "completions");
    let old_completions = some(old_spec, "completions");
    if completions != old_completions {
        if !is_indexed(spec) {
            immutable(errors, spec, old_spec, "completions", &path);
        } else if completions != some(spec, "parallelism") {
            let detail = "can only be modified in tandem with spec.parallelism";
            errors.push(FieldError::invalid(path.child("completions"), shown(spec, "completions"), detail));
        }
    }

    if some(spec, "selector") != some(old_spec, "selector") {
        let selector = sorted(&shown(spec, "selector"));
        errors.push(FieldError::invalid(path.child("selector"), selector, check::IMMUTABLE));
    }

    let is_unstarted = flag(old_spec, "suspend") && meta::at(old, &["status", "startTime"]).is_none_or(Value::is_null);
    if immutable_template(spec, is_unstarted) != immutable_template(old_spec, is_unstarted) {
        errors.push(FieldError::invalid(path.child("template"), shown(spec, "template"), check::IMMUTABLE));
    }

    for key in ["completionMode", "podFailurePolicy", "backoffLimitPerIndex", "managedBy", "successPolicy"] {
        immutable(errors, spec, old_spec, key, &path);
    }
}

/// The immutable part of the template.
fn immutable_template(spec: &Value, is_unstarted: bool) -> Value {
    let mut template = shown(spec, "template");
    if is_unstarted {
        for (pointer, keys) in [
            ("/metadata", &["labels", "annotations"] as &[&str]),
            ("/spec", &["nodeSelector", "affinity", "tolerations", "schedulingGates"]),
        ] {
            if let Some(map) = template.pointer_mut(pointer).and_then(Value::as_object_mut) {
                map.retain(|key, _| !keys.contains(&key.as_str()));
            }
        }
        for list in ["/spec/containers", "/spec/initContainers"] {
            for container in template.pointer_mut(list).and_then(Value::as_array_mut).into_iter().flatten() {
                if let Some(map) = container.as_object_mut() {
                    map.shift_remove("resources");
                }
            }
        }
    }
    template
}

pub(crate) fn cron_job(errors: &mut Errors, object: &Value) {
    let spec = spec_of(object);
    let path = Path::new("spec");
    if required(errors, spec, "schedule", &path) {
        let schedule = text(spec, "schedule");
        if schedule.contains("TZ") {
            let detail = "move the time zone from the schedule to spec.timeZone";
            errors.push(FieldError::invalid(path.child("schedule"), schedule, detail));
        } else if let Err(error) = Schedule::read(schedule) {
            errors.push(FieldError::invalid(path.child("schedule"), schedule, error));
        }
    }

    non_negative(errors, spec, "startingDeadlineSeconds", &path);
    time_zone(errors, spec, &path.child("timeZone"));
    check::required_one_of(errors, spec, "concurrencyPolicy", &path, &["Allow", "Forbid", "Replace"]);

    let job_spec_path = path.child("jobTemplate").child("spec");
    let job = meta::at(spec, &["jobTemplate", "spec"]).unwrap_or(&Value::Null);
    job_spec(errors, job, &job_spec_path);
    if let Some(selector) = some(job, "selector") {
        errors.push(FieldError::invalid(
            job_spec_path.child("selector"),
            selector.clone(),
            "`selector` will be auto-generated",
        ));
    }
    if flag(job, "manualSelector") {
        errors.push(FieldError::not_supported(job_spec_path.child("manualSelector"), true, &["false"]));
    }

    non_negative(errors, spec, "successfulJobsHistoryLimit", &path);
    non_negative(errors, spec, "failedJobsHistoryLimit", &path);
}

fn time_zone(errors: &mut Errors, spec: &Value, path: &Path) {
    let Some(zone) = some(spec, "timeZone").and_then(Value::as_str) else { return };
    let detail = match zone {
        "" => "name a time zone, or leave the field out".to_owned(),
        // The local time zone could differ between servers.
        zone if zone.eq_ignore_ascii_case("local") => {
            "name a zone of the IANA database, such as Europe/Berlin".to_owned()
        }
        zone if TimeZone::get(zone).is_err() => format!("unknown time zone {zone}"),
        _ => return,
    };
    errors.push(FieldError::invalid(path, zone, detail));
}

/// The name length limit applies only on create.
pub(crate) fn cron_job_name(errors: &mut Errors, object: &Value) {
    if meta::name(object).len() > CRON_NAME_LEN_MAX {
        let detail = format!("must be no more than {CRON_NAME_LEN_MAX} characters");
        errors.push(FieldError::invalid("metadata.name", meta::name(object), detail));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counts_indexes_in_increasing_ranges() {
        for (text, expected) in
            [("0,2-4", Ok(4)), ("", Ok(0)), ("3,1", Err("non-increasing order, previous: 3, current: 1"))]
        {
            assert_eq!(count_indexes(text, 5), expected.map_err(String::from), "{text}");
        }
    }
}
