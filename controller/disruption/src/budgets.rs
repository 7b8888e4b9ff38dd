//! The PodDisruptionBudgets that hold up a disruption.

use crate::fate::{Fate, Hold, is_healthy};
use skiff_json::json;
use skiff_objects::selector::LabelSelector;
use skiff_view::{Pod, View};
use std::collections::HashMap;

struct Budget {
    name: String,
    selector: LabelSelector,
    allowed: i32,
    lacks_pods: bool,
}

/// The budgets of each namespace, less the pods that stay down.
#[derive(Default)]
pub(crate) struct Budgets(HashMap<String, Vec<Budget>>);

impl Budgets {
    /// Call it for the pods in the order in which they leave.
    pub fn hold(&mut self, view: &View, pod: &Pod, fate: &Fate) -> Option<Hold> {
        if !is_healthy(pod) {
            return None;
        }

        let namespace = &pod.identity.key.namespace;
        let budgets = self.0.entry(namespace.clone()).or_insert_with(|| read(view, namespace));
        let mut matching = budgets
            .iter_mut()
            .filter(|budget| budget.selector.matches_with(|label| pod.labels.get(label).map(String::as_str)));
        let budget = matching.next()?;

        match fate {
            Fate::WithNode | Fate::Terminating | Fate::Finishes | Fate::Blocks(_) => None,
            _ if budget.allowed <= 0 && budget.lacks_pods => Some(Hold::ShortBudget(budget.name.clone())),
            // It is not evicted. A budget that never allows a disruption would forbid every reboot of its machine.
            Fate::Waits(_) | Fate::Ends => None,
            // The Eviction API rejects a pod that has two budgets.
            _ if budget.allowed <= 0 || matching.next().is_some() => Some(Hold::StrictBudget(budget.name.clone())),
            Fate::Down(_) => {
                budget.allowed -= 1;
                None
            }
            _ => None,
        }
    }
}

fn read(view: &View, namespace: &str) -> Vec<Budget> {
    let budgets = view.disruption_budgets.namespace(namespace).filter_map(|(key, budget)| {
        let status = budget.status.as_ref()?;
        Some(Budget {
            name: key.name.clone(),
            selector: LabelSelector::from_json(&json!(budget.spec.as_ref()?.selector.as_ref()?)).ok()?,
            allowed: status.disruptions_allowed.unwrap_or(0),
            lacks_pods: status.current_healthy < status.expected_pods,
        })
    });
    budgets.collect()
}
