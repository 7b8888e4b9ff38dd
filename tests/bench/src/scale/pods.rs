//! Simulated pods of a fake node: new pods become Running and Ready immediately, and deleted ones terminate
//! immediately.

use jiff::Timestamp;
use serde::Deserialize;
use skiff_json::json;
use skiff_proto::fleet as pb;
use skiff_proto::fleet::from_agent::Message as Up;
use skiff_reconcile::NODE_LOST;
use std::collections::HashMap;

/// The label that identifies a probe update when it reaches the node.
pub const PROBE: &str = "bench.skiff.dev/probe";

/// The pod fields that a fake node reads.
#[derive(Deserialize)]
struct Pod {
    metadata: Metadata,
    #[serde(default)]
    spec: Spec,
    #[serde(default)]
    status: Status,
}

#[derive(Default, Deserialize)]
struct Status {
    #[serde(rename = "podIP")]
    address: Option<String>,
    #[serde(default)]
    conditions: Vec<Condition>,
}

#[derive(Deserialize)]
struct Condition {
    reason: Option<String>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Metadata {
    #[serde(default)]
    labels: HashMap<String, String>,
    deletion_timestamp: Option<String>,
}

#[derive(Default, Deserialize)]
struct Spec {
    #[serde(default)]
    containers: Vec<Container>,
}

#[derive(Deserialize)]
struct Container {
    name: String,
    #[serde(default)]
    image: String,
}

/// The result of applying one object.
#[derive(Debug, Default, PartialEq)]
pub struct Outcome {
    /// The report to send.
    pub report: Option<Up>,
    /// The node did not have this pod before.
    pub added: bool,
    /// The pod was removed from the node.
    pub removed: bool,
    /// The control plane considered the node lost and marked this pod not ready.
    pub marked_lost: bool,
    /// The value of the [`PROBE`] label, if set.
    pub probe: Option<String>,
}

/// A fake node's pods by UID, each with whether it is being deleted.
#[derive(Default)]
pub struct FakePods {
    known: HashMap<String, bool>,
    subnet: Option<skiff_types::cidr::Cidr>,
    given: u32,
}

impl FakePods {
    /// `subnet`: the node's range of pod addresses (`10.42.1.0/24`).
    pub fn new(subnet: &str) -> FakePods {
        let parsed = skiff_types::cidr::Cidr::lenient(subnet);
        FakePods { subnet: parsed, ..FakePods::default() }
    }

    /// Applies an object, ignoring everything but pods. A known pod is reported again only if the control plane
    /// overwrote its status.
    ///
    /// # Errors
    /// Fails if a pod cannot be decoded.
    pub fn apply(&mut self, object: &pb::Object, now: Timestamp) -> Result<Outcome, skiff_json::Error> {
        let mut outcome = Outcome::default();
        if object.resource != "pods" {
            return Ok(outcome);
        }
        if object.json.is_empty() {
            outcome.removed = self.known.remove(&object.uid).is_some();
            return Ok(outcome);
        }

        let pod: Pod = skiff_json::from_slice(&object.json)?;
        let is_deleting = pod.metadata.deletion_timestamp.is_some();
        let was_deleting = self.known.insert(object.uid.clone(), is_deleting);
        outcome.added = was_deleting.is_none();
        outcome.probe = pod.metadata.labels.get(PROBE).cloned();
        outcome.marked_lost =
            pod.status.conditions.iter().any(|condition| condition.reason.as_deref() == Some(NODE_LOST));

        let namespace = object.namespace.clone();
        let name = object.name.clone();
        let uid = object.uid.clone();
        outcome.report = match (was_deleting, is_deleting) {
            (None | Some(false), true) => Some(Up::PodGone(pb::PodGone { namespace, name, uid })),
            (_, false) if outcome.added || outcome.marked_lost => {
                let address = pod.status.address.or_else(|| self.address());
                let status_json = Self::running(&pod.spec, address, now).to_string().into();
                Some(Up::PodStatus(pb::PodStatus { namespace, name, uid, status_json }))
            }
            _ => None,
        };

        Ok(outcome)
    }

    /// Builds the status of a running, ready pod.
    fn running(spec: &Spec, address: Option<String>, now: Timestamp) -> skiff_json::Value {
        let now = skiff_types::meta::format_time(now);
        let conditions: Vec<_> = ["PodReadyToStartContainers", "Initialized", "ContainersReady", "Ready"]
            .map(|kind| json!({"type": kind, "status": "True", "lastProbeTime": null, "lastTransitionTime": now}))
            .into();
        let containers = spec.containers.iter().map(|container| {
            json!({"name": container.name, "image": container.image, "imageID": "", "ready": true, "started": true,
                "restartCount": 0, "state": {"running": {"startedAt": now}}})
        });
        let containers: Vec<_> = containers.collect();

        json!({
            "phase": "Running", "podIP": address, "podIPs": [{"ip": address}], "startTime": now,
            "conditions": conditions, "containerStatuses": containers,
        })
    }

