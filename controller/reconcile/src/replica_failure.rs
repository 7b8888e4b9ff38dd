//! Reports rejected pod creations on the owner: a `ReplicaFailure` condition while pods are missing, and an event when
//! the error first occurs or changes.

use crate::action::{Action, time, value};
use crate::parent::Parent;
use jiff::Timestamp;
use serde::Serialize;
use skiff_json::json;

/// The condition type for an owner whose pods are rejected.
pub const FAILURE: &str = "ReplicaFailure";

/// Reports the error on `object`, the parent, unless its status already shows it.
pub fn report(parent: Parent<'_>, object: &impl Serialize, now: Timestamp, error: &str) -> Vec<Action> {
    let mut object = value(object);
    let conditions = object["status"]["conditions"].as_array().cloned().unwrap_or_default();
    let (existing, mut others): (Vec<_>, Vec<_>) =
        conditions.into_iter().partition(|condition| condition["type"] == FAILURE);
    let existing = existing.first();
    if existing.is_some_and(|existing| same_error(existing["message"].as_str().unwrap_or_default(), error)) {
        return Vec::new();
    }

    let since =
        existing.and_then(|existing| existing.get("lastTransitionTime").cloned()).unwrap_or_else(|| json!(time(now)));
    others.push(json!({"type": FAILURE, "status": "True", "reason": "FailedCreate", "message": error, "lastTransitionTime": since}));
    object["status"]["conditions"] = others.into();

    vec![
        Action::Update { resource: parent.workload.resource(), object, subresource: Some("status") },
        parent.warning("FailedCreate", format!("Error creating: {error}")),
    ]
}

/// Whether two errors are equal apart from the first quoted word, which is the generated pod name.
fn same_error(error: &str, other: &str) -> bool {
    let without_name = |text: &str| {
        let parts: Vec<_> = text.splitn(3, '"').map(str::to_owned).collect();
        (parts.first().cloned(), parts.get(2).cloned())
    };
    without_name(error) == without_name(other)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{World, object};
    use crate::{CONTROLLERS, Controller};
    use skiff_json::Value;
    use skiff_view::Key;

    /// The object written by the status update.
    fn status(actions: &[Action]) -> Option<Value> {
        actions.iter().find_map(|action| match action {
            Action::Update { object, subresource: Some("status"), .. } => Some(object.clone()),
            _ => None,
        })
    }

    /// Each controller tries to create pods, and all of them are rejected.
    #[test]
    fn every_pod_owner_reports_rejection_once() {
        for (name, api_version, kind) in [
            ("replicaset", "apps/v1", "ReplicaSet"),
            ("replicationcontroller", "v1", "ReplicationController"),
            ("statefulset", "apps/v1", "StatefulSet"),
            ("daemonset", "apps/v1", "DaemonSet"),
            ("job", "batch/v1", "Job"),
        ] {
            let by_name = |candidate: &&&dyn Controller| candidate.name() == name;
            let controller = *CONTROLLERS.iter().find(by_name).unwrap();
            let labels = json!({"matchLabels": {"a": "b"}});
            let selector = if name == "replicationcontroller" { labels["matchLabels"].clone() } else { labels };
            let template = json!({"metadata": {"labels": {"a": "b"}}, "spec": {"containers": []}});
            let spec =
                json!({"replicas": 2, "parallelism": 2, "completions": 2, "selector": selector, "template": template});
            let node = object("v1", "Node", "n", json!({}));
            let mut world = World::of([object(api_version, kind, "s", json!({"spec": spec})), node]);

            if let Some(initial_status) = status(&world.plan(controller, "d/s").actions) {
                world.put(initial_status);
            }
            let on_rejected =
                |world: &World, error: &str| controller.on_rejected(&world.context(), &Key::new("d", "s"), error);
            let actions = on_rejected(&world, "pods \"s-x1\" is forbidden");
            let lines = world.lines(&crate::Plan { actions: actions.clone(), again_at: None });
            let expected = format!("warning {kind} d/s FailedCreate: Error creating: pods \"s-x1\" is forbidden");

            assert_eq!(lines[1], expected, "{name}: {lines:#?}");
            world.put(status(&actions).unwrap());
            assert_eq!(on_rejected(&world, "pods \"s-x2\" is forbidden"), [], "{name} reports it once");

            let next = status(&world.plan(controller, "d/s").actions);
            assert_eq!(next, None, "{name}: the condition stays, and missing pods are not counted");
        }
    }
}
