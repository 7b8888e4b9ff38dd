//! Merges agent reports into node status, pod status and Event objects, preserving fields that other writers own.

use jiff::Timestamp;
use skiff_failover::cut_off::PODS_UNREACHABLE;
use skiff_failover::listening::LISTENING;
use skiff_failover::suspicion::SUSPECTED;
use skiff_json::{Value, json};
use skiff_proto::fleet as pb;

/// Pod conditions that only the node reports, and only while they apply.
const NODE_OWNED_CONDITIONS: [&str; 3] = ["PodResizePending", "PodResizeInProgress", LISTENING];

/// Merges an agent's report into a node status, preserving unreported fields.
pub fn node_status(reported: &Value, stored: &Value) -> Value {
    let mut merged = if stored.is_object() { stored.clone() } else { json!({}) };
    for (field, value) in reported.as_object().into_iter().flatten() {
        merged[field] = value.clone();
    }
    // Preserve extended resources that an administrator added and no plugin reports.
    let extended = stored["capacity"].as_object().into_iter().flatten().filter(|(name, _)| name.contains('/'));
    for (name, amount) in extended {
        for list in ["capacity", "allocatable"] {
            if let Some(amounts) = merged.get_mut(list).and_then(Value::as_object_mut) {
                amounts.entry(name).or_insert_with(|| amount.clone());
            }
        }
    }
    keep_transition_times(&stored["conditions"], &mut merged["conditions"]);

    // Only the leader ends its own conditions.
    let is_leaders = |condition: &Value| condition["type"] == SUSPECTED || condition["type"] == PODS_UNREACHABLE;
    let leaders = stored["conditions"].as_array().into_iter().flatten().filter(|condition| is_leaders(condition));
    if let Some(conditions) = merged["conditions"].as_array_mut() {
        conditions.retain(|condition| !is_leaders(condition));
        conditions.splice(..0, leaders.cloned());
    }
    merged
}

/// Merges a node's report into a pod status. Other writers' conditions, such as the scheduler's, are preserved;
/// node-owned fields that are no longer reported are dropped.
pub fn pod_status(reported: &Value, stored: &Value) -> Value {
    let mut merged = reported.clone();
    let is_node_owned = |condition: &Value| {
        let mut from_node = reported["conditions"].as_array().into_iter().flatten();
        from_node.any(|reported_condition| reported_condition["type"] == condition["type"])
            || NODE_OWNED_CONDITIONS.iter().any(|kind| condition["type"] == *kind)
    };

    let others = stored["conditions"].as_array().into_iter().flatten().filter(|condition| !is_node_owned(condition));
    if let Some(conditions) = merged["conditions"].as_array_mut() {
        conditions.extend(others.cloned());
        // The report ends the pod's suspicion. COMPAT(0.2): those agents echo the condition.
        conditions.retain(|condition| condition["type"] != SUSPECTED);
    }

    for field in ["qosClass", "startTime", "resourceClaimStatuses"] {
        if merged[field].is_null() && !stored[field].is_null() {
            merged[field] = stored[field].clone();
        }
    }

    if let Some(fields) = merged.as_object_mut() {
        fields.retain(|_, value| !value.is_null());
    }
    merged
}

/// Converts an agent's event to an Event object.
pub fn event(node: &str, event: &pb::Event, now: Timestamp) -> Value {
    let time = |unix_ms: i64| {
        let reported_at = Timestamp::from_millisecond(unix_ms).ok().filter(|_| unix_ms > 0);
        skiff_types::meta::format_time(reported_at.unwrap_or(now))
    };

    let is_about_node = event.pod.is_empty();
    let (object_name, namespace) =
        if is_about_node { (node, "default") } else { (event.pod.as_str(), event.namespace.as_str()) };
    let name = Some(event.name.clone()).filter(|name| !name.is_empty());

    let mut involved = json!({
        "kind": if is_about_node { "Node" } else { "Pod" }, "name": object_name, "uid": event.uid, "apiVersion": "v1",
        "namespace": if is_about_node { "" } else { event.namespace.as_str() },
    });
    if !event.field_path.is_empty() {
        involved["fieldPath"] = event.field_path.as_str().into();
    }

    json!({
        "apiVersion": "v1", "kind": "Event",
        "metadata": {
            "name": name.unwrap_or_else(|| format!("{object_name}.{:x}", now.as_nanosecond())),
            "namespace": namespace,
        },
        "involvedObject": involved,
        "reason": event.reason, "message": event.message, "type": event.r#type,
        "source": {"component": "kubelet", "host": node}, "reportingComponent": "kubelet", "reportingInstance": node,
        "firstTimestamp": time(event.first_unix_ms), "lastTimestamp": time(event.last_unix_ms),
        "count": event.count.max(1),
    })
}

