//! Keeps the cluster's records of the folders that pods write to, from which backups know them.
//!
//! A record comes from a pod that passed admission and has started, and its node confirms it. See docs/decisions/0055.

use crate::ServerState;
use crate::state::Leader;
use crate::volumes::node;
use anyhow::Context as _;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod;
use skiff_apiserver::PatchType;
use skiff_backup::{Sighting, Tracked, track};
use skiff_daemon::tasks::TaskResult;
use skiff_folders::{Folder, State, USED_FOLDERS};
use skiff_json::json;
use skiff_store::{KeyRange, Op, RangeRequest, Txn};
use skiff_types::compose::SERVICE_LABEL;
use skiff_view::{Key, View};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::broadcast::error::RecvError;

/// Followed by the folder's ID.
const KEYS: &str = "/skiff/backup/folders/";
const NODE_TIMEOUT: Duration = Duration::from_secs(5);
const BATCH_DELAY: Duration = Duration::from_secs(1);
/// For folders that only their node can report a change of.
const POLL_INTERVAL: Duration = Duration::from_secs(20);

type Records = BTreeMap<String, Tracked>;

/// Reads local state, so that it works without a quorum.
pub(super) async fn load(server: &ServerState) -> anyhow::Result<Records> {
    let request = RangeRequest { range: KeyRange::prefix(KEYS), serializable: true, ..Default::default() };
    let found = server.store.range(request).await?;

    let decode = |value: &[u8]| skiff_json::from_slice::<Tracked>(value).map(|tracked| (tracked.folder.id(), tracked));
    found.kvs.iter().map(|record| decode(&record.value).context("decoding the record of a folder")).collect()
}

pub(crate) async fn run(leader: Leader) -> TaskResult {
    let server = &leader.server;
    leader.leading.wait_for_view().await?;
    server.is_ready.subscribe().wait_for(|is_ready| *is_ready).await?;
    let mut changes = server.changes.subscribe();

    loop {
        let seen = fingerprint(&server.view.read());
        let is_settled = sync(server).await?;

        let changed = async {
            while !matches!(changes.recv().await, Err(RecvError::Closed)) {
                tokio::time::sleep(BATCH_DELAY).await;
                changes = changes.resubscribe();
                if fingerprint(&server.view.read()) != seen {
                    return;
                }
            }
            std::future::pending().await
        };
        tokio::select! {
            () = changed => {}
            () = tokio::time::sleep(POLL_INTERVAL), if !is_settled => {}
        }
    }
}

/// The pods that have started and may keep data on their node. Those of the machine itself do not count.
fn writers(view: &View) -> impl Iterator<Item = (&Key, &Arc<skiff_view::Pod>)> {
    let is_of_machine = |pod: &skiff_view::Pod| {
        let owner = pod.identity.controller().map_or("", |owner| &*owner.kind);
        owner == "Node" || owner == "DaemonSet" && pod.labels.get(SERVICE_LABEL).is_none()
    };
    view.pods.iter().filter(move |(_, pod)| pod.writes_host_path && &*pod.phase != "Pending" && !is_of_machine(pod))
}

fn fingerprint(view: &View) -> Vec<String> {
    writers(view).map(|(_, pod)| pod.identity.resource_version.clone()).collect()
}

/// Brings the records and the Services' annotations up to date. Returns whether only a change of a pod can affect them.
pub(super) async fn sync(server: &ServerState) -> anyhow::Result<bool> {
    let view = server.view.read();
    anyhow::ensure!(!view.namespaces.is_empty(), "this server has not loaded the cluster yet");

    let stored = load(server).await?;
    let mut in_pods = find_in_pods(server, &view).await?;

    let mut all = in_pods.clone();
    all.extend(stored.clone());
    let mut states = query_nodes(server, &all).await;

    let mut is_settled = true;
    for (id, known) in &all {
        let Folder { namespace, node, .. } = &known.folder;
        let current = stored.get(id).filter(|stored| namespace_uid(&view, namespace) == Some(&stored.namespace_uid));
        let sighting = Sighting {
            in_pods: in_pods.remove(id),
            state: states.remove(id),
            is_stopped: known.services.iter().any(|service| is_stopped(&view, &Key::new(namespace, service))),
            is_node_deleted: view.nodes.get(&Key::new("", node)).is_none(),
        };
        is_settled &= known.services.is_empty() || sighting.in_pods.is_some() && sighting.state.is_some();

        let next = track(current, sighting);
        if next.as_ref() != stored.get(id) {
            tracing::debug!(folder = %known.folder, is_tracked = next.is_some(), "updating the folder's record");
            let key = format!("{KEYS}{id}");
            let op = match &next {
                Some(next) => Op::put(key, skiff_json::to_vec(next)?),
                None => Op::delete(key),
            };
            server.store.txn(Txn::of(op)).await.context("storing the record of a folder")?;
        }
    }

    annotate_services(server, &view, &load(server).await?).await?;
    Ok(is_settled)
}

