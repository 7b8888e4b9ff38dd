//! How many members of a set may be away for the sake of a new template: `maxUnavailable` of the whole set, whatever its partition.
//!
//! One that is not ready may only miss another that was just replaced, as members of a database do, and is there again as soon as that is. So it counts as one that
//! serves while others are on their way. One that has never been ready is missed by nobody, nor is anybody where none has served for a while: they may wait for each
//! other, and only the new template ends that.

use super::Crew;
use crate::action::{Context, Plan};
use crate::amount::resolve;
use crate::clock::after;
use crate::pods;
use jiff::SignedDuration;
use skiff_api::bug;
use skiff_view::Pod;

/// How long no member has served before they are taken to wait for each other.
const STUCK: SignedDuration = SignedDuration::from_mins(1);

/// Who is away, and how many may be.
pub struct Absence {
    allowed: usize,
    /// Members that are not there, or do not serve.
    away: usize,
    /// Those among them that come by themselves: they are not there, end, or begin with what they are to be.
    coming: usize,
    /// None has served for a while.
    is_stuck: bool,
}

/// Whether a pod that is not ready is unlikely to recover: it has never been ready, or not for [`STUCK`].
pub fn is_broken(c: &Context<'_>, pod: &Pod, plan: &mut Plan) -> bool {
    let since = pod.ready.as_ref().and_then(|ready| ready.since).filter(|_| pod.has_served);
    let deadline = since.map(|since| after(since, STUCK)).filter(|at| *at > c.now);
    deadline.inspect(|at| plan.again(*at)).is_none()
}

impl Crew<'_> {
    pub fn absence(&self, c: &Context<'_>, plan: &mut Plan) -> Absence {
        let rolling = self.spec.update_strategy.as_ref().and_then(|s| s.rolling_update.as_ref());
        let size = i32::try_from(self.wanted.len()).unwrap_or(i32::MAX);
        let allowed = resolve(rolling.and_then(|r| r.max_unavailable.as_ref()), size, false).max(1);
        let there = || self.pods.range(self.wanted.clone());
        let unavailable: Vec<_> = there().filter(|(_, pod)| !self.serves(c, pod, plan)).collect();
        let comes = |number: i32, pod: &Pod| !pods::is_active(pod) || !self.is_outdated(number, pod);
        let missing = self.wanted.len().saturating_sub(there().count());
        let last =
            unavailable.iter().filter_map(|(_, pod)| pod.ready.as_ref().filter(|ready| !ready.holds)?.since).max();
        let stuck_at = last.filter(|_| unavailable.len() == self.wanted.len()).map(|last| after(last, STUCK));
        stuck_at.into_iter().for_each(|at| {
            if at > c.now {
                plan.again(at)
            }
        });
        Absence {
            allowed: usize::try_from(allowed).unwrap_or(1),
            away: missing + unavailable.len(),
            is_stuck: stuck_at.is_some_and(|at| at <= c.now),
            coming: missing + unavailable.iter().filter(|(number, pod)| comes(**number, pod)).count(),
        }
    }
}

impl Absence {
    /// Whether a pod of an old template may go now; then it counts as away. `serves`: it is among those that do.
    pub fn takes(&mut self, pod: &Pod, serves: bool) -> bool {
        let others = match pod.is_ready() {
            true => self.away.saturating_sub(usize::from(!serves)),
            false if self.is_stuck || bug!("members_that_stumble_go") => 0,
            false => self.coming,
        };
        let goes = others < self.allowed || !pod.has_served || bug!("stateful_update_all_at_once");
        if goes {
            self.away += usize::from(serves);
            self.coming += 1;
        }
        goes
    }
}
