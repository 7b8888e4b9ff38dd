//! Simulation scenario for StatefulSets under node failures. No two pods may run under one name, whatever happens to
//! their nodes. A partitioned node keeps running its members until its lease expires.

use crate::clients::{self, kind};
use crate::invariants::{COMPLETE, ONE_PLACE, Violation, is_active};
use crate::objects;
use crate::order::{NAMESPACE, ScriptedWrite};
use crate::rng::Rng;
use crate::world::World;
use skiff_failover::fencing::runs_once;
use skiff_json::{Value, json};
use skiff_view::{Key, Pod, View};
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// The pods that are really running, whether or not the control plane knows.
#[derive(Default)]
pub struct Members {
    /// The node of each pod, by name and then by UID.
    running: BTreeMap<Key, BTreeMap<String, usize>>,
    /// The UIDs of pods with an armed lease. The others keep running when their node is cut off.
    leased: BTreeSet<String>,
    pub broken: Option<Violation>,
}

pub fn is_member(pod: &Pod) -> bool {
    pod.identity.controller().is_some_and(|owner| runs_once(&owner.kind))
}

impl Members {
    /// Records that a node starts a member. `has_ended` is whether a node's lease has expired, which stops its leased
    /// pods.
    pub fn starts(&mut self, key: &Key, uid: &str, node: usize, has_ended: impl Fn(usize) -> bool) {
        let instances = self.running.entry(key.clone()).or_default();
        instances.retain(|uid, node| !has_ended(*node) || !self.leased.contains(uid));
        if let Some((other, on)) = instances.iter().find(|(other, _)| *other != uid) {
            let detail = format!("{key} starts on node {node} while {other} runs on node {on}");
            self.broken.get_or_insert(Violation::new(ONE_PLACE, detail));
        }
        instances.insert(uid.to_owned(), node);
    }

    pub fn set_leased(&mut self, uid: &str, is_leased: bool) {
        match is_leased {
            true => self.leased.insert(uid.to_owned()),
            false => self.leased.remove(uid),
        };
    }

    /// A node's lease has expired. Its pods that were not moved start again.
    pub fn freeze(&mut self, on: usize) {
        self.running
            .values_mut()
            .for_each(|instances| instances.retain(|uid, node| *node != on || !self.leased.contains(uid)));
    }

    pub fn power_off(&mut self, on: usize) {
        self.running.values_mut().for_each(|instances| instances.retain(|_, node| *node != on));
    }

    pub fn ended(&mut self, key: &Key, uid: &str) {
        if let Some(instances) = self.running.get_mut(key) {
            instances.remove(uid);
        }
    }
}

/// Scripted writes that create, scale and roll out StatefulSets.
pub fn wishes(rng: &mut Rng) -> Vec<VecDeque<ScriptedWrite>> {
    let namespace = json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": NAMESPACE}});
    let mut chains = vec![VecDeque::from([ScriptedWrite::Create(kind("", "namespaces"), "", namespace)])];
    let sets = kind("apps", "statefulsets");
    for name in ["db", "queue"] {
        let mut chain =
            VecDeque::from([ScriptedWrite::Create(sets.clone(), NAMESPACE, objects::stateful_set(rng, name))]);
        for _ in 0..rng.below(6) {
            let version = rng.pick(&["0", "1", "2", "3", "broken"]).unwrap_or("0");
            let spec = if rng.chance(300) { json!({"replicas": rng.below(5)}) } else { versioned(version) };
            chain.push_back(ScriptedWrite::Patch(sets.clone(), name, json!({"spec": spec})));
        }
        chains.push(chain);
    }
    chains
}

fn versioned(version: &str) -> Value {
    json!({"template": {"metadata": {"annotations": {"version": version}}}})
}

/// Fixes broken versions once faults have stopped, and updates all members to the last one.
pub async fn leave(world: &mut World) {
    let sets: Vec<Key> = world.truth.stateful_sets.iter().map(|(key, _)| key.clone()).collect();
    for key in sets {
        let mut spec = versioned("last");
        spec["updateStrategy"] = json!({"type": "RollingUpdate", "rollingUpdate": {"partition": 0}});
        let result = clients::patch(world, "apps", "statefulsets", &key, json!({"spec": spec})).await;
        clients::report(world, "mends", &key.name, result).await;
    }
}

/// Checks that each set has all its members, and that they are ready.
pub fn complete(view: &View) -> Result<(), Violation> {
    for (key, set) in view.stateful_sets.iter() {
        let members = || view.pods_of(set.metadata.uid.as_deref().unwrap_or_default());
        if members().any(|(_, pod)| pod.node.is_none()) {
            // A pending member has no eligible node, for example because its disk is lost. That is checked elsewhere,
            // and the others wait for it.
            continue;
        }
        let wanted = set.spec.as_ref().and_then(|spec| spec.replicas).unwrap_or(1);
        let serving = members().filter(|(_, pod)| is_active(pod) && pod.is_ready()).count();
        if serving != wanted as usize {
            return Err(Violation::new(COMPLETE, format!("{key} has {serving} members that serve of {wanted}")));
        }
        let updated = set.status.as_ref().and_then(|status| status.updated_replicas).unwrap_or(0);
        if updated != wanted {
            return Err(Violation::new(COMPLETE, format!("{key} has {updated} members as they are to be of {wanted}")));
        }
    }
    Ok(())
}
