//! What several controllers ask of pods, or say of them.

use crate::action::{Action, Context, EventNote, time};
use crate::clock::after;
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::{Service, Taint, Toleration};
use serde_json::json;
use skiff_api::taints::tolerates;
use skiff_view::{Key, Labels, Pod, Resource};

/// A node that lives and acknowledges nothing holds up each step of a rollout for so long.
const UNREACHED_MAX: SignedDuration = SignedDuration::from_secs(5);
/// Acknowledgements are no news of the view: while one is awaited, it is asked for this often.
const REACHED_LOOK: SignedDuration = SignedDuration::from_millis(20);

pub fn resource() -> Resource {
    Resource::new("", "v1", "pods")
}

/// Counts towards what its owner wants.
pub fn is_active(pod: &Pod) -> bool {
    !pod.is_deleting() && !pod.is_finished()
}

/// The first of the pod's tolerations that matches a taint.
pub fn toleration<'a>(pod: &'a Pod, taint: &Taint) -> Option<&'a Toleration> {
    pod.spec.tolerations.iter().find(|toleration| tolerates(toleration, taint))
}

/// An event about a pod.
pub fn event(pod: &Pod, warning: bool, reason: &'static str, message: String) -> EventNote {
    let (key, uid) = (Key::clone(&pod.identity.key), pod.identity.uid.clone());
    EventNote { resource: resource(), kind: "Pod".into(), key, uid, warning, reason, message }
}

/// Since when the pod is Ready.
pub fn ready_since(pod: &Pod) -> Option<Timestamp> {
    let ready = pod.ready.as_ref().filter(|ready| ready.holds)?;
    Some(ready.since.unwrap_or(Timestamp::UNIX_EPOCH))
}

/// Why the pod is not ready, as its Ready condition says.
pub fn unready_reason(pod: &Pod) -> Option<&str> {
    pod.ready.as_ref().filter(|ready| !ready.holds)?.reason.as_deref()
}

/// Ready for at least `min_seconds`, and reached from every node; if not yet, when it may be.
pub fn availability(c: &Context<'_>, pod: &Pod, min_seconds: i32) -> Result<(), Option<Timestamp>> {
    let since = ready_since(pod).ok_or(None)?;
    let at = after(since, SignedDuration::from_secs(i64::from(min_seconds.max(0))));
    if min_seconds > 0 && at > c.now {
        return Err(Some(at));
    }
    // A Service that came later takes nothing back. Times are whole seconds; within one, revisions tell.
    let revision = |version: &str| version.parse::<u64>().ok();
    let awaits = |service: &Service| {
        let (made, version) = (&service.metadata.creation_timestamp, service.metadata.resource_version.as_deref());
        selects(service, Some(&pod.labels))
            && (made.as_ref().map(|made| made.0), version.and_then(revision))
                < (Some(since), revision(&pod.identity.resource_version))
    };
    let is_awaited = c.now.duration_since(since).abs() < UNREACHED_MAX
        && c.view.services.namespace(&pod.identity.key.namespace).any(|(_, service)| awaits(service))
        && !(c.reached)(&pod.identity.uid);
    if is_awaited { Err(Some(after(c.now, REACHED_LOOK))) } else { Ok(()) }
}

/// Whether pods with these labels stand behind a Service.
pub fn selects(service: &Service, labels: Option<&Labels>) -> bool {
    let Some(selector) = service.spec.as_ref().and_then(|s| s.selector.as_ref()).filter(|s| !s.is_empty()) else {
        return false;
    };
    selector.iter().all(|(k, v)| labels.and_then(|l| l.get(k)) == Some(v))
}

/// Says why a pod ends. A Job's failure policy asks for it.
///
/// Source: Kubernetes documentation, "Disruptions", "Pod disruption conditions".
pub fn disrupted(pod: &Pod, now: Timestamp, reason: &str, message: &str) -> Action {
    let mut why = json!({
        "type": "DisruptionTarget",
        "status": "True",
        "reason": reason,
        "message": message,
        "lastTransitionTime": time(now),
    });
    if let Some(generation) = pod.generation {
        why["observedGeneration"] = generation.into();
    }
    Action::Conditions { object: pod.identity.clone(), conditions: vec![why] }
}

/// Takes back that a pod ends.
pub fn spared(pod: &Pod, now: Timestamp) -> Action {
    let none = json!({
        "type": "DisruptionTarget",
        "status": "False",
        "reason": null,
        "message": null,
        "lastTransitionTime": time(now),
    });
    Action::Conditions { object: pod.identity.clone(), conditions: vec![none] }
}

/// Says that a pod has ended, in the place of a node that cannot. Whoever waits for its end, as a Job may, goes on.
pub fn failed(key: &Key, pod: &Pod) -> Action {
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
    fn available_is_ready_for_long_enough() {
        let check = |status: &str, since: &str, min_seconds: i32, expect: Result<(), Option<i64>>| {
            let ready = json!({"type": "Ready", "status": status, "lastTransitionTime": since});
            let world = World::of([object("v1", "Pod", "p", json!({"status": {"conditions": [ready]}}))]);
            let pod = world.view.pods.get(&Key::new("d", "p")).unwrap();
            let now = Timestamp::from_second(100).unwrap();
            let seen = availability(&Context { now, ..world.context() }, pod, min_seconds)
                .map_err(|at| at.map(|t| t.as_second()));
            assert_eq!(seen, expect, "{status} {since} {min_seconds}");
        };
        let at = "1970-01-01T00:01:30Z";
        check("True", at, 0, Ok(()));
        check("True", at, -5, Ok(()));
        check("True", at, 10, Ok(()));
        check("True", at, 11, Err(Some(101)));
        check("True", "9999-12-30T00:00:00Z", 0, Ok(()));
        check("False", at, 0, Err(None));
    }

    /// The pod is Ready since second 100.
    #[test]
    fn an_endpoint_is_available_when_all_nodes_know_it() {
        let check = |what: &str, (app, made): (&str, i64), reached: bool, now: i64, expect: bool| {
            let second = |second| Timestamp::from_second(second).unwrap();
            let ready = json!({"type": "Ready", "status": "True", "lastTransitionTime": time(second(100))});
            let pod = json!({"metadata": {"labels": {"app": "a"}}, "status": {"conditions": [ready]}});
            let service =
                json!({"metadata": {"creationTimestamp": time(second(made))}, "spec": {"selector": {"app": app}}});
            let mut world = World::of([object("v1", "Pod", "p", pod), object("v1", "Service", "s", service)]);
            world.reached = Box::new(move |_| reached);
            let pod = world.view.pods.get(&Key::new("d", "p")).unwrap();
            let seen = availability(&Context { now: second(now), ..world.context() }, pod, 0);
            assert_eq!(seen, if expect { Ok(()) } else { Err(Some(second(now) + REACHED_LOOK)) }, "{what}");
        };
        check("all know", ("a", 90), true, 101, true);
        check("one does not", ("a", 90), false, 101, false);
        check("one never will", ("a", 90), false, 105, true);
        check("its node's clock is far ahead", ("a", 0), false, 10, true);
        check("it is no endpoint", ("b", 90), false, 101, true);
        check("it was available before its Service came", ("a", 101), false, 101, true);
    }
}
