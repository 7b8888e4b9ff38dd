//! Node authorization for CSI: a node's VolumeAttachments, the Secrets that its volumes reference for node calls, and
//! the token audiences that their drivers request.

use super::pod_graph::PodGraphCache;
use crate::context::Context;
use crate::storage::keys;
use crate::storage::read::Consistency;
use skiff_api::status::Status;
use skiff_json::Value;
use skiff_objects::reads;
use skiff_types::meta;

const NODE_SECRET_REFS: [&str; 3] = ["nodeStageSecretRef", "nodePublishSecretRef", "nodeExpandSecretRef"];

/// Whether the attachment belongs to the node. False if it does not exist yet.
pub async fn has_attachment(context: &Context, node: &str, name: &str) -> Result<bool, Status> {
    let key = keys::object_of("storage.k8s.io", "volumeattachments", "", name);
    let stored = context.read_key(&key, Consistency::Linearizable).await?;
    Ok(stored.is_some_and(|stored| meta::str_at(&stored.decode(), &["spec", "nodeName"]) == node))
}

/// Whether one of the node's volumes references the Secret. Local reads suffice, because the preceding pod check has
/// caught up with the store.
pub async fn has_secret(
    context: &Context,
    pods: &PodGraphCache,
    node: &str,
    namespace: &str,
    name: &str,
) -> Result<bool, Status> {
    let refers_to_secret = |reference: &Value| reference["namespace"] == namespace && reference["name"] == name;
    for (claim_namespace, claim) in pods.claims(node) {
        let source = source_of(context, &claim_namespace, &claim).await?;
        if NODE_SECRET_REFS.iter().any(|field| refers_to_secret(&source[field])) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// The token audiences that the CSI drivers of a pod's volumes request.
pub async fn audiences(context: &Context, pod: &Value) -> Result<Vec<String>, Status> {
    let volumes = meta::list_at(pod, &["spec", "volumes"]);
    let mut sources: Vec<_> = volumes.iter().map(|volume| volume["csi"].clone()).collect();
    for (resource, claim) in reads::of_pod(pod) {
        if resource == "persistentvolumeclaims" {
            sources.push(source_of(context, meta::namespace(pod), &claim).await?);
        }
    }

    let mut audiences = Vec::new();
    for source in sources {
        let Some(name) = source["driver"].as_str() else { continue };
        let driver = read(context, "storage.k8s.io", "csidrivers", "", name).await?;
        let requests = meta::list_at(&driver, &["spec", "tokenRequests"]);
        audiences.extend(requests.iter().map(|request| meta::str_at(request, &["audience"]).to_owned()));
    }

    Ok(audiences)
}

/// The `csi` source of the volume that is mutually bound to a PVC.
async fn source_of(context: &Context, namespace: &str, claim: &str) -> Result<Value, Status> {
    let claim = read(context, "", "persistentvolumeclaims", namespace, claim).await?;
    let volume = read(context, "", "persistentvolumes", "", meta::str_at(&claim, &["spec", "volumeName"])).await?;
    let is_bound = volume["spec"]["claimRef"]["uid"] == meta::uid(&claim);
    Ok(if is_bound { volume["spec"]["csi"].clone() } else { Value::Null })
}

async fn read(context: &Context, group: &str, resource: &str, namespace: &str, name: &str) -> Result<Value, Status> {
    let stored = context.read_key(&keys::object_of(group, resource, namespace, name), Consistency::Local).await?;
    Ok(stored.map(|stored| stored.decode()).unwrap_or_default())
}
