//! `skiff rebalance`: evicts pods that the scheduler would now place elsewhere, one at a time and within
//! PodDisruptionBudgets.
//!
//! Rebalancing is never automatic: the scheduler places a pod once, so existing pods do not move to a new node.

use crate::commands::cluster::{is_owned_by, is_ready, items};
use crate::commands::shared::whatif::WhatIf;
use crate::commands::shared::{ClusterArgs, print_text};
use crate::polling::Poller;
use anyhow::ensure;
use skiff_client::Api;
use skiff_json::json;
use skiff_view::{Key, Pod};
use std::process::ExitCode;
use std::time::Duration;

/// How long to wait for a replacement to become ready before giving up.
const READY_TIMEOUT: Duration = Duration::from_secs(120);

/// Move pods from full nodes to emptier ones, within their disruption budgets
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
    owner: String,
    from: String,
    to: String,
    loads: (i64, i64),
}

pub async fn run(options: Options) -> anyhow::Result<ExitCode> {
    let api = options.cluster.api()?;
    let moves = plan(&mut WhatIf::load(&api).await?, options.margin * 10, options.max)?;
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
        if !options.dry_run {
            execute(&api, planned_move).await?;
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// Whether a controller would recreate the pod on any node.
fn is_movable(pod: &Pod) -> bool {
    let kinds = ["ReplicaSet", "ReplicationController", "StatefulSet"];
    pod.identity.controller().is_some_and(|owner| kinds.contains(&&*owner.kind))
}

/// Plans moves greedily by gain, each assuming the previous ones.
fn plan(cluster: &mut WhatIf, margin: i64, max: usize) -> anyhow::Result<Vec<Move>> {
    let mut moves: Vec<Move> = Vec::new();
    let nodes: Vec<String> = cluster.view.nodes.iter().map(|(key, _)| key.name.clone()).collect();

    while moves.len() < max {
        let mut best: Option<Move> = None;
        for from in &nodes {
            for (key, pod) in cluster.pods_on(from).into_iter().filter(|(_, pod)| is_movable(pod)) {
                if moves.iter().any(|planned| planned.pod == key) {
                    continue;
                }

                cluster.unplace(&key)?;
                let candidate = find_better_node(cluster, &key, from, margin);
                cluster.place(&key, from)?;

                let Some((to, loads)) = candidate else { continue };
                let gain = |(before, after): (i64, i64)| before - after;
                if best.as_ref().is_none_or(|best| gain(loads) > gain(best.loads)) {
                    let owner = pod.identity.controller().map(|owner| owner.uid.clone()).unwrap_or_default();
                    best = Some(Move { pod: key, owner, from: from.clone(), to, loads });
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

/// Evicts the pod and waits until its owner has as many ready pods as before.
async fn execute(api: &Api, planned_move: &Move) -> anyhow::Result<()> {
    let Key { namespace, name } = &planned_move.pod;
    let path = format!("/api/v1/namespaces/{namespace}/pods");
    let observe = async || {
        let pods = api.get(&path).await?;
        let is_still_on_node = items(&pods).any(|pod| {
            pod["metadata"]["name"] == name.as_str() && pod["spec"]["nodeName"] == planned_move.from.as_str()
        });
        let ready_count = items(&pods).filter(|pod| is_owned_by(pod, &planned_move.owner) && is_ready(pod)).count();
        anyhow::Ok((is_still_on_node, ready_count))
    };
    let (_, ready_before) = observe().await?;

    let eviction =
        json!({"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": name, "namespace": namespace}});
    api.post(&format!("{path}/{name}/eviction"), &eviction).await?;

    let poller = Poller::new(Duration::from_millis(200), READY_TIMEOUT);
    let is_replaced =
        poller.until(|| async { Ok(matches!(observe().await?, (false, now) if now >= ready_before)) }).await?;
    ensure!(
        is_replaced,
        "{} was evicted, and no other pod is ready in its place after {READY_TIMEOUT:?}: nothing more is moved",
        planned_move.pod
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
            for (n, (node, kind)) in pods.iter().enumerate() {
                let owner = json!([{"apiVersion": "apps/v1", "kind": kind, "name": "o", "uid": format!("o{n}"), "controller": true}]);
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
        check(&[("a", "DaemonSet"), ("a", "DaemonSet"), ("a", "DaemonSet")], 200, &[]);
    }
}
