//! Defaults for workload kinds.

use super::{each, empty, or, pod, storage, text, with};
use skiff_json::{Map, Value, json};

/// DaemonSet annotation that counts template changes.
pub const TEMPLATE_GENERATION: &str = "deprecated.daemonset.template.generation";

pub(crate) fn deployment(map: &mut Map) {
    with(map, "spec", |spec| {
        pod::template(spec);
        or(spec, "replicas", 1);
        or(spec, "strategy", empty());
        with(spec, "strategy", |strategy| {
            or(strategy, "type", "RollingUpdate");
            if text(strategy, "type") == "RollingUpdate" {
                or(strategy, "rollingUpdate", empty());
                with(strategy, "rollingUpdate", |update| {
                    or(update, "maxUnavailable", "25%");
                    or(update, "maxSurge", "25%");
                });
            }
        });
        or(spec, "revisionHistoryLimit", 10);
        or(spec, "progressDeadlineSeconds", 600);
    });
}

pub(crate) fn replica_set(map: &mut Map) {
    with(map, "spec", |spec| {
        pod::template(spec);
        or(spec, "replicas", 1);
    });
}

pub(crate) fn stateful_set(map: &mut Map) {
    with(map, "spec", |spec| {
        pod::template(spec);
        or(spec, "podManagementPolicy", "OrderedReady");
        or(spec, "updateStrategy", empty());
        with(spec, "updateStrategy", |strategy| {
            if text(strategy, "type").is_empty() {
                or(strategy, "type", "RollingUpdate");
                or(strategy, "rollingUpdate", empty());
            }
            if text(strategy, "type") == "RollingUpdate" {
                with(strategy, "rollingUpdate", |update| or(update, "partition", 0));
            }
        });

        or(spec, "persistentVolumeClaimRetentionPolicy", empty());
        with(spec, "persistentVolumeClaimRetentionPolicy", |policy| {
            or(policy, "whenDeleted", "Retain");
            or(policy, "whenScaled", "Retain");
        });
        or(spec, "replicas", 1);
        or(spec, "revisionHistoryLimit", 10);

        each(spec, "volumeClaimTemplates", |claim| {
            claim.insert("apiVersion".into(), "v1".into());
            claim.insert("kind".into(), "PersistentVolumeClaim".into());
            storage::claim(claim);
        });
    });
}

pub(crate) fn daemon_set(map: &mut Map) {
    with(map, "spec", |spec| {
        pod::template(spec);
        or(spec, "updateStrategy", empty());
        with(spec, "updateStrategy", |strategy| {
            or(strategy, "type", "RollingUpdate");
            if text(strategy, "type") == "RollingUpdate" {
                or(strategy, "rollingUpdate", empty());
                with(strategy, "rollingUpdate", |update| {
                    or(update, "maxUnavailable", 1);
                    or(update, "maxSurge", 0);
                });
            }
        });
        or(spec, "revisionHistoryLimit", 10);
    });
    // Legacy template generation counter. The update strategy increments it.
    with(map, "metadata", |meta| {
        or(meta, "annotations", empty());
        with(meta, "annotations", |annotations| or(annotations, TEMPLATE_GENERATION, "0"));
    });
}

/// A ReplicationController's selector and labels default to its template's labels.
pub(crate) fn replication_controller(map: &mut Map) {
    let labels = map.get("spec").and_then(|spec| spec.pointer("/template/metadata/labels")).cloned();
    with(map, "spec", |spec| {
        pod::template(spec);
        or(spec, "replicas", 1);
        if let Some(labels) = labels.clone() {
            or(spec, "selector", labels);
        }
    });
    labels_from_template(map, labels);
}

fn labels_from_template(map: &mut Map, labels: Option<Value>) {
    if let Some(labels) = labels {
        with(map, "metadata", |meta| or(meta, "labels", labels));
    }
}

pub(crate) fn job(map: &mut Map) {
    let labels = map.get("spec").and_then(|spec| spec.pointer("/template/metadata/labels")).cloned();
    with(map, "spec", |spec| {
        pod::template(spec);

        if !spec.contains_key("completions") && !spec.contains_key("parallelism") {
            spec.insert("completions".into(), 1.into());
        }
        or(spec, "parallelism", 1);
        // A per-index backoff limit disables the overall limit.
        let limit = if spec.contains_key("backoffLimitPerIndex") { i64::from(i32::MAX) } else { 6 };
        or(spec, "backoffLimit", limit);

        or(spec, "completionMode", "NonIndexed");
        or(spec, "suspend", false);
        or(spec, "manualSelector", false);
        let replacement_policy = if spec.contains_key("podFailurePolicy") { "Failed" } else { "TerminatingOrFailed" };
        or(spec, "podReplacementPolicy", replacement_policy);
        with(spec, "podFailurePolicy", |policy| {
            each(policy, "rules", |rule| {
                each(rule, "onPodConditions", |pattern| or_if_empty(pattern, "status", "True"))
            });
        });
    });
    labels_from_template(map, labels);
}

/// Like [`or`], but also replaces the empty string that normalization adds.
fn or_if_empty(map: &mut Map, key: &str, value: &str) {
    if text(map, key).is_empty() {
        map.insert(key.to_string(), json!(value));
    }
}

pub(crate) fn cron_job(map: &mut Map) {
    with(map, "spec", |spec| {
        with(spec, "jobTemplate", |template| {
            with(template, "spec", |job| {
                pod::template(job);
                with(job, "podFailurePolicy", |policy| {
                    each(policy, "rules", |rule| {
                        each(rule, "onPodConditions", |pattern| or_if_empty(pattern, "status", "True"))
                    });
                });
            });
        });
        or(spec, "concurrencyPolicy", "Allow");
        or(spec, "suspend", false);
        or(spec, "successfulJobsHistoryLimit", 3);
        or(spec, "failedJobsHistoryLimit", 1);
    });
}
