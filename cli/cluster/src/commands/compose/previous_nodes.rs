//! Sends a service's next pods to the nodes that have the files of its previous ones.

use super::objects::{Objects, WORKLOADS, is_stopped, service};
use skiff_json::{Value, json};
use skiff_operations::errors::is_missing;
use skiff_types::compose::PREVIOUS_NODES;
use skiff_types::meta;
use std::collections::BTreeSet;

async fn annotate(objects: &Objects, name: &str, nodes: Option<String>) -> anyhow::Result<()> {
    let service_stub = json!({"kind": "Service", "metadata": {"name": name}});
    match objects.merge(&service_stub, &json!({"metadata": {"annotations": {PREVIOUS_NODES: nodes}}})).await {
        // Without the Service, nodes keep no files.
        Err(error) if is_missing(&error) => Ok(()),
        result => result.map(drop),
    }
}

/// Call it before the workload's pods are removed.
pub async fn record(objects: &Objects, workload: &Value, pods: &[Value]) -> anyhow::Result<()> {
    let service_pods = pods.iter().filter(|pod| service(pod) == service(workload) && !meta::is_being_deleted(pod));
    // A node shutdown leaves failed pods behind, whose successors may run elsewhere.
    let current = service_pods.filter(|pod| pod["status"]["reason"].is_null());
    let nodes: BTreeSet<_> = current.filter_map(|pod| pod["spec"]["nodeName"].as_str()).collect();
    if nodes.is_empty() {
        return Ok(());
    }
    annotate(objects, service(workload), Some(Vec::from_iter(nodes).join(","))).await
}

/// Lets later pods of the services that have started spread freely again.
pub async fn clear(objects: &Objects) -> anyhow::Result<()> {
    let mut annotated = objects.list(&["Service"]).await?;
    annotated.retain(|object| meta::annotation(object, PREVIOUS_NODES).is_some());
    if annotated.is_empty() {
        return Ok(());
    }

    let workloads = objects.list(&WORKLOADS).await?;
    for name in annotated.iter().map(meta::name) {
        if !workloads.iter().any(|workload| service(workload) == name && is_stopped(workload)) {
            annotate(objects, name, None).await?;
        }
    }
    Ok(())
}
