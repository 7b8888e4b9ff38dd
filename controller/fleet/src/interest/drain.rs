//! Connection draining: a deleted pod is only stopped after every live node has removed it as an endpoint.
//!
//! The endpoints controller withdraws a pod as soon as it is deleted. The deletion is withheld from the pod's node
//! until every live node has acknowledged a revision in which no EndpointSlice offers the pod. This state is
//! independent of sessions, so a reconnect does not affect it.
//!
//! Endpoint state comes from the slices as they are sent to agents, because the view may be ahead.

use k8s_openapi::api::discovery::v1::EndpointSlice;
use skiff_view::{Key, Pod};
use std::collections::{BTreeMap, HashMap, HashSet};
use std::time::{Duration, Instant};

/// Maximum delay, in case a live node never acknowledges.
const WAIT_MAX: Duration = Duration::from_secs(30);

/// Endpoint state and withheld deletions, by pod UID.
#[derive(Default)]
pub struct Drains {
    endpoint_states: HashMap<String, EndpointState>,
    /// The pod UIDs in each slice.
    slices: HashMap<Key, Vec<String>>,
    /// Existing pods. Others are forgotten once no slice lists them.
    existing: HashSet<String>,
    waiting: BTreeMap<String, Waiting>,
}

/// A pod's state in the EndpointSlices.
#[derive(Default)]
struct EndpointState {
    /// The slices that list it, and whether they offer it for new connections.
    slices: BTreeMap<Key, bool>,
    /// The revision since which no slice offers it.
    withdrawn_at: u64,
    /// The revision since which a slice offers it.
    offered_at: Option<u64>,
}

impl EndpointState {
    fn is_offered(&self) -> bool {
        self.slices.values().any(|is_offered| *is_offered)
    }
}

struct Waiting {
    key: Key,
    since: Instant,
    /// The wait timed out, and the deletion was sent.
    has_timed_out: bool,
}

impl Drains {
    /// Applies a slice at a revision. `None` is a deletion.
    pub fn slice(&mut self, key: &Key, slice: Option<&EndpointSlice>, revision: u64) {
        let mut offers: BTreeMap<String, bool> = BTreeMap::new();
        for endpoint in slice.into_iter().flat_map(|slice| slice.endpoints.iter().flatten()) {
            let Some(uid) = endpoint.target_ref.as_ref().and_then(|target| target.uid.clone()) else { continue };
            // With `publishNotReadyAddresses`, a terminating pod stays `ready`.
            let conditions = endpoint.conditions.as_ref();
            let is_offered = conditions
                .is_none_or(|conditions| conditions.ready != Some(false) && conditions.terminating != Some(true));
            *offers.entry(uid).or_default() |= is_offered;
        }

        let previous_uids = self.slices.remove(key).unwrap_or_default();
        for uid in previous_uids.into_iter().filter(|uid| !offers.contains_key(uid)) {
            self.change(&uid, key, None, revision);
        }
        for (uid, is_offered) in &offers {
            self.change(uid, key, Some(*is_offered), revision);
        }

        if slice.is_some() {
            self.slices.insert(key.clone(), offers.into_keys().collect());
        }
    }

    /// Records whether a slice offers a pod, only lists it, or (`None`) dropped it.
    fn change(&mut self, uid: &str, slice: &Key, is_offered: Option<bool>, revision: u64) {
        let state = self.endpoint_states.entry(uid.to_owned()).or_default();
        // An unknown pod may have been offered until now.
        let was_offered = state.slices.is_empty() || state.is_offered();
        match is_offered {
            Some(is_offered) => state.slices.insert(slice.clone(), is_offered),
            None => state.slices.remove(slice),
        };

        if was_offered && !state.is_offered() {
            state.withdrawn_at = revision;
        }
        state.offered_at = state.is_offered().then(|| state.offered_at.unwrap_or(revision));
        if state.slices.is_empty() && !self.existing.contains(uid) {
            self.endpoint_states.remove(uid);
        }
    }

    /// The revision since which a pod is offered, if it is.
    pub fn offered_at(&self, uid: &str) -> Option<u64> {
        self.endpoint_states.get(uid)?.offered_at
    }

    /// Records that a pod exists.
    pub fn existing(&mut self, uid: &str) {
        self.existing.insert(uid.to_owned());
    }

    /// Whether to withhold this running pod's deletion. `acknowledged` returns whether every live node has applied a
    /// revision.
    pub fn holds(&mut self, key: &Key, pod: &Pod, now: Instant, is_acknowledged: impl Fn(u64) -> bool) -> bool {
        let uid = pod.identity.uid.as_str();
        let is_immediate = pod.deletion_grace_seconds == Some(0);
        let (is_offered, withdrawn_at) =
            self.endpoint_states.get(uid).map_or((false, 0), |state| (state.is_offered(), state.withdrawn_at));
        let is_drained = || !is_offered && (withdrawn_at == 0 || is_acknowledged(withdrawn_at));
        if is_immediate || is_drained() {
            self.waiting.remove(uid);
            return false;
        }

        let new_entry = || Waiting { key: key.clone(), since: now, has_timed_out: false };
        let waiting = self.waiting.entry(uid.to_owned()).or_insert_with(new_entry);
        if !waiting.has_timed_out && now.duration_since(waiting.since) > WAIT_MAX {
            waiting.has_timed_out = true;
            let reason = if is_offered {
                "an EndpointSlice still offers this pod"
            } else {
                "a live node has not acknowledged this pod's removal from its endpoints"
            };
            tracing::warn!(pod = %key, "{reason}, {} s after its deletion; stopping it anyway", WAIT_MAX.as_secs());
        }
        !waiting.has_timed_out
    }

    /// Stops withholding the deletion of a pod that has exited.
    pub fn ended(&mut self, uid: &str) {
        self.waiting.remove(uid);
    }