fn namespace_uid<'v>(view: &'v View, namespace: &str) -> Option<&'v String> {
    view.namespaces.get(&Key::new("", namespace))?.metadata.uid.as_ref()
}

fn is_stopped(view: &View, service: &Key) -> bool {
    let is_own = |pod: &skiff_view::Pod| pod.labels.get(SERVICE_LABEL).is_some_and(|name| **name == *service.name);
    let mut pods = view.pods.namespace(&service.namespace);
    view.services.get(service).is_some() && !pods.any(|(_, pod)| is_own(pod) && &*pod.phase == "Running")
}

async fn find_in_pods(server: &ServerState, view: &View) -> anyhow::Result<Records> {
    let kind = skiff_api::kinds::by_resource("", "v1", "pods").context("pods are not served")?;
    let client = server.client()?;
    let keys: Vec<_> = writers(view).map(|(key, pod)| (key.clone(), pod.node.clone())).collect();
    let mut found = Records::new();

    for (key, node) in keys {
        let Some((node, uid)) = node.zip(namespace_uid(view, &key.namespace)) else { continue };
        let Some(pod) = client.find(&kind, &key.namespace, &key.name).await? else { continue };
        let Ok(pod) = skiff_json::from_value::<Pod>(pod) else { continue };

        for mount in skiff_folders::written_by(&pod) {
            let folder = Folder::new(&key.namespace, &node, &mount.path);
            let tracked = found.entry(folder.id()).or_insert_with(|| Tracked {
                folder,
                namespace_uid: uid.clone(),
                since: Timestamp::now(),
                is_excluded: true,
                ..Tracked::default()
            });
            tracked.services.extend(skiff_folders::service_of(&pod).map(Into::into));
            tracked.is_excluded &= mount.is_excluded;
        }
    }
    Ok(found)
}

/// Leaves out the folders of nodes that do not respond.
async fn query_nodes(server: &ServerState, records: &Records) -> BTreeMap<String, State> {
    let mut by_node: BTreeMap<&str, Vec<&Folder>> = BTreeMap::new();
    for tracked in records.values().filter(|tracked| !tracked.services.is_empty()) {
        by_node.entry(&tracked.folder.node).or_default().push(&tracked.folder);
    }

    let mut queries = Vec::new();
    for (name, folders) in by_node {
        queries.push(async move {
            let query = node::call::<Vec<State>>(server, name, "/folders/states", &folders);
            let states = tokio::time::timeout(NODE_TIMEOUT, query).await.context("timed out").flatten();
            let states = states.inspect_err(|error| tracing::debug!(node = name, "cannot query folders: {error:#}"));
            Vec::from_iter(folders.iter().map(|folder| folder.id()).zip(states.unwrap_or_default()))
        });
    }
    futures_util::future::join_all(queries).await.into_iter().flatten().collect()
}

/// Lets every node know which folders have existed, so that none starts a service on an empty replacement.
async fn annotate_services(server: &ServerState, view: &View, records: &Records) -> anyhow::Result<()> {
    let kind = skiff_api::kinds::by_resource("", "v1", "services").context("Services are not served")?;
    let mut by_service: BTreeMap<Key, BTreeSet<&str>> = BTreeMap::new();
    for (id, tracked) in records.iter().filter(|(_, tracked)| tracked.is_confirmed()) {
        for service in &tracked.services {
            by_service.entry(Key::new(&tracked.folder.namespace, service)).or_default().insert(id);
        }
    }

    for (key, ids) in by_service {
        let Some(service) = view.services.get(&key) else { continue };
        let ids = Vec::from_iter(ids).join(",");
        if service.metadata.annotations.as_ref().and_then(|all| all.get(USED_FOLDERS)) == Some(&ids) {
            continue;
        }

        // A tenant's policy may reject it, which must not affect the others.
        let patch = json!({"metadata": {"annotations": {USED_FOLDERS: ids}}});
        if let Err(status) =
            server.client()?.patch(&kind, &key.namespace, &key.name, "", PatchType::Merge, &patch).await
        {
            tracing::warn!(service = %key, "cannot note that the service's folders exist: {:?}", status.message);
        }
    }
    Ok(())
}
