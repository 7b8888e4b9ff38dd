//! Where a new volume is to be reached from, in the driver's own keys; and its answer as a volume's affinity.

use crate::world::World;
use k8s_openapi::api::storage::v1::StorageClass;
use serde_json::{Value, json};
use skiff_api::meta;
use skiff_csi::csi::{Topology, TopologyRequirement};
use skiff_csi::terms::Texts;
use std::collections::BTreeSet;

/// `node`: where the claim's first pod is, which stays there. Without one, claims begin at different places, by their `uid`.
pub fn required(
    world: &World<'_>,
    class: &StorageClass,
    node: Option<&str>,
    uid: &str,
) -> Result<Option<TopologyRequirement>, String> {
    let nodes = world.view.csi_nodes.iter().map(|(key, _)| key.name.as_str());
    let nodes = nodes.filter(|name| node.is_none_or(|node| node == *name) && is_allowed(class, &world.labels(name)));
    let places: BTreeSet<Texts> = nodes.filter_map(|name| place(world, name, &class.provisioner)).collect();
    if places.is_empty() {
        let at = node.map_or("any node".into(), |node| format!("node {node}, where the pod is"));
        return Err(format!(
            "the driver {} is not registered on {at}, or the class does not allow that",
            class.provisioner
        ));
    }
    let requisite: Vec<_> =
        places.into_iter().filter(|one| !one.is_empty()).map(|segments| Topology { segments }).collect();
    let Some(first) = uid.bytes().map(usize::from).sum::<usize>().checked_rem(requisite.len()) else { return Ok(None) };
    let preferred = [&requisite[first..], &requisite[..first]].concat();
    Ok(Some(TopologyRequirement { requisite, preferred }))
}

fn place(world: &World<'_>, node: &str, driver: &str) -> Option<Texts> {
    let (keys, mut labels) = (meta::list_at(world.entry(node, driver)?, &["topologyKeys"]), world.labels(node));
    keys.iter().map(|key| labels.remove_entry(key.as_str()?)).collect()
}

fn is_allowed(class: &StorageClass, labels: &Texts) -> bool {
    let terms = class.allowed_topologies.as_deref().unwrap_or_default();
    let mut each = terms.iter().map(|term| term.match_label_expressions.as_deref().unwrap_or_default());
    terms.is_empty()
        || each.any(|all| all.iter().all(|one| labels.get(&one.key).is_some_and(|is| one.values.contains(is))))
}

/// Null: it is reached from everywhere.
pub fn affinity(places: &[Topology]) -> Value {
    let term = |place: &Topology| {
        let each = place.segments.iter().map(|(key, value)| json!({"key": key, "operator": "In", "values": [value]}));
        json!({"matchExpressions": each.collect::<Vec<_>>()})
    };
    let terms: Vec<_> = places.iter().filter(|place| !place.segments.is_empty()).map(term).collect();
    if terms.is_empty() { Value::Null } else { json!({"required": {"nodeSelectorTerms": terms}}) }
}
