//! The parent cgroups of pods.
//!
//! ```text
//!   helpers           the pods' helpers and the data plane
//!   pods              has the same CPU weight, so that neither side can starve the other
//!     pod-ID          a Guaranteed pod
//!     CLASS/pod-ID    a pod of another QoS class
//! ```
//!
//! A class's CPU weight is the sum of its pods' requests, so any number of pods without requests still has the minimum
//! weight.

use crate::cgroup::Cgroup;
use crate::error::Result;
use crate::spec::{PodSpec, Resources};
use parking_lot::Mutex;
use std::collections::BTreeMap;

/// The kernel's range of CPU shares; the minimum means no request.
const SHARES_MIN: u64 = 2;
const SHARES_MAX: u64 = 262_144;

pub(super) const POD_PREFIX: &str = "pod-";

pub(super) struct QosClasses {
    parent: Cgroup,
    /// Whether the parent holds nothing but pods.
    is_separate: bool,
    /// CPU shares by class and pod, for pods with a request.
    shares: Mutex<BTreeMap<String, BTreeMap<String, u64>>>,
}

/// COMPAT(0.5): those agents created pods beside the helpers.
fn has_pods_beside_helpers(root: &Cgroup) -> bool {
    let parents = [root.clone(), root.child("besteffort"), root.child("burstable")];
    parents.iter().flat_map(Cgroup::child_names).any(|name| name.starts_with(POD_PREFIX))
}

impl QosClasses {
    /// COMPAT(0.5): new pods join that release's, because running pods cannot move and weights compare only among
    /// siblings.
    pub fn open(root: &Cgroup) -> Result<QosClasses> {
        let is_separate = !has_pods_beside_helpers(root);
        let parent = if is_separate { root.child("pods") } else { root.clone() };

        parent.create()?;
        parent.enable_controllers()?;
        Ok(QosClasses { parent, is_separate, shares: Mutex::default() })
    }

    pub fn separate_parent(&self) -> Option<&Cgroup> {
        self.is_separate.then_some(&self.parent)
    }

    /// Records a pod's CPU shares (0 once it is deleted). Returns its parent cgroup, creating it if needed.
    pub fn set_cpu_shares(&self, pod: &PodSpec, shares: u64) -> Result<Cgroup> {
        if pod.class.is_empty() {
            return Ok(self.parent.clone());
        }

        let group = self.parent.child(&pod.class);
        let mut classes = self.shares.lock();
        let is_new = !classes.contains_key(&pod.class);
        if is_new {
            group.create()?;
            group.enable_controllers()?;
        }

        let pods = classes.entry(pod.class.clone()).or_default();
        let previous_shares =
            if shares > SHARES_MIN { pods.insert(pod.id.clone(), shares) } else { pods.remove(&pod.id) };
        if is_new || shares > SHARES_MIN || previous_shares.is_some() {
            let cpu_shares = pods.values().sum::<u64>().clamp(SHARES_MIN, SHARES_MAX);
            group.limit(&Resources { cpu_shares, ..Resources::default() })?;
        }

        Ok(group)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pods_get_their_own_parent_unless_older_ones_still_run() {
        for (existing, is_separate) in [
            ("helpers", true),
            ("besteffort", true),
            ("pods/besteffort/pod-a", true),
            ("besteffort/pod-a", false),
            ("burstable/pod-a", false),
            ("pod-a", false),
        ] {
            let dir = skiff_test_support::temp_dir("classes");
            std::fs::create_dir_all(dir.path().join(existing)).unwrap();
            let root = Cgroup { unified: false, dirs: vec![("cpu".into(), dir.path().into())] };

            let classes = QosClasses::open(&root).unwrap();
            assert_eq!(classes.separate_parent(), is_separate.then_some(&root.child("pods")), "{existing}");
        }
    }
}
