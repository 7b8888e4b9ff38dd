//! What the API server, controllers and nodes read from API objects, as pure functions.
//!
//! All of them must agree on the meaning of a selector, a NetworkPolicy or a pod's total resources. The rules for
//! writing objects are in `skiff_api`, which most readers do not depend on, so that a change there does not
//! rebuild them.
//!
//! Nothing here uses tokio, sockets, files or the clock.

#![cfg_attr(not(test), warn(unused_crate_dependencies, clippy::too_many_lines))]

pub mod api_version;
pub mod autoscaling;
pub mod components;
pub mod correlator;
pub mod cron;
pub mod devices;
pub mod feed;
pub mod handlers;
pub mod hpa_queries;
pub mod ingress;
pub mod keys;
pub mod messages;
pub mod network_policy;
pub mod node_labels;
pub mod object;
pub mod pod_resources;
pub mod quota;
pub mod quote;
pub mod reads;
pub mod requirement;
pub mod rollback;
pub mod secret;
pub mod selector;
pub mod served;
pub mod size;
pub mod state_annotations;
pub mod taints;
pub mod usage;
pub mod yaml;
