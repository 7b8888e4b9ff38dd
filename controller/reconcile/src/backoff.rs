//! Exponential backoff for recreating ReplicaSet, StatefulSet and DaemonSet pods that fail repeatedly.
//!
//! A node may reject each new pod immediately, so without backoff pods would be created as fast as the API allows. Each
//! pod records how many failed before it, so the backoff survives a leader change.

use crate::clock::after;
use jiff::{SignedDuration, Timestamp};
use skiff_json::{Value, json};
use skiff_view::Pod;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Pod annotation with the number of consecutive earlier failures.
const FAILURES: &str = "skiff.dev/failures";

/// Maximum backoff, the same as kube-controller-manager's for DaemonSets.
const BACKOFF_MAX: SignedDuration = SignedDuration::from_mins(15);

/// Minimum time between the creation of a pod and of its successor, after this many failures.
fn delay(failures: i32) -> SignedDuration {
    let doubled = 1_i64.checked_shl(failures.clamp(0, 32).unsigned_abs()).unwrap_or(i64::MAX);
    SignedDuration::from_secs(doubled).min(BACKOFF_MAX)
}

/// The earliest time to replace a terminated pod. None means now, as for a pod that outlived its backoff.
pub fn waits_until(terminated: &Pod, now: Timestamp) -> Option<Timestamp> {
    // Ignore a creation time in the future.
    let created_at = terminated.created.filter(|created_at| *created_at <= now)?;
    Some(after(created_at, delay(terminated.failures_before))).filter(|until| *until > now)
}

/// The consecutive failure count for this pod's replacement.
pub fn failures(terminated: &Pod, now: Timestamp) -> i32 {
    // An old or long-lived pod resets the backoff.
    let is_recent = terminated.created.is_some_and(|created_at| now < after(created_at, BACKOFF_MAX * 2));
    if is_recent { terminated.failures_before.saturating_add(1) } else { 0 }
}

/// For interchangeable pods, the failure counts of slots that have no replacement yet, highest first. New pods inherit
/// these counts, and any others start at zero.
pub fn open(terminated: &[Arc<Pod>], active: &[Arc<Pod>], now: Timestamp) -> Vec<i32> {
    let mut slots = BTreeMap::<i32, usize>::new();
    for pod in terminated {
        *slots.entry(failures(pod, now)).or_default() += 1;
    }

    for pod in terminated.iter().chain(active) {
        if let Some(count) = slots.get_mut(&pod.failures_before) {
            *count = count.saturating_sub(1);
        }
    }

    let unfilled = slots.into_iter().rev().filter(|(failures, _)| *failures > 0);
    unfilled.flat_map(|(failures, count)| std::iter::repeat_n(failures, count)).collect()
}

/// Annotates a new pod with the number of earlier failures.
pub fn annotate(pod: &mut Value, failures: i32) {
    if failures > 0 {
        pod["metadata"]["annotations"][FAILURES] = json!(failures.to_string());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{World, now, object};
    use skiff_view::Key;

    #[test]
    fn counts_failures_per_slot() {
        let check = |failed: &[i32], active: &[i32], expected: &[i32]| {
            let pods = |failure_counts: &[i32]| -> Vec<_> {
                let created_at = skiff_types::meta::format_time(now());
                let pod = |before: &i32| {
                    let meta = json!({"creationTimestamp": created_at, "annotations": {FAILURES: before.to_string()}});
                    let world = World::of([object("v1", "Pod", "p", json!({"metadata": meta}))]);
                    world.view.pods.get(&Key::new("d", "p")).unwrap().clone()
                };
                failure_counts.iter().map(pod).collect()
            };

            assert_eq!(open(&pods(failed), &pods(active), now()), expected, "{failed:?} {active:?}");
        };

        check(&[], &[0, 0], &[]);
        check(&[0], &[0], &[1]);
        check(&[0, 1, 2], &[0, 0], &[3]);
        check(&[0, 1, 2], &[3, 0], &[]);
        check(&[0, 1, 0], &[], &[2, 1]);
    }

    #[test]
    fn backoff_grows_until_a_pod_survives() {
        for (age, before, delay, expected) in [
            (0, 0, Some(1), 1),
            (1, 0, None, 1),
            (1, 2, Some(3), 3),
            (4, 2, None, 3),
            (899, 31, Some(1), 32),
            (900, 31, None, 32),
            (1800, 31, None, 0),
            (-60, 31, None, 32),
        ] {
            let created_at = skiff_types::meta::format_time(now() - SignedDuration::from_secs(age));
            let meta = json!({"creationTimestamp": created_at, "annotations": {FAILURES: before.to_string()}});
            let world = World::of([object("v1", "Pod", "p", json!({"metadata": meta, "status": {"phase": "Failed"}}))]);
            let pod = world.view.pods.get(&Key::new("d", "p")).unwrap();
            let until = waits_until(pod, now()).map(|at| at.duration_since(now()).as_secs());

            assert_eq!(
                (until, failures(pod, now())),
                (delay, expected),
                "created {age} s ago, after {before} failures"
            );
        }
    }
}
