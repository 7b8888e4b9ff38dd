//! `skiff drain`: empties a node. It plans first, and changes nothing if a volume or a pod cannot leave.

use super::volume::moving::{active_moves, follow};
use super::volume::plan::{Group, Plan, Planner, names};
use crate::commands::shared::whatif::WhatIf;
use crate::commands::shared::{KubeconfigArgs, print_text, storage};
use crate::polling::Poller;
use crate::progress::ProgressArgs;
use anyhow::{Context as _, ensure};
use skiff_apiserver::DRAIN_GUARD;
use skiff_client::{Api, ApiError};
use skiff_json::{Value, json};
use skiff_storage::request::Request;
use skiff_types::local_volumes::LocalVolume;
use skiff_types::meta;
use skiff_view::Key;
use std::process::ExitCode;
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_millis(500);
const EVICTION_TIMEOUT: Duration = Duration::from_secs(600);

/// Cordon a node and move its pods away, except those of DaemonSets; `kubectl uncordon` takes it back into use
#[derive(clap::Args, Debug)]
pub struct Options {
    /// The node to empty
    node: String,
    /// Also move its local-path volumes to other nodes, one after another
    #[arg(long)]
    move_volumes: bool,
    /// Only print what would move, with sizes and the expected downtime
    #[arg(long)]
    dry_run: bool,
    /// Also evict pods that have emptyDir or ephemeral volumes, whose data is lost
    #[arg(long)]
    delete_emptydir_data: bool,
    #[command(flatten)]
    progress: ProgressArgs,
    #[command(flatten)]
    cluster: KubeconfigArgs,
}

pub async fn run(options: Options) -> anyhow::Result<ExitCode> {
    let api = Api::load(&options.cluster.source())?;
    let node = &options.node;

    let view = WhatIf::load(&api).await?.view;
    ensure!(view.nodes.get(&Key::new("", node)).is_some(), "there is no node {node:?}; see `skiff get nodes`");
    if storage::is_enabled(&api).await? {
        storage::request(&api, Request::CheckStop { node: node.clone() }).await?;
    }
    for earlier in active_moves(&view).filter(|moving| !options.dry_run && [&moving.from, &moving.to].contains(&node)) {
        follow(&api, &earlier, None, options.progress).await?;
    }

    let mut planner = Planner::load(&api).await?;
    let pods = evictable(&planner.cluster, &options)?;
    let plans = plan_moves(&mut planner, &options).await?;
    for plan in &plans {
        plan.submit(&api, true).await?;
        print_text(&plan.to_string())?;
    }
    for (pod, _) in pods.iter().filter(|(pod, _)| !plans.iter().any(|plan| plan.group.pods.contains(pod))) {
        print_text(&format!("evict the pod {pod}\n"))?;
    }
    if options.dry_run {
        return Ok(ExitCode::SUCCESS);
    }

    // The cordon comes afterwards, so that a pod can start here again if its move is rolled back.
    for plan in plans {
        let moving = plan.submit(&api, false).await?;
        follow(&api, &moving, Some(plan.size.bytes), options.progress).await?;
    }

    let cordon = json!({"spec": {"unschedulable": true}});
    api.patch(&format!("/api/v1/nodes/{node}"), "application/merge-patch+json", &cordon).await?;
    let drained = evict_all(&api, &options).await;
    drained.with_context(|| {
        format!(
            "node {node} stays cordoned, so no pod starts there; repeat the command, or run `kubectl uncordon {node}`"
        )
    })?;

    print_text(&format!("node {node} is drained\n"))?;
    Ok(ExitCode::SUCCESS)
}

/// The pods that must leave the node, including terminating ones. Fails if one of them would lose something.
fn evictable(cluster: &WhatIf, options: &Options) -> anyhow::Result<Vec<(Key, Value)>> {
    let mut pods = Vec::new();

    for (key, pod) in cluster.view.pods_on(&options.node).filter(|(_, pod)| !pod.is_finished()) {
        let object = cluster.object(key)?;
        let owner = meta::controller_of(object).and_then(|owner| owner["kind"].as_str());
        let is_mirror = meta::annotation(object, "kubernetes.io/config.mirror").is_some();
        if owner == Some("DaemonSet") || is_mirror || guard_reason(object).is_some() {
            continue;
        }

        if !pod.is_deleting() {
            let has_data = meta::list_at(object, &["spec", "volumes"])
                .iter()
                .any(|volume| volume["emptyDir"].is_object() || volume["ephemeral"].is_object());
            ensure!(owner.is_some(), "the pod {key} has no controller that would start it elsewhere; delete it first");
            ensure!(
                !has_data || options.delete_emptydir_data,
                "the pod {key} would lose an emptyDir or ephemeral volume; add --delete-emptydir-data"
            );
        }
        pods.push((key.clone(), object.clone()));
    }

    pods.sort_by(|a, b| a.0.cmp(&b.0));
    Ok(pods)
}

