//! Node status reporting. The status is sent when it changes, and resent when the control plane's copy differs.

use super::{Link, Up};
use crate::machine::NodeState;
use crate::tables::Tables;
use skiff_proto::fleet as pb;
use std::time::{Duration, Instant};

/// Minimum interval between corrections. A server that receives no heartbeats would overwrite the status again, causing
/// a loop.
const CORRECT_EVERY: Duration = Duration::from_millis(500);

impl Link {
    /// Updates the node state and reports it if it changed.
    pub fn change_state(&self, change: impl FnOnce(&mut NodeState)) {
        let mut state = self.inner.state.lock();
        let previous = state.clone();
        change(&mut state);
        if *state != previous {
            self.send_status(&state);
        }
    }

    /// `state` stays locked until its status is queued, so an older status never follows a newer one.
    pub(super) fn send_status(&self, state: &NodeState) {
        self.enqueue(Up::NodeStatus(pb::NodeStatus {
            status_json: self.inner.machine.status(state).to_string().into(),
        }));
    }
}

/// Rate limiter for resending the status.
#[derive(Default)]
pub struct StatusCorrections {
    last: Option<Instant>,
    pub next: Option<Instant>,
}

impl StatusCorrections {
    /// Schedules a correction: now, or one interval after the last.
    pub fn schedule(&mut self, now: Instant) {
        self.next.get_or_insert(self.last.map_or(now, |last| now.max(last + CORRECT_EVERY)));
    }

    pub fn mark_sent(&mut self, now: Instant) {
        *self = StatusCorrections { last: Some(now), next: None };
    }
}

/// Whether an update shows a Ready condition that differs from the node's. The control plane may have overwritten it
/// while the node was unreachable, or a slow server may have applied an older report after a newer one.
pub fn is_status_stale(tables: &Tables, node_name: &str, is_ready: bool, objects: &[pb::Object]) -> bool {
    let is_updated = objects.iter().any(|object| object.resource == "nodes" && object.name == node_name);
    let node = tables.nodes.get(&(String::new(), node_name.to_owned())).filter(|_| is_updated);
    let conditions = node.and_then(|node| node.status.as_ref()?.conditions.as_ref()).into_iter().flatten();
    let expected_status = if is_ready { "True" } else { "False" };
    conditions.into_iter().any(|condition| condition.type_ == "Ready" && condition.status != expected_status)
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_json::json;

    #[test]
    fn corrections_are_rate_limited() {
        let mut corrections = StatusCorrections::default();
        let start = Instant::now();
        let at = |ms: u64| start + Duration::from_millis(ms);

        corrections.schedule(at(0));
        assert_eq!(corrections.next, Some(at(0)), "the first correction is immediate");

        corrections.mark_sent(at(5));
        assert_eq!(corrections.next, None);

        corrections.schedule(at(10));
        corrections.schedule(at(400));
        assert_eq!(corrections.next, Some(at(505)));

        corrections.mark_sent(at(505));
        corrections.schedule(at(9000));
        assert_eq!(corrections.next, Some(at(9000)));
    }

    #[test]
    fn detects_stale_ready_condition() {
        for (ready, reported, name, expected) in [
            (true, "True", "n", false),
            (true, "Unknown", "n", true),
            (true, "False", "n", true),
            (false, "False", "n", false),
            (false, "True", "n", true),
            (true, "False", "other", false),
        ] {
            let node =
                json!({"metadata": {"name": name}, "status": {"conditions": [{"type": "Ready", "status": reported}]}});
            let objects = [pb::Object {
                resource: "nodes".into(),
                name: name.into(),
                json: node.to_string().into(),
                ..Default::default()
            }];
            let mut tables = Tables::default();
            tables.apply(&objects, 1, true);

            assert_eq!(is_status_stale(&tables, "n", ready, &objects), expected, "{ready} and {reported} of {name}");
            assert!(!is_status_stale(&tables, "n", ready, &[]), "nothing changed");
        }
    }
}
