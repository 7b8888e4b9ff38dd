//! What a fake node makes of what it is told: every pod that it gets runs and is ready at once, and one that is being deleted is gone at once.

use jiff::Timestamp;
use serde::Deserialize;
use serde_json::json;
use skiff_proto::fleet as pb;
use skiff_proto::fleet::from_agent::Message as Up;
use skiff_reconcile::NODE_LOST;
use std::collections::HashMap;

/// The label whose value a change of a pod is known by again at its node.
pub const PROBE: &str = "bench.skiff.dev/probe";

/// As much of a pod as a fake node reads.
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

/// What became of an object that a node was told.
#[derive(Debug, Default, PartialEq)]
pub struct Outcome {
    /// To be reported.
    pub report: Option<Up>,
    /// The node did not have this pod before.
    pub came: bool,
    /// The node has this pod no more.
    pub went: bool,
    /// The control plane took the node for lost, and said that this pod is not ready.
    pub spoken_for: bool,
    /// The value of the label [`PROBE`], where it is there.
    pub probe: Option<String>,
}

/// A fake node's pods, by uid: whether they are being deleted.
#[derive(Default)]
pub struct Pods {
    known: HashMap<String, bool>,
    subnet: Option<skiff_types::cidr::Cidr>,
    given: u32,
}

impl Pods {
    /// `subnet`: the node's range of pod addresses (`10.42.1.0/24`).
    pub fn new(subnet: &str) -> Pods {
        let parsed = skiff_types::cidr::Cidr::lenient(subnet);
        Pods { subnet: parsed, ..Pods::default() }
    }

    /// Takes in an object; only pods matter. The same one again is told nothing of: what was reported holds, unless the control plane has spoken for the node.
    ///
    /// # Errors
    /// It is a pod that cannot be read.
    pub fn take(&mut self, object: &pb::Object, now: Timestamp) -> Result<Outcome, serde_json::Error> {
        let mut outcome = Outcome::default();
        if object.resource != "pods" {
            return Ok(outcome);
        }
        if object.json.is_empty() {
            outcome.went = self.known.remove(&object.uid).is_some();
            return Ok(outcome);
        }
        let pod: Pod = serde_json::from_slice(&object.json)?;
        let ends = pod.metadata.deletion_timestamp.is_some();
        let before = self.known.insert(object.uid.clone(), ends);
        outcome.came = before.is_none();
        outcome.probe = pod.metadata.labels.get(PROBE).cloned();
        outcome.spoken_for = pod.status.conditions.iter().any(|one| one.reason.as_deref() == Some(NODE_LOST));
        let (namespace, name, uid) = (object.namespace.clone(), object.name.clone(), object.uid.clone());
        outcome.report = match (before, ends) {
            (None | Some(false), true) => Some(Up::PodGone(pb::PodGone { namespace, name, uid })),
            (_, false) if outcome.came || outcome.spoken_for => {
                let address = pod.status.address.or_else(|| self.address());
                let status_json = Self::running(&pod.spec, address, now).to_string().into();
                Some(Up::PodStatus(pb::PodStatus { namespace, name, uid, status_json }))
            }
            _ => None,
        };
        Ok(outcome)
    }

    /// The status of a pod that runs and is ready.
    fn running(spec: &Spec, address: Option<String>, now: Timestamp) -> serde_json::Value {
        let now = skiff_api::meta::format_time(now);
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

    /// The next of the node's addresses, beginning anew behind the last one: fake pods answer on none of them.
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

    fn object(resource: &str, uid: &str, json: serde_json::Value) -> pb::Object {
        let json = if json.is_null() { Default::default() } else { json.to_string().into() };
        pb::Object { resource: resource.into(), uid: uid.into(), json, ..Default::default() }
    }

    #[test]
    fn a_fake_node_runs_what_it_is_told() {
        let mut pods = Pods::new("10.42.1.0/24");
        let mut check = |what: &str, object: pb::Object, report: &str, came: bool, went: bool, probe: Option<&str>| {
            let outcome = pods.take(&object, Timestamp::UNIX_EPOCH).unwrap();
            let reported = match &outcome.report {
                None => String::new(),
                Some(Up::PodStatus(status)) => {
                    let status: serde_json::Value = serde_json::from_slice(&status.status_json).unwrap();
                    let ready = status["conditions"].as_array().unwrap().iter().any(|c| c["type"] == "Ready");
                    assert!(ready && status["containerStatuses"][0]["name"] == "c", "{what}: {status}");
                    format!("runs at {}", status["podIP"].as_str().unwrap())
                }
                Some(Up::PodGone(_)) => "gone".into(),
                Some(other) => format!("{other:?}"),
            };
            assert_eq!(
                (&*reported, outcome.came, outcome.went, outcome.probe.as_deref()),
                (report, came, went, probe),
                "{what}"
            );
        };
        let spec = json!({"containers": [{"name": "c", "image": "i"}]});
        let live = json!({"metadata": {"name": "p"}, "spec": spec});
        let probed = json!({"metadata": {"name": "p", "labels": {PROBE: "7"}}, "spec": spec});
        let ends = json!({"metadata": {"name": "p", "deletionTimestamp": "2026-01-01T00:00:00Z"}, "spec": spec});
        check("something else", object("configmaps", "c", live.clone()), "", false, false, None);
        check("new", object("pods", "a", live.clone()), "runs at 10.42.1.2", true, false, None);
        check("the next", object("pods", "b", live.clone()), "runs at 10.42.1.3", true, false, None);
        check("told again", object("pods", "a", live), "", false, false, None);
        let status = json!({"podIP": "10.42.1.2", "conditions": [{"type": "Ready", "reason": NODE_LOST}]});
        let lost = json!({"metadata": {"name": "p"}, "spec": spec, "status": status});
        check("the node was silent", object("pods", "a", lost), "runs at 10.42.1.2", false, false, None);
        check("changed", object("pods", "a", probed), "", false, false, Some("7"));
        check("is deleted", object("pods", "a", ends.clone()), "gone", false, false, None);
        check("still", object("pods", "a", ends.clone()), "", false, false, None);
        check("it went", object("pods", "a", json!(null)), "", false, true, None);
        check("of which nothing was known", object("pods", "x", json!(null)), "", false, false, None);
        check("new and deleted already", object("pods", "d", ends), "gone", true, false, None);
    }

    #[test]
    fn addresses_stay_in_the_range() {
        let check = |subnet: &str, count: usize, expect: Option<&str>| {
            let mut pods = Pods::new(subnet);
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
