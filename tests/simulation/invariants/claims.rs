//! Storage invariants: PVCs and PVs bind one to one, nothing in use is deleted, and pods run where their data is.

use super::accessors::{bound_to, is_active};
use super::{DATA, ONE_VOLUME, PLAN_MS, REACHED, USED, Violation};
use k8s_openapi::api::core::v1::PersistentVolume;
use skiff_failover::fencing::only_node;
use skiff_view::{Change, ClaimState, Key, Pod, View};
use std::collections::{BTreeMap, BTreeSet};

#[derive(Default)]
pub struct Claims {
    /// Each pod's binding time, by UID.
    bound_ms: BTreeMap<String, i64>,
    /// The UIDs of pods with a claim that was created again after they were bound.
    with_recreated_claim: BTreeSet<String>,
}

/// The UID of a volume's claim.
fn taken_by(volume: &PersistentVolume) -> Option<&str> {
    volume.spec.as_ref()?.claim_ref.as_ref()?.uid.as_deref()
}

impl Claims {
    pub fn pod(&mut self, view: &View, change: &Change, now_ms: i64) {
        if let Some(pod) = view.pods.get(&change.key).filter(|pod| pod.node.is_some() && !pod.claims.is_empty()) {
            self.bound_ms.entry(pod.identity.uid.clone()).or_insert(now_ms);
        }
    }

    pub fn claim(&mut self, before: &View, after: &View, change: &Change, now_ms: i64) -> Result<(), Violation> {
        let key = &change.key;
        if before.persistent_volume_claims.get(key).is_none() {
            let bound = after.pods_with_claim(key).filter(|(_, pod)| bound_to(pod).is_some());
            self.with_recreated_claim.extend(bound.map(|(_, pod)| pod.identity.uid.clone()));
        }

        let name = |view: &View, key: &Key| {
            view.persistent_volume_claims.get(key).and_then(|claim| claim.spec.as_ref()?.volume_name.clone())
        };
        if let Some(volume) = name(after, key).filter(|volume| name(before, key).as_ref() != Some(volume)) {
            let others = after.persistent_volume_claims.iter().map(|(other, _)| other);
            let mut others = others.filter(|other| *other != key && name(after, other).as_ref() == Some(&volume));
            if let Some(other) = others.next() {
                return Err(Violation::new(ONE_VOLUME, format!("{key} and {other} have {volume}")));
            }
        }

        // The controller that releases the claim may not have seen a pod that was just bound.
        let is_known = |pod: &Pod| self.bound_ms.get(&pod.identity.uid).is_some_and(|since| now_ms - since > PLAN_MS);
        let uses = |pod: &Pod| is_active(pod) && pod.claims.iter().any(|claim| **claim == *key.name);

        let mut pods = after.pods.namespace(&key.namespace).filter(|_| change.gone);
        match pods.find(|(_, pod)| uses(pod) && is_known(pod)) {
            Some((pod, _)) => Err(Violation::new(USED, format!("{key} was deleted while {pod} uses it"))),
            None => Ok(()),
        }
    }
}

pub fn volume(before: &View, after: &View, key: &Key) -> Result<(), Violation> {
    let taken = |view: &View| view.persistent_volumes.get(key).and_then(|volume| taken_by(volume).map(str::to_owned));
    match (taken(before), taken(after)) {
        (old, Some(claim)) if old.as_ref() != Some(&claim) => {
            let mut others = after.persistent_volumes.iter().filter(|(other, _)| *other != key);
            let other = others.find(|(_, volume)| taken_by(volume) == Some(&claim)).map(|(other, _)| other);
            other.map_or(Ok(()), |other| Err(Violation::new(ONE_VOLUME, format!("{key} and {other} are for {claim}"))))
        }
        (Some(claim), None) if after.persistent_volumes.get(key).is_none() => has_no_claim(after, key, &claim),
        _ => Ok(()),
    }
}

fn has_no_claim(view: &View, volume: &Key, claim: &str) -> Result<(), Violation> {
    let claim = view.identity(claim);
    claim.map_or(Ok(()), |claim| {
        Err(Violation::new(DATA, format!("{volume} was deleted, but {} still exists", claim.key)))
    })
}

/// Checks that no claim references a volume whose data a node removes.
pub fn data_may_go(view: &View, volume: &PersistentVolume) -> Result<(), Violation> {
    let key = Key::new("", volume.metadata.name.clone().unwrap_or_default());
    taken_by(volume).map_or(Ok(()), |claim| has_no_claim(view, &key, claim))
}

/// A volume of the pod that is on another node.
pub fn elsewhere(view: &View, pod: &Pod, node: &str) -> Option<String> {
    let volumes =
        pod.claims.iter().filter_map(|claim| view.volume_of(&Key::new(&pod.identity.key.namespace, &**claim)));
    let away = volumes.filter(|volume| only_node(volume).is_some_and(|only| only != node));
    away.filter_map(|volume| volume.metadata.name.clone()).next()
}

/// Whether a pod is waiting for a claim, regardless of the node.
pub fn are_missing(view: &View, pod: &Pod) -> bool {
    let state = |claim: &str| view.claim_state(&Key::new(&pod.identity.key.namespace, claim));
    pod.claims.iter().any(|claim| matches!(state(claim), ClaimState::Missing | ClaimState::Unbound))
}

/// At rest, pods run with their volumes, and provisioned volumes were deleted with their claims.
pub fn at_rest(view: &View, claims: &Claims) -> Result<(), Violation> {
    let has_all = |pod: &Pod| {
        let mut keys = pod.claims.iter().map(|claim| Key::new(&pod.identity.key.namespace, &**claim));
        // A claim deleted at the moment the pod was bound is an acceptable race. Its replacement may find no volume.
        let lacks_volume = claims.with_recreated_claim.contains(&pod.identity.uid) && are_missing(view, pod);
        !lacks_volume && keys.all(|key| view.persistent_volume_claims.get(&key).is_some())
    };

    let users = view.pods.iter().filter(|(_, pod)| !pod.claims.is_empty() && is_active(pod) && has_all(pod));
    if let Some((key, pod)) = users.into_iter().find(|(_, pod)| bound_to(pod).is_some() && !pod.is_ready()) {
        return Err(Violation::new(REACHED, format!("{key} does not run on {:?}", bound_to(pod))));
    }

    for (key, volume) in view.persistent_volumes.iter() {
        let policy = volume.spec.as_ref().and_then(|spec| spec.persistent_volume_reclaim_policy.as_deref());
        let phase = volume.status.as_ref().and_then(|status| status.phase.as_deref()).unwrap_or_default();
        let has_claim = taken_by(volume).is_some_and(|claim| view.identity(claim).is_some());
        let expected = match (taken_by(volume).is_some(), has_claim) {
            (_, true) => "Bound",
            (true, false) => "Released",
            (false, false) => "Available",
        };
        if phase != expected || policy == Some("Delete") && !has_claim {
            return Err(Violation::new(ONE_VOLUME, format!("{key} is {phase}, its PVC exists: {has_claim}")));
        }
    }

    for (key, claim) in view.persistent_volume_claims.iter() {
        let phase = claim.status.as_ref().and_then(|status| status.phase.as_deref()).unwrap_or_default();
        let expected = if view.volume_of(key).is_some() { "Bound" } else { "Pending" };
        if phase != expected {
            return Err(Violation::new(ONE_VOLUME, format!("{key} is {expected}, but reports {phase:?}")));
        }
    }
    Ok(())
}
