//! Connections that the API server opens: to webhooks, extension servers, pods and nodes.

pub mod dialer;
pub mod relay;
