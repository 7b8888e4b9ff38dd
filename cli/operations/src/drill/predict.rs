//! Predicts what becomes of each pod of a lost node, and when it serves again.

use crate::whatif::WhatIf;
use anyhow::Context as _;
use skiff_client::Api;
use skiff_disruption::{Disruption, Fate, Obstacle, Question, cost};
use skiff_failover::fencing::LAPSED_MS;
use skiff_failover::suspicion;
use skiff_view::{Key, Pod, View};
use std::time::Duration;

/// The default time from a node's suspicion to its spares.
const SPARE_GRACE: Duration = Duration::from_millis(500);
/// The default and maximum estimates of a pod's start time.
const START_S: i64 = 1;
const START_MAX_S: i64 = 60;

/// The predicted outcome for a pod.
#[derive(Debug, PartialEq)]
pub enum PodOutcome {
    /// A replacement serves on this node, about this many seconds after the loss.
    Moves(String, i64),
    /// The pod or its replacement is down until the node returns.
    Down(DownReason),
}

/// Why a pod stays down while its node is lost.
#[derive(Debug, PartialEq)]
pub struct DownReason(pub(super) Obstacle);

impl DownReason {
    /// Whether the pod would not start even when its node has booted again.
    pub fn outlasts_node(&self) -> bool {
        self.0.prevents_restart()
    }

    pub(super) fn cause(&self) -> String {
        match &self.0 {
            Obstacle::NoRoom(message) => format!("no other node takes it: {message}"),
            obstacle => obstacle.cause(),
        }
    }
}

impl std::fmt::Display for DownReason {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.cause())?;
        self.0.fix().map_or(Ok(()), |fix| write!(f, ". {fix}"))
    }
}

#[derive(Debug, PartialEq)]
pub struct Row {
    pub pod: Key,
    /// The uid of its controller.
    pub(super) owner: String,
    /// It has a replicated volume, so it moves only if its node loses Ceph too.
    pub is_replicated: bool,
    pub outcome: PodOutcome,
}

/// Predicts the outcome for each pod of the node.
pub async fn predict(api: &Api, node: &str) -> anyhow::Result<Vec<Row>> {
    let mut cluster = WhatIf::load_with_workloads(api).await?;
    cluster.load_needs(api, |pod| pod.node.as_deref() == Some(node)).await?;
    plan(&cluster.view, node)
}

/// Adds the times to the cost of the node's loss.
pub fn plan(view: &View, node: &str) -> anyhow::Result<Vec<Row>> {
    let stored = view.nodes.get(&Key::new("", node)).with_context(|| format!("there is no node {node}"))?;
    let timeout = suspicion::timeout(stored, suspicion::TIMEOUT_MIN);

    let mut rows = Vec::new();
    for cost in cost(view, &Question::new(Disruption::Loss, node, jiff::Timestamp::now())).pods {
        let pod = &cost.pod;
        let outcome = match cost.fate {
            Fate::Replaced { to: Some(to) } => PodOutcome::Moves(to, recovery_s(pod, timeout + SPARE_GRACE)),
            Fate::Restarted { to: Some(to) } => {
                PodOutcome::Moves(to, recovery_s(pod, Duration::from_millis(LAPSED_MS)))
            }
            Fate::Waits(obstacle) | Fate::Down(obstacle) => PodOutcome::Down(DownReason(obstacle)),
            _ => continue,
        };

        rows.push(Row {
            pod: Key::clone(&pod.identity.key),
            is_replicated: view.uses_replicated(pod),
            owner: pod.identity.controller().map(|owner| owner.uid.clone()).unwrap_or_default(),
            outcome,
        });
    }

    rows.sort_by(|a, b| a.pod.cmp(&b.pod));
    Ok(rows)
}

/// The replacement is created after `delay`, and takes as long to serve as this pod did.
fn recovery_s(pod: &Pod, delay: Duration) -> i64 {
    let ready = pod.ready.as_ref().and_then(|ready| ready.since);
    let serving = ready.max(pod.listening_since);
    let took = serving.zip(pod.created).map(|(serving, created)| serving.duration_since(created).as_secs());

    delay.as_secs_f64().ceil() as i64 + took.unwrap_or(START_S).clamp(START_S, START_MAX_S)
}
