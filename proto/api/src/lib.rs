//! Kubernetes API semantics as pure functions over JSON values.
//!
//! Everything here is synchronous and deterministic, with no tokio, sockets, files or clock (callers pass `now`). The
//! API server, reconcilers and agents share these rules, so they cannot diverge.
//!
//! An object is a [`skiff_json::Value`].
//!
//! | Module | Purpose |
//! |---|---|
//! | [`object`] | object keys (resource, namespace, name) and watch events |
//! | [`kinds`] | the kind registry: names, verbs and subresources |
//! | [`custom`] | custom resources defined by CRDs |
//! | [`aggregation`] | API aggregation: the server for each group |
//! | [`schema`] | field schemas, unknown fields and type errors |
//! | [`openapi`] | OpenAPI documents |
//! | [`defaults`] | defaulting |
//! | [`strategy`] | fields that a write may change, and fields that the server sets |
//! | [`validate`] | validation of objects and updates |
//! | [`patch`], [`apply`] | patches, server-side apply and field ownership |
//! | [`admission`] | limits, quotas, pod security and webhook requests |
//! | [`webhook`] | webhook addresses |
//! | [`fairness`] | API Priority and Fairness |
//! | [`selector`], [`cron`] | parsers for values in objects |
//! | [`manifest`] | YAML and JSON files, with the lines of their fields |
//! | [`devices`] | ResourceClaim allocations and device selectors |
//! | [`reads`] | the objects that a pod references |
//! | [`ingress`] | the Ingresses and ports that nodes serve |
//! | [`network_policy`] | NetworkPolicy pod and peer selection |
//! | [`requirement`] | label, node and pod selector requirements |
//! | [`table`] | `kubectl get` output |
//! | [`warnings`] | API warnings for valid objects |
//! | [`correlator`] | event deduplication and rate limiting |
//! | [`status`] | error responses |
//!
//! A write passes through them in this order: [`schema::TypeDef::type_error`] and [`schema::TypeDef::prune`],
//! [`defaults::apply_defaults`], [`apply::track_update`] (or [`apply::apply`]), admission and allocation, [`strategy`],
//! and finally [`validate`].
//!
//! # Invariants
//!
//! - No behaviour follows from a kind's name alone, because a CRD can take any name. A `Deployment` in another group
//!   shares nothing with the built-in one.
//! - The cost of a write is proportional to its size. Most updates change a small part of a large object, so an update
//!   skips the parts that it shares with the stored object.
//! - Every CEL expression is metered, and finishes in bounded time, memory and stack, because users write expressions
//!   and the API server runs them. Types and costs are checked when the expression is written, so that its author gets
//!   the error.

#![cfg_attr(not(test), warn(unused_crate_dependencies, clippy::too_many_lines))]
#![allow(
    clippy::result_large_err,
    reason = "a Status is created once, as a request returns, so boxing it gains nothing"
)]

pub mod admission;
pub mod aggregation;
pub mod apply;
pub mod autoscaling;
mod cel;
pub mod components;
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
pub mod hpa_queries;
pub mod ingress;
pub mod kinds;
pub mod manifest;
pub mod network_policy;
pub mod object;
pub mod openapi;
pub mod patch;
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
pub mod yaml;

pub use kinds::Kind;
pub use status::Status;
