//! Decides how long the view and the controllers pause to collect changes in a large, busy cluster.
//!
//! A plan reads all pods of its workload, and each new view copies tree paths and wakes every reader. Both cost about
//! as much for one change as for a hundred, so reacting to each change makes a large rollout quadratic. A pause comes
//! after the work and is proportional to it: a change that follows an idle period never waits. Small clusters never
//! pause.

use std::time::Duration;

/// The number of pods and nodes from which a cluster is large.
const LARGE_CLUSTER: usize = 1000;
/// The resolution of timers. Shorter pauses are skipped.
const PAUSE_MIN: Duration = Duration::from_millis(1);

/// A controller pauses this many times as long as it has planned.
const PAUSE_PER_PLANNING: u32 = 30;
const CONTROLLER_PAUSE_MAX: Duration = Duration::from_millis(100);

/// Batches keep growing while changes arrive at shorter intervals than this.
const PAUSE_PER_CHANGE: Duration = Duration::from_micros(250);
const VIEW_PAUSE_MAX: Duration = Duration::from_millis(10);

/// The size of the cluster, as the other functions take it.
pub fn cluster_size(view: &skiff_view::View) -> usize {
    view.pods.len() + view.nodes.len()
}

/// The pause of a controller that has emptied its queue in the time `planning`.
pub fn after_planning(planning: Duration, cluster_size: usize) -> Option<Duration> {
    if_worthwhile((planning * PAUSE_PER_PLANNING).min(CONTROLLER_PAUSE_MAX), cluster_size)
}

/// The pause of a view that has caught up by applying this many changes.
pub fn after_changes(changes: usize, cluster_size: usize) -> Option<Duration> {
    let changes = u32::try_from(changes).unwrap_or(u32::MAX);
    if_worthwhile((PAUSE_PER_CHANGE * changes).min(VIEW_PAUSE_MAX), cluster_size)
}

fn if_worthwhile(pause: Duration, cluster_size: usize) -> Option<Duration> {
    (cluster_size >= LARGE_CLUSTER && pause >= PAUSE_MIN).then_some(pause)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_controller_pauses_only_after_costly_plans_in_a_large_cluster() {
        for (planning_us, size, expect_ms) in
            [(1_000_000, 999, None), (20, 100_000, None), (1000, 1000, Some(30)), (1_000_000, 1000, Some(100))]
        {
            let pause = after_planning(Duration::from_micros(planning_us), size);
            assert_eq!(pause, expect_ms.map(Duration::from_millis), "{planning_us} µs at size {size}");
        }
    }

    #[test]
    fn the_view_pauses_only_after_many_changes_in_a_large_cluster() {
        for (changes, size, expect_ms) in
            [(500, 999, None), (3, 100_000, None), (8, 1000, Some(2)), (500, 1000, Some(10))]
        {
            assert_eq!(after_changes(changes, size), expect_ms.map(Duration::from_millis), "{changes} at size {size}");
        }
    }
}
