//! Follows the problems of one rollout over time, and decides when it has failed.

use super::Problem;
use std::collections::BTreeMap;
use std::time::Duration;

/// A container must have crashed after this many restarts.
const RESTARTS_MIN: u64 = 2;
/// And after this time, because the containers of Compose services restart within a second.
const CRASH_TIME_MIN: Duration = Duration::from_secs(8);
/// How long to wait for the next restart of a container whose dependencies have just become ready.
const RESTART_TIMEOUT: Duration = Duration::from_secs(45);
/// How long other workloads excuse a crash loop. They may be waiting for this one.
const EXCUSE_MAX: Duration = Duration::from_secs(60);

struct Sighting {
    since: Duration,
    deadline: Duration,
    first: Problem,
}

#[derive(Default)]
pub struct Monitor {
    /// By pod, container, state and patience.
    seen: BTreeMap<(String, String, &'static str, u64), Sighting>,
}

impl Monitor {
    /// Returns a problem that has lasted too long. `now` is the time since the wait began. A container may crash while
    /// `others_are_starting`, because it may need them.
    pub fn observe(&mut self, problems: Vec<Problem>, now: Duration, others_are_starting: bool) -> Option<Problem> {
        let mut earlier = std::mem::take(&mut self.seen);
        let mut fatal = None;
        for problem in problems {
            let key = (problem.pod.clone(), problem.container.clone(), problem.state, problem.patience_seconds);
            let deadline = now.saturating_add(Duration::from_secs(problem.patience_seconds));
            let mut sighting =
                earlier.remove(&key).unwrap_or_else(|| Sighting { since: now, deadline, first: problem.clone() });
            if problem.restarts.is_some() && others_are_starting && now < EXCUSE_MAX {
                sighting = Sighting { since: now, deadline: now + RESTART_TIMEOUT, first: problem.clone() };
            }

            let crashed_again = problem.restarts > sighting.first.restarts && now >= sighting.since + CRASH_TIME_MIN;
            let is_due = now >= sighting.deadline || crashed_again;
            if is_due && problem.restarts.is_none_or(|restarts| restarts >= RESTARTS_MIN) {
                // The first message has the cause, and later ones may only report a backoff.
                fatal.get_or_insert_with(|| sighting.first.clone());
            }
            self.seen.insert(key, sighting);
        }

        // A crash loop includes moments in which the container runs.
        self.seen.extend(earlier.into_iter().filter(|(_, sighting)| sighting.first.restarts.is_some()));
        fatal
    }
}
