//! The API objects of replicated storage: the Secret with its spec and keys, and the CSIDriver.

use anyhow::{Context as _, Result};
use skiff_api::Kind;
use skiff_apiserver::{Client, DeleteOptions, PatchType};
use skiff_json::json;
use skiff_storage::replicated::{DRIVER, MACHINES};
use skiff_storage::spec::{Phase, Spec};
use skiff_types::{base64, meta};
use skiff_view::{Key, Resource, View};
use std::collections::BTreeSet;
use std::sync::Arc;

const NAMESPACE: &str = "kube-system";
const SECRET: &str = "skiff-storage";
const FIELD: &str = "spec.json";

pub fn kind(group: &str, plural: &str) -> Result<Arc<Kind>> {
    skiff_api::kinds::by_resource(group, "v1", plural).with_context(|| format!("{plural} are not served"))
}

/// The spec's resourceVersion in the view.
pub fn version(view: &View) -> Option<String> {
    let secret = view.identity_at(&Resource::new("", "v1", "secrets"), &Key::new(NAMESPACE, SECRET))?;
    Some(secret.resource_version.to_string())
}

/// Returns the spec and its resourceVersion.
pub async fn load(client: &Client) -> Result<Option<(Spec, String)>> {
    let secret = match client.get(&*kind("", "secrets")?, NAMESPACE, SECRET).await {
        Err(status) if status.code == 404 => return Ok(None),
        secret => secret?,
    };

    let bytes = base64::decode(meta::str_at(&secret, &["data", FIELD])).unwrap_or_default();
    // The parser's message could quote a key.
    let spec = skiff_json::from_slice(&bytes).ok().with_context(|| {
        format!("the Secret {NAMESPACE}/{SECRET} is damaged; delete it, and `skiff storage enable` recovers it from the machines")
    })?;
    Ok(Some((spec, meta::resource_version(&secret).into())))
}

/// Stores the next generation, unless the Secret has changed since `version`.
pub async fn store(client: &Client, mut spec: Spec, version: Option<&str>) -> Result<()> {
    spec.generation += 1;
    let secret = json!({
        "apiVersion": "v1", "kind": "Secret",
        "metadata": {"namespace": NAMESPACE, "name": SECRET, "resourceVersion": version},
        "data": {FIELD: base64::encode(&skiff_json::to_vec(&spec)?)},
    });

    let kind = kind("", "secrets")?;
    match version {
        Some(_) => client.update(&kind, NAMESPACE, secret).await?,
        None => client.create(&kind, NAMESPACE, secret).await?,
    };
    Ok(())
}

pub async fn delete(client: &Client) -> Result<()> {
    client.delete(&*kind("", "secrets")?, NAMESPACE, SECRET, &DeleteOptions::default()).await?;
    Ok(())
}

/// Keeps the CSIDriver, through which the controllers know the storage machines.
pub async fn sync_driver(client: &Client, view: &View, spec: &Spec) -> Result<()> {
    let kind = kind("storage.k8s.io", "csidrivers")?;
    let machines: BTreeSet<_> = spec.daemons().map(|daemon| daemon.node.clone()).collect();
    let metadata = json!({"name": DRIVER, "annotations": {MACHINES: Vec::from_iter(machines.clone()).join(",")}});

    let exists = view.csi_drivers.get(&Key::new("", DRIVER)).is_some();
    let written = match spec.phase {
        Phase::Disabling if exists => client.delete(&kind, "", DRIVER, &DeleteOptions::default()).await,
        Phase::Running if !exists => {
            let spec = json!({"attachRequired": true, "fsGroupPolicy": "File"});
            let driver =
                json!({"apiVersion": "storage.k8s.io/v1", "kind": "CSIDriver", "metadata": metadata, "spec": spec});
            client.create(&kind, "", driver).await
        }
        Phase::Running if machines != view.storage_machines() => {
            client.patch(&kind, "", DRIVER, "", PatchType::Merge, &json!({"metadata": metadata})).await
        }
        _ => return Ok(()),
    };
    written.map(drop).context("writing the CSIDriver")
}
