//! Keeps the cluster's records of the folders that pods write to, from which backups know them.
//!
//! A record comes from a pod that passed admission and has started, and its node confirms it. See docs/decisions/0055.

use super::event;
use crate::ServerState;
use crate::state::Leader;
use crate::state::features::Backups;
use crate::volumes::node;
use anyhow::Context as _;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod;
use skiff_apiserver::{PatchType, Select};
use skiff_backup::{Sighting, Tracked, track};
use skiff_compose_proto::annotations::SERVICE_LABEL;
use skiff_compose_proto::folders::{Folder, State, USED_FOLDERS, USED_PATHS};
use skiff_daemon::tasks::TaskResult;
use skiff_json::json;
use skiff_routes::agent::volumes::FOLDER_STATES;
use skiff_store::{KeyRange, Op, RangeRequest, Txn};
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

pub(crate) async fn run(leader: Leader<Backups>) -> TaskResult {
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

    let mut folders = in_pods.clone();
    folders.extend(stored.clone());
    let mut states = query_nodes(server, &folders).await;

    let mut is_settled = true;
    for (id, known) in &folders {
        let Folder { namespace, node, .. } = &known.folder;
        let current = stored.get(id).filter(|stored| namespace_uid(&view, namespace) == Some(&stored.namespace_uid));
        let is_node_deleted = view.nodes.get(&Key::new("", node)).is_none();
        let is_named = is_node_deleted && is_named(server, &known.folder).await?;
        let sighting = Sighting {
            in_pods: in_pods.remove(id),
            state: states.remove(id),
            is_stopped: known.services.iter().any(|service| is_stopped(&view, &Key::new(namespace, service))),
            is_node_deleted,
            is_named,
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

        let had_backups = current.is_some_and(|stored| !stored.is_excluded && stored.unsupported.is_none());
        if next.is_none() && is_node_deleted && had_backups {
            let message = format!(
                "new backups lack the folder {} of {node}, because that Node is deleted and no service needs the \
                 folder; to keep its data, copy a backup that has it before that expires",
                known.folder
            );
            event::warn(server, "FolderLeftBackups", &message).await;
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

/// Whether a Compose service still names a folder. A global one does not count, because it has a folder on each node
/// that remains.
async fn is_named(server: &ServerState, folder: &Folder) -> anyhow::Result<bool> {
    for (group, resource) in [("apps", "deployments"), ("batch", "jobs")] {
        let kind = skiff_api::kinds::by_resource(group, "v1", resource).context("workloads are not served")?;
        for workload in server.client()?.list(&kind, &Select::namespace(&folder.namespace)).await?.items {
            let Ok(template) = skiff_json::from_value::<Pod>(workload["spec"]["template"].clone()) else { continue };
            if skiff_compose_proto::folders::service_of(&template).is_some()
                && skiff_compose_proto::folders::names_folder(&template, folder)
            {
                return Ok(true);
            }
        }
    }
    Ok(false)
}

pub(super) async fn find_in_pods(server: &ServerState, view: &View) -> anyhow::Result<Records> {
    let kind = skiff_api::kinds::by_resource("", "v1", "pods").context("pods are not served")?;
    let client = server.client()?;
    let keys: Vec<_> = writers(view).map(|(key, pod)| (key.clone(), pod.node.clone())).collect();
    let mut found = Records::new();

    for (key, node) in keys {
        let Some((node, uid)) = node.zip(namespace_uid(view, &key.namespace)) else { continue };
        let Some(pod) = client.find(&kind, &key.namespace, &key.name).await? else { continue };
        let Ok(pod) = skiff_json::from_value::<Pod>(pod) else { continue };

        for mount in skiff_compose_proto::folders::written_by(&pod) {
            let folder = Folder::new(&key.namespace, &node, &mount.path);
            let tracked = found.entry(folder.id()).or_insert_with(|| Tracked {
                folder,
                namespace_uid: uid.clone(),
                since: Timestamp::now(),
                is_excluded: true,
                ..Tracked::default()
            });
            tracked.services.extend(skiff_compose_proto::folders::service_of(&pod).map(Into::into));
            tracked.is_excluded &= mount.is_excluded;
        }
    }
    Ok(found)
}

/// Leaves out the folders of nodes that do not respond.
async fn query_nodes(server: &ServerState, records: &Records) -> BTreeMap<String, State> {
    let mut by_node: BTreeMap<&str, Vec<Folder>> = BTreeMap::new();
    for tracked in records.values().filter(|tracked| !tracked.services.is_empty()) {
        by_node.entry(&tracked.folder.node).or_default().push(tracked.folder.clone());
    }

    let mut queries = Vec::new();
    for (name, folders) in by_node {
        queries.push(async move {
            let query = node::call(server, name, &FOLDER_STATES, &folders);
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
    let mut by_service: BTreeMap<Key, Vec<&Tracked>> = BTreeMap::new();
    for tracked in records.values().filter(|tracked| tracked.is_confirmed()) {
        for key in services_to_annotate(view, tracked) {
            by_service.entry(key).or_default().push(tracked);
        }
    }

    for (key, folders) in by_service {
        let Some(service) = view.services.get(&key) else { continue };
        let ids = Vec::from_iter(folders.iter().map(|tracked| tracked.folder.id())).join(",");
        let wanted = folders.iter().filter(|tracked| !tracked.is_excluded);
        let paths = skiff_json::to_string(&BTreeSet::from_iter(wanted.map(|tracked| &tracked.folder.path)))?;

        let annotation =
            |name: &str| service.metadata.annotations.as_ref().and_then(|annotations| annotations.get(name));
        if annotation(USED_FOLDERS) == Some(&ids) && annotation(USED_PATHS) == Some(&paths) {
            continue;
        }

        // A tenant's policy may reject it, which must not affect the others.
        let patch = json!({"metadata": {"annotations": {USED_FOLDERS: ids, USED_PATHS: paths}}});
        if let Err(status) =
            server.client()?.patch(&kind, &key.namespace, &key.name, "", PatchType::Merge, &patch).await
        {
            tracing::warn!(service = %key, "cannot note that the service's folders exist: {:?}", status.message);
        }
    }
    Ok(())
}

/// Those of a folder's writers. Once they are gone, the project's other Services carry it, for its readers.
fn services_to_annotate(view: &View, tracked: &Tracked) -> Vec<Key> {
    let namespace = &tracked.folder.namespace;
    let writers: Vec<_> = tracked.services.iter().map(|service| Key::new(namespace, service)).collect();
    if writers.is_empty() || writers.iter().any(|key| view.services.get(key).is_some()) {
        return writers;
    }

    let is_of_compose = |labels: &BTreeMap<String, String>| labels.contains_key(SERVICE_LABEL);
    let others = view.services.namespace(namespace);
    let others = others.filter(|(_, service)| service.metadata.labels.as_ref().is_some_and(is_of_compose));
    others.map(|(key, _)| key.clone()).collect()
}
