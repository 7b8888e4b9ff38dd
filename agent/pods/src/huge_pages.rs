//! Huge page limits. A container that requests none gets none, because the scheduler has reserved them for others.
//!
//! Source: Kubernetes documentation, "Manage HugePages".

use crate::outcome::PodOutcome;
use k8s_openapi::api::core::v1::{Container, Pod, ResourceRequirements};
use skiff_objects::pod_resources::pod_total;
use skiff_types::quantity::{Format, Quantity};
use std::collections::BTreeMap;

/// Bytes by page size.
type Pages = BTreeMap<u64, u64>;

fn bytes(text: &str) -> Option<u64> {
    u64::try_from(Quantity::parse(text).ok()?.value()).ok()
}

fn size(resource: &str) -> Option<u64> {
    bytes(resource.strip_prefix("hugepages-")?)
}

fn requested_pages(resources: Option<&ResourceRequirements>) -> Pages {
    let limits = resources.into_iter().flat_map(|resources| resources.limits.iter().flatten());
    limits.filter_map(|(name, amount)| Some((size(name)?, bytes(&amount.0)?))).collect()
}

fn total(pod: &Pod) -> Pages {
    let limits = pod_total(&skiff_json::json!(pod), "limits");
    limits.iter().filter_map(|(name, amount)| Some((size(name)?, u64::try_from(amount.value()).ok()?))).collect()
}

/// A limit for each page size in `node_pages`, for one container or for the pod. Pages in volumes outlive
/// containers.
pub fn limits(pod: &Pod, container: Option<&Container>, node_pages: &[(u64, u64)]) -> Vec<(u64, u64)> {
    let limit = |size: &u64| match container {
        None => total(pod).remove(size),
        Some(container) => requested_pages(container.resources.as_ref())
            .remove(size)
            .or_else(|| requested_pages(pod.spec.as_ref()?.resources.as_ref()).remove(size)),
    };
    node_pages.iter().map(|(size, _)| (*size, limit(size).unwrap_or(0))).collect()
}

/// The rejection for a pod that requests more than the node's capacity, which only happens if it bypassed the
/// scheduler.
pub fn rejection(pod: &Pod, node_pages: &[(u64, u64)]) -> Option<PodOutcome> {
    let capacity =
        |size: u64| node_pages.iter().find(|(page_size, _)| *page_size == size).map_or(0, |(_, bytes)| *bytes);
    let (size, requested) = total(pod).into_iter().find(|(size, requested)| *requested > capacity(*size))?;
    let name = format!("hugepages-{}", Quantity::from_units(size as i64, Format::Binary));
    let capacity = capacity(size);
    let message = format!(
        "Pod was rejected: Node didn't have enough resource: {name}, requested: {requested}, capacity: {capacity}"
    );
    Some(PodOutcome { failed: true, reason: format!("OutOf{name}"), message })
}

/// The size of the pages of a volume whose medium is `HugePages` or `HugePages-SIZE`.
pub fn of_medium(pod: &Pod, medium: &str) -> Result<u64, String> {
    let matches_medium =
        |size: &u64| medium == "HugePages" || medium.strip_prefix("HugePages-").and_then(bytes) == Some(*size);
    match total(pod).into_keys().filter(matches_medium).collect::<Vec<_>>()[..] {
        [size] => Ok(size),
        [] => Err(format!("the medium {medium} needs a matching huge page limit in the pod's resources")),
        _ => Err("the pod has huge pages of several sizes: name one, as in the medium HugePages-2Mi".into()),
    }
}
