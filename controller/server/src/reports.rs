//! What agents report, as objects of the API have it: their words beside those of others.

use jiff::Timestamp;
use serde_json::{Value, json};
use skiff_proto::fleet as pb;

/// Conditions of a pod that only its node tells, and only while they hold.
const OF_ITS_NODE: [&str; 2] = ["PodResizePending", "PodResizeInProgress"];

/// The status of a node after its agent's report: what the agent does not speak of stays.
pub fn node_status(reported: &Value, before: &Value) -> Value {
    let mut merged = if before.is_object() { before.clone() } else { json!({}) };
    for (field, value) in reported.as_object().into_iter().flatten() {
        merged[field] = value.clone();
    }
    // Resources that an administrator has written into its capacity, and that no plugin tells of.
    let extended = before["capacity"].as_object().into_iter().flatten().filter(|(name, _)| name.contains('/'));
    for (name, amount) in extended {
        for list in ["capacity", "allocatable"] {
            if let Some(amounts) = merged.get_mut(list).and_then(Value::as_object_mut) {
                amounts.entry(name).or_insert_with(|| amount.clone());
            }
        }
    }
    keep_transition_times(&before["conditions"], &mut merged["conditions"]);
    merged
}

/// The status of a pod after its node's report. What others say of the pod stays: the scheduler's condition above all. What its node does not say any more is over.
pub fn pod_status(reported: &Value, before: &Value) -> Value {
    let mut merged = reported.clone();
    let is_said = |condition: &Value| {
        let mut said = reported["conditions"].as_array().into_iter().flatten();
        said.any(|one| one["type"] == condition["type"]) || OF_ITS_NODE.iter().any(|kind| condition["type"] == *kind)
    };
    let others = before["conditions"].as_array().into_iter().flatten().filter(|condition| !is_said(condition));
    if let Some(conditions) = merged["conditions"].as_array_mut() {
        conditions.extend(others.cloned());
    }
    for field in ["qosClass", "startTime", "resourceClaimStatuses"] {
        if merged[field].is_null() && !before[field].is_null() {
            merged[field] = before[field].clone();
        }
    }
    if let Some(fields) = merged.as_object_mut() {
        fields.retain(|_, value| !value.is_null());
    }
    merged
}

/// An agent's event as an object of the API.
pub fn event(node: &str, event: &pb::Event, now: Timestamp) -> Value {
    let time = |ms: i64| {
        let told = Timestamp::from_millisecond(ms).ok().filter(|_| ms > 0);
        skiff_api::meta::format_time(told.unwrap_or(now))
    };
    let about_node = event.pod.is_empty();
    let (about, namespace) =
        if about_node { (node, "default") } else { (event.pod.as_str(), event.namespace.as_str()) };
    let name = Some(event.name.clone()).filter(|name| !name.is_empty());
    let mut involved = json!({
        "kind": if about_node { "Node" } else { "Pod" }, "name": about, "uid": event.uid, "apiVersion": "v1",
        "namespace": if about_node { "" } else { event.namespace.as_str() },
    });
    if !event.field_path.is_empty() {
        involved["fieldPath"] = event.field_path.as_str().into();
    }
    json!({
        "apiVersion": "v1", "kind": "Event",
        "metadata": {
            "name": name.unwrap_or_else(|| format!("{about}.{:x}", now.as_nanosecond())),
            "namespace": namespace,
        },
        "involvedObject": involved,
        "reason": event.reason, "message": event.message, "type": event.r#type,
        "source": {"component": "kubelet", "host": node}, "reportingComponent": "kubelet", "reportingInstance": node,
        "firstTimestamp": time(event.first_unix_ms), "lastTimestamp": time(event.last_unix_ms),
        "count": event.count.max(1),
    })
}

/// A condition whose status is the same keeps the time of its last transition.
fn keep_transition_times(old: &Value, new: &mut Value) {
    for condition in new.as_array_mut().into_iter().flatten() {
        let before = old.as_array().into_iter().flatten().find(|o| o["type"] == condition["type"]);
        if let Some(before) = before.filter(|o| o["status"] == condition["status"]) {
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
    fn a_pod_is_what_its_node_says_and_others_said() {
        let check = |reported: Value, before: Value, expect: Value| {
            assert_eq!(pod_status(&reported, &before), expect, "{reported} after {before}");
        };
        let (scheduled, ready) = (condition("PodScheduled", "True", "1"), condition("Ready", "True", "2"));
        check(json!({"phase": "Running"}), json!(null), json!({"phase": "Running"}));
        // The scheduler's word stays, behind the node's own.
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
        // A resize that the node does not speak of any more is over.
        let resize = condition("PodResizePending", "True", "1");
        check(
            json!({"conditions": []}),
            json!({"conditions": [resize, scheduled]}),
            json!({"conditions": [scheduled]}),
        );
        // What is known once is never taken back; what the node says of it counts.
        let begun = json!({"qosClass": "Burstable", "startTime": "1", "podIP": "10.0.0.1"});
        check(
            json!({"phase": "Failed", "podIP": null}),
            begun.clone(),
            json!({"phase": "Failed", "qosClass": "Burstable", "startTime": "1"}),
        );
        check(json!({"startTime": "2"}), begun, json!({"startTime": "2", "qosClass": "Burstable"}));
        // Odd things are nobody's harm.
        check(json!({"conditions": 7}), json!({"conditions": "x"}), json!({"conditions": 7}));
    }

    #[test]
    fn a_node_keeps_what_its_agent_does_not_speak_of() {
        let check = |reported: Value, before: Value, expect: Value| {
            assert_eq!(node_status(&reported, &before), expect, "{reported} after {before}");
        };
        check(json!({"phase": "x"}), json!(null), json!({"phase": "x", "conditions": null}));
        let attached = json!({"volumesAttached": [1], "capacity": {"cpu": "1"}, "conditions": []});
        check(
            json!({"capacity": {"cpu": "2"}}),
            attached,
            json!({"volumesAttached": [1], "capacity": {"cpu": "2"}, "conditions": []}),
        );
        // The time of a transition is that of the change, not of the report.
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
        let check = |event: pb::Event, expect: [&str; 5]| {
            let made = super::event("n", &event, now);
            let at = |pointer: &str| made.pointer(pointer).and_then(Value::as_str).unwrap_or_default().to_owned();
            let found = [
                "/metadata/namespace",
                "/involvedObject/kind",
                "/involvedObject/name",
                "/firstTimestamp",
                "/involvedObject/fieldPath",
            ]
            .map(at);
            assert_eq!(found, expect, "{event:?}");
            assert_eq!(made["count"], event.count.max(1));
        };
        check(pb::Event::default(), ["default", "Node", "n", "1970-01-01T00:01:40Z", ""]);
        let of_pod = pb::Event {
            namespace: "a".into(),
            pod: "p".into(),
            first_unix_ms: 1000,
            count: 3,
            field_path: "spec.containers{c}".into(),
            ..Default::default()
        };
        check(of_pod, ["a", "Pod", "p", "1970-01-01T00:00:01Z", "spec.containers{c}"]);
    }
}
