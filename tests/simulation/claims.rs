//! Simulation scenario for storage: clients that create PVCs and pods that use them, and the nodes' disks.

use crate::clients::{self, kind};
use crate::nodes::Nodes;
use crate::objects;
use crate::order::NAMESPACE;
use crate::rng::Rng;
use crate::world::{Event, World};
use skiff_api::status::Status;
use skiff_apiserver::PatchType;
use skiff_failover::fencing::only_node;
use skiff_json::{Value, json};
use skiff_storage::local_volumes::{CLASS, FINALIZER, LocalVolume, should_reclaim};
use skiff_view::{Change, Key, Pod, View};
use std::collections::BTreeSet;

const CLAIMS: [&str; 4] = ["mail", "photos", "books", "music"];
const PODS: [&str; 3] = ["reader", "writer", "keeper"];
const SET: &str = "db";
/// The class of manually created volumes.
const MANUAL_CLASS: &str = "shelf";
const VOLUMES: [&str; 2] = ["shelf-0", "shelf-1"];

pub async fn begin(world: &mut World) {
    clients::ensure_namespace(world, NAMESPACE).await.ok();
    for name in VOLUMES {
        let volume = json!({"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": name}, "spec": {
            "capacity": {"storage": "1Gi"}, "accessModes": ["ReadWriteOnce"], "storageClassName": MANUAL_CLASS,
            "persistentVolumeReclaimPolicy": "Retain", "hostPath": {"path": "/shelf"}}});
        let result = world.admin.create(&kind("", "persistentvolumes"), "", volume).await.map(drop);
        clients::report(world, "makes the volume", name, result).await;
    }
    clients::make(world, "apps", "statefulsets", NAMESPACE, stateful_set, SET).await.ok();
    // These pods wait for claims that do not exist yet, and are then scheduled at the same time.
    for name in PODS {
        clients::make(world, "", "pods", NAMESPACE, user, name).await.ok();
    }
}

pub async fn act(world: &mut World) {
    let claim = world.rng.pick(&CLAIMS).unwrap_or("mail");
    let pod = world.rng.pick(&PODS).unwrap_or("reader");
    let (what, name, result) = match world.rng.below(100) {
        0..24 => ("claims", claim, clients::make(world, "", "persistentvolumeclaims", NAMESPACE, storage, claim).await),
        24..50 => ("creates the pod", pod, clients::make(world, "", "pods", NAMESPACE, user, pod).await),
        50..62 => ("deletes the pod", pod, clients::remove(world, "", "pods", NAMESPACE, pod).await),
        62..74 => {
            ("deletes the claim", claim, clients::remove(world, "", "persistentvolumeclaims", NAMESPACE, claim).await)
        }
        74..80 => ("empties", MANUAL_CLASS, recycle(world).await),
        80..84 => {
            ("creates the set", SET, clients::make(world, "apps", "statefulsets", NAMESPACE, stateful_set, SET).await)
        }
        84..92 => ("scales the set", SET, scale(world).await),
        92..95 => ("deletes the set", SET, clients::remove(world, "apps", "statefulsets", NAMESPACE, SET).await),
        95..98 => ("cordons", "", clients::cordon(world).await),
        _ => ("taints", "", clients::taint(world).await),
    };
    clients::report(world, what, name, result).await;
}

/// Deletes the pods that use terminating claims.
pub async fn leave(world: &mut World) {
    let claims = world.truth.persistent_volume_claims.iter();
    let going = claims.filter(|(_, claim)| claim.metadata.deletion_timestamp.is_some());
    let users = going.flat_map(|(claim, _)| world.truth.pods_with_claim(claim)).map(|(key, _)| key.name.clone());
    for name in users.collect::<BTreeSet<_>>() {
        let result = clients::remove(world, "", "pods", NAMESPACE, &name).await;
        clients::report(world, "deletes the pod", &name, result).await;
    }
}

fn storage(rng: &mut Rng, name: &str) -> Value {
    let class = rng.pick(&[Some(CLASS), Some(MANUAL_CLASS), Some(MANUAL_CLASS), None]).flatten();
    json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": name}, "spec": {
        "accessModes": ["ReadWriteOnce"], "storageClassName": class, "resources": {"requests": {"storage": "1Gi"}}}})
}

