//! `skiff drill node NAME`: predicts the impact of losing a node.
//!
//! Without `--dry-run`, it also disconnects the node from the servers for a while and prints measured recovery times
//! next to the prediction. The node's pods keep running, as in a real partition.

use crate::commands::cluster::{is_owned_by, is_ready, items};
use crate::commands::shared::whatif::WhatIf;
use crate::commands::shared::{ClusterArgs, print_text};
use anyhow::{Context as _, bail, ensure};
use skiff_api::admission::quota;
use skiff_api::fencing::{Failover, LAPSED_MS, is_unreachable};
use skiff_api::quantity::Quantity;
use skiff_api::suspicion;
use skiff_client::Api;
use skiff_json::Value;
use skiff_reconcile::failover::{Policy, Wait, policy};
use skiff_scheduler::Decision;
use skiff_view::{Key, Lease, Pod, View};
use std::fmt::Write as _;
use std::ops::RangeInclusive;
use std::process::ExitCode;
use std::time::{Duration, Instant};

/// The default time from a node's suspicion to its spares.
const SPARE_GRACE: Duration = Duration::from_millis(500);
/// The resources that decide whether a pod is replaced.
const POLICY_RESOURCES: [(&str, &str); 4] =
    [("apps", "deployments"), ("apps", "replicasets"), ("", "replicationcontrollers"), ("", "resourcequotas")];
/// The default and maximum estimates of a pod's start time.
const START_S: i64 = 1;
const START_MAX_S: i64 = 60;
/// How long a node may take to become Ready after the drill.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a drill may last.
pub(crate) const SECONDS: RangeInclusive<u64> = 5..=600;

/// Simulate the loss of a node: which pods move, which do not fit, and how long they are down
#[derive(clap::Args, Debug)]
pub struct Options {
    /// node NAME or node/NAME
    #[arg(required = true)]
    resource: Vec<String>,
    /// Only print the prediction
    #[arg(long)]
    dry_run: bool,
    /// Seconds for which the node is disconnected
    #[arg(long, default_value_t = 30, value_parser = clap::value_parser!(u64).range(SECONDS))]
    seconds: u64,
    #[command(flatten)]
    cluster: ClusterArgs,
}

/// The predicted outcome for a pod.
#[derive(Debug, PartialEq)]
pub(crate) enum PodOutcome {
    /// A replacement serves on this node, about this many seconds after the loss.
    Moves(String, i64),
    /// The pod or its replacement is down until the node returns.
    Down(String),
}

#[derive(Debug, PartialEq)]
pub(crate) struct Row {
    pub pod: Key,
    /// The uid of its controller.
    owner: String,
    pub outcome: PodOutcome,
}

pub async fn run(options: Options) -> anyhow::Result<ExitCode> {
    let api = options.cluster.api()?;
    let parts: Vec<&str> = options.resource.iter().flat_map(|word| word.split('/')).collect();
    let [kind, node] = parts[..] else { bail!("specify a node: skiff drill node NAME") };
    ensure!(["node", "nodes", "no"].contains(&kind), "a drill is for a node, not for {kind}: skiff drill node NAME");
    let rows = predict(&api, node).await?;
    if options.dry_run {
        print_text(&text(node, &rows, None))?;
        return Ok(ExitCode::SUCCESS);
    }
    let measured = measure(&api, node, &rows, options.seconds).await?;
    print_text(&text(node, &rows, Some(&measured)))?;
    print_text(&format!("\nNode {node} was disconnected for {} s and is Ready again.\n", options.seconds))?;
    Ok(ExitCode::SUCCESS)
}

/// Predicts the outcome for each pod of the node.
pub(crate) async fn predict(api: &Api, node: &str) -> anyhow::Result<Vec<Row>> {
    plan(&mut WhatIf::load_with(api, &POLICY_RESOURCES).await?, node)
}

