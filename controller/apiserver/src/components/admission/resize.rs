//! Rejects a pod resize that the pod's node could never grant, as upstream's `PodResizeValidator` does.

use super::Admission;
use crate::storage::keys;
use crate::storage::read::Consistency;
use skiff_api::admission::quota::total_with_overhead;
use skiff_api::status::Status;
use skiff_json::{Value, json};
use skiff_types::meta;
use skiff_types::quantity::Quantity;

pub async fn check(admission: &Admission<'_>, pod: &Value) -> Result<(), Status> {
    let is_resize = admission.call.info.subresource == "resize" && admission.call.kind.is("", "Pod");
    let Some(old) = admission.old.filter(|old| is_resize && old["spec"] != pod["spec"]) else { return Ok(()) };
    let node_name = meta::str_at(pod, &["spec", "nodeName"]);
    if node_name.is_empty() {
        return Ok(());
    }

    let key = keys::object_of("", "nodes", "", node_name);
    let Some(node) = admission.chain.context.read_key(&key, Consistency::Linearizable).await? else {
        return Err(admission.forbidden(meta::name(pod), &format!("node {node_name:?} not found")));
    };
    let Some((cause, message)) = obstacle(pod, old, &node.decode()) else { return Ok(()) };

    // Autoscalers read the cause to decide whether to evict the pod instead.
    let mut status = admission.forbidden(meta::name(pod), &message);
    status.details.get_or_insert_default().causes.push(json!({"reason": cause}));
    Err(status)
}

/// The cause and the message of a rejection.
fn obstacle(pod: &Value, old: &Value, node: &Value) -> Option<(&'static str, String)> {
    if let Some(os) = meta::label(node, "kubernetes.io/os").filter(|os| *os != "linux") {
        let message = format!("pod resize is only supported on linux nodes, node {:?} is {os:?}", meta::name(node));
        return Some(("UnsupportedPlatform", message));
    }

    let requests = total_with_overhead(pod, "requests");
    if requests == total_with_overhead(old, "requests") {
        return None;
    }

    let excess = |name: &str| {
        let amount = if name == "cpu" { Quantity::milli_value } else { Quantity::value };
        let requested = amount(requests.get(name)?);
        let allocatable = amount(&Quantity::from_value(&node["status"]["allocatable"][name])?);
        (requested > allocatable).then(|| format!("{name}, requested: {requested}, allocatable: {allocatable}"))
    };
    let lacking = ["cpu", "memory"].into_iter().filter_map(excess).collect::<Vec<_>>().join("; ");
    (!lacking.is_empty()).then(|| ("NodeCapacity", format!("node didn't have enough allocatable resources: {lacking}")))
}
