//! Decides which of the nodes with unreachable pods get the condition that keeps new pods away.

use crate::findings::Findings;
use crate::machines::condition;
use crate::observations::Observations;
use jiff::SignedDuration;
use k8s_openapi::api::core::v1::Node;
use skiff_failover::cut_off::{PODS_UNREACHABLE, is_cut_off};
use skiff_view::Key;
use std::collections::{BTreeMap, BTreeSet};

/// Longer than it takes to set up or replace a tunnel.
const MARK_AFTER: SignedDuration = SignedDuration::from_secs(10);
/// Longer than a restart of an agent, during which it reports no broken path.
const CLEAR_AFTER: SignedDuration = SignedDuration::from_secs(20);

/// Returns the nodes that must have the condition, with its message. The conditions in the view are the state, and it
/// changes only once the verdict has differed from it for a while.
pub(crate) fn marks(
    seen: &Observations,
    running: &BTreeSet<&str>,
    mut candidates: BTreeMap<&str, String>,
    findings: &mut Findings<'_>,
) -> BTreeMap<String, String> {
    let node = |name: &str| seen.view.nodes.get(&Key::new("", name));
    let leaves_enough = |candidates: &BTreeMap<&str, String>| {
        let mut others = running.iter().filter(|name| !candidates.contains_key(**name));
        2 * candidates.len() <= running.len() && others.any(|name| node(name).is_some_and(|node| takes_pods(node)))
    };

    // A fault of most nodes is not one of each. The pods need a place all the same.
    if !leaves_enough(&candidates) {
        candidates.retain(|name, _| node(name).is_some_and(|node| is_cut_off(node)));
    }
    if !leaves_enough(&candidates) {
        candidates.clear();
    }

    let mut marks = BTreeMap::new();
    for (key, node) in seen.view.nodes.iter() {
        let name = &key.name;
        let verdict = candidates.remove(name.as_str());
        let is_marked = is_cut_off(node);

        let mut must_be_marked = is_marked;
        if verdict.is_some() != is_marked {
            let earlier = findings.before.changing_marks.get(name).filter(|(was_marked, _)| *was_marked == is_marked);
            let since = earlier.map_or(seen.now, |(_, since)| seen.now.min(*since));
            findings.after.changing_marks.insert(name.clone(), (is_marked, since));
            must_be_marked ^= seen.now.duration_since(since) >= if is_marked { CLEAR_AFTER } else { MARK_AFTER };
        }

        if must_be_marked {
            let message = verdict.or_else(|| condition(node, PODS_UNREACHABLE)?.message.clone());
            marks.insert(name.clone(), message.unwrap_or_default());
        }
    }
    marks
}

/// Cordons and conditions have their taints too.
fn takes_pods(node: &Node) -> bool {
    let mut taints = node.spec.iter().flat_map(|spec| spec.taints.iter().flatten());
    taints.all(|taint| taint.effect == "PreferNoSchedule")
}
