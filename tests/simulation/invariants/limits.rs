//! Simulation invariants for PodDisruptionBudgets, ResourceQuotas and unique address allocation.

use super::accessors::{app, is_active};
use super::{ADDRESSES, BUDGET, HANDOVER, PLAN_MS, QUOTA, Violation};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use skiff_failover::pod_moves::Stage;
use skiff_view::{Change, Key, Pod, View};
use std::collections::{BTreeMap, BTreeSet};

#[derive(Default)]
pub struct Limits {
    /// When the current leader was elected, if there is one.
    pub led_ms: Option<i64>,
    /// Ready pods evicted in the current step.
    pub evicted: Vec<(Key, String)>,
    /// By namespace and app: when a ready pod was last lost for another reason.
    disturbed_ms: BTreeMap<(String, String), i64>,
    /// By UID: when a pod was last suspected or moving.
    suspected_ms: BTreeMap<String, i64>,
    /// The replicas that have had a ready spare.
    spared: BTreeSet<String>,
    /// When each quota took effect.
    quotas_ms: BTreeMap<Key, i64>,
}

impl Limits {
    /// Whether controllers have had time to observe an event at `at_ms`.
    pub fn is_known(&self, at_ms: i64, now_ms: i64) -> bool {
        self.led_ms.is_some_and(|led| now_ms - led.max(at_ms) > PLAN_MS)
    }

    pub fn pod(&mut self, before: &View, after: &View, change: &Change, now_ms: i64) -> Result<(), Violation> {
        let key = &change.key;
        let old = before.pods.get(key);
        let new = after.pods.get(key);
        if let Some(old) = old.filter(|p| p.is_ready() && is_active(p))
            && new.is_none_or(|p| !p.is_ready() || p.is_suspected || !is_active(p))
            && !self.evicted.iter().any(|(evicted, _)| evicted == key)
        {
            self.disturbed_ms.insert((key.namespace.clone(), app(old).to_owned()), now_ms);
        }
        if let Some(old) = old.filter(|pod| pod.is_suspected || pod.moving.is_some()) {
            self.suspected_ms.insert(old.identity.uid.clone(), now_ms);
        }

        if let Some(new) = new {
            self.spared.extend(new.spare_for.as_deref().filter(|_| new.is_ready()).map(String::from));
            let is_replaced = new.moving.as_ref().is_some_and(|request| request.stage == Stage::Replaced);
            if is_replaced && !self.spared.contains(new.replica_id()) {
                return Err(Violation::new(HANDOVER, format!("{key} has had no ready spare")));
            }
        }

        match old {
            None => self.quota(after, key, now_ms),
            Some(_) => Ok(()),
        }
    }

    /// Checks that a new pod was within quota.
    fn quota(&mut self, view: &View, pod: &Key, now_ms: i64) -> Result<(), Violation> {
        // A suspected or moving pod leaves its share to its spare, and one stuck terminating to its replacement.
        let created = view.pods.get(pod).and_then(|pod| pod.created);
        let is_overdue = |pod: &Pod| pod.deleted.is_some() && pod.deleted <= created;
        let is_released = |pod: &Pod| {
            pod.is_suspected
                || pod.moving.is_some()
                || self.suspected_ms.get(&pod.identity.uid).is_some_and(|at| !self.is_known(*at, now_ms))
        };

        let count = view
            .pods
            .namespace(&pod.namespace)
            .filter(|(_, pod)| !pod.is_finished() && !is_released(pod) && !is_overdue(pod))
            .count() as i64;
        for (key, quota) in view.resource_quotas.namespace(&pod.namespace) {
            let hard = quota.status.as_ref().and_then(|s| s.hard.as_ref()?.get("pods")?.0.parse::<i64>().ok());
            let (Some(hard), Some(since)) = (hard, self.quotas_ms.get(key)) else { continue };
            if count > hard && self.is_known(*since, now_ms) {
                return Err(Violation::new(QUOTA, format!("{pod} is pod {count} of {hard}")));
            }
        }
        Ok(())
    }

    pub fn quota_changed(&mut self, view: &View, key: &Key, now_ms: i64) {
        match view.resource_quotas.get(key).filter(|q| q.status.as_ref().is_some_and(|s| s.hard.is_some())) {
            Some(_) => drop(self.quotas_ms.entry(key.clone()).or_insert(now_ms)),
            None => drop(self.quotas_ms.remove(key)),
        }
    }

    /// Checks that evictions respected their disruption budgets.
    pub fn between_plans(&mut self, view: &View, now_ms: i64) -> Result<(), Violation> {
        for (key, app_name) in std::mem::take(&mut self.evicted) {
            let app_key = (key.namespace.clone(), app_name);
            let disturbed = self.disturbed_ms.get(&app_key).copied().unwrap_or(i64::MIN / 2);
            if !self.is_known(disturbed, now_ms) {
                continue;
            }

            let in_namespace = view.pods.namespace(&key.namespace).map(|(_, pod)| pod);
            let healthy =
                in_namespace.filter(|p| app(p) == app_key.1 && p.is_ready() && !p.is_deleting()).count() as i32;

            for (name, budget) in view.disruption_budgets.namespace(&key.namespace) {
                let spec = budget.spec.as_ref();
                let labels = spec.and_then(|s| s.selector.as_ref()?.match_labels.as_ref());
                let least = match spec.and_then(|s| s.min_available.as_ref()) {
                    Some(IntOrString::Int(least)) => *least,
                    _ => continue,
                };
                if labels.and_then(|l| l.get("app")) == Some(&app_key.1) && healthy < least {
                    let detail = format!("{key} was evicted, {healthy} are healthy, {name} requires {least}");
                    return Err(Violation::new(BUDGET, detail));
                }
            }
        }
        Ok(())
    }
}

/// No two Services share an address, and no two nodes share a pod CIDR.
pub fn addresses(view: &View) -> Result<(), Violation> {
    let mut taken: BTreeMap<&str, &Key> = BTreeMap::new();
    let services = view.services.iter().filter_map(|(key, s)| Some((s.spec.as_ref()?.cluster_ip.as_deref()?, key)));
    let nodes = view.nodes.iter().filter_map(|(key, n)| Some((n.spec.as_ref()?.pod_cidr.as_deref()?, key)));
    for (address, key) in services.filter(|(address, _)| !matches!(*address, "" | "None")).chain(nodes) {
        if let Some(other) = taken.insert(address, key) {
            return Err(Violation::new(ADDRESSES, format!("{address} is that of {other} and of {key}")));
        }
    }
    Ok(())
}