/// Preserves `lastTransitionTime` of conditions whose status is unchanged.
fn keep_transition_times(old: &Value, new: &mut Value) {
    for condition in new.as_array_mut().into_iter().flatten() {
        let before = old.as_array().into_iter().flatten().find(|previous| previous["type"] == condition["type"]);
        if let Some(before) = before.filter(|previous| previous["status"] == condition["status"]) {
            condition["lastTransitionTime"] = before["lastTransitionTime"].clone();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn condition(kind: &str, status: &str, since: &str) -> Value {
        json!({"type": kind, "status": status, "lastTransitionTime": since})
    }

    #[test]
    fn pod_status_preserves_other_writers_fields() {
        let check = |reported: Value, before: Value, expected: Value| {
            assert_eq!(pod_status(&reported, &before), expected, "{reported} after {before}");
        };
        let scheduled = condition("PodScheduled", "True", "1");
        let ready = condition("Ready", "True", "2");

        check(json!({"phase": "Running"}), json!(null), json!({"phase": "Running"}));

        // The scheduler's condition is preserved after the node's.
        check(
            json!({"conditions": [ready]}),
            json!({"conditions": [scheduled]}),
            json!({"conditions": [ready, scheduled]}),
        );
        check(
            json!({"conditions": [ready]}),
            json!({"conditions": [condition("Ready", "False", "1")]}),
            json!({"conditions": [ready]}),
        );

        // A resize condition that is no longer reported is removed.
        let resize = condition("PodResizePending", "True", "1");
        check(
            json!({"conditions": []}),
            json!({"conditions": [resize, scheduled]}),
            json!({"conditions": [scheduled]}),
        );

        // Write-once fields are never cleared, but a reported value takes precedence.
        let started = json!({"qosClass": "Burstable", "startTime": "1", "podIP": "10.0.0.1"});
        check(
            json!({"phase": "Failed", "podIP": null}),
            started.clone(),
            json!({"phase": "Failed", "qosClass": "Burstable", "startTime": "1"}),
        );
        check(json!({"startTime": "2"}), started, json!({"startTime": "2", "qosClass": "Burstable"}));

        // Malformed values do not cause a panic.
        check(json!({"conditions": 7}), json!({"conditions": "x"}), json!({"conditions": 7}));
    }

    #[test]
    fn node_status_preserves_unreported_fields() {
        let check = |reported: Value, before: Value, expected: Value| {
            assert_eq!(node_status(&reported, &before), expected, "{reported} after {before}");
        };

        check(json!({"phase": "x"}), json!(null), json!({"phase": "x", "conditions": null}));
        let attached = json!({"volumesAttached": [1], "capacity": {"cpu": "1"}, "conditions": []});
        check(
            json!({"capacity": {"cpu": "2"}}),
            attached,
            json!({"volumesAttached": [1], "capacity": {"cpu": "2"}, "conditions": []}),
        );

        // The transition time is that of the change, not of the report.
        let before = json!({"conditions": [condition("Ready", "True", "1"), condition("DiskPressure", "False", "1")]});
        let reported = json!({"conditions": [condition("Ready", "True", "5"), condition("DiskPressure", "True", "5")]});
        check(
            reported,
            before,
            json!({"conditions": [condition("Ready", "True", "1"), condition("DiskPressure", "True", "5")]}),
        );
    }

    #[test]
    fn events_are_about_a_pod_or_the_node() {
        let now = Timestamp::from_second(100).unwrap();
        let check = |event: pb::Event, expected: [&str; 5]| {
            let created = super::event("n", &event, now);
            let text_at =
                |pointer: &str| created.pointer(pointer).and_then(Value::as_str).unwrap_or_default().to_owned();
            let found = [
                "/metadata/namespace",
                "/involvedObject/kind",
                "/involvedObject/name",
                "/firstTimestamp",
                "/involvedObject/fieldPath",
            ]
            .map(text_at);

            assert_eq!(found, expected, "{event:?}");
            assert_eq!(created["count"], event.count.max(1));
        };

        check(pb::Event::default(), ["default", "Node", "n", "1970-01-01T00:01:40Z", ""]);
        let pod_event = pb::Event {
            namespace: "a".into(),
            pod: "p".into(),
            first_unix_ms: 1000,
            count: 3,
            field_path: "spec.containers{c}".into(),
            ..Default::default()
        };

        check(pod_event, ["a", "Pod", "p", "1970-01-01T00:00:01Z", "spec.containers{c}"]);
    }

    #[test]
    fn a_report_ends_the_suspicion_of_a_pod_but_not_of_a_node() {
        let ready = condition("Ready", "True", "1");
        let healthy = json!({"conditions": [ready]});
        let suspected = json!({"conditions": [condition(SUSPECTED, "True", "2"), ready]});

        assert_eq!(pod_status(&healthy, &suspected), healthy);
        assert_eq!(pod_status(&suspected, &suspected), healthy);
        assert_eq!(node_status(&healthy, &suspected), suspected);
    }
}
