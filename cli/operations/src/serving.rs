//! Finds the pods of a workload that serve.

use skiff_client::kinds::{Pod, PodExt as _, ResourceExt as _};

/// The serving pods of the owner with this UID.
pub fn serving_pods<'p>(pods: &'p [Pod], owner_uid: &'p str) -> impl Iterator<Item = &'p Pod> {
    pods.iter().filter(move |pod| pod.owners().iter().any(|owner| owner.uid == owner_uid) && pod.is_ready())
}
