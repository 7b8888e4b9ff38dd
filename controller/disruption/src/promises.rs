//! What an operation may cost: the limits that its requester set, and what its plan announced.

use crate::estimate::Cost;
use crate::fate::{Data, Fate, Interruption, PodCost, is_healthy};
use crate::question::Disruption;
use crate::step::Note;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// The default accepts no cost at all.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Limits {
    /// For how long a workload may have no pod that serves.
    pub outage: Interruption,
    /// Pods may end for good, or leave their `hostPath` or their files behind.
    pub may_lose: bool,
    /// Pods may lose their `emptyDir` and ephemeral volumes.
    pub may_lose_scratch: bool,
}

impl Limits {
    pub const ANYTHING: Limits = Limits { outage: Interruption::Lasting, may_lose: true, may_lose_scratch: true };

    /// The pods because of which the operation must not start.
    pub fn objections(&self, disruption: Disruption, cost: &Cost) -> Vec<Note> {
        cost.pods.iter().filter_map(|cost| Some(Note::new(&cost.pod, self.objection(disruption, cost)?))).collect()
    }

    fn objection(&self, disruption: Disruption, cost: &PodCost) -> Option<String> {
        let is_too_long = cost.is_outage() && cost.fate.interruption() > self.outage;

        match &cost.fate {
            Fate::Blocks(_) => Some(cost.fate.predicate()),
            Fate::Ends if !matches!(disruption, Disruption::Reboot) => {
                Some("has no controller that would start it elsewhere; delete it first".into())
            }
            _ if !self.may_lose_scratch && cost.data.contains(&Data::Scratch) => {
                Some("would lose an emptyDir or ephemeral volume; add --delete-emptydir-data".into())
            }
            _ if !self.may_lose && cost.is_loss() => Some(format!("must not stop, or it {}", loss(cost))),
            _ if is_too_long => Some(format!("must keep serving, but it {}", cost.fate.predicate())),
            _ => None,
        }
    }
}

fn loss(cost: &PodCost) -> String {
    let data = cost.data.iter().find(|data| **data != Data::Scratch);
    data.map_or_else(|| cost.fate.predicate(), |data| data.predicate().into())
}

/// The worst that a plan announced for one workload.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Announced {
    interruption: Interruption,
    is_loss: bool,
}

/// It is stored with the operation. Build it again when a user has seen a new plan.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Promises {
    pub limits: Limits,
    /// By [`PodCost::workload`]. The plan promised to leave all others uninterrupted.
    announced: BTreeMap<String, Announced>,
    /// The workloads whose loss of `emptyDir` or ephemeral volumes it announced.
    pub scratch_losses: BTreeSet<String>,
}

impl Promises {
    pub fn new<'a>(limits: Limits, costs: impl IntoIterator<Item = &'a Cost>) -> Promises {
        let mut announced = BTreeMap::<String, Announced>::new();
        let mut scratch_losses = BTreeSet::new();

        for cost in costs.into_iter().flat_map(|cost| &cost.pods) {
            let worst = announced.entry(cost.workload.clone()).or_default();
            let interruption = if cost.may_stop_first { Interruption::Restart } else { cost.fate.interruption() };
            worst.interruption = worst.interruption.max(interruption);
            worst.is_loss |= cost.is_loss();
            scratch_losses.extend(cost.data.contains(&Data::Scratch).then(|| cost.workload.clone()));
        }

        announced.retain(|_, worst| *worst != Announced::default());
        Promises { limits, announced, scratch_losses }
    }

    pub(crate) fn announces_interruption(&self, cost: &PodCost) -> bool {
        let announced = self.announced.get(&cost.workload).copied().unwrap_or_default();
        cost.fate.interruption() <= announced.interruption
    }

    fn omits_scratch_loss(&self, cost: &PodCost) -> bool {
        cost.data.contains(&Data::Scratch) && !self.scratch_losses.contains(&cost.workload)
    }

    /// Whether the plan let the pod wait for its machine with its `emptyDir`, although it could move by now.
    pub(crate) fn keeps_in_place(&self, disruption: Disruption, cost: &PodCost) -> bool {
        disruption == Disruption::Reboot
            && matches!(cost.fate, Fate::Replaced { .. } | Fate::Restarted { .. })
            && self.omits_scratch_loss(cost)
            && self.announced.get(&cost.workload).is_some_and(|worst| worst.interruption == Interruption::Lasting)
    }

    /// Why the pod must keep running. A Job that the plan did not name is no breach, since it will end by itself.
    pub(crate) fn breach(&self, disruption: Disruption, cost: &PodCost) -> Option<String> {
        if let Some(objection) = self.limits.objection(disruption, cost) {
            return Some(objection);
        }

        let announces_loss = self.announced.get(&cost.workload).is_some_and(|announced| announced.is_loss);
        let surprise = match cost.fate {
            Fate::Finishes | Fate::Aborted => return None,
            _ if cost.is_loss() && !announces_loss => loss(cost),
            _ if is_healthy(&cost.pod) && !self.announces_interruption(cost) => cost.fate.predicate(),
            _ if self.omits_scratch_loss(cost) => Data::Scratch.predicate().into(),
            _ => return None,
        };
        Some(format!("keeps running, because the plan did not announce that it {surprise}"))
    }
}
