//! The Kubernetes API server, on top of the store.
//!
//! ```text
//!   server         HTTP and TLS, one task per connection; routes the agents' gRPC separately
//!   auth           authentication (certificates, tokens, impersonation) and authorization (RBAC, Node)
//!   fairness       API Priority and Fairness
//!   dispatch       request routing, based on the kind registry (skiff_api::kinds)
//!   verbs          get, list, watch, create, update, patch and delete, shared by all kinds
//!   custom         CRDs: serving, name acceptance and deletion
//!   aggregate      APIServices: proxying, discovery and availability
//!   subresources   scale, binding, eviction, token, reviews, logs
//!   extra_service  the image registry, on the same port with the same authentication
//!   stream         exec, attach and port-forward over WebSocket and SPDY
//!   audit          audit events by policy, to a file and a webhook
//!   admission      built-in admission: namespaces, service accounts, priorities, nodes, RBAC escalation
//!   dialer         connections to webhooks, extension servers and proxy targets, through agents or directly
//!   relay          proxies a request and its response over such a connection
//!   storage        keys and encoding; objects are encoded once and spliced into responses
//! ```
//!
//! [`Client`] is the in-process client for the same API. Per-object logic (defaults, validation, patches, tables) is in
//! `skiff_api`. This crate combines it with users, resource versions and the store.
//!
//! # Invariants
//!
//! - By default, anonymous requests reach only health and version. Every other request passes authentication,
//!   authorization and admission, including the control plane's own, so that no second path needs its own checks.
//! - A request is parsed once, into the value that is both authorized and served. Two parsers could disagree, and serve
//!   something other than what was authorized.
//! - Webhooks and policies cost nothing where none is configured, because every write passes admission.
//! - A Service's cluster IP and its IPAddress object are written in one transaction. Two servers therefore never
//!   allocate the same address, and no repair loop is needed.

#![cfg_attr(not(test), warn(unused_crate_dependencies, clippy::too_many_lines))]
#![allow(
    clippy::result_large_err,
    reason = "a Status is built once per rejected request, so boxing it would only add clutter"
)]

mod admission;
mod aggregate;
mod allocation;
mod audit;
mod auth;
mod background;
mod builtin_classes;
mod call;
mod client;
mod cluster_info;
mod config;
mod config_file;
mod connection;
mod connection_limiter;
mod context;
mod custom;
mod decode;
mod default_services;
mod dialer;
mod dispatch;
mod endpoints;
mod environment;
mod extra_service;
mod fairness;
pub mod feed;
mod http;
mod in_flight;
mod ip_families;
mod kinds;
mod limits;
mod memory_budget;
mod metadata;
mod metrics;
pub mod node;
mod node_leases;
mod relay;
mod reply;
mod request_body;
mod request_log;
mod request_trace;
mod server;
mod service_cidr;
mod service_ranges;
mod state;
mod storage;
mod stream;
mod subresources;
mod verb_labels;
mod verbs;
mod write_loops;

pub use admission::AdmissionOptions;
pub use aggregate::FRONT_PROXY_KEY;
pub use audit::{AuditOptions, Rotation};
pub use auth::jwt::TokenSigner;
pub use auth::oidc::{AuthenticationOptions, OidcOptions};
pub use auth::user::UserInfo;
pub use auth::webhooks::AuthorizerOptions;
pub use client::{Client, Event, ListResult, PatchType, Select, next_event};
pub use config::{CertificateCheck, Config, ExtraMetrics, HeartbeatSource, SkiffPaths, UsageSource};
pub use connection_limiter::PeerSource;
pub use endpoints::version;
pub use environment::{Clock, Entropy, Environment};
pub use extra_service::{ExtraService, Permission, PermissionCheck, Service};
pub use kinds::Kinds;
pub use limits::ApiLimits;
pub use node::NodeConnector;
pub use server::{ApiServer, GrpcService, PeerCertificate};
pub use service_cidr::ServiceCidr;
pub use storage::errors::store_status;
pub use storage::objects::{EncryptionAtRest, ObjectStore, PlanGuard};
pub use verb_labels::VerbLabels;
pub use verbs::delete_options::DeleteOptions;
pub use verbs::watch::WatchStream;
