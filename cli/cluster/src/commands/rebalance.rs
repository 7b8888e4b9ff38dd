//! `skiff rebalance`: moves pods that share a node with another replica, and pods of full nodes, one at a time and
//! within PodDisruptionBudgets.
//!
//! Rebalancing is never automatic: the scheduler places a pod once, so existing pods do not move to a new node.

use anyhow::{bail, ensure};
use skiff_client::{Api, ApiError};
use skiff_console::print::print_text;
use skiff_json::json;
use skiff_operations::connection::ClusterArgs;
use skiff_operations::errors::is_missing;
use skiff_operations::objects::{is_owned_by, is_ready, items};
use skiff_operations::polling::Poller;
use skiff_operations::whatif::WhatIf;
use skiff_reconcile::moves::{Departure, departure, rebalance_patch};
use skiff_scheduler::{SpreadMove, spread};
use skiff_types::meta;
use skiff_types::pod_moves::{self, MOVE, Stage};
use skiff_view::{Key, Pod, View};
use std::process::ExitCode;
use std::time::Duration;

/// How long to wait for a replacement to become ready before giving up.
const READY_TIMEOUT: Duration = Duration::from_secs(120);
/// The leader gives up on a spare earlier.
const SPARE_TIMEOUT: Duration = Duration::from_secs(600);
/// A leader of an older release never responds to the request for a spare.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);
const MERGE_PATCH: &str = "application/merge-patch+json";
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Spread replicas over the nodes, and move pods from full nodes to emptier ones; each replacement starts first
#[derive(clap::Args, Debug)]
pub struct Options {
    /// Only print the planned moves
    #[arg(long)]
    dry_run: bool,
    /// Minimum load difference between the nodes, in percent of node capacity
    #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(i64).range(1..=100))]
    margin: i64,
    /// Maximum number of pods to move
    #[arg(long, default_value_t = 10)]
    max: usize,
    #[command(flatten)]
    cluster: ClusterArgs,
}

/// A planned move, with each node's load including the pod, in thousandths.
#[derive(Debug, PartialEq)]
struct Move {
    pod: Key,
    from: String,
    to: String,
    loads: (i64, i64),
}

pub async fn run(options: Options) -> anyhow::Result<ExitCode> {
    let api = options.cluster.api()?;
    let cluster = WhatIf::load_with_workloads(&api).await?;
    let moves = plan(&mut cluster.fork(), options.margin * 10, options.max)?;
    if moves.is_empty() {
        print_text("No pod would be much better off on another node.\n")?;
    }

    for planned_move in &moves {
        let (before, after) = planned_move.loads;
        let percent = |load: i64| format!("{}.{} %", load / 10, load % 10);
        let verb = if options.dry_run { "would move" } else { "moves" };
        print_text(&format!(
            "{} {verb} from {} ({} taken) to {} ({} with it)\n",
            planned_move.pod,
            planned_move.from,
            percent(before),
            planned_move.to,
            percent(after)
        ))?;
        if let Some(pod) = cluster.view.pods.get(&planned_move.pod).filter(|_| !options.dry_run) {
            execute(&api, &cluster.view, pod).await?;
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// Whether a controller would recreate the pod on any node.
fn is_movable(pod: &Pod) -> bool {
    let kinds = ["ReplicaSet", "ReplicationController", "StatefulSet"];
    pod.identity.controller().is_some_and(|owner| kinds.contains(&&*owner.kind))
}

/// Plans the moves that spread replicas, and then others greedily by gain, each assuming the previous ones.
fn plan(cluster: &mut WhatIf, margin: i64, max: usize) -> anyhow::Result<Vec<Move>> {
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
async fn execute(api: &Api, view: &View, pod: &Pod) -> anyhow::Result<()> {
    if !pod.is_ready() || departure(view, pod) != Departure::Spare {
        return evict_and_wait(api, pod).await;
    }

    evict(api, pod, true).await?;
    let key = &pod.identity.key;
    match api.patch(&path(key), MERGE_PATCH, &rebalance_patch(pod, jiff::Timestamp::now())).await {
        Err(error) if error.downcast_ref::<ApiError>().is_some_and(|error| error.code == 403) => {
            eprintln!("warning: {key} stops before its replacement starts, because you may not patch it");
            return evict_and_wait(api, pod).await;
        }
        result => result?,
    };

    let Some(request) = wait_for_spare(api, pod).await? else { return Ok(()) };
    api.patch(&path(key), MERGE_PATCH, &json!({"metadata": {"annotations": {MOVE: null}}})).await?;

    // A full quota has no room for a spare, and an older leader starts none.
    let mut siblings = view.pods_of(pod.identity.controller().map_or("", |owner| &owner.uid));
    let has_ready_sibling = siblings.any(|(_, other)| other.replica_id() != pod.replica_id() && other.is_ready());
    match request.stage {
        Stage::Requested | Stage::Released => evict_and_wait(api, pod).await,
        Stage::Rejected | Stage::Unplaced if has_ready_sibling => evict_and_wait(api, pod).await,
        _ => bail!("{key} stays, because {}: nothing more is moved", request.message),
    }
}

fn path(pod: &Key) -> String {
    format!("/api/v1/namespaces/{}/pods/{}", pod.namespace, pod.name)
}

/// Returns `None` once the pod has made way for its spare, and otherwise the request that got no further.
async fn wait_for_spare(api: &Api, pod: &Pod) -> anyhow::Result<Option<pod_moves::Move>> {
    let key = &pod.identity.key;
    let poller = Poller::new(POLL_INTERVAL, SPARE_TIMEOUT);
    loop {
        let object = match api.get(&path(key)).await {
            Err(error) if is_missing(&error) => return Ok(None),
            object => object?,
        };

        if !meta::is_being_deleted(&object) {
            let request = meta::annotation(&object, MOVE).and_then(pod_moves::Move::parse);
            let Some(request) = request else { bail!("the move of {key} was called off: nothing more is moved") };
            let is_ignored = request.stage == Stage::Requested && poller.elapsed() >= RESPONSE_TIMEOUT;
            if is_ignored || poller.has_expired() || !(request.stage.is_pending() || request.stage == Stage::Replaced) {
                return Ok(Some(request));
            }
        } else if poller.has_expired() {
            return Ok(None);
        }
        poller.pause().await;
    }
}

async fn evict(api: &Api, pod: &Pod, is_dry_run: bool) -> anyhow::Result<()> {
    let key = &pod.identity.key;
    let eviction = json!({"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": key.name}});
    let query = if is_dry_run { "?dryRun=All" } else { "" };
    api.post(&format!("{}/eviction{query}", path(key)), &eviction).await.map(drop)
}

/// Evicts the pod and waits until its owner has as many ready pods as before.
async fn evict_and_wait(api: &Api, pod: &Pod) -> anyhow::Result<()> {
    let key = &pod.identity.key;
    let owner = pod.identity.controller().map_or("", |owner| &owner.uid);
    let observe = async || {
        let pods = api.get(&format!("/api/v1/namespaces/{}/pods", key.namespace)).await?;
        let is_present = items(&pods).any(|other| meta::uid(other) == pod.identity.uid);
        let ready_count = items(&pods).filter(|other| is_owned_by(other, owner) && is_ready(other)).count();
        anyhow::Ok((is_present, ready_count))
    };
    let (_, ready_before) = observe().await?;
    evict(api, pod, false).await?;

    let poller = Poller::new(POLL_INTERVAL, READY_TIMEOUT);
    let is_replaced =
        poller.until(|| async { Ok(matches!(observe().await?, (false, now) if now >= ready_before)) }).await?;
    ensure!(
        is_replaced,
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
