//! The `maxUnavailable` budget of a StatefulSet's rolling update. It applies to the entire set, regardless of the
//! partition.
//!
//! A member may be unready only because a peer was just replaced, as in a database, and recover when that peer returns.
//! It therefore counts as available while others are starting. A member that has never been ready can always be
//! replaced. So can all members if none has been available for a while, because they may be waiting for each other.

use super::StatefulSetState;
use crate::action::{Context, Plan};
use crate::amount::resolve;
use crate::clock::after;
use crate::pods;
use jiff::SignedDuration;
use skiff_types::bug;
use skiff_view::Pod;

/// If no member is available for this long, the set is considered deadlocked.
const STUCK: SignedDuration = SignedDuration::from_mins(1);

/// The unavailable members and the limit.
pub struct UpdateBudget {
    allowed: usize,
    /// Members that are missing or unavailable.
    unavailable_count: usize,
    /// Those that will recover without intervention: missing, terminating, or starting with the desired template.
    recovering: usize,
    /// No member has been available for a while.
    is_stuck: bool,
}

/// Whether a pod that is not ready is unlikely to recover: it has never been ready, or not for [`STUCK`].
pub fn is_broken(context: &Context<'_>, pod: &Pod, plan: &mut Plan) -> bool {
    let since = pod.ready.as_ref().and_then(|ready| ready.since).filter(|_| pod.was_ready);
    let deadline = since.map(|since| after(since, STUCK)).filter(|deadline| *deadline > context.now);
    if let Some(deadline) = deadline {
        plan.requeue_at(deadline);
    }
    deadline.is_none()
}

impl StatefulSetState<'_> {
    pub fn update_budget(&self, context: &Context<'_>, plan: &mut Plan) -> UpdateBudget {
        let rolling = self.spec.update_strategy.as_ref().and_then(|strategy| strategy.rolling_update.as_ref());
        let size = i32::try_from(self.wanted.len()).unwrap_or(i32::MAX);
        let allowed = resolve(rolling.and_then(|rolling| rolling.max_unavailable.as_ref()), size, false).max(1);

        let present = || self.pods.range(self.wanted.clone());
        let unavailable: Vec<_> = present().filter(|(_, pod)| !self.serves(context, pod, plan)).collect();
        let is_recovering = |ordinal: i32, pod: &Pod| !pods::is_active(pod) || !self.is_outdated(ordinal, pod);
        let missing = self.wanted.len().saturating_sub(present().count());

        let last_unready_at =
            unavailable.iter().filter_map(|(_, pod)| pod.ready.as_ref().filter(|ready| !ready.holds)?.since).max();
        let stuck_at = last_unready_at
            .filter(|_| unavailable.len() == self.wanted.len())
            .map(|last_unready_at| after(last_unready_at, STUCK));
        if let Some(deadline) = stuck_at.filter(|deadline| *deadline > context.now) {
            plan.requeue_at(deadline);
        }

        UpdateBudget {
            allowed: usize::try_from(allowed).unwrap_or(1),
            unavailable_count: missing + unavailable.len(),
            is_stuck: stuck_at.is_some_and(|deadline| deadline <= context.now),
            recovering: missing + unavailable.iter().filter(|(ordinal, pod)| is_recovering(**ordinal, pod)).count(),
        }
    }
}

impl UpdateBudget {
    /// Whether an outdated pod may be deleted now. If so, it is counted as unavailable. `is_serving` is whether it is
    /// currently available.
    pub fn try_take(&mut self, pod: &Pod, is_serving: bool) -> bool {
        let others = match pod.is_ready() {
            true => self.unavailable_count.saturating_sub(usize::from(!is_serving)),
            false if self.is_stuck || bug!("members_that_stumble_go") => 0,
            false => self.recovering,
        };
        let may_delete = others < self.allowed || !pod.was_ready || bug!("stateful_update_all_at_once");

        if may_delete {
            self.unavailable_count += usize::from(is_serving);
            self.recovering += 1;
        }

        may_delete
    }
}
