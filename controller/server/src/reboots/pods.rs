//! What a reboot does to a machine's pods, and whether they have recovered from it.

use skiff_json::json;
use skiff_objects::selector::LabelSelector;
use skiff_reconcile::failover::Wait;
use skiff_reconcile::moves::{Departure, departure_for_reboot};
use skiff_routes::reboot::PlannedMachine;
use skiff_view::{Identity, Key, Pod, View};
use std::collections::BTreeMap;

/// The taints that outlast a cordon or a reboot by a moment.
const PASSING_TAINTS: [&str; 3] =
    ["node.kubernetes.io/unschedulable", "node.kubernetes.io/not-ready", "node.kubernetes.io/unreachable"];

fn running<'v>(view: &'v View, node: &'v str) -> impl Iterator<Item = (&'v Key, &'v Pod)> {
    view.pods_on(node).filter(|(_, pod)| !pod.is_finished() && !pod.is_deleting()).map(|(key, pod)| (key, &**pod))
}

pub fn forecast(view: &View, node: &str) -> PlannedMachine {
    let mut planned = PlannedMachine { name: node.into(), ..PlannedMachine::default() };

    // A volume that is in use here may keep the scheduler from placing its pod elsewhere.
    let pods = running(view, node).map(|(_, pod)| pod).filter(|pod| pod.claims.is_empty());
    let leaving: Vec<_> =
        pods.filter(|pod| matches!(departure_for_reboot(view, pod), Departure::Spare | Departure::Restart)).collect();
    let stranded = skiff_scheduler::stranded(view, node, &leaving);

    for (key, pod) in running(view, node) {
        let departure = departure_for_reboot(view, pod);
        planned.warnings.extend(warning(pod, &departure).map(|warning| format!("the pod {key} {warning}")));

        match departure {
            _ if stranded.contains(key) => {
                planned.interrupted.push(format!("the pod {key}, because no other node has room for it"));
            }
            Departure::WithNode => {}
            Departure::Spare => planned.replaced += 1,
            Departure::Restart => planned.restarted.push(key.to_string()),
            Departure::Stays(Wait::NoController) => planned.lost.push(key.to_string()),
            Departure::Stays(wait) => planned.interrupted.push(format!("the pod {key}, because {}", wait.cause())),
        }
    }

    planned.restarted.sort();
    planned.interrupted.sort();
    planned.lost.sort();
    planned.warnings.sort();
    planned
}

fn warning(pod: &Pod, departure: &Departure) -> Option<&'static str> {
    if pod.identity.controller().is_some_and(|owner| owner.kind == "Job") {
        Some("is stopped, and restarts only if the backoffLimit of its Job allows another failure")
    } else if pod.writes_host_path && *departure == Departure::Restart {
        Some("leaves the data in its hostPath behind; to keep it on this machine, give it a nodeSelector")
    } else {
        None
    }
}

/// A pod that stays is not evicted, but its budget still counts while it lacks other pods. A budget that never allows a
/// disruption would forbid every reboot of that machine.
pub fn strained_budget(view: &View, node: &str) -> Option<String> {
    running(view, node).filter(|(_, pod)| pod.is_ready()).find_map(|(key, pod)| {
        let (budget, _) = view.disruption_budgets.namespace(&key.namespace).find(|(_, budget)| {
            let status = budget.status.as_ref();
            let is_short = status.is_some_and(|status| {
                status.disruptions_allowed.unwrap_or(0) == 0 && status.current_healthy < status.expected_pods
            });
            let selector = budget.spec.as_ref().and_then(|spec| spec.selector.as_ref()).filter(|_| is_short);
            let selector = selector.and_then(|selector| LabelSelector::from_json(&json!(selector)).ok());
            selector.is_some_and(|selector| selector.matches_with(|label| pod.labels.get(label).map(String::as_str)))
        })?;

        let stays = matches!(departure_for_reboot(view, pod), Departure::Stays(_));
        stays.then(|| format!("the pod {key} waits for the other pods of the PodDisruptionBudget {}", budget.name))
    })
}

/// `None` for a controller whose pods may end by themselves, such as a Job.
fn desired(view: &View, owner: &Identity) -> Option<usize> {
    let key = &*owner.key;
    let replicas = match owner.resource.plural.as_str() {
        "replicasets" => view.replica_sets.get(key)?.replicas,
        "statefulsets" => view.stateful_sets.get(key)?.spec.as_ref()?.replicas?,
        "replicationcontrollers" => view.replication_controllers.get(key)?.spec.as_ref()?.replicas?,
        "daemonsets" => view.daemon_sets.get(key)?.status.as_ref()?.desired_number_scheduled,
        _ => return None,
    };
    replicas.try_into().ok()
}

fn ready_count(view: &View, owner: &str) -> usize {
    view.pods_of(owner).filter(|(_, pod)| pod.is_ready() && !pod.is_deleting() && !pod.is_suspected).count()
}

/// The number of ready pods of each workload on a node, by UID. A workload that already fails holds up nothing later.
pub fn ready_counts(view: &View, node: &str) -> BTreeMap<String, usize> {
    let owners = running(view, node).filter_map(|(_, pod)| pod.identity.controller());
    let mut counts = BTreeMap::new();

    for owner in owners {
        counts.entry(owner.uid.clone()).or_insert_with(|| ready_count(view, &owner.uid));
    }
    counts
}

/// Names a workload that has fewer ready pods than before, unless it was scaled down or deleted.
pub fn unrecovered(view: &View, ready_before: &BTreeMap<String, usize>) -> Option<String> {
    ready_before.iter().find_map(|(uid, before)| {
        let owner = view.identity(uid).filter(|owner| !owner.deleting)?;
        let wanted = desired(view, owner)?.min(*before);
        let ready = ready_count(view, uid);

        (ready < wanted).then(|| format!("{ready} of {wanted} pods of {} are ready", owner.key))
    })
}

/// The UIDs and restart counts of a node's pods that belong to these workloads.
pub fn restarts(view: &View, node: &str, workloads: &BTreeMap<String, usize>) -> BTreeMap<String, i32> {
    let is_counted = |pod: &&Pod| {
        let owner = pod.identity.controller().filter(|owner| workloads.get(&owner.uid).is_some_and(|ready| *ready > 0));
        pod.is_ready() && owner.and_then(|owner| desired(view, view.identity(&owner.uid)?)).is_some()
    };

    let counted = running(view, node).map(|(_, pod)| pod).filter(is_counted);
    counted.map(|pod| (pod.identity.uid.clone(), pod.all_restarts)).collect()
}

pub fn has_passing_taint(view: &View, node: &str) -> bool {
    let taints = view.nodes.get(&Key::new("", node)).and_then(|node| node.spec.as_ref()?.taints.as_ref());
    taints.into_iter().flatten().any(|taint| PASSING_TAINTS.contains(&taint.key.as_str()))
}
