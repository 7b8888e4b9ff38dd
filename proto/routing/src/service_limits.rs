//! Size limits for a Service: its ports, and its ports multiplied by its endpoints, external IPs or source ranges. Each
//! product becomes nftables entries on every node.
//!
//! The API server rejects a spec over a limit. Agents apply the same limits to Services that are already stored, and
//! the endpoints controller reports that in an event.

/// Ports of one Service. Further ones are not served.
pub const PORTS_MAX: usize = 10_240;
/// Ports times external addresses, and ports times `loadBalancerSourceRanges`. Past it the Service is not served at
/// those addresses.
pub const EXTERNAL_ENTRIES_MAX: usize = 16_384;
/// Ports times endpoints, summed over the EndpointSlices. Past it a part of each slice is used.
pub const ENDPOINT_ENTRIES_MAX: usize = 100_000;
/// A port with up to this many endpoints is balanced by plain rules. More need a map, and the kernel's time to load a
/// table grows with the square of the number of maps.
pub const ENDPOINTS_WITHOUT_MAP: usize = 16;

/// The endpoints of one address family that each port may use. A Service with more than 512 ports gets no maps, and a
/// bounded number of rules.
pub fn endpoints_per_port(ports: usize) -> usize {
    if ports <= 512 { usize::MAX } else { (32_768 / ports).clamp(1, ENDPOINTS_WITHOUT_MAP) }
}

/// Whether a list of addresses or source ranges is within the limit for this many ports.
pub fn fits(ports: usize, list_len: usize) -> bool {
    ports.saturating_mul(list_len) <= EXTERNAL_ENTRIES_MAX
}

/// Returns an error message with advice if a Service's spec exceeds a limit.
pub fn excess(ports: usize, external_ips: usize, source_ranges: usize) -> Option<String> {
    if ports > PORTS_MAX {
        return Some(format!("{ports} ports exceed the limit of {PORTS_MAX}; split the Service"));
    }
    let lists = [("externalIPs", external_ips), ("loadBalancerSourceRanges", source_ranges)];
    let (field, count) = lists.into_iter().find(|(_, count)| !fits(ports, *count))?;
    Some(format!("{ports} ports times {count} {field} exceed the limit of {EXTERNAL_ENTRIES_MAX}; shorten either list"))
}
