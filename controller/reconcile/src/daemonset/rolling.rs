//! DaemonSet rolling updates, limited by `maxUnavailable` or `maxSurge`.

use super::DaemonState;
use super::eligibility::Eligibility;
use super::node_slot::NodeSlot;
use crate::action::{Context, Plan};
use crate::amount::resolve;
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use skiff_types::bug;

impl DaemonState<'_> {
    /// `maxSurge` and `maxUnavailable`, as node counts.
    pub fn bounds(&self) -> (i32, i32) {
        let rolling = self.spec.update_strategy.as_ref().and_then(|strategy| strategy.rolling_update.as_ref());
        let nodes = self.slots.iter().filter(|slot| slot.eligibility == Eligibility::Eligible).count();
        let amount = |limit: Option<&IntOrString>| resolve(limit, i32::try_from(nodes).unwrap_or(i32::MAX), true);
        let surge = amount(rolling.and_then(|rolling| rolling.max_surge.as_ref()));
        let unavailable = rolling.and_then(|rolling| rolling.max_unavailable.as_ref());
        let max_unavailable = unavailable.map_or(1, |max_unavailable| amount(Some(max_unavailable)));
        // If both were zero, the rollout could never progress.
        if surge == 0 { (0, max_unavailable.max(1)) } else { (surge, max_unavailable) }
    }

    pub fn roll(&self, context: &Context<'_>, plan: &mut Plan) {
        if self.spec.update_strategy.as_ref().and_then(|strategy| strategy.type_.as_deref()) == Some("OnDelete") {
            return;
        }
        match self.bounds() {
            (0, max_unavailable) => self.replace(context, max_unavailable, plan),
            (surge, _) => self.surge(context, surge, plan),
        }
    }

    /// Deletes old pods so that new ones replace them.
    fn replace(&self, context: &Context<'_>, max_unavailable: i32, plan: &mut Plan) {
        let is_serving = |slot: &NodeSlot<'_>| {
            slot.new.iter().chain(&slot.old).any(|pod| self.is_available(context, pod) && !pod.is_suspected)
        };

        // A node that would get no replacement retains its pod.
        let eligible_slots = || self.slots.iter().filter(|slot| slot.eligibility == Eligibility::Eligible);
        let unavailable = eligible_slots().filter(|slot| !is_serving(slot)).count();
        let mut deletion_budget = max_unavailable.saturating_sub(i32::try_from(unavailable).unwrap_or(i32::MAX));

        for slot in eligible_slots().filter(|slot| slot.new.is_none()) {
            let Some(old) = &slot.old else { continue };
            // Deleting an unavailable pod costs no availability.
            if !self.is_available(context, old) {
                self.parent.delete(old, plan);
            } else if deletion_budget > 0 || bug!("all_daemons_go_at_once") {
                deletion_budget -= 1;
                self.parent.delete(old, plan);
            }
        }
    }

    /// Creates new pods next to old ones, which are deleted once the new ones are available.
    fn surge(&self, context: &Context<'_>, surge: i32, plan: &mut Plan) {
        let eligible_slots = || self.slots.iter().filter(|slot| slot.eligibility == Eligibility::Eligible);
        let is_waiting = |slot: &&NodeSlot<'_>| {
            slot.old.is_some() && slot.new.as_ref().is_some_and(|new| !self.is_available(context, new))
        };
        let surging = eligible_slots().filter(is_waiting).count();
        let mut creation_budget = surge.saturating_sub(i32::try_from(surging).unwrap_or(i32::MAX));

        for slot in eligible_slots().filter(|slot| slot.new.is_none()) {
            let Some(old) = &slot.old else { continue };
            if !self.is_available(context, old) {
                self.create(slot.node, 0, plan);
            } else if creation_budget > 0 || bug!("daemon_surge_ignored") {
                creation_budget -= 1;
                self.create(slot.node, 0, plan);
            }
        }
    }
}
