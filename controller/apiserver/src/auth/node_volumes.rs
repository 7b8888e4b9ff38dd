//! What a node may read for the drivers of its pods' volumes: its own attachments, the Secrets that those volumes name for calls on a node, and the tokens that their drivers ask for.

use super::pod_graph::PodGraphCache;
use crate::context::Context;
use crate::storage::keys;
use crate::storage::read::Fresh;
use serde_json::Value;
use skiff_api::status::Status;
use skiff_api::{meta, reads};

const OF_NODES: [&str; 3] = ["nodeStageSecretRef", "nodePublishSecretRef", "nodeExpandSecretRef"];

/// Of one that is not there, nobody can say whose it will be.
pub async fn has_attachment(context: &Context, node: &str, name: &str) -> Result<bool, Status> {
    let key = keys::object_of("storage.k8s.io", "volumeattachments", "", name);
    let found = context.read_key(&key, Fresh::Linearizable).await?;
    Ok(found.is_some_and(|found| meta::str_at(&found.decode(), &["spec", "nodeName"]) == node))
}

/// Asked after the pods have said no, for which this server has caught up: what it has is new enough.
pub async fn has_secret(
    context: &Context,
    pods: &PodGraphCache,
    node: &str,
    namespace: &str,
    name: &str,
) -> Result<bool, Status> {
    let is_it = |reference: &Value| reference["namespace"] == namespace && reference["name"] == name;
    for (within, claim) in pods.claims(node) {
        let source = source_of(context, &within, &claim).await?;
        if OF_NODES.iter().any(|field| is_it(&source[field])) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// The audiences for which the drivers of a pod's volumes want tokens.
pub async fn audiences(context: &Context, pod: &Value) -> Result<Vec<String>, Status> {
    let volumes = meta::list_at(pod, &["spec", "volumes"]);
    let mut sources: Vec<_> = volumes.iter().map(|volume| volume["csi"].clone()).collect();
    for (resource, claim) in reads::of_pod(pod) {
        if resource == "persistentvolumeclaims" {
            sources.push(source_of(context, meta::namespace(pod), &claim).await?);
        }
    }
    let mut all = Vec::new();
    for source in sources {
        let Some(name) = source["driver"].as_str() else { continue };
        let driver = read(context, "storage.k8s.io", "csidrivers", "", name).await?;
        let asked = meta::list_at(&driver, &["spec", "tokenRequests"]);
        all.extend(asked.iter().map(|one| meta::str_at(one, &["audience"]).to_owned()));
    }
    Ok(all)
}

/// `csi` of the volume that a claim is bound to, as both say.
async fn source_of(context: &Context, namespace: &str, claim: &str) -> Result<Value, Status> {
    let claim = read(context, "", "persistentvolumeclaims", namespace, claim).await?;
    let volume = read(context, "", "persistentvolumes", "", meta::str_at(&claim, &["spec", "volumeName"])).await?;
    let is_its = volume["spec"]["claimRef"]["uid"] == meta::uid(&claim);
    Ok(if is_its { volume["spec"]["csi"].clone() } else { Value::Null })
}

async fn read(context: &Context, group: &str, resource: &str, namespace: &str, name: &str) -> Result<Value, Status> {
    let found = context.read_key(&keys::object_of(group, resource, namespace, name), Fresh::Local).await?;
    Ok(found.map(|found| found.decode()).unwrap_or_default())
}