    /// Returns the next pod IP, wrapping around. Duplicates are harmless because fake pods serve no traffic.
    fn address(&mut self) -> Option<String> {
        let subnet = self.subnet.filter(|subnet| subnet.base().is_ipv4())?;
        let size = u32::try_from(subnet.size()).ok()?;
        let usable = size.checked_sub(3).filter(|n| *n > 0)?;

        let offset = self.given % usable + 2;
        self.given = self.given.wrapping_add(1);
        subnet.nth(offset.into()).map(|address| address.to_string())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn object(resource: &str, uid: &str, json: skiff_json::Value) -> pb::Object {
        let json = if json.is_null() { Default::default() } else { json.to_string().into() };
        pb::Object { resource: resource.into(), uid: uid.into(), json, ..Default::default() }
    }

    #[test]
    fn fake_node_reports_assigned_pods() {
        let mut pods = FakePods::new("10.42.1.0/24");
        let mut check =
            |what: &str, object: pb::Object, report: &str, added: bool, removed: bool, probe: Option<&str>| {
                let outcome = pods.apply(&object, Timestamp::UNIX_EPOCH).unwrap();
                let reported = match &outcome.report {
                    None => String::new(),
                    Some(Up::PodStatus(status)) => {
                        let status: skiff_json::Value = skiff_json::from_slice(&status.status_json).unwrap();
                        let ready = status["conditions"]
                            .as_array()
                            .unwrap()
                            .iter()
                            .any(|condition| condition["type"] == "Ready");
                        assert!(ready && status["containerStatuses"][0]["name"] == "c", "{what}: {status}");
                        format!("runs at {}", status["podIP"].as_str().unwrap())
                    }
                    Some(Up::PodGone(_)) => "gone".into(),
                    Some(other) => format!("{other:?}"),
                };
                assert_eq!(
                    (&*reported, outcome.added, outcome.removed, outcome.probe.as_deref()),
                    (report, added, removed, probe),
                    "{what}"
                );
            };

        let spec = json!({"containers": [{"name": "c", "image": "i"}]});
        let live = json!({"metadata": {"name": "p"}, "spec": spec});
        let probed = json!({"metadata": {"name": "p", "labels": {PROBE: "7"}}, "spec": spec});
        let deleting = json!({"metadata": {"name": "p", "deletionTimestamp": "2026-01-01T00:00:00Z"}, "spec": spec});

        check("something else", object("configmaps", "c", live.clone()), "", false, false, None);
        check("new", object("pods", "a", live.clone()), "runs at 10.42.1.2", true, false, None);
        check("the next", object("pods", "b", live.clone()), "runs at 10.42.1.3", true, false, None);
        check("repeated event", object("pods", "a", live), "", false, false, None);

        let status = json!({"podIP": "10.42.1.2", "conditions": [{"type": "Ready", "reason": NODE_LOST}]});
        let lost = json!({"metadata": {"name": "p"}, "spec": spec, "status": status});
        check("the node was silent", object("pods", "a", lost), "runs at 10.42.1.2", false, false, None);

        check("changed", object("pods", "a", probed), "", false, false, Some("7"));
        check("is deleted", object("pods", "a", deleting.clone()), "gone", false, false, None);
        check("still", object("pods", "a", deleting.clone()), "", false, false, None);
        check("deleted", object("pods", "a", json!(null)), "", false, true, None);
        check("of which nothing was known", object("pods", "x", json!(null)), "", false, false, None);
        check("new and deleted already", object("pods", "d", deleting), "gone", true, false, None);
    }

    #[test]
    fn addresses_stay_in_the_range() {
        let check = |subnet: &str, count: usize, expect: Option<&str>| {
            let mut pods = FakePods::new(subnet);
            let last = (0..count).map(|_| pods.address()).last().flatten();
            assert_eq!(last.as_deref(), expect, "{subnet} after {count}");
        };
        check("10.42.1.0/24", 1, Some("10.42.1.2"));
        check("10.42.1.0/24", 253, Some("10.42.1.254"));
        check("10.42.1.0/24", 254, Some("10.42.1.2"));
        check("10.42.1.0/32", 1, None);
        check("", 1, None);
    }
}
