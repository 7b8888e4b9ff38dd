//! `skiff volume undelete`: creates a claim and a volume for data in a node's trash.
//!
//! The objects come first, and pods wait for the data. So a command that was interrupted can be repeated.

use super::{client, ls};
use crate::commands::shared::whatif::WhatIf;
use crate::commands::shared::{ClusterArgs, print_text};
use anyhow::{Context as _, bail, ensure};
use skiff_json::{Value, json};
use skiff_types::local_volumes::{DRIVER, FINALIZER, USED, hostname_of, location_spec};
use skiff_types::volume_moves::TrashEntry;
use skiff_view::claims::{claim_of, volume_name};
use skiff_view::{Key, View};

/// Bring a deleted claim back from its node's trash
#[derive(clap::Args, Debug)]
pub struct Options {
    /// The deleted claim: NAME or NAMESPACE/NAME
    claim: String,
    /// Give the new claim another name: NAME or NAMESPACE/NAME
    #[arg(long, value_name = "CLAIM")]
    name: Option<String>,
    /// The copy from `skiff volume ls --trash`, if there are several, or if a move has left it
    #[arg(long)]
    id: Option<String>,
    #[command(flatten)]
    cluster: ClusterArgs,
}

pub async fn run(options: Options) -> anyhow::Result<()> {
    let api = options.cluster.api()?;
    let deleted = client::claim_key(&options.claim, &api.namespace)?;
    let key = client::claim_key(options.name.as_ref().unwrap_or(&deleted.name), &deleted.namespace)?;
    let view = WhatIf::load(&api).await?.view;

    let mut entries = client::trash(&api, &view).await;
    entries.retain(|(_, entry)| Key::new(&entry.volume.namespace, &entry.volume.claim) == deleted);
    entries.retain(|(_, entry)| options.id.as_ref().map_or(entry.reason == TrashEntry::DELETED, |id| *id == entry.id));
    let (node, entry) = match &entries[..] {
        [only] => only,
        [] => bail!("the trash has no such copy of {deleted}; see `skiff volume ls --trash` and `skiff backup list`"),
        _ => bail!(
            "the trash has several copies of {deleted}; choose one with --id:\n{}",
            ls::trash_table(&entries).trim_end()
        ),
    };

    let name = entry.restored_name();
    let existing = view.persistent_volumes.get(&Key::new("", &name));
    if let Some(other) = existing.and_then(|volume| claim_of(volume)).filter(|other| *other != key) {
        bail!("an interrupted command was restoring this copy as {other}; repeat it with --name {other}");
    }

    match view.persistent_volume_claims.get(&key) {
        Some(claim) => ensure!(
            volume_name(claim) == Some(&name),
            "the claim {key} exists; choose another --name, or scale its workload to 0 and delete it first"
        ),
        None => {
            let path = format!("/api/v1/namespaces/{}/persistentvolumeclaims", key.namespace);
            api.post(&path, &claim(&key, entry)).await.with_context(|| format!("creating the claim {key}"))?;
        }
    }
    if existing.is_none() {
        api.post("/api/v1/persistentvolumes", &volume(&view, &key, node, entry))
            .await
            .context("creating the volume")?;
    }

    client::call::<()>(&api, &format!("undelete/{node}"), json!(entry.id)).await?;
    print_text(&format!("restored {key} on node {node}\n"))
}

fn claim(key: &Key, entry: &TrashEntry) -> Value {
    json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": key.name}, "spec": {
        "accessModes": entry.volume.access_modes,
        "resources": {"requests": {"storage": entry.volume.size}},
        "storageClassName": entry.volume.class,
        "volumeName": entry.restored_name(),
    }})
}

fn volume(view: &View, key: &Key, node: &str, entry: &TrashEntry) -> Value {
    let name = entry.restored_name();
    let hostname = view.nodes.get(&Key::new("", node)).and_then(|node| hostname_of(node));
    let class = view.storage_classes.get(&Key::new("", &entry.volume.class));

    let mut spec = location_spec(&name, node, hostname.unwrap_or(node));
    spec["accessModes"] = json!(entry.volume.access_modes);
    spec["capacity"] = json!({"storage": entry.volume.size});
    spec["storageClassName"] = json!(entry.volume.class);
    spec["claimRef"] = json!({"namespace": key.namespace, "name": key.name});
    if let Some(class) = class {
        spec["persistentVolumeReclaimPolicy"] = json!(class.reclaim_policy);
        spec["mountOptions"] = json!(class.mount_options);
    }

    let annotations = json!({"pv.kubernetes.io/provisioned-by": DRIVER, USED: "true"});
    let metadata = json!({"name": name, "finalizers": [FINALIZER], "annotations": annotations});
    json!({"apiVersion": "v1", "kind": "PersistentVolume", "metadata": metadata, "spec": spec})
}
