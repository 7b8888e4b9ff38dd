//! Reports Services that nodes serve only in part, because they exceed [`skiff_routing::service_limits`].

use crate::action::{Action, EventNote};
use k8s_openapi::api::core::v1::ServiceSpec;
use k8s_openapi::api::discovery::v1::EndpointSlice;
use skiff_routing::service_limits::{ENDPOINT_ENTRIES_MAX, endpoints_per_port, excess};
use skiff_view::{Key, Resource, View};

/// The API's limit on endpoints per slice.
const SLICE_ENDPOINTS_MAX: usize = 1000;

pub(super) fn event(view: &View, key: &Key, spec: &ServiceSpec) -> Option<Action> {
    fn count<T>(list: &Option<Vec<T>>) -> usize {
        list.as_ref().map_or(0, Vec::len)
    }

    let ports = count(&spec.ports);
    let slices = view.slices_of(key);
    let has_too_many_endpoints = || {
        let slices: Vec<EndpointSlice> = slices.iter().map(|slice| slice.read()).collect();
        let entries: usize = slices.iter().map(|slice| count(&slice.ports) * count(&slice.endpoints)).sum();
        let family_slices = slices.iter().filter(|slice| slice.address_type == slices[0].address_type);
        let family_endpoints: usize = family_slices.map(|slice| count(&slice.endpoints)).sum();
        entries > ENDPOINT_ENTRIES_MAX || family_endpoints > endpoints_per_port(ports)
    };

    // Most Services are too small to be worth decoding their slices.
    let may_exceed = ports * slices.len() * SLICE_ENDPOINTS_MAX > ENDPOINT_ENTRIES_MAX;
    let message = match excess(ports, count(&spec.external_ips), count(&spec.load_balancer_source_ranges)) {
        Some(excess) => format!("nodes ignore the list that exceeds its limit: {excess}"),
        None if may_exceed && has_too_many_endpoints() => {
            format!(
                "there are too many endpoints for {ports} ports, so each port uses only some of them; split the Service"
            )
        }
        None => return None,
    };

    let identity = view.identity_at(&Resource::new("", "v1", "services"), key)?;
    EventNote::warning(identity, "Service", "TooLarge", message).once(view)
}
