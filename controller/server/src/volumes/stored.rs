//! Reads and writes the state of moves in PersistentVolumes. Every write is conditional on what was read.

use anyhow::{Context as _, bail};
use k8s_openapi::api::core::v1::PersistentVolume;
use skiff_apiserver::{Client, PatchType};
use skiff_json::{Value, json};
use skiff_storage::volume_moves::{MOVE, Move, Phase};
use skiff_view::{Key, Pod, View};
use std::collections::BTreeMap;
use std::sync::Arc;

const ATTEMPTS: usize = 10;
/// Keeps a deleted volume, and with it the state of its move, until the image that is not current has been deleted.
const FINALIZER: &str = "skiff.dev/move";

/// Applies the merge patch that `change` derives from the current volume, and repeats that after a conflict.
pub async fn update(
    client: &Client,
    name: &str,
    change: impl Fn(&PersistentVolume) -> anyhow::Result<Value>,
) -> anyhow::Result<()> {
    let kind = skiff_api::kinds::by_resource("", "v1", "persistentvolumes").context("volumes are not served")?;

    for _ in 0..ATTEMPTS {
        let volume: PersistentVolume = skiff_json::from_value(client.get(&kind, "", name).await?)?;
        let mut patch = change(&volume)?;
        patch["metadata"]["resourceVersion"] = json!(volume.metadata.resource_version);

        match client.patch(&kind, "", name, "", PatchType::Merge, &patch).await {
            Err(status) if status.code == 409 => continue,
            written => return Ok(written.map(drop)?),
        }
    }
    bail!("the volume {name} keeps changing")
}

/// Adds the next state of a move to a patch. `None` removes the state.
pub fn with_state(volume: &PersistentVolume, mut patch: Value, state: Option<&Move>) -> anyhow::Result<Value> {
    patch["metadata"]["annotations"][MOVE] = json!(state.map(skiff_json::to_string).transpose()?);

    let patched: Option<Vec<String>> = skiff_json::from_value(patch["metadata"]["finalizers"].take())?;
    let mut finalizers = patched.or_else(|| volume.metadata.finalizers.clone()).unwrap_or_default();
    finalizers.retain(|name| name != FINALIZER);
    if state.is_some_and(|moving| moving.class.is_some() && moving.phase != Phase::Failed) {
        finalizers.push(FINALIZER.into());
    }
    patch["metadata"]["finalizers"] = json!(finalizers);
    Ok(patch)
}

pub fn moves(view: &View) -> Vec<Move> {
    view.persistent_volumes.values().filter_map(|volume| Move::of(volume)).collect()
}

/// The scheduled, unfinished pods that use a volume of the move.
pub fn pods(view: &View, moving: &Move) -> BTreeMap<Key, Arc<Pod>> {
    let mut pods = BTreeMap::new();
    for volume in &moving.volumes {
        let key = Key::new(&volume.namespace, &volume.claim);
        pods.extend(view.pods_with_claim(&key).map(|(key, pod)| (key.clone(), pod.clone())));
    }

    pods.retain(|_, pod| pod.node.is_some() && !pod.is_finished());
    pods
}
