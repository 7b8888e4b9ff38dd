//! Finds the reasons why the cluster cannot spare a machine, and what a rebooted one still lacks.

use crate::exclusion::{self, Activity};
use crate::observations::World;
use k8s_openapi::api::core::v1::Node;
use skiff_base::quorum::{self, Absence, Quorum};
use skiff_failover::pod_moves::is_cordoned;
use skiff_failover::suspicion;
use skiff_health::{Kind, Problem, Severity, Subject, SubjectKind};
use skiff_reconcile::is_node_ready;
use skiff_view::{Key, View};
use std::collections::BTreeMap;

/// The taints that outlast a cordon or a reboot by a moment.
const PASSING_TAINTS: [&str; 3] =
    ["node.kubernetes.io/unschedulable", "node.kubernetes.io/not-ready", "node.kubernetes.io/unreachable"];

fn boot_id(node: &Node) -> Option<&str> {
    Some(&node.status.as_ref()?.node_info.as_ref()?.boot_id)
}

/// Whether the node's status is still from this boot.
pub fn shows_boot(view: &View, name: &str, boot: &str) -> bool {
    view.nodes.get(&Key::new("", name)).is_some_and(|node| boot_id(node) == Some(boot))
}

fn is_well(node: &Node) -> bool {
    is_node_ready(node) && suspicion::condition(node).is_none_or(|condition| condition.status == "False")
}

/// Why the machine must never be rebooted through this node.
pub fn obstacle(name: &str, world: World<'_>) -> Option<String> {
    let agent = world.seen.agents.get(name)?.as_ref().ok()?;
    let twin = world.view.nodes.iter().find(|(key, other)| key.name != name && boot_id(other) == Some(&agent.boot_id));

    agent.obstacle.clone().or(twin.map(|(key, _)| format!("it shares its machine with node {}", key.name)))
}

/// Whether the servers have a quorum without this machine once they are all up.
pub fn has_enough_servers(name: &str, world: World<'_>) -> bool {
    quorum::without(&world.seen.voters, name, Absence::Stops) != Quorum::TooFewServers
}

/// Why the cluster cannot spare a machine now.
pub fn objection(target: &str, world: World<'_>) -> Option<String> {
    let seen = world.seen;
    // COMPAT(0.4): those servers relay the requests of an upgrade without a look at the record.
    if seen.is_upgrade_locked {
        return Some(Activity::new(exclusion::Kind::Upgrade, []).objection());
    }
    if let Some(older) = &seen.older_server {
        return Some(format!("server {older} runs an older release; run `skiff upgrade`"));
    }
    if let Some(objection) = world.old_node() {
        return Some(objection);
    }
    if let Quorum::NeedsServer(down) = quorum::without(&seen.voters, target, Absence::Stops) {
        return Some(format!("server {down} is down, so the quorum needs machine {target}"));
    }

    node_objection(world.view, target).or_else(|| seen.storage_objections.get(target).cloned())
}

/// A node that is down counts for nothing once an administrator has cordoned it.
fn node_objection(view: &View, target: &str) -> Option<String> {
    let mut nodes = view.nodes.iter().filter(|(key, node)| key.name == target || !is_cordoned(node));
    let name = &nodes.find(|(_, node)| !is_well(node))?.0.name;

    let advice = if name == target { "" } else { "; bring it back, or cordon it to go on without it" };
    Some(format!("node {name} is not Ready{advice}"))
}

/// What a machine still lacks in its new boot.
pub fn unreturned(name: &str, new_boot_id: &str, world: World<'_>) -> Option<String> {
    let node = world.view.nodes.get(&Key::new("", name));
    if !node.is_some_and(|node| boot_id(node) == Some(new_boot_id) && is_well(node)) {
        return Some("it has booted, but its node is not Ready".into());
    }

    world.voter(name).is_some_and(|voter| !voter.is_up).then(|| "its server has not caught up".into())
}

pub fn takes_pods(view: &View, name: &str) -> bool {
    view.nodes.get(&Key::new("", name)).is_none_or(|node| {
        let mut taints = node.spec.iter().flat_map(|spec| spec.taints.iter().flatten());
        !is_cordoned(node) && !taints.any(|taint| PASSING_TAINTS.contains(&taint.key.as_str()))
    })
}

/// The problems of the machine itself and of its tasks, by their identity. Those of tenants' objects have other causes
/// too, and the count of serving pods covers them.
pub fn problems<'w>(name: &str, world: World<'w>) -> BTreeMap<String, &'w Problem> {
    let own = world.seen.problems.iter().filter(|Problem { kind, subject, severity, .. }| {
        let is_own_task = subject.kind == SubjectKind::Task && subject.name.split('/').next() == Some(name);
        // An absence is only a notice while the run expects it.
        let matters = severity.needs_a_person() || (kind.is_absence() && *severity == Severity::Notice);
        matters && (is_own_task || *subject == Subject::machine(name))
    });
    own.map(|problem| (format!("{:?} {}", problem.kind, problem.subject), problem)).collect()
}

/// Whether the list of problems covers the machine in its new boot.
pub fn is_observed(name: &str, world: World<'_>) -> bool {
    let mut unobserved = world.seen.problems.iter().filter(|problem| problem.kind == Kind::NotObserved);
    !world.seen.awaits_report && !unobserved.any(|problem| problem.subject == Subject::machine(name))
}
