//! Chooses the node that reads a volume for a backup.

use crate::ServerState;
use crate::volumes::node;
use anyhow::ensure;
use skiff_backup::Volume;
use skiff_routes::backup::REPLACE_NODE;
use skiff_storage::volume_moves::is_restoring;
use skiff_view::Key;

pub(super) struct Reader {
    pub node: String,
    /// Whether the volume is replicated, and no node has a pod with it.
    pub is_idle: bool,
}

pub(super) fn choose(server: &ServerState, volume: &Volume) -> anyhow::Result<Reader> {
    let view = server.view.read();
    if !volume.is_replicated() {
        let is_stranded = volume.folder.is_some() && view.nodes.get(&Key::new("", &volume.node)).is_none();
        ensure!(!is_stranded, "its Node is deleted; {REPLACE_NODE}");
        return Ok(Reader { node: volume.node.clone(), is_idle: false });
    }

    let stored = view.persistent_volumes.get(&Key::new("", &volume.name));
    ensure!(!stored.is_some_and(|stored| is_restoring(stored)), "its restore is not complete");

    let (namespace, name) = volume.claim.as_deref().and_then(|claim| claim.split_once('/')).unwrap_or_default();
    let claim = Key::new(namespace, name);
    let is_idle = view.pods_with_claim(&claim).all(|(_, pod)| pod.node.is_none() || pod.is_finished());
    Ok(Reader { node: node::snapshot_reader(server, &view, &claim)?, is_idle })
}
