//! Finds placement groups that are stuck in peering, in which their OSDs agree on their content after a change.
//!
//! Peering has no timeout. An OSD sends each of its requests once, and if one gets no response, the group serves no I/O
//! until the next change. `pg repeer` is such a change.

use skiff_storage::observed::PlacementGroup;
use std::collections::BTreeMap;

/// Peering usually takes less than a second. The wait doubles with each restart, so that slow OSDs get to finish.
const FIRST_WAIT_MS: u64 = 4000;
const DOUBLINGS_MAX: u32 = 6;

#[derive(Default)]
pub struct PeeringWatch {
    /// By the name of the group.
    attempts: BTreeMap<String, Attempt>,
}

struct Attempt {
    epoch: u64,
    since_ms: u64,
    restarts: u32,
}

impl PeeringWatch {
    /// Returns the names of the groups whose peering is to restart now.
    pub fn observe<'a>(&mut self, groups: &'a [PlacementGroup], now_ms: u64) -> Vec<&'a str> {
        let mut stuck = Vec::new();

        for group in groups {
            let Some(epoch) = group.peering_epoch else {
                self.attempts.remove(&group.name);
                continue;
            };

            let first = Attempt { epoch, since_ms: now_ms, restarts: 0 };
            let attempt = self.attempts.entry(group.name.clone()).or_insert(first);
            if attempt.epoch != epoch {
                attempt.epoch = epoch;
                attempt.since_ms = now_ms;
            }

            if now_ms >= attempt.since_ms + (FIRST_WAIT_MS << attempt.restarts.min(DOUBLINGS_MAX)) {
                attempt.since_ms = now_ms;
                attempt.restarts += 1;
                stuck.push(group.name.as_str());
            }
        }
        stuck
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn peering_restarts_when_it_makes_no_progress() {
        /// The group's `peering_epoch` at each second.
        type History = fn(u64) -> Option<u64>;

        let cases: [(&str, History, &[u64]); 6] = [
            ("active, or waiting for an OSD that is down", |_| None, &[]),
            ("finishes in time", |second| (second < 4).then_some(1), &[]),
            ("keeps restarting by itself", |second| Some(second / 3), &[]),
            ("stuck for good", |_| Some(1), &[4, 12, 28, 60, 124, 252, 508, 764]),
            ("slow after a restart", |second| (second < 13).then_some(if second < 5 { 1 } else { 2 }), &[4]),
            ("stuck on two occasions", |second| (second % 500 < 5).then_some(second / 500), &[4, 504]),
        ];

        for (case, history, expected) in cases {
            let mut watch = PeeringWatch::default();
            let restarts = (0..1000).filter(|&second| {
                let group = PlacementGroup { name: "1.0".into(), peering_epoch: history(second), ..Default::default() };
                let silent = PlacementGroup::default();
                !watch.observe(&[silent, group], second * 1000).is_empty()
            });
            assert_eq!(restarts.collect::<Vec<_>>(), expected, "{case}");
        }
    }
}
