//! Plans and carries out the moves that spread replicas and relieve full nodes.

use crate::serving::serving_pods;
use crate::whatif::WhatIf;
use anyhow::{bail, ensure};
use skiff_client::kinds::{self, ResourceExt as _};
use skiff_client::{Api, Error, Eviction, Patch, Selector};
use skiff_json::json;
use skiff_reconcile::moves::{Departure, departure, rebalance_patch};
use skiff_scheduler::{SpreadMove, spread};
use skiff_types::pod_moves::{self, MOVE, Stage};
use skiff_view::{Key, Pod, View};
use std::time::Duration;

/// How long to wait for a replacement to become ready before giving up.
const READY_TIMEOUT: Duration = Duration::from_secs(120);

/// The leader gives up on a spare earlier.
const SPARE_TIMEOUT: Duration = Duration::from_secs(600);

/// A leader of an older release never responds to the request for a spare.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);

/// A planned move, with each node's load including the pod, in thousandths.
#[derive(Debug, PartialEq)]
pub struct Move {
    pub pod: Key,
    pub from: String,
    pub to: String,
    pub loads: (i64, i64),
}

/// Whether a controller would recreate the pod on any node.
fn is_movable(pod: &Pod) -> bool {
    let kinds = ["ReplicaSet", "ReplicationController", "StatefulSet"];
    pod.identity.controller().is_some_and(|owner| kinds.contains(&&*owner.kind))
}

/// Plans the moves that spread replicas, and then others greedily by gain, each assuming the previous ones.
pub fn plan(cluster: &mut WhatIf, margin: i64, max: usize) -> anyhow::Result<Vec<Move>> {
    let mut moves: Vec<Move> = Vec::new();
    let nodes: Vec<String> = cluster.view.nodes.iter().map(|(key, _)| key.name.clone()).collect();

    for SpreadMove { pod, from, to } in spread(&cluster.view, max, is_movable) {
        cluster.unplace(&pod)?;
        let outlooks = cluster.outlooks(&pod).unwrap_or_default();
        let load = |node: &str| outlooks.iter().find(|outlook| outlook.node == node)?.score.map(|score| score.load);
        let loads = (load(&from).unwrap_or(0), load(&to).unwrap_or(0));

        cluster.place(&pod, &to)?;
        moves.push(Move { pod, from, to, loads });
    }

    while moves.len() < max {
        let mut best: Option<Move> = None;
        for from in &nodes {
            for (key, _) in cluster.pods_on(from).into_iter().filter(|(_, pod)| is_movable(pod)) {
                if moves.iter().any(|planned| planned.pod == key) {
                    continue;
                }

                cluster.unplace(&key)?;
                let candidate = find_better_node(cluster, &key, from, margin);
                cluster.place(&key, from)?;

                let Some((to, loads)) = candidate else { continue };
                let gain = |(before, after): (i64, i64)| before - after;
                if best.as_ref().is_none_or(|best| gain(loads) > gain(best.loads)) {
                    best = Some(Move { pod: key, from: from.clone(), to, loads });
                }
            }
        }

        let Some(best_move) = best else { break };
        cluster.place(&best_move.pod, &best_move.to)?;
        moves.push(best_move);
    }
    Ok(moves)
}

/// Returns the pod's best node, if that is less loaded than its current node by the margin.
fn find_better_node(cluster: &WhatIf, pod: &Key, from: &str, margin: i64) -> Option<(String, (i64, i64))> {
    let outlooks = cluster.outlooks(pod)?;
    let current_score = outlooks.iter().find(|outlook| outlook.node == from)?.score?;
    let best = outlooks.first().filter(|outlook| outlook.node != from)?;
    let best_score = best.score?;
    (current_score.load - best_score.load >= margin).then(|| (best.node.clone(), (current_score.load, best_score.load)))
}

/// Moves the pod after its spare if it can have one, and otherwise by an eviction.
pub async fn execute(api: &Api, view: &View, pod: &Pod) -> anyhow::Result<()> {
    if !pod.is_ready() || departure(view, pod) != Departure::Spare {
        return evict_and_wait(api, pod).await;
    }

    evict(api, pod, true).await?;
    let key = &pod.identity.key;
    let pods = api.namespaced::<kinds::Pod>(&key.namespace);
    match pods.patch(&key.name, Patch::Merge(&rebalance_patch(pod, jiff::Timestamp::now()))).await {
        Err(Error::Forbidden(_)) => {
            eprintln!("warning: {key} stops before its replacement starts, because you may not patch it");
            return evict_and_wait(api, pod).await;
        }
        result => result?,
    };

    let Some(request) = wait_for_spare(api, pod).await? else { return Ok(()) };
    pods.patch(&key.name, Patch::Merge(&json!({"metadata": {"annotations": {MOVE: null}}}))).await?;

    // A full quota has no room for a spare, and an older leader starts none.
    let mut siblings = view.pods_of(pod.identity.controller().map_or("", |owner| &owner.uid));
    let has_ready_sibling = siblings.any(|(_, other)| other.replica_id() != pod.replica_id() && other.is_ready());
    match request.stage {
        Stage::Requested | Stage::Released => evict_and_wait(api, pod).await,
        Stage::Rejected | Stage::Unplaced if has_ready_sibling => evict_and_wait(api, pod).await,
        _ => bail!("{key} stays, because {}: nothing more is moved", request.message),
    }
}

