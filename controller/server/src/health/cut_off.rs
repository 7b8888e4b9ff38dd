//! The leader's task that gives the nodes whose pods are unreachable their condition, and removes it again.

use crate::state::Leader;
use crate::state::features::Health;
use anyhow::Context as _;
use skiff_api::kinds;
use skiff_apiserver::PatchType;
use skiff_daemon::tasks::{self, TaskResult};
use skiff_failover::cut_off::PODS_UNREACHABLE;
use skiff_json::{Value, json};
use skiff_types::meta::format_time;
use skiff_view::View;
use std::collections::BTreeMap;

pub async fn run(Leader { server, leading, .. }: Leader<Health>) -> TaskResult {
    let client = leading.client("node-controller");
    let nodes = kinds::by_resource("", "v1", "nodes").context("the API has no nodes")?;
    let mut reports = server.health.subscribe();
    leading.wait_for_view().await?;

    loop {
        reports.changed().await?;
        let Some(report) = reports.borrow_and_update().clone().filter(|report| report.has_quorum) else { continue };

        let changes = changes(&leading.view.read(), &report.cut_off, &format_time(report.now));
        let mut result = Ok(());
        for (name, patch) in changes {
            match report.cut_off.get(&name) {
                Some(reason) => {
                    tracing::warn!(node = name, "the node's pods are unreachable, so it gets no new ones: {reason}")
                }
                None => tracing::info!(node = name, "the node gets new pods again"),
            }
            let patched = client.patch(&nodes, "", &name, "status", PatchType::Strategic, &patch).await;
            result = result.and(patched.map(drop).with_context(|| format!("writing the condition of node {name}")));
        }
        tasks::report(result);
    }
}

/// The status patch for each node whose condition differs from `wanted`, which has the messages.
fn changes(view: &View, wanted: &BTreeMap<String, String>, now: &str) -> Vec<(String, Value)> {
    let mut changes = Vec::new();
    for (key, node) in view.nodes.iter() {
        let mut conditions = node.status.iter().flat_map(|status| status.conditions.iter().flatten());
        let stored = conditions.find(|condition| condition.type_ == PODS_UNREACHABLE);
        let holding = stored.filter(|condition| condition.status == "True");

        let condition = match (wanted.get(&key.name), holding) {
            (Some(message), Some(holding)) if holding.message.as_ref().unwrap_or(&String::new()) == message => continue,
            (Some(message), Some(_)) => json!({"type": PODS_UNREACHABLE, "message": message}),
            (Some(message), None) => json!({
                "type": PODS_UNREACHABLE, "status": "True", "reason": "PathsBroken", "message": message,
                "lastTransitionTime": now,
            }),
            (None, _) if stored.is_some() => json!({"type": PODS_UNREACHABLE, "$patch": "delete"}),
            (None, _) => continue,
        };
        let patch = json!({"metadata": {"uid": node.metadata.uid}, "status": {"conditions": [condition]}});
        changes.push((key.name.clone(), patch));
    }
    changes
}
