//! Empties a node. It plans first, and changes nothing if a volume or a pod cannot leave.

use crate::polling::Poller;
use crate::storage;
use crate::volume_moves::follow::{active_moves, follow};
use crate::volume_moves::plan::{Group, Plan, Planner, names};
use crate::whatif::WhatIf;
use anyhow::{Context as _, bail, ensure};
use futures_util::{StreamExt as _, TryStreamExt as _};
use skiff_client::kinds::{Node, Pod, PodSpecExt as _, ResourceExt as _};
use skiff_client::{Api, Eviction, Patch};
use skiff_console::print::print_text;
use skiff_console::progress::ProgressArgs;
use skiff_json::json;
use skiff_reconcile::moves::{Drain, Immovable, Note};
use skiff_storage::request::Request as StorageRequest;
use skiff_types::keys::DRAIN_GUARD;
use skiff_types::local_volumes::LocalVolume;
use skiff_types::pod_moves::is_cordoned;
use skiff_view::{Identity, Key};
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_millis(500);
const EVICTIONS_AT_ONCE: usize = 16;
/// The longest time in which no pod leaves the node.
const EVICTION_TIMEOUT: Duration = Duration::from_secs(600);

pub struct Request {
    pub node: String,
    pub move_volumes: bool,
    pub dry_run: bool,
    pub delete_emptydir_data: bool,
    pub progress: ProgressArgs,
}

pub async fn run(api: &Api, request: &Request) -> anyhow::Result<()> {
    let node = &request.node;

    let view = WhatIf::load(api).await?.view;
    ensure!(view.nodes.get(&Key::new("", node)).is_some(), "there is no node {node:?}; see `skiff get nodes`");
    if storage::is_enabled(api).await? {
        storage::request(api, StorageRequest::CheckStop { node: node.clone() }).await?;
    }
    for earlier in active_moves(&view).filter(|moving| !request.dry_run && [&moving.from, &moving.to].contains(&node)) {
        follow(api, &earlier, None, request.progress).await?;
    }

    let mut planner = Planner::load(api).await?;
    let pods = evictable(&planner.cluster, request)?;
    let plans = plan_moves(&mut planner, request).await?;
    for plan in &plans {
        plan.submit(api, true).await?;
        print_text(&plan.to_string())?;
    }
    for pod in pods.iter().filter(|pod| !plans.iter().any(|plan| plan.group.pods.contains(pod))) {
        print_text(&format!("evict the pod {pod}\n"))?;
    }
    if request.dry_run {
        return Ok(());
    }

    // The cordon comes afterwards, so that a pod can start here again if its move is rolled back.
    for plan in plans {
        let moving = plan.submit(api, false).await?;
        follow(api, &moving, Some(plan.size.bytes), request.progress).await?;
    }

    let cordon = json!({"spec": {"unschedulable": true}});
    api.all::<Node>().patch(node, Patch::Merge(&cordon)).await?;
    let drained = evict_all(api, request).await;
    let unplaced = drained.with_context(|| {
        format!(
            "node {node} stays cordoned, so no pod starts there; repeat the command, or run `skiff uncordon {node}`"
        )
    })?;

    for note in unplaced.with_context(|| format!("the drain is called off, because node {node} was uncordoned"))? {
        eprintln!("warning: {note}");
    }
    print_text(&format!("node {node} is drained\n"))?;
    Ok(())
}

/// The pods that must leave the node, including terminating ones. Fails if one of them would lose something.
fn evictable(cluster: &WhatIf, request: &Request) -> anyhow::Result<Vec<Key>> {
    let mut pods = Vec::new();

    for (key, pod) in cluster.view.pods_on(&request.node).filter(|(_, pod)| !pod.is_finished()) {
        let object = cluster.pod(key)?;
        let owner = object.controller().map(|owner| owner.kind.as_str());
        let is_mirror = object.annotation("kubernetes.io/config.mirror").is_some();
        if owner == Some("DaemonSet") || is_mirror || guard_reason(&object).is_some() {
            continue;
        }

        if !pod.is_deleting() {
            let has_data =
                object.volumes().iter().any(|volume| volume.empty_dir.is_some() || volume.ephemeral.is_some());
            ensure!(owner.is_some(), "the pod {key} has no controller that would start it elsewhere; delete it first");
            ensure!(
                !has_data || request.delete_emptydir_data,
                "the pod {key} would lose an emptyDir or ephemeral volume; add --delete-emptydir-data"
            );
        }
        pods.push(key.clone());
    }

    pods.sort();
    Ok(pods)
}