/// Disconnects the node, and returns each row's recovery time once the node is Ready again. The agent ends the drill
/// on its own timer, so a caller that exits early leaves nothing behind.
pub(crate) async fn measure(
    api: &Api,
    node: &str,
    rows: &[Row],
    seconds: u64,
) -> anyhow::Result<Vec<Option<Duration>>> {
    let path = format!("/api/v1/nodes/{node}");
    ensure!(is_ready(&api.get(&path).await?), "node {node} is not Ready: cannot run a drill");
    let before = serving(api, rows, node).await?;
    api.post(&format!("{path}/proxy/drill?seconds={seconds}"), &Value::Null)
        .await
        .context("requesting that the node disconnect")?;
    let begun = Instant::now();
    let duration = Duration::from_secs(seconds);
    let mut measured: Vec<Option<Duration>> = vec![None; rows.len()];
    while begun.elapsed() < duration {
        let now = serving(api, rows, node).await?;
        for (n, took) in measured.iter_mut().enumerate() {
            // Recovered once as many pods serve elsewhere as served in total before.
            if took.is_none() && before[n].0 + before[n].1 <= now[n].1 {
                *took = Some(begun.elapsed());
            }
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    while !is_ready(&api.get(&path).await?) {
        ensure!(
            begun.elapsed() < duration + RECOVERY_TIMEOUT,
            "node {node} is not Ready {RECOVERY_TIMEOUT:?} after the drill"
        );
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    Ok(measured)
}

/// For each row, how many pods of the same owner are ready on the node, and elsewhere.
async fn serving(api: &Api, rows: &[Row], node: &str) -> anyhow::Result<Vec<(usize, usize)>> {
    let pods = api.get("/api/v1/pods").await?;
    let count = |row: &Row| {
        let ready: Vec<_> = items(&pods).filter(|pod| is_owned_by(pod, &row.owner) && is_ready(pod)).collect();
        let here = ready.iter().filter(|pod| pod["spec"]["nodeName"] == node).count();
        (here, ready.len() - here)
    };
    Ok(rows.iter().map(count).collect())
}

/// Simulates the scheduler's decisions for the node's pods after its loss.
fn plan(cluster: &mut WhatIf, node: &str) -> anyhow::Result<Vec<Row>> {
    cluster.suspect(node)?;
    let own_timeout = cluster.view.nodes.get(&Key::new("", node)).and_then(|node| suspicion::timeout_of(node)?.ok());
    let spare_after = own_timeout.unwrap_or(suspicion::TIMEOUT_MIN) + SPARE_GRACE;

    let mut replacements = Vec::new();
    for (key, pod) in cluster.pods_on(node) {
        let replacement = match no_replacement_reason(cluster, &pod)? {
            Some(reason) => Err(reason),
            None if pod.lease == Lease::Armed => {
                cluster.unplace(&key)?;
                Ok((key.clone(), Duration::from_millis(LAPSED_MS)))
            }
            None => Ok((cluster.add_spare(&key)?, spare_after)),
        };
        replacements.push((key, pod, replacement));
    }

    let decisions = cluster.decide();
    let rows = replacements.into_iter().map(|(key, pod, replacement)| Row {
        pod: key,
        owner: pod.identity.controller().map(|owner| owner.uid.clone()).unwrap_or_default(),
        outcome: replacement.map_or_else(PodOutcome::Down, |(new, delay)| outcome(&decisions, &new, &pod, delay)),
    });
    Ok(rows.collect())
}

/// Returns why the pod would not be replaced, or `None` if it would.
fn no_replacement_reason(cluster: &WhatIf, pod: &Pod) -> anyhow::Result<Option<String>> {
    let view = &cluster.view;
    // The lease already reflects the servers' flag and the namespace annotation.
    match policy(view, Failover::Wait, pod) {
        _ if pod.lease == Lease::Armed => {}
        Policy::Spare if is_pinned_by_template(view, pod) => return Ok(Some(Wait::Stays.to_string())),
        Policy::Spare => {}
        Policy::Fence => return Ok(Some("its node has not confirmed a lease for it".into())),
        Policy::Wait(reason) => return Ok(Some(reason.to_string())),
    }

    let silent = view.nodes.values().filter(|node| suspicion::is_silent(node) || is_unreachable(node)).count();
    if silent > 1 && silent * 2 > view.nodes.len() {
        return Ok(Some("no pod is replaced while more than half of the nodes are silent".into()));
    }

    quota_rejection(view, cluster.object(&pod.identity.key)?)
}

/// Whether the template of the pod's ReplicaSet or ReplicationController names a node.
fn is_pinned_by_template(view: &View, pod: &Pod) -> bool {
    let node_name = || {
        let owner = pod.identity.controller()?;
        let key = Key::new(&pod.identity.key.namespace, &owner.name);
        let template = match &*owner.kind {
            "ReplicaSet" => view.replica_sets.get(&key)?.packed.read().spec?.template?,
            _ => view.replication_controllers.get(&key)?.spec.clone()?.template?,
        };
        template.spec?.node_name
    };
    node_name().is_some_and(|name| !name.is_empty())
}

/// Returns why a quota would reject the pod's replacement although the pod itself no longer counts.
fn quota_rejection(view: &View, pod: &Value) -> anyhow::Result<Option<String>> {
    let kind = skiff_api::kinds::by_resource("", "v1", "pods").context("the kind Pod is unknown")?;
    let namespace = pod["metadata"]["namespace"].as_str().unwrap_or_default();

    for (_, stored) in view.resource_quotas.namespace(namespace) {
        let mut released = skiff_json::to_value(&**stored)?;
        for (name, amount) in quota::usage(&kind, pod) {
            if let Some(used) = Quantity::from_value(&released["status"]["used"][name.as_str()]) {
                released["status"]["used"][name.as_str()] = (used - amount).to_string().into();
            }
        }

        if let Err(error) = quota::charge(&released, &kind, pod, None) {
            return Ok(Some(format!("its replacement is rejected: {error}")));
        }
    }
    Ok(None)
}

/// The outcome for `pod`, whose replacement `key` is created after `delay`.
fn outcome(decisions: &[Decision], key: &Key, pod: &Pod, delay: Duration) -> PodOutcome {
    let about = |decision: &&Decision| match decision {
        Decision::Bind { pod, .. }
        | Decision::Preempt { pod, .. }
        | Decision::Unschedulable { pod, .. }
        | Decision::Failed { pod, .. } => pod == key,
    };
    let gone_s = delay.as_secs_f64().ceil() as i64;
    match decisions.iter().find(about) {
        Some(Decision::Bind { node, .. } | Decision::Preempt { node, .. }) => {
            PodOutcome::Moves(node.clone(), gone_s + start_s(pod))
        }
        Some(Decision::Unschedulable { message, .. } | Decision::Failed { message, .. }) => {
            let reason = message.split(" no new claims").next().unwrap_or(message);
            PodOutcome::Down(format!("no other node takes it: {reason}"))
        }
        None => PodOutcome::Down("another scheduler places it".into()),
    }
}

/// Returns this pod's time from creation to Ready.
fn start_s(pod: &Pod) -> i64 {
    let ready = pod.ready.as_ref().and_then(|ready| ready.since);
    let took = ready.zip(pod.created).map(|(ready, made)| ready.duration_since(made).as_secs());
    took.unwrap_or(START_S).clamp(START_S, START_MAX_S)
}

fn text(node: &str, rows: &[Row], measured: Option<&[Option<Duration>]>) -> String {
    if rows.is_empty() {
        return format!("No pod runs on node {node}: its loss has no impact.\n");
    }
    let width = rows.iter().map(|row| row.pod.to_string().len()).max().unwrap_or(0).max(3);
    let mut text =
        format!("{:width$}  SERVES AGAIN  {}WHERE\n", "POD", if measured.is_some() { "MEASURED  " } else { "" });
    for (n, row) in rows.iter().enumerate() {
        let (when, place) = match &row.outcome {
            PodOutcome::Moves(to, seconds) => (format!("after {seconds} s"), format!("on {to}")),
            PodOutcome::Down(reason) => (format!("with {node}"), reason.clone()),
        };
        let took = measured.map(|all| match (&row.outcome, all[n]) {
            (PodOutcome::Moves(..), Some(took)) => format!("{:<8}  ", format!("{:.1} s", took.as_secs_f64())),
            (PodOutcome::Moves(..), None) => "not yet   ".into(),
            (PodOutcome::Down(_), _) => "          ".into(),
        });
        let _ = writeln!(text, "{:width$}  {when:<12}  {}{place}", row.pod.to_string(), took.unwrap_or_default());
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_json::json;
    use skiff_view::Resource;

    #[test]
    fn predicts_impact_of_node_loss() {
        let node = |name: &str, cpu: &str| {
            let amounts = json!({"cpu": cpu, "memory": "8Gi", "pods": "110"});
            ("nodes", json!({"metadata": {"name": name, "uid": name}, "status": {"allocatable": amounts}}))
        };
        let pod = |name: &str, owner: Option<&str>, cpu: &str| {
            let owner = owner.map(
                |kind| json!([{"apiVersion": "apps/v1", "kind": kind, "name": "o", "uid": kind, "controller": true}]),
            );
            let container = json!({"name": "c", "resources": {"requests": {"cpu": cpu}}});
            (
                "pods",
                json!({"metadata": {"name": name, "namespace": "d", "uid": name, "ownerReferences": owner},
                "spec": {"nodeName": "a", "schedulerName": "default-scheduler", "containers": [container]}, "status": {"phase": "Running"}}),
            )
        };
        let mut fenced = pod("db-0", Some("StatefulSet"), "1");
        fenced.1["metadata"]["annotations"] = json!({skiff_api::fencing::LEASE: "1"});
        fenced.1["status"]["conditions"] =
            json!([{"type": skiff_api::fencing::LEASED, "status": "True", "message": "1"}]);
        let objects = [
            node("a", "8"),
            node("b", "2"),
            pod("alone", None, "0"),
            fenced,
            pod("large", Some("ReplicaSet"), "4"),
            pod("log", Some("DaemonSet"), "0"),
            pod("web", Some("ReplicaSet"), "1"),
        ];
        let objects = objects.map(|(plural, object)| (Resource::new("", "v1", plural), object)).into();
        let rows = plan(&mut WhatIf::of(objects).unwrap(), "a").unwrap();
        let expect = "\
POD      SERVES AGAIN  WHERE
d/alone  with a        it has no controller. To move it in seconds, run it in a StatefulSet with the annotation skiff.dev/failover: fence
d/db-0   after 7 s     on b
d/large  with a        no other node takes it: 0/2 nodes are available: 1 Insufficient cpu, 1 node(s) had untolerated taint(s).
d/log    with a        it belongs to its node
d/web    after 3 s     on b
";
        assert_eq!(text("a", &rows, None), expect);
        assert_eq!(text("a", &[], None), "No pod runs on node a: its loss has no impact.\n");
    }
}