/// Why the node must stay online, if this is the pod that guards a storage machine.
fn guard_reason(pod: &Value) -> Option<&str> {
    meta::annotation(pod, DRAIN_GUARD).filter(|_| pod["metadata"]["namespace"] == "kube-system")
}

fn groups_on(cluster: &WhatIf, node: &str) -> Vec<Group> {
    let mut groups: Vec<Group> = Vec::new();

    for (key, volume) in cluster.view.persistent_volumes.iter() {
        let is_here = LocalVolume::of(volume).is_some_and(|local| local.node == node);
        let is_grouped = groups.iter().flat_map(|group| &group.volumes).any(|volume| volume.name == key.name);
        if is_here && !is_grouped && volume.metadata.deletion_timestamp.is_none() {
            groups.extend(Group::around(&cluster.view, &key.name));
        }
    }
    groups
}

async fn plan_moves(planner: &mut Planner<'_>, options: &Options) -> anyhow::Result<Vec<Plan>> {
    let others = planner.cluster.view.nodes.iter().filter(|(key, _)| key.name != options.node);
    let schedulable = others.filter(|(_, node)| node.spec.as_ref().and_then(|spec| spec.unschedulable) != Some(true));
    let candidates: Vec<_> = schedulable.map(|(key, _)| key.name.clone()).collect();

    let mut plans = Vec::new();
    for group in groups_on(&planner.cluster, &options.node) {
        let claims = names(&group.volumes);
        ensure!(
            options.move_volumes,
            "the node has the volume of {claims}; add --move-volumes, or use `kubectl drain` to leave it there"
        );
        ensure!(!candidates.is_empty(), "no other node can take {claims}; add or uncordon one");
        plans.push(planner.plan(group, &candidates).await?);
    }
    Ok(plans)
}

async fn evict_all(api: &Api, options: &Options) -> anyhow::Result<()> {
    let step = options.progress.step("evicting pods");
    let poller = Poller::new(POLL_INTERVAL, EVICTION_TIMEOUT);
    loop {
        let cluster = WhatIf::load(api).await?;
        ensure!(groups_on(&cluster, &options.node).is_empty(), "the node has gained a volume meanwhile");

        let mut waiting = None;
        for (key, pod) in evictable(&cluster, options)? {
            waiting = Some(format!("the pod {key} {}", evict(api, &key, &pod).await?));
        }
        // Another drain may have started since the first check.
        for (key, _) in cluster.view.pods_on(&options.node) {
            let pod = cluster.object(key)?;
            if let Some(reason) = guard_reason(pod) {
                evict(api, key, pod).await?;
                waiting = Some(format!("replicated storage has not released the node: {reason}"));
            }
        }
        let Some(waiting) = waiting else { return Ok(()) };

        ensure!(!poller.has_expired(), "{waiting}");
        step.set_message(waiting);
        poller.pause().await;
    }
}

/// Returns the pod's state, for the progress line.
async fn evict(api: &Api, key: &Key, pod: &Value) -> anyhow::Result<&'static str> {
    if pod["metadata"]["deletionTimestamp"].is_null() {
        let path = format!("/api/v1/namespaces/{}/pods/{}/eviction", key.namespace, key.name);
        let eviction = json!({"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": key.name},
            "deleteOptions": {"preconditions": {"uid": meta::uid(pod)}}});

        if let Err(error) = api.post(&path, &eviction).await {
            match error.downcast_ref::<ApiError>().map(|error| error.code) {
                Some(429) => return Ok("waits for its PodDisruptionBudget"),
                Some(404 | 409) => {}
                _ => return Err(error.context(format!("evicting the pod {key}"))),
            }
        }
    }
    Ok("is terminating")
}