/// A pod that uses some of the claims, and possibly an ephemeral one.
fn user(rng: &mut Rng, name: &str) -> Value {
    let container = json!({"name": "c", "image": "i", "resources": {"requests": {"cpu": "20m"}}});
    // Most pods use the same claim.
    let first = if rng.chance(600) { 0 } else { rng.below(CLAIMS.len() as u64) as usize };
    let used = CLAIMS.iter().cycle().skip(first).take(rng.between(1, 3) as usize);
    let mut volumes: Vec<_> =
        used.map(|claim| json!({"name": claim, "persistentVolumeClaim": {"claimName": claim}})).collect();
    if rng.chance(250) {
        let claim_spec = json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}});
        volumes.push(json!({"name": "own", "ephemeral": {"volumeClaimTemplate": {"spec": claim_spec}}}));
    }
    json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name, "labels": {"app": name}}, "spec": {
        "terminationGracePeriodSeconds": 10, "containers": [container], "volumes": volumes}})
}

fn stateful_set(rng: &mut Rng, name: &str) -> Value {
    let mut set = objects::stateful_set(rng, name);
    let keep = |rng: &mut Rng| rng.pick(&["Retain", "Delete"]);
    set["spec"]["persistentVolumeClaimRetentionPolicy"] = json!({"whenScaled": keep(rng), "whenDeleted": keep(rng)});
    set["spec"]["volumeClaimTemplates"] = json!([{"metadata": {"name": "data"}, "spec": {
        "accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}}]);
    set
}

async fn scale(world: &mut World) -> Result<(), Status> {
    let replicas = world.rng.below(4);
    clients::patch(world, "apps", "statefulsets", &Key::new(NAMESPACE, SET), json!({"spec": {"replicas": replicas}}))
        .await
}

/// An administrator cleans released volumes and makes them available again.
async fn recycle(world: &mut World) -> Result<(), Status> {
    for name in VOLUMES {
        let volume = world.truth.persistent_volumes.get(&Key::new("", name));
        let phase = volume.and_then(|volume| volume.status.as_ref()?.phase.clone());
        if phase.as_deref() == Some("Released") {
            clients::patch(world, "", "persistentvolumes", &Key::new("", name), json!({"spec": {"claimRef": null}}))
                .await?;
        }
    }
    Ok(())
}

/// Whether a node has the volumes of a pod's claims.
pub fn are_here(view: &View, node: &str, pod: &Pod) -> bool {
    pod.claims.iter().all(|claim| {
        let volume = view.volume_of(&Key::new(&pod.identity.key.namespace, &**claim));
        volume.is_some_and(|volume| only_node(volume).is_none_or(|only| only == node))
    })
}

/// Handles a PVC or PV change: waiting pods may start, and data may be due for removal.
pub fn on_change(world: &mut World, change: &Change) {
    if change.resource.plural == "persistentvolumes" {
        return world.soon(1500, Event::Disk(change.key.clone()));
    }
    let users = world.truth.pods_with_claim(&change.key);
    let users = users.filter_map(|(key, pod)| Some((pod.node.clone()?, key.clone(), pod.identity.uid.clone())));
    for (node, key, uid) in users.collect::<Vec<_>>() {
        if let Some(index) = world.nodes.index(&node) {
            world.soon(1500, Event::Pod(index, key, uid));
        }
    }
}

/// Checks the disks after a node returns.
pub fn check_disks(world: &mut World) {
    let volumes: Vec<Key> = world.truth.persistent_volumes.iter().map(|(key, _)| key.clone()).collect();
    volumes.into_iter().for_each(|volume| world.soon(1500, Event::Disk(volume)));
}

/// The volume's node removes its data if that is due, and reports it. The server then removes the finalizer, as the
/// real node API does.
pub async fn disk(world: &mut World, key: &Key) -> Result<(), crate::invariants::Violation> {
    let Some(volume) = world.truth.persistent_volumes.get(key).filter(|volume| should_reclaim(volume)).cloned() else {
        return Ok(());
    };
    let node = LocalVolume::of(&volume).and_then(|local| world.nodes.index(local.node));
    let Some(node) = node.filter(|node| Nodes::is_up(world, *node)) else { return Ok(()) };

    crate::invariants::data_may_go(&world.truth, &volume)?;
    let others = volume.metadata.finalizers.iter().flatten().filter(|finalizer| *finalizer != FINALIZER);
    let patch = json!({"metadata": {"uid": volume.metadata.uid, "finalizers": others.collect::<Vec<_>>()}});

    let client = &world.admin;
    let result = client.patch(&kind("", "persistentvolumes"), "", &key.name, "", PatchType::Merge, &patch).await;
    world.log(&format!("node {node} has removed the data of {key}: {:?}", result.err().map(|s| s.message)));
    Ok(())
}
