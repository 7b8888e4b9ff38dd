//! Kubernetes objects as pure functions over JSON values.
//!
//! Everything here is a synchronous, deterministic function: no tokio, no sockets, no files, no clock (a caller
//! passes `now`). The API server, the reconcilers and the agents share these rules, so they cannot drift apart.
//!
//! An object is a [`serde_json::Value`]. The crate reads downwards:
//!
//! | module | answers |
//! |---|---|
//! | [`object`] | where an object stands: resource, namespace, name; and the news of it |
//! | [`kinds`] | which kinds exist, under which names, with which verbs and subresources |
//! | [`custom`] | which kinds a custom resource definition stands for |
//! | [`aggregation`] | who answers for which group |
//! | [`schema`] | which fields a kind has, of which type; unknown fields, type errors |
//! | [`openapi`] | how the kinds are published |
//! | [`defaults`] | what a field is when nobody set it |
//! | [`strategy`] | what a write may change, and what the server sets itself |
//! | [`validate`] | what is wrong with an object or with a change of it |
//! | [`patch`], [`apply`] | how a document changes, and who owns which field |
//! | [`admission`] | what a namespace allows: limits, quotas, security levels; how webhooks are asked |
//! | [`webhook`] | where a webhook is |
//! | [`fairness`] | which requests are answered at once, and which wait |
//! | [`selector`], [`quantity`], [`cron`], [`expand`], [`meta`] | the small languages inside objects |
//! | [`read`] | objects as types, of which nothing is refused |
//! | [`devices`] | what a claim of devices has, and what a selector says of a device |
//! | [`reads`] | what a pod reads of other objects |
//! | [`ingress`] | which Ingresses and ports are the nodes' own |
//! | [`network_policy`] | which pods a NetworkPolicy isolates, and who may reach them |
//! | [`requirement`] | what is asked of labels, of nodes and of pods |
//! | [`table`] | what `kubectl get` prints |
//! | [`warnings`] | what the writer of a valid object should hear |
//! | [`correlator`] | which events are told, and which are counted |
//! | [`status`] | how each failure is told |
//!
//! A write passes through them in this order: [`schema::TypeDef::type_error`] and [`schema::TypeDef::prune`] read the
//! document, [`defaults::apply_defaults`] completes it, [`apply::track_update`] notes who wrote what (or
//! [`apply::apply`] merges), admission and allocation have their say, [`strategy`] keeps what the path may not change,
//! [`validate`] judges the outcome.

#![cfg_attr(not(test), warn(unused_crate_dependencies, clippy::too_many_lines))]
#![allow(
    clippy::result_large_err,
    reason = "a Status is made once, on the way out of a request: boxing it buys nothing"
)]

pub mod admission;
pub mod aggregation;
pub mod apply;
pub mod asked;
pub mod autoscaling;
mod cel;
pub mod correlator;
pub mod cron;
pub mod custom;
pub mod defaults;
pub mod devices;
mod events;
pub mod expression;
pub mod fairness;
mod go_regex;
pub mod handlers;
pub mod ingress;
pub mod kinds;
pub mod network_policy;
pub mod object;
pub mod openapi;
pub mod patch;
pub mod planted;
pub mod reads;
pub mod requirement;
pub mod schema;
pub mod selector;
pub mod size;
pub mod status;
pub mod strategy;
pub mod table;
pub mod usage;
pub mod validate;
pub mod warnings;
pub mod webhook;

pub use kinds::Kind;
pub use skiff_types::{base64, expand, fencing, local_volumes, meta, quantity, read, taints};
pub use status::Status;
