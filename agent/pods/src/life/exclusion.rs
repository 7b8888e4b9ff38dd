//! Mutual exclusion between the pods of one node, by pod name and by volume.
//!
//! The scheduler and the controllers see only pod objects. After a forced deletion or a restore, a pod's processes
//! outlive its object, and `nodeName` bypasses the scheduler. Only the node can keep such pods apart.

use crate::desired::DesiredState;
use crate::objects::Key;
use crate::spec::translate::identity;
use crate::volumes::claims;
use k8s_openapi::api::core::v1::Pod;
use parking_lot::Mutex;
use std::collections::BTreeMap;

/// Why a pod must wait.
#[derive(Debug, PartialEq, thiserror::Error)]
pub enum Conflict {
    #[error("An earlier pod of this name (UID {uid}) is still running on the node; this one starts when it has exited")]
    SameName { uid: String },
    #[error("The claim {claim:?} has the ReadWriteOncePod access mode and is already in use by the pod {pod}")]
    SinglePodVolume { claim: String, pod: String },
    #[error("The deleted pod {pod} is still using the claim {claim:?}; this one starts when it has exited")]
    DeletedWriter { claim: String, pod: String },
}

struct Holder {
    uid: String,
    key: Key,
    claims: Vec<Key>,
    /// The paths of the node that it writes to.
    folders: Vec<String>,
}

impl Holder {
    fn of(pod: &Pod) -> Holder {
        let id = identity(pod);
        let folders = skiff_compose_proto::folders::written_by(pod).into_iter().map(|mount| mount.path).collect();
        Holder { uid: id.uid, key: (id.namespace, id.name), claims: claims(pod).collect(), folders }
    }

    /// Decides whether this running pod keeps a new one from starting.
    fn conflict(&self, new: &Holder, state: &DesiredState) -> Option<Conflict> {
        if self.key == new.key {
            return Some(Conflict::SameName { uid: self.uid.clone() });
        }

        new.claims.iter().filter(|claim| self.claims.contains(claim)).find_map(|key| {
            let modes = state.volumes.get(key)?.spec.as_ref()?.access_modes.as_ref()?;
            let claim = key.1.clone();
            let pod = self.key.1.clone();
            if modes.iter().any(|mode| mode == "ReadWriteOncePod") {
                return Some(Conflict::SinglePodVolume { claim, pod });
            }

            let has_object = state.pods.get(&self.key).is_some_and(|pod| identity(pod).uid == self.uid);
            let is_shared = modes.iter().any(|mode| mode.ends_with("Many"));
            (!has_object && !is_shared).then_some(Conflict::DeletedWriter { claim, pod })
        })
    }
}

/// The pods that may have processes on this node, by UID.
#[derive(Default)]
pub struct RunningPods(Mutex<BTreeMap<String, Holder>>);

impl RunningPods {
    /// Registers a pod that is about to get a sandbox. `state` must have the volumes of its claims.
    pub fn acquire(&self, pod: &Pod, state: &DesiredState) -> Result<(), Conflict> {
        let new = Holder::of(pod);
        let mut holders = self.0.lock();
        holders.remove(&new.uid);

        if let Some(conflict) = holders.values().find_map(|holder| holder.conflict(&new, state)) {
            return Err(conflict);
        }
        holders.insert(new.uid.clone(), new);
        Ok(())
    }

    /// Registers a pod that an earlier agent started.
    pub fn adopt(&self, pod: &Pod) {
        let holder = Holder::of(pod);
        self.0.lock().insert(holder.uid.clone(), holder);
    }

    /// Whether a pod with this claim may have processes.
    pub fn uses(&self, claim: &Key) -> bool {
        self.0.lock().values().any(|holder| holder.claims.contains(claim))
    }

    /// The pods that may have processes and write to a folder, or to one above or below it.
    pub fn writers_of(&self, path: &str) -> Vec<Key> {
        let holders = self.0.lock();
        let writes =
            |holder: &&Holder| holder.folders.iter().any(|folder| skiff_compose_proto::folders::overlaps(folder, path));
        holders.values().filter(writes).map(|holder| holder.key.clone()).collect()
    }

    /// Records that a pod has no processes left.
    pub fn release(&self, pod: &Pod) {
        self.0.lock().remove(&identity(pod).uid);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_json::json;
    use std::sync::Arc;

    fn pod(name: &str, uid: &str, claim: &str) -> Pod {
        let spec = json!({"containers": [], "volumes": [{"name": "v", "persistentVolumeClaim": {"claimName": claim}}]});
        skiff_json::from_value(json!({"metadata": {"namespace": "n", "name": name, "uid": uid}, "spec": spec})).unwrap()
    }

    #[test]
    fn a_pod_waits_for_the_holder_of_its_name_or_volume() {
        for (name, claim, mode, has_object, waits) in [
            ("old", "other", "ReadWriteOnce", false, true),
            ("new", "data", "ReadWriteOncePod", true, true),
            ("new", "other", "ReadWriteOncePod", true, false),
            ("new", "data", "ReadWriteOnce", true, false),
            ("new", "data", "ReadWriteOnce", false, true),
            ("new", "data", "ReadWriteMany", false, false),
        ] {
            let old = pod("old", "1", "data");
            let new = pod(name, "2", claim);
            let volume = skiff_json::from_value(json!({"metadata": {}, "spec": {"accessModes": [mode]}})).unwrap();
            let mut state = DesiredState::default();
            state.volumes.insert(("n".into(), claim.into()), Arc::new(volume));
            if has_object {
                state.pods.insert(("n".into(), "old".into()), Arc::new(old.clone()));
            }

            let running = RunningPods::default();
            running.adopt(&old);
            assert_eq!(running.acquire(&old, &state), Ok(()), "a pod does not wait for itself");
            assert_eq!(running.acquire(&new, &state).is_err(), waits, "{name} {claim} {mode} {has_object}");

            running.release(&old);
            assert_eq!(running.acquire(&new, &state), Ok(()));
        }
    }
}
