//! Parent cgroups of the QoS classes. A class's CPU weight is the sum of its pods' requests, so any number of pods
//! without requests still has the minimum weight.

use crate::cgroup::Cgroup;
use crate::error::Result;
use crate::spec::{PodSpec, Resources};
use parking_lot::Mutex;
use std::collections::BTreeMap;

/// The kernel's range of CPU shares; the minimum means no request.
const SHARES_MIN: u64 = 2;
const SHARES_MAX: u64 = 262_144;

/// CPU shares by class and pod, for pods with a request.
#[derive(Default)]
pub(super) struct QosClasses(Mutex<BTreeMap<String, BTreeMap<String, u64>>>);

impl QosClasses {
    /// Records a pod's CPU shares (0 once it is deleted). Returns its parent cgroup, creating it if needed.
    pub fn set_cpu_shares(&self, root: &Cgroup, pod: &PodSpec, shares: u64) -> Result<Cgroup> {
        if pod.class.is_empty() {
            return Ok(root.clone());
        }

        let group = root.child(&pod.class);
        let mut classes = self.0.lock();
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
