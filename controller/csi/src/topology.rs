//! CSI topology: the accessibility requirements of a new volume, and the node affinity of the result.

use crate::world::CsiState;
use k8s_openapi::api::storage::v1::StorageClass;
use skiff_csi::convert::StringMap;
use skiff_csi::csi::{Topology, TopologyRequirement};
use skiff_json::{Value, json};
use skiff_types::meta;
use std::collections::BTreeSet;

/// `node` is the selected node of the PVC's first pod. Without one, the preferred order is rotated by `uid` to spread
/// volumes.
pub fn required(
    state: &CsiState<'_>,
    class: &StorageClass,
    node: Option<&str>,
    uid: &str,
) -> Result<Option<TopologyRequirement>, String> {
    let nodes = state.view.csi_nodes.iter().map(|(key, _)| key.name.as_str());
    let nodes = nodes.filter(|name| node.is_none_or(|node| node == *name) && is_allowed(class, &state.labels(name)));
    let topologies: BTreeSet<StringMap> =
        nodes.filter_map(|name| node_segments(state, name, &class.provisioner)).collect();
    if topologies.is_empty() {
        let location = node.map_or("any node".into(), |node| format!("node {node}, where the pod is"));
        return Err(format!(
            "the driver {} is not registered on {location}, or the class does not allow that",
            class.provisioner
        ));
    }

    let requisite: Vec<_> =
        topologies.into_iter().filter(|segments| !segments.is_empty()).map(|segments| Topology { segments }).collect();
    let uid_hash: usize = uid.bytes().map(usize::from).sum();
    let Some(first) = uid_hash.checked_rem(requisite.len()) else { return Ok(None) };
    let preferred = [&requisite[first..], &requisite[..first]].concat();
    Ok(Some(TopologyRequirement { requisite, preferred }))
}

fn node_segments(state: &CsiState<'_>, node: &str, driver: &str) -> Option<StringMap> {
    let keys = meta::list_at(state.entry(node, driver)?, &["topologyKeys"]);
    let mut labels = state.labels(node);
    keys.iter().map(|key| labels.remove_entry(key.as_str()?)).collect()
}

fn is_allowed(class: &StorageClass, labels: &StringMap) -> bool {
    let terms = class.allowed_topologies.as_deref().unwrap_or_default();
    let mut term_expressions = terms.iter().map(|term| term.match_label_expressions.as_deref().unwrap_or_default());
    terms.is_empty()
        || term_expressions.any(|expressions| {
            expressions
                .iter()
                .all(|expression| labels.get(&expression.key).is_some_and(|value| expression.values.contains(value)))
        })
}

/// The PV's node affinity. Null if the volume is accessible everywhere.
pub fn affinity(topologies: &[Topology]) -> Value {
    let term = |topology: &Topology| {
        let expressions =
            topology.segments.iter().map(|(key, value)| json!({"key": key, "operator": "In", "values": [value]}));
        json!({"matchExpressions": expressions.collect::<Vec<_>>()})
    };
    let terms: Vec<_> = topologies.iter().filter(|topology| !topology.segments.is_empty()).map(term).collect();
    if terms.is_empty() { Value::Null } else { json!({"required": {"nodeSelectorTerms": terms}}) }
}
