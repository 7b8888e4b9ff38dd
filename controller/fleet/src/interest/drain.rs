//! A pod that served is told to stop only after every live node has taken in that it is no endpoint any more; otherwise clients would still be sent to it.
//!
//! The endpoints controller withdraws a pod the moment its deletion is asked for. What is held back here is the news of the deletion, from the pod's own node, until every
//! live node has acknowledged a revision in which no EndpointSlice offers the pod. Who waits belongs to the service, so a session that begins anew changes nothing.
//!
//! What is offered is taken from the slices as agents are told of them, not from the view, which may be ahead of that.

use k8s_openapi::api::discovery::v1::EndpointSlice;
use skiff_view::{Key, Pod};
use std::collections::{BTreeMap, HashMap, HashSet};
use std::time::{Duration, Instant};

/// A node that lives and never acknowledges must not hold a deletion for ever.
const WAIT_MAX: Duration = Duration::from_secs(30);

/// Pods that serve, and pods whose deletion is held back; by uid.
#[derive(Default)]
pub struct Drains {
    served: HashMap<String, Served>,
    /// Who is in each slice.
    slices: HashMap<Key, Vec<String>>,
    /// Pods that there are: of others nothing is kept once no slice lists them.
    there: HashSet<String>,
    waiting: BTreeMap<String, Waiting>,
}

/// What the slices say of a pod.
#[derive(Default)]
struct Served {
    /// The slices that list it, and whether they offer it for new connections.
    slices: BTreeMap<Key, bool>,
    /// The first revision since which none offers it.
    withdrawn_at: u64,
    /// The first since which one does.
    offered_at: Option<u64>,
}

impl Served {
    fn is_offered(&self) -> bool {
        self.slices.values().any(|offered| *offered)
    }
}

struct Waiting {
    key: Key,
    since: Instant,
    /// It has waited for too long, and was told.
    let_go: bool,
}

impl Drains {
    /// Takes in a slice as of a revision; None where it is gone.
    pub fn slice(&mut self, key: &Key, slice: Option<&EndpointSlice>, revision: u64) {
        let mut now: BTreeMap<String, bool> = BTreeMap::new();
        for endpoint in slice.into_iter().flat_map(|slice| slice.endpoints.iter().flatten()) {
            let Some(uid) = endpoint.target_ref.as_ref().and_then(|target| target.uid.clone()) else { continue };
            // A Service may publish those that are not ready, and then one that ends is `ready` to its end.
            let offered = endpoint.conditions.as_ref();
            let offered = offered.is_none_or(|c| c.ready != Some(false) && c.terminating != Some(true));
            *now.entry(uid).or_default() |= offered;
        }
        let before = self.slices.remove(key).unwrap_or_default();
        for uid in before.into_iter().filter(|uid| !now.contains_key(uid)) {
            self.change(&uid, key, None, revision);
        }
        for (uid, offered) in &now {
            self.change(uid, key, Some(*offered), revision);
        }
        if slice.is_some() {
            self.slices.insert(key.clone(), now.into_keys().collect());
        }
    }

    /// A slice offers a pod or only lists it, or (None) does so no longer.
    fn change(&mut self, uid: &str, slice: &Key, offered: Option<bool>, revision: u64) {
        let served = self.served.entry(uid.to_owned()).or_default();
        // What was not known before may have been offered until a moment ago.
        let was_offered = served.slices.is_empty() || served.is_offered();
        match offered {
            Some(offered) => served.slices.insert(slice.clone(), offered),
            None => served.slices.remove(slice),
        };
        if was_offered && !served.is_offered() {
            served.withdrawn_at = revision;
        }
        served.offered_at = served.is_offered().then(|| served.offered_at.unwrap_or(revision));
        if served.slices.is_empty() && !self.there.contains(uid) {
            self.served.remove(uid);
        }
    }

    /// The revision since which a pod is offered, if it is.
    pub fn offered_at(&self, uid: &str) -> Option<u64> {
        self.served.get(uid)?.offered_at
    }

    /// A pod runs somewhere.
    pub fn there(&mut self, uid: &str) {
        self.there.insert(uid.to_owned());
    }

    /// Whether the deletion of this pod, which is running, must not be told now. `acknowledged` says whether every live node has taken in a revision.
    pub fn holds(&mut self, key: &Key, pod: &Pod, now: Instant, acknowledged: impl Fn(u64) -> bool) -> bool {
        let uid = pod.identity.uid.as_str();
        let at_once = pod.deletion_grace_seconds == Some(0);
        let (offered, withdrawn_at) = self.served.get(uid).map_or((false, 0), |s| (s.is_offered(), s.withdrawn_at));
        if at_once || !offered && (withdrawn_at == 0 || acknowledged(withdrawn_at)) {
            self.waiting.remove(uid);
            return false;
        }
        let fresh = || Waiting { key: key.clone(), since: now, let_go: false };
        let waiting = self.waiting.entry(uid.to_owned()).or_insert_with(fresh);
        if !waiting.let_go && now.duration_since(waiting.since) > WAIT_MAX {
            waiting.let_go = true;
            let why = match offered {
                true => "an EndpointSlice still offers this pod",
                false => "a live node has not taken in that this pod is no endpoint any more",
            };
            tracing::warn!(pod = %key, "{why}, {} s after its deletion; it is stopped now", WAIT_MAX.as_secs());
        }
        !waiting.let_go
    }

