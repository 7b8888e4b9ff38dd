//! Whether the workloads of a machine serve as they did before it was drained. Maps are by the controller's UID.

use serde::{Deserialize, Serialize};
use skiff_reconcile::serving::{self, Ports};
use skiff_view::claims::claim_of;
use skiff_view::{Identity, Key, Pod, View};
use std::collections::BTreeMap;

fn running<'v>(view: &'v View, node: &'v str) -> impl Iterator<Item = &'v Pod> {
    view.pods_on(node).map(|(_, pod)| &**pod).filter(|pod| !pod.is_finished() && !pod.is_deleting())
}

/// `None` for a controller whose pods may end by themselves, such as a Job.
fn desired(view: &View, owner: &Identity) -> Option<usize> {
    let key = &*owner.key;
    let replicas = match owner.resource.plural.as_str() {
        "replicasets" => view.replica_sets.get(key)?.replicas,
        "statefulsets" => view.stateful_sets.get(key)?.spec.as_ref()?.replicas?,
        "replicationcontrollers" => view.replication_controllers.get(key)?.spec.as_ref()?.replicas?,
        "daemonsets" => view.daemon_sets.get(key)?.status.as_ref()?.desired_number_scheduled,
        _ => return None,
    };
    replicas.try_into().ok()
}

fn serving_count(view: &View, owner: &str, ports: &BTreeMap<String, Ports>) -> usize {
    let ports = ports.get(owner).cloned().unwrap_or_default();
    view.pods_of(owner).filter(|(_, pod)| serving::serves_on(view, pod, &ports)).count()
}

/// The ports on which each workload of a node listens there.
pub fn ports(view: &View, node: &str) -> BTreeMap<String, Ports> {
    let pods = running(view, node);
    pods.filter_map(|pod| Some((pod.identity.controller()?.uid.clone(), serving::ports(view, pod)))).collect()
}

/// The number of pods that serve on those ports in the cluster. A workload that already fails holds up nothing later.
pub fn serving_counts(view: &View, ports: &BTreeMap<String, Ports>) -> BTreeMap<String, usize> {
    ports.keys().map(|owner| (owner.clone(), serving_count(view, owner, ports))).collect()
}

/// Names a workload that has fewer such pods than before, unless it was scaled down or deleted.
pub fn unrecovered(view: &View, before: &BTreeMap<String, usize>, ports: &BTreeMap<String, Ports>) -> Option<String> {
    before.iter().find_map(|(uid, before)| {
        let owner = view.identity(uid).filter(|owner| !owner.deleting)?;
        let wanted = desired(view, owner)?.min(*before);
        let ready = serving_count(view, uid, ports);

        (ready < wanted).then(|| format!("{ready} of {wanted} pods of {} are ready", owner.key))
    })
}

/// The UIDs and restart counts of a node's pods that belong to these workloads.
pub fn restarts(view: &View, node: &str, workloads: &BTreeMap<String, usize>) -> BTreeMap<String, i32> {
    let counted = running(view, node).filter(|pod| {
        let owner = pod.identity.controller().filter(|owner| workloads.get(&owner.uid).is_some_and(|ready| *ready > 0));
        pod.is_ready() && owner.and_then(|owner| desired(view, view.identity(&owner.uid)?)).is_some()
    });
    counted.map(|pod| (pod.identity.uid.clone(), pod.all_restarts)).collect()
}

/// How the workloads of some volumes served before those moved.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct VolumeUsers {
    ports: BTreeMap<String, Ports>,
    counts: BTreeMap<String, usize>,
}

impl VolumeUsers {
    /// `volumes` are the names of PersistentVolumes.
    pub fn of<'a>(view: &View, volumes: impl IntoIterator<Item = &'a String>) -> VolumeUsers {
        let mut ports = BTreeMap::new();

        for claim in volumes.into_iter().filter_map(|name| claim_of(view.persistent_volumes.get(&Key::new("", name))?))
        {
            for (_, pod) in view.pods_with_claim(&claim).filter(|(_, pod)| serving::serves(view, pod)) {
                ports.extend(pod.identity.controller().map(|owner| (owner.uid.clone(), serving::ports(view, pod))));
            }
        }
        VolumeUsers { counts: serving_counts(view, &ports), ports }
    }

    /// Names one that does not serve as it did.
    pub fn unrecovered(&self, view: &View) -> Option<String> {
        unrecovered(view, &self.counts, &self.ports)
    }
}
