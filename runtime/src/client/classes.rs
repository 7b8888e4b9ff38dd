//! Control groups that hold a class of pods. One weighs what its pods have asked for together, so that a thousand which asked for nothing still weigh nothing.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};

use crate::cgroup::Cgroup;
use crate::error::Result;
use crate::spec::{PodSpec, Resources};

/// The least and the most that the kernel takes; the least stands for nothing.
const SHARES_MIN: u64 = 2;
const SHARES_MAX: u64 = 262_144;

/// By class and pod, the shares of those that have asked for some.
#[derive(Default)]
pub(super) struct Classes(Mutex<BTreeMap<String, BTreeMap<String, u64>>>);

impl Classes {
    /// Notes what a pod weighs now, 0 when it is gone. Gives the group that its own belongs into, which is there then.
    pub fn weigh(&self, root: &Cgroup, pod: &PodSpec, shares: u64) -> Result<Cgroup> {
        if pod.class.is_empty() {
            return Ok(root.clone());
        }
        let group = root.child(&pod.class);
        let mut classes = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let is_new = !classes.contains_key(&pod.class);
        if is_new {
            group.make()?;
            group.hand_down()?;
        }
        let pods = classes.entry(pod.class.clone()).or_default();
        let before = if shares > SHARES_MIN { pods.insert(pod.id.clone(), shares) } else { pods.remove(&pod.id) };
        if is_new || shares > SHARES_MIN || before.is_some() {
            let cpu_shares = pods.values().sum::<u64>().clamp(SHARES_MIN, SHARES_MAX);
            group.limit(&Resources { cpu_shares, ..Resources::default() })?;
        }
        Ok(group)
    }
}