    /// A pod has ended by itself: there is nothing to hold back.
    pub fn ended(&mut self, uid: &str) {
        self.waiting.remove(uid);
    }

    /// Forgets a pod that is no more.
    pub fn gone(&mut self, uid: &str) {
        self.waiting.remove(uid);
        self.there.remove(uid);
        if self.served.get(uid).is_some_and(|served| served.slices.is_empty()) {
            self.served.remove(uid);
        }
    }

    /// The pods that wait: acknowledgements matter to these.
    pub fn waiting(&self) -> Vec<Key> {
        let held = self.waiting.values().filter(|waiting| !waiting.let_go);
        held.map(|waiting| waiting.key.clone()).collect()
    }

    pub fn is_waiting(&self) -> bool {
        self.waiting.values().any(|waiting| !waiting.let_go)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;
    use skiff_view::{Resource, View};

    #[test]
    fn a_pod_is_offered_since_it_last_became_ready() {
        let mut drains = Drains::default();
        for (revision, ready, expect) in
            [(1, false, None), (2, true, Some(2)), (3, true, Some(2)), (4, false, None), (5, true, Some(5))]
        {
            let endpoint = json!({"addresses": [], "targetRef": {"uid": "a"}, "conditions": {"ready": ready}});
            let slice = json!({"addressType": "IPv4", "metadata": {}, "endpoints": [endpoint]});
            drains.slice(&Key::new("d", "s"), Some(&serde_json::from_value(slice).unwrap()), revision);
            assert_eq!(drains.offered_at("a"), expect, "{revision}");
        }
    }

    /// A script of slices (`slice a=ready,b=not`), removals (`gone`) and acknowledgements, each at the next revision; then whether the pod is held.
    #[test]
    fn a_deletion_waits_for_those_who_may_still_send() {
        let check = |script: &[&str], acknowledged: u64, grace: i64, expect: bool| {
            let mut drains = Drains::default();
            drains.there("a");
            for (revision, step) in script.iter().enumerate() {
                let slice = step.split_once(' ').map(|(_, pods)| {
                    let endpoints = pods.split(',').filter_map(|pod| pod.split_once('=')).map(|(uid, state)| {
                        let (ready, terminating) = (state != "not", state == "published");
                        json!({"addresses": [], "targetRef": {"uid": uid}, "conditions": {"ready": ready, "terminating": terminating}})
                    });
                    let slice = json!({"addressType": "IPv4", "metadata": {}, "endpoints": endpoints.collect::<Vec<_>>(), "ports": []});
                    serde_json::from_value(slice).unwrap()
                });
                drains.slice(&Key::new("d", "s"), slice.as_ref(), revision as u64 + 1);
            }
            let pod =
                json!({"metadata": {"uid": "a", "deletionGracePeriodSeconds": grace}, "spec": {"containers": []}});
            let (key, now, mut view) = (Key::new("d", "a"), Instant::now(), View::default());
            view.apply(&Resource::new("", "v1", "pods"), &key, Some(pod.to_string().as_bytes())).unwrap();
            let pod = view.pods.get(&key).unwrap();
            let held = drains.holds(&key, pod, now, |revision| acknowledged >= revision);
            assert_eq!(held, expect, "{script:?} acknowledged {acknowledged}");
            assert_eq!(drains.is_waiting(), expect);
            if expect {
                for again in [2, 3] {
                    assert!(!drains.holds(&key, pod, now + WAIT_MAX * again, |_| false), "not for ever, and not again");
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
        // A Service that publishes those that are not ready.
        check(&["slice a=ready", "slice a=published"], 1, 30, true);
        check(&["slice a=ready", "slice a=published"], 2, 30, false);
    }

    #[test]
    fn nothing_is_kept_of_pods_that_are_gone() {
        let mut drains = Drains::default();
        let slice = json!({"addressType": "IPv4", "metadata": {}, "endpoints": [{"addresses": [], "targetRef": {"uid": "a"}}], "ports": []});
        let slice: EndpointSlice = serde_json::from_value(slice).unwrap();
        let key = Key::new("d", "s");
        drains.there("a");
        drains.slice(&key, Some(&slice), 1);
        drains.gone("a");
        // The slice comes late.
        drains.slice(&key, Some(&slice), 2);
        drains.slice(&key, None, 3);
        let nothing = |drains: &Drains| {
            drains.served.is_empty() && drains.slices.is_empty() && drains.waiting.is_empty() && drains.there.is_empty()
        };
        assert!(nothing(&drains));
        drains.there("a");
        drains.slice(&key, Some(&slice), 4);
        drains.slice(&key, None, 5);
        drains.gone("a");
        assert!(nothing(&drains));
    }
}