/// Why the node must stay online, if this is the pod that guards a storage machine.
fn guard_reason(pod: &Pod) -> Option<&str> {
    if pod.namespace() == "kube-system" { pod.annotation(DRAIN_GUARD) } else { None }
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

async fn plan_moves(planner: &mut Planner<'_>, request: &Request) -> anyhow::Result<Vec<Plan>> {
    let others = planner.cluster.view.nodes.iter().filter(|(key, _)| key.name != request.node);
    let schedulable = others.filter(|(_, node)| node.spec.as_ref().and_then(|spec| spec.unschedulable) != Some(true));
    let candidates: Vec<_> = schedulable.map(|(key, _)| key.name.clone()).collect();

    let mut plans = Vec::new();
    for group in groups_on(&planner.cluster, &request.node) {
        let claims = names(&group.volumes);
        ensure!(
            request.move_volumes,
            "the node has the volume of {claims}; add --move-volumes, or use `kubectl drain` to leave it there"
        );
        ensure!(!candidates.is_empty(), "no other node can take {claims}; add or uncordon one");
        plans.push(planner.plan(group, &candidates).await?);
    }
    Ok(plans)
}

/// Returns the pods whose replacements have nowhere to run, or `None` if the node is uncordoned meanwhile.
async fn evict_all(api: &Api, request: &Request) -> anyhow::Result<Option<Vec<Note>>> {
    let progress = request.progress.step("moving pods");
    let mut drain = Drain::new(&request.node, Immovable::Evict);
    let mut poller = Poller::new(POLL_INTERVAL, EVICTION_TIMEOUT);
    let mut fewest_pods = usize::MAX;

    loop {
        let cluster = WhatIf::load_with_workloads(api).await?;
        let node = cluster.view.nodes.get(&Key::new("", &request.node));
        ensure!(groups_on(&cluster, &request.node).is_empty(), "the node has gained a volume meanwhile");
        if node.is_some_and(|node| !is_cordoned(node)) {
            return Ok(None);
        }

        let remaining = evictable(&cluster, request)?.len();
        if remaining < fewest_pods {
            fewest_pods = remaining;
            poller = Poller::new(POLL_INTERVAL, EVICTION_TIMEOUT);
        }

        let step = drain.step(&cluster.view, jiff::Timestamp::now());
        let evictions = futures_util::stream::iter(&step.evict).map(|pod| evict(api, &pod.identity));
        let mut waiting: Vec<String> = evictions.buffered(EVICTIONS_AT_ONCE).try_collect().await?;
        waiting.extend(step.waiting.iter().map(Note::to_string));
        if waiting.is_empty() && !step.blocked.is_empty() {
            let notes: Vec<_> = step.blocked.iter().map(Note::to_string).collect();
            bail!("{}. Fix that, or delete a pod that may stop with `skiff delete pod NAME`", notes.join("; "));
        }

        // Another drain may have started since the first check.
        for (key, pod) in cluster.view.pods_on(&request.node) {
            if let Some(reason) = guard_reason(&cluster.pod(key)?) {
                evict(api, &pod.identity).await?;
                let reason = if reason.is_empty() { "it is checking the other copies" } else { reason };
                waiting.insert(0, format!("replicated storage has not released the node: {reason}"));
            }
        }
        let Some(waiting) = waiting.into_iter().next() else { return Ok(Some(step.unplaced)) };

        ensure!(!poller.has_expired(), "{waiting}");
        progress.set_message(waiting);
        poller.pause().await;
    }
}

/// Returns the pod's state, for the progress line.
async fn evict(api: &Api, Identity { key, uid, .. }: &Identity) -> anyhow::Result<String> {
    let eviction = api.evict(&key.namespace, &key.name, uid, false).await;
    Ok(match eviction.with_context(|| format!("evicting the pod {key}"))? {
        Eviction::Accepted | Eviction::Gone => format!("the pod {key} is terminating"),
        Eviction::AwaitsReplacement { reason } => format!("the pod {key} is moving: {reason}"),
        Eviction::Blocked(_) => format!("the pod {key} waits for its PodDisruptionBudget"),
    })
}