    /// Forgets a deleted pod.
    pub fn gone(&mut self, uid: &str) {
        self.waiting.remove(uid);
        self.existing.remove(uid);
        if self.endpoint_states.get(uid).is_some_and(|state| state.slices.is_empty()) {
            self.endpoint_states.remove(uid);
        }
    }

    /// The pods whose deletion waits for acknowledgements.
    pub fn waiting(&self) -> Vec<Key> {
        let withheld = self.waiting.values().filter(|waiting| !waiting.has_timed_out);
        withheld.map(|waiting| waiting.key.clone()).collect()
    }

    pub fn is_waiting(&self) -> bool {
        self.waiting.values().any(|waiting| !waiting.has_timed_out)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_json::json;
    use skiff_view::{Resource, View};

    #[test]
    fn a_pod_is_offered_since_it_last_became_ready() {
        let mut drains = Drains::default();
        for (revision, ready, expected) in
            [(1, false, None), (2, true, Some(2)), (3, true, Some(2)), (4, false, None), (5, true, Some(5))]
        {
            let endpoint = json!({"addresses": [], "targetRef": {"uid": "a"}, "conditions": {"ready": ready}});
            let slice = json!({"addressType": "IPv4", "metadata": {}, "endpoints": [endpoint]});
            drains.slice(&Key::new("d", "s"), Some(&skiff_json::from_value(slice).unwrap()), revision);
            assert_eq!(drains.offered_at("a"), expected, "{revision}");
        }
    }

    /// Runs a script of slices (`slice a=ready,b=not`), removals (`gone`) and acknowledgements, one per revision, then
    /// checks whether the deletion is withheld.
    #[test]
    fn deletion_waits_for_acknowledgements() {
        let check = |script: &[&str], acknowledged: u64, grace: i64, expected: bool| {
            let mut drains = Drains::default();
            drains.existing("a");

            for (revision, step) in script.iter().enumerate() {
                let slice = step.split_once(' ').map(|(_, pods)| {
                    let endpoints = pods.split(',').filter_map(|pod| pod.split_once('=')).map(|(uid, state)| {
                        let ready = state != "not";
                        let terminating = state == "published";
                        json!({"addresses": [], "targetRef": {"uid": uid}, "conditions": {"ready": ready, "terminating": terminating}})
                    });
                    let slice = json!({"addressType": "IPv4", "metadata": {}, "endpoints": endpoints.collect::<Vec<_>>(), "ports": []});
                    skiff_json::from_value(slice).unwrap()
                });
                drains.slice(&Key::new("d", "s"), slice.as_ref(), revision as u64 + 1);
            }

            let pod =
                json!({"metadata": {"uid": "a", "deletionGracePeriodSeconds": grace}, "spec": {"containers": []}});
            let key = Key::new("d", "a");
            let now = Instant::now();
            let mut view = View::default();

            view.apply(&Resource::new("", "v1", "pods"), &key, Some(pod.to_string().as_bytes())).unwrap();
            let pod = view.pods.get(&key).unwrap();
            let is_withheld = drains.holds(&key, pod, now, |revision| acknowledged >= revision);

            assert_eq!(is_withheld, expected, "{script:?} acknowledged {acknowledged}");
            assert_eq!(drains.is_waiting(), expected);

            if expected {
                for multiple in [2, 3] {
                    assert!(
                        !drains.holds(&key, pod, now + WAIT_MAX * multiple, |_| false),
                        "the wait is bounded and does not restart"
                    );
                }
                assert!(!drains.is_waiting());
            }
        };

        check(&[], 0, 30, false);
        check(&["slice b=ready"], 0, 30, false);
        check(&["slice a=ready"], 9, 30, true);
        check(&["slice a=ready", "slice a=not"], 1, 30, true);
        check(&["slice a=ready", "slice a=not"], 2, 30, false);
        check(&["slice a=ready", "slice b=ready"], 1, 30, true);
        check(&["slice a=ready", "slice b=ready"], 2, 30, false);
        check(&["slice a=ready", "gone"], 1, 30, true);
        check(&["slice a=ready", "gone"], 2, 30, false);
        check(&["slice a=ready", "slice a=not", "slice a=not,b=ready"], 2, 30, false);
        check(&["slice a=ready", "slice a=not", "slice a=ready"], 3, 30, true);
        check(&["slice a=not"], 0, 30, true);
        check(&["slice a=not"], 1, 30, false);
        check(&["slice a=ready"], 0, 0, false);

        // A Service with `publishNotReadyAddresses`.
        check(&["slice a=ready", "slice a=published"], 1, 30, true);
        check(&["slice a=ready", "slice a=published"], 2, 30, false);
    }

    #[test]
    fn forgets_deleted_pods() {
        let mut drains = Drains::default();
        let slice = json!({"addressType": "IPv4", "metadata": {}, "endpoints": [{"addresses": [], "targetRef": {"uid": "a"}}], "ports": []});
        let slice: EndpointSlice = skiff_json::from_value(slice).unwrap();
        let key = Key::new("d", "s");
        drains.existing("a");
        drains.slice(&key, Some(&slice), 1);
        drains.gone("a");

        // The slice arrives late.
        drains.slice(&key, Some(&slice), 2);
        drains.slice(&key, None, 3);

        let is_empty = |drains: &Drains| {
            drains.endpoint_states.is_empty()
                && drains.slices.is_empty()
                && drains.waiting.is_empty()
                && drains.existing.is_empty()
        };

        assert!(is_empty(&drains));
        drains.existing("a");
        drains.slice(&key, Some(&slice), 4);
        drains.slice(&key, None, 5);
        drains.gone("a");

        assert!(is_empty(&drains));
    }
}
