//! Pod predicates and status writes shared by several controllers.

use crate::action::{Action, Context, EventNote, time};
use crate::clock::after;
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::{Service, ServicePort, Taint, Toleration};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use skiff_json::json;
use skiff_objects::taints::tolerates;
use skiff_view::{Key, Labels, Pod, Resource};
use std::collections::HashSet;
use std::sync::Arc;

/// A live node that acknowledges no endpoints delays each rollout step by at most this long.
const ENDPOINT_ACK_TIMEOUT: SignedDuration = SignedDuration::from_secs(5);
/// Poll interval for endpoint acknowledgements, which do not appear as view changes.
const ENDPOINT_ACK_POLL: SignedDuration = SignedDuration::from_millis(20);

pub fn resource() -> Resource {
    Resource::new("", "v1", "pods")
}

/// Whether the pod counts toward its owner's replicas.
pub fn is_active(pod: &Pod) -> bool {
    !pod.is_deleting() && !pod.is_finished()
}

/// Whether the pod's node has probably failed. The failure detector is ahead of the pod's condition, and the condition
/// lasts until the node has reported the pod again.
pub fn is_suspected(context: &Context<'_>, pod: &Pod) -> bool {
    pod.is_suspected || pod.node.as_deref().is_some_and(|node| context.liveness.lost_since(node).is_some())
}

/// Counts a pod and its spares once, by keeping the one that is most likely to serve.
pub fn one_per_replica(pods: impl IntoIterator<Item = Arc<Pod>>) -> Vec<Arc<Pod>> {
    let mut pods: Vec<_> = pods.into_iter().collect();
    if pods.iter().all(|pod| pod.spare_for.is_none()) {
        return pods;
    }

    let mut seen = HashSet::new();
    pods.sort_by_key(|pod| (!is_active(pod), pod.is_suspected, !pod.is_ready(), pod.created));
    pods.retain(|pod| seen.insert(pod.replica_id().to_owned()));
    pods
}

/// The first of the pod's tolerations that matches a taint.
pub fn toleration<'a>(pod: &'a Pod, taint: &Taint) -> Option<&'a Toleration> {
    pod.spec.tolerations.iter().find(|toleration| tolerates(toleration, taint))
}

/// An event about a pod.
pub fn event(pod: &Pod, is_warning: bool, reason: &'static str, message: String) -> EventNote {
    let key = Key::clone(&pod.identity.key);
    let uid = pod.identity.uid.clone();
    EventNote { resource: resource(), kind: "Pod".into(), key, uid, warning: is_warning, reason, message }
}

/// The time at which the pod became Ready.
pub fn ready_since(pod: &Pod) -> Option<Timestamp> {
    let ready = pod.ready.as_ref().filter(|ready| ready.holds)?;
    Some(ready.since.unwrap_or(Timestamp::UNIX_EPOCH))
}

/// The reason in the pod's Ready condition, if it is not ready.
pub fn unready_reason(pod: &Pod) -> Option<&str> {
    pod.ready.as_ref().filter(|ready| !ready.holds)?.reason.as_deref()
}

/// Ok if the pod has been ready for `min_seconds` and every node routes to it. Otherwise, when to check again.
pub fn availability(context: &Context<'_>, pod: &Pod, min_seconds: i32) -> Result<(), Option<Timestamp>> {
    let since = ready_since(pod).ok_or(None)?;
    let available_at = after(since, SignedDuration::from_secs(i64::from(min_seconds.max(0))));
    if min_seconds > 0 && available_at > context.now && !crate::clock::is_from_future(since, context.now) {
        return Err(Some(available_at));
    }

    // A Service created later does not make the pod unavailable again. Times have one-second resolution, so revisions
    // break ties.
    let revision = |version: &str| version.parse::<u64>().ok();
    let is_older_service = |service: &Service| {
        let created = service.metadata.creation_timestamp.as_ref().map(|time| time.0);
        let version = service.metadata.resource_version.as_deref();
        selects(service, Some(&pod.labels))
            && (created, version.and_then(revision)) < (Some(since), revision(&pod.identity.resource_version))
    };

    let is_awaited = context.now.duration_since(since).abs() < ENDPOINT_ACK_TIMEOUT
        && context.view.services.namespace(&pod.identity.key.namespace).any(|(_, service)| is_older_service(service))
        && !(context.reached)(&pod.identity.uid);
    if is_awaited { Err(Some(after(context.now, ENDPOINT_ACK_POLL))) } else { Ok(()) }
}

/// Whether the Service selects pods with these labels.
pub fn selects(service: &Service, labels: Option<&Labels>) -> bool {
    let Some(selector) =
        service.spec.as_ref().and_then(|spec| spec.selector.as_ref()).filter(|selector| !selector.is_empty())
    else {
        return false;
    };
    selector.iter().all(|(key, value)| labels.and_then(|labels| labels.get(key)) == Some(value))
}

/// The Service's ports, each with the number that it leads to in the pod. Names that the pod lacks are left out.
pub fn target_ports<'a>(service: &'a Service, pod: &'a Pod) -> impl Iterator<Item = (&'a ServicePort, i32)> {
    let named = std::cell::LazyCell::new(|| pod.spec.named_ports());

    service.spec.iter().flat_map(|spec| spec.ports.iter().flatten()).filter_map(move |port| {
        let protocol = port.protocol.as_deref().unwrap_or("TCP");
        let number = match &port.target_port {
            _ if skiff_types::bug!("target_port_ignored") => port.port,
            None | Some(IntOrString::Int(0)) => port.port,
            Some(IntOrString::Int(number)) => *number,
            Some(IntOrString::String(name)) => *named.get(&(name.as_str(), protocol))?,
        };
        Some((port, number))
    })
}

