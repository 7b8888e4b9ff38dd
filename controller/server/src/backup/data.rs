//! Lists the data that the cluster has: the volumes of its claims, and the folders that pods write to.

use super::folders;
use crate::ServerState;
use k8s_openapi::api::core::v1::PersistentVolume;
use skiff_backup::Tracked;
use skiff_compose_proto::folders::is_excluded;
use skiff_routes::backup::DataItem;
use skiff_storage::local_volumes::LocalVolume;
use skiff_storage::replicated::image_of;
use skiff_view::{Key, View};
use std::collections::BTreeSet;
use std::time::{Duration, Instant};

const SILENCE_MAX: Duration = Duration::from_secs(5);

/// It works without a quorum, and reads no file.
pub(super) async fn list(server: &ServerState) -> anyhow::Result<Vec<(DataItem, Option<Tracked>)>> {
    let records = folders::load(server).await?;
    let view = server.view.read();
    let mut items = Vec::new();

    for (key, claim) in view.persistent_volume_claims.iter() {
        let Some(volume) = view.volume_of(key) else { continue };
        let is_ephemeral = claim.metadata.owner_references.iter().flatten().any(|owner| owner.kind == "Pod");
        let item = DataItem {
            id: volume.metadata.name.clone().unwrap_or_default(),
            namespace: key.namespace.to_string(),
            name: key.name.to_string(),
            node: LocalVolume::of(volume).map_or("", |local| local.node).into(),
            since: volume.metadata.creation_timestamp.as_ref().map(|time| time.0).unwrap_or_default(),
            is_excluded: is_excluded(&claim.metadata) || is_namespace_excluded(&view, &key.namespace),
            is_ephemeral,
            unsupported: why_unsupported(volume),
            ..DataItem::default()
        };
        items.push((item, None));
    }

    let is_copied = |tracked: &Tracked| !tracked.is_excluded && tracked.unsupported.is_none();
    for (id, tracked) in &records {
        let folder = &tracked.folder;
        if records.iter().any(|(other, outer)| other != id && is_copied(outer) && outer.folder.contains(folder)) {
            continue;
        }

        let has_backups = folder.node == server.options.name && server.options.backup.dir.starts_with(&folder.path);
        let recursive = has_backups.then(|| "it contains the backup folder; choose another --backup-dir".to_owned());
        let item = DataItem {
            id: id.clone(),
            namespace: folder.namespace.clone(),
            name: folder.path.clone(),
            is_folder: true,
            node: folder.node.clone(),
            is_node_deleted: view.nodes.get(&Key::new("", &folder.node)).is_none(),
            since: tracked.since,
            is_excluded: tracked.is_excluded || is_namespace_excluded(&view, &folder.namespace),
            unsupported: tracked.unsupported.clone().or(recursive),
            ..DataItem::default()
        };
        items.push((item, Some(tracked.clone())));
    }

    for (item, _) in &mut items {
        item.is_node_down = !item.node.is_empty() && !is_node_up(server, &item.node);
    }
    Ok(items)
}

/// The paths of a node's folders that hold data, including those that a Compose service has only just begun to use.
pub(crate) async fn folders_on(server: &ServerState, node: &str) -> anyhow::Result<BTreeSet<String>> {
    let items = list(server).await?.into_iter().map(|(item, _)| item);
    let recorded = items.filter(|item| item.is_folder && item.node == node && !item.is_excluded);
    let mut paths: BTreeSet<_> = recorded.map(|item| item.name).collect();

    let view = server.view.read();
    let in_pods = folders::find_in_pods(server, &view).await?.into_values();
    let of_services =
        in_pods.filter(|found| found.folder.node == node && !found.is_excluded && !found.services.is_empty());
    paths.extend(of_services.map(|found| found.folder.path));
    Ok(paths)
}

pub(super) fn is_node_up(server: &ServerState, node: &str) -> bool {
    server.heartbeats.silence(node, Instant::now()).is_some_and(|silence| silence < SILENCE_MAX)
}

pub(super) fn is_namespace_excluded(view: &View, namespace: &str) -> bool {
    view.namespaces.get(&Key::new("", namespace)).is_some_and(|namespace| is_excluded(&namespace.metadata))
}

fn why_unsupported(volume: &PersistentVolume) -> Option<String> {
    let spec = volume.spec.as_ref().filter(|_| LocalVolume::of(volume).is_none() && image_of(volume).is_none())?;
    Some(match &spec.csi {
        Some(csi) => format!("it is a volume of the CSI driver {}", csi.driver),
        None if spec.nfs.is_some() => "it is an NFS volume".into(),
        None => "it is a hostPath or local volume".into(),
    })
}