/// Returns `None` once the pod has made way for its spare, and otherwise the request that got no further.
async fn wait_for_spare(api: &Api, pod: &Pod) -> anyhow::Result<Option<pod_moves::Move>> {
    let key = &pod.identity.key;
    let mut watch = api.namespaced::<kinds::Pod>(&key.namespace).watch_one(&key.name);
    let is_requested = |pod: &kinds::Pod| {
        !pod.is_being_deleted() && request_of(pod).is_some_and(|request| request.stage == Stage::Requested)
    };
    if watch.until(RESPONSE_TIMEOUT, |found| !found.iter().any(is_requested)).await? {
        watch.until(SPARE_TIMEOUT, |found| !found.iter().any(is_leaving)).await?;
    }

    let Some(current) = watch.items().first().filter(|pod| !pod.is_being_deleted()) else { return Ok(None) };
    let Some(request) = request_of(current) else { bail!("the move of {key} was called off: nothing more is moved") };
    Ok(Some(request))
}

fn request_of(pod: &kinds::Pod) -> Option<pod_moves::Move> {
    pod.annotation(MOVE).and_then(pod_moves::Move::parse)
}

fn is_leaving(pod: &kinds::Pod) -> bool {
    pod.is_being_deleted()
        || request_of(pod).is_some_and(|request| request.stage.is_pending() || request.stage == Stage::Replaced)
}

async fn evict(api: &Api, pod: &Pod, is_dry_run: bool) -> anyhow::Result<()> {
    let key = &pod.identity.key;
    match api.evict(&key.namespace, &key.name, &pod.identity.uid, is_dry_run).await? {
        Eviction::Accepted | Eviction::Gone => Ok(()),
        Eviction::AwaitsReplacement { reason } => bail!("{key} is already moving ({reason}): nothing more is moved"),
        Eviction::Blocked(status) => Err(Error::TooManyRequests(status).into()),
    }
}

/// Evicts the pod and waits until its owner has as many ready pods as before.
async fn evict_and_wait(api: &Api, pod: &Pod) -> anyhow::Result<()> {
    let key = &pod.identity.key;
    let owner = pod.identity.controller().map_or("", |owner| &owner.uid);
    let mut pods = api.namespaced::<kinds::Pod>(&key.namespace).watch(&Selector::ALL);
    let ready_before = serving_pods(pods.changed().await?, owner).count();
    evict(api, pod, false).await?;

    let is_replaced = |pods: &[kinds::Pod]| {
        pods.iter().all(|other| other.uid() != pod.identity.uid) && serving_pods(pods, owner).count() >= ready_before
    };
    ensure!(
        pods.until(READY_TIMEOUT, is_replaced).await?,
        "{key} was evicted, and no other pod is ready in its place after {READY_TIMEOUT:?}: nothing more is moved"
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_json::Value;
    use skiff_view::Resource;

    /// Checks the planned moves for 4-core nodes with 1-core pods.
    #[test]
    fn pods_go_from_full_nodes_to_empty_ones() {
        let check = |pods: &[(&str, &str)], margin: i64, expected: &[&str]| {
            let mut objects: Vec<(Resource, Value)> = ["a", "b", "c"]
                .map(|name| {
                    let amounts = json!({"cpu": "4", "memory": "8Gi", "pods": "110"});
                    (
                        Resource::new("", "v1", "nodes"),
                        json!({"metadata": {"name": name, "uid": name}, "status": {"allocatable": amounts}}),
                    )
                })
                .into();
            let owner_uid = |n: usize| if pods[n].1 == "StatefulSet" { "shared".to_owned() } else { format!("o{n}") };
            for (n, (node, kind)) in pods.iter().enumerate() {
                let owner = json!([{"apiVersion": "apps/v1", "kind": kind, "name": "o", "uid": owner_uid(n), "controller": true}]);
                let container = json!({"name": "c", "resources": {"requests": {"cpu": "1"}}});
                let pod = json!({"metadata": {"name": format!("p{n}"), "namespace": "d", "uid": format!("p{n}"), "ownerReferences": owner},
                    "spec": {"nodeName": node, "schedulerName": "default-scheduler", "containers": [container]}, "status": {"phase": "Running"}});
                objects.push((Resource::new("", "v1", "pods"), pod));
            }
            let moves = plan(&mut WhatIf::of(objects).unwrap(), margin, 10).unwrap();
            let actual: Vec<_> = moves.iter().map(|m| format!("{} {} {}", m.pod.name, m.from, m.to)).collect();

            assert_eq!(actual, expected, "{pods:?}");
        };

        let replica_set = "ReplicaSet";
        check(&[("a", replica_set), ("b", replica_set), ("c", replica_set)], 200, &[]);
        check(
            &[("a", replica_set), ("a", replica_set), ("a", replica_set), ("a", replica_set)],
            200,
            &["p0 a b", "p1 a c"],
        );
        check(&[("a", replica_set), ("a", replica_set), ("a", replica_set), ("a", replica_set)], 600, &["p0 a b"]);
        check(&[("a", "StatefulSet"); 2], 1000, &["p0 a b"]);
        check(&[("a", "StatefulSet"); 4], 1000, &["p0 a b", "p1 a c"]);
        check(&[("a", "DaemonSet"), ("a", "DaemonSet"), ("a", "DaemonSet")], 200, &[]);
    }
}
