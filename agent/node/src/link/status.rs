//! The node's own status: told when it changes, and again when the control plane says another thing.

use super::{Link, Up, lock};
use crate::machine::State;
use crate::tables::Tables;
use skiff_proto::fleet as pb;
use std::time::{Duration, Instant};

/// Where the control plane says another thing of this node than the node itself, it is told again, but not more often than this: a server that does not hear the node
/// would say its own again, and so on.
const CORRECT_EVERY: Duration = Duration::from_millis(500);

impl Link {
    /// Changes what the node says of itself; the servers hear it if it is news.
    pub fn change_state(&self, change: impl FnOnce(&mut State)) {
        let mut state = lock(&self.inner.state);
        let before = state.clone();
        change(&mut state);
        if *state != before {
            self.tell_status(&state);
        }
    }

    /// `state` is locked until its status is queued, so an older one never comes last.
    pub(super) fn tell_status(&self, state: &State) {
        self.tell(Up::NodeStatus(pb::NodeStatus { status_json: self.inner.machine.status(state).to_string().into() }));
    }
}

/// When this node tells again what it has told already.
#[derive(Default)]
pub struct Corrections {
    last: Option<Instant>,
    pub next: Option<Instant>,
}

impl Corrections {
    /// Something is to be said again: at once, or a while after the last time.
    pub fn ask(&mut self, now: Instant) {
        self.next.get_or_insert(self.last.map_or(now, |last| now.max(last + CORRECT_EVERY)));
    }

    pub fn made(&mut self, now: Instant) {
        *self = Corrections { last: Some(now), next: None };
    }
}

/// Whether the news say of this node another thing than it says itself, which then says it again: the control plane spoke for it while it was silent, or an older
/// word of its own, on its way through a server that was slow, came after a newer one.
pub fn is_mistaken(tables: &Tables, own: &str, ready: bool, news: &[pb::Object]) -> bool {
    let is_news = news.iter().any(|object| object.resource == "nodes" && object.name == own);
    let node = tables.nodes.get(&(String::new(), own.to_owned())).filter(|_| is_news);
    let conditions = node.and_then(|node| node.status.as_ref()?.conditions.as_ref()).into_iter().flatten();
    let is = if ready { "True" } else { "False" };
    conditions.into_iter().any(|condition| condition.type_ == "Ready" && condition.status != is)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn nothing_is_said_again_and_again() {
        let (mut corrections, begun) = (Corrections::default(), Instant::now());
        let at = |ms: u64| begun + Duration::from_millis(ms);
        corrections.ask(at(0));
        assert_eq!(corrections.next, Some(at(0)), "the first at once");
        corrections.made(at(5));
        assert_eq!(corrections.next, None);
        corrections.ask(at(10));
        corrections.ask(at(400));
        assert_eq!(corrections.next, Some(at(505)));
        corrections.made(at(505));
        corrections.ask(at(9000));
        assert_eq!(corrections.next, Some(at(9000)));
    }

    #[test]
    fn a_node_speaks_again_where_another_thing_is_said_of_it() {
        let check = |ready: bool, told: &str, name: &str, expect: bool| {
            let node =
                json!({"metadata": {"name": name}, "status": {"conditions": [{"type": "Ready", "status": told}]}});
            let news = [pb::Object {
                resource: "nodes".into(),
                name: name.into(),
                json: node.to_string().into(),
                ..Default::default()
            }];
            let mut tables = Tables::default();
            tables.apply(&news, 1, true);
            assert_eq!(is_mistaken(&tables, "n", ready, &news), expect, "{ready} and {told} of {name}");
            assert!(!is_mistaken(&tables, "n", ready, &[]), "no news");
        };
        check(true, "True", "n", false);
        check(true, "Unknown", "n", true);
        check(true, "False", "n", true);
        check(false, "False", "n", false);
        check(false, "True", "n", true);
        check(true, "False", "other", false);
    }
}
