//! What the clients, the servers and the nodes agree on about the ports of the nodes.

use std::ops::RangeInclusive;

/// The ports that Skiff uses with its default flags, each with its protocol and its purpose.
pub const OF_SKIFF: [(&str, u16, &str); 8] = [
    ("TCP", 2380, "the servers' store"),
    ("TCP", 6445, "image layer sharing between nodes"),
    ("TCP", 10250, "the kubelet API"),
    ("TCP", 10256, "health checks of the nodes"),
    ("UDP", 4, "node-to-node probes"),
    ("UDP", 4789, "the pod network"),
    ("UDP", 8472, "pod networks"),
    ("UDP", 51830, "the encrypted pod network"),
];
pub const NODE_PORTS: RangeInclusive<u16> = 30000..=32767;

/// The `error` of a port in a load balancer's status, while another owner has that port.
pub const PORT_TAKEN: &str = "skiff.dev/PortTaken";

/// Service annotation with the `PORT/PROTOCOL` entries, separated by commas, that also accept IPv6.
pub const IPV6_PORTS: &str = "skiff.dev/ipv6-ports";
/// Each is a socket on every node.
pub const IPV6_PORTS_MAX: usize = 128;

/// Node annotation of an agent that serves single ports of a Service, and only its own node's Gateways. Its value is
/// the agent's `containerRuntimeVersion`. COMPAT(0.5): those agents leave the annotation in place after a rollback.
pub const SPLITS_PORTS: &str = "skiff.dev/splits-ports";
