//! What only Gateways ask of a node's proxy, between real clients and pods on loopback.

mod filters;
mod tls;
mod udp;
mod world;
