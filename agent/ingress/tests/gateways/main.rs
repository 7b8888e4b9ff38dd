//! Tests of Gateway API features and Ingress annotations, with real clients and mock pods on loopback.

mod annotations;
mod crowds;
mod filters;
mod fixture;
mod holds;
mod tls;
mod udp;