/// Sets the `DisruptionTarget` condition, which Job pod failure policies match on.
///
/// Source: Kubernetes documentation, "Disruptions", "Pod disruption conditions".
pub fn mark_disrupted(pod: &Pod, now: Timestamp, reason: &str, message: &str) -> Action {
    let mut condition = json!({
        "type": "DisruptionTarget",
        "status": "True",
        "reason": reason,
        "message": message,
        "lastTransitionTime": time(now),
    });
    if let Some(generation) = pod.generation {
        condition["observedGeneration"] = generation.into();
    }
    Action::Conditions { object: pod.identity.clone(), conditions: vec![condition] }
}

/// Clears the `DisruptionTarget` condition.
pub fn clear_disrupted(pod: &Pod, now: Timestamp) -> Action {
    let condition = json!({
        "type": "DisruptionTarget",
        "status": "False",
        "reason": null,
        "message": null,
        "lastTransitionTime": time(now),
    });
    Action::Conditions { object: pod.identity.clone(), conditions: vec![condition] }
}

/// Marks a pod as Failed on behalf of a node that cannot, so that controllers waiting for it (such as a Job) can
/// proceed.
pub fn mark_failed(key: &Key, pod: &Pod) -> Action {
    Action::Patch {
        resource: resource(),
        key: key.clone(),
        subresource: Some("status"),
        patch: json!({"metadata": {"uid": pod.identity.uid}, "status": {"phase": "Failed"}}),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{World, object};

    #[test]
    fn available_after_min_ready_seconds() {
        let ready_since = "1970-01-01T00:01:30Z";
        for (status, since, min_seconds, expected) in [
            ("True", ready_since, 0, Ok(())),
            ("True", ready_since, -5, Ok(())),
            ("True", ready_since, 10, Ok(())),
            ("True", ready_since, 11, Err(Some(101))),
            ("True", "9999-12-30T00:00:00Z", 0, Ok(())),
            ("False", ready_since, 0, Err(None)),
        ] {
            let ready = json!({"type": "Ready", "status": status, "lastTransitionTime": since});
            let world = World::of([object("v1", "Pod", "p", json!({"status": {"conditions": [ready]}}))]);
            let pod = world.view.pods.get(&Key::new("d", "p")).unwrap();
            let now = Timestamp::from_second(100).unwrap();
            let actual = availability(&Context { now, ..world.context() }, pod, min_seconds)
                .map_err(|at| at.map(|t| t.as_second()));
            assert_eq!(actual, expected, "{status} {since} {min_seconds}");
        }
    }

    /// The pod is Ready since second 100.
    #[test]
    fn endpoint_is_available_once_all_nodes_acknowledge() {
        let check = |case: &str, (app, created_at): (&str, i64), reached: bool, now: i64, expected: bool| {
            let second = |second| Timestamp::from_second(second).unwrap();
            let ready = json!({"type": "Ready", "status": "True", "lastTransitionTime": time(second(100))});
            let pod = json!({"metadata": {"labels": {"app": "a"}}, "status": {"conditions": [ready]}});
            let service = json!({"metadata": {"creationTimestamp": time(second(created_at))}, "spec": {"selector": {"app": app}}});
            let mut world = World::of([object("v1", "Pod", "p", pod), object("v1", "Service", "s", service)]);

            world.reached = Box::new(move |_| reached);
            let pod = world.view.pods.get(&Key::new("d", "p")).unwrap();
            let actual = availability(&Context { now: second(now), ..world.context() }, pod, 0);

            assert_eq!(actual, if expected { Ok(()) } else { Err(Some(second(now) + ENDPOINT_ACK_POLL)) }, "{case}");
        };

        check("all nodes acknowledged", ("a", 90), true, 101, true);
        check("a node has not acknowledged", ("a", 90), false, 101, false);
        check("the acknowledgement timed out", ("a", 90), false, 105, true);
        check("its node's clock is far ahead", ("a", 0), false, 10, true);
        check("the pod is not an endpoint", ("b", 90), false, 101, true);
        check("it was available before its Service was created", ("a", 101), false, 101, true);
    }

    #[test]
    fn a_pod_and_its_spare_count_once() {
        let counted = |suspected: &str| {
            let conditions =
                json!([{"type": "Ready", "status": "True"}, {"type": "skiff.dev/Suspected", "status": suspected}]);
            let world = World::of([
                object("v1", "Pod", "first", json!({"status": {"conditions": conditions}})),
                object("v1", "Pod", "other", json!({})),
                object("v1", "Pod", "spare", json!({"metadata": {"annotations": {"skiff.dev/spare-for": "first"}}})),
            ]);
            let pods = one_per_replica(world.view.pods.values().cloned());
            pods.iter().map(|pod| pod.identity.uid.clone()).collect::<Vec<_>>()
        };

        assert_eq!(counted("True"), ["other", "spare"]);
        assert_eq!(counted("False"), ["first", "other"]);
    }
}
