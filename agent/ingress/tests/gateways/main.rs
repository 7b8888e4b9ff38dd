//! Tests of Gateway API proxy features, with real clients and mock pods on loopback.

mod filters;
mod fixture;
mod tls;
mod udp;
