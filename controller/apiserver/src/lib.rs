//! The Kubernetes API over the store.
//!
//! ```text
//!   http, TLS            server        one connection, one task; gRPC of the agents goes elsewhere
//!   who, may they        auth          certificates, tokens, impersonation; RBAC, nodes
//!   when                 fairness      seats for requests; who is busy waits, and nobody else
//!   which function       dispatch      the table of kinds (skiff_api::kinds) says what is served
//!   the verbs            verbs         get list watch create update patch delete, the same for every kind
//!   kinds of users       custom        definitions, their names, their end
//!   groups of others     aggregate    APIServices: passing requests on, discovery, whether they answer
//!   below objects        sub           scale, binding, eviction, token, reviews, logs
//!   beside the API       beside        a registry of images, at the same port for the same users
//!   into containers      stream        exec, attach, port-forward over WebSocket and SPDY
//!   who hears of it      audit         events by the policy, to a file and to a server
//!   rules of the cluster admission     namespaces, service accounts, priorities, nodes, grants
//!   to pods, to others  reach        webhooks, extension servers and proxies: through agents, or by address
//!   passing requests on relay        a client's request over such a connection, and the answer back
//!   bytes and keys       storage       objects are encoded once, and spliced into answers
//! ```
//!
//! [`Client`] is the same API from inside the process. What is an object's own (defaults, validation, patches, tables) is in
//! `skiff_api`; this crate brings it together with users, versions and the store.

#![cfg_attr(not(test), warn(unused_crate_dependencies, clippy::too_many_lines))]
#![allow(
    clippy::result_large_err,
    reason = "a Status is made once for a refused request; boxing it would only clutter"
)]

mod admission;
mod aggregate;
mod allocation;
mod answer;
mod audit;
mod auth;
mod beside;
mod bounds;
mod budget;
mod call;
mod client;
mod config;
mod connection;
mod context;
mod custom;
mod decode;
mod dispatch;
mod endpoints;
mod fairness;
mod families;
pub mod feed;
mod gate;
mod http;
mod kinds;
mod kubernetes;
mod metadata;
mod metrics;
pub mod node;
mod notices;
mod outside;
mod reach;
mod received;
mod relay;
mod server;
mod service_cidr;
mod service_ranges;
mod settings;
mod state;
mod storage;
mod stream;
mod sub;
mod under_way;
mod verbs;

pub use admission::AdmissionOptions;
pub use aggregate::FRONT_PROXY_KEY;
pub use audit::{AuditOptions, Rotation};
pub use auth::jwt::TokenSigner;
pub use auth::oidc::{OidcOptions, SignInOptions};
pub use auth::user::UserInfo;
pub use auth::webhooks::AuthorizerOptions;
pub use beside::{Beside, May, Right, Service};
pub use bounds::Bounds;
pub use client::{Client, Event, Listed, PatchType, Select, next_event};
pub use config::{CertificateCheck, Config, FurtherMetrics, OwnPaths, UsageSource};
pub use endpoints::version;
pub use gate::PeerSource;
pub use kinds::Kinds;
pub use node::NodeConnector;
pub use outside::{Clock, Entropy, Outside};
pub use server::{ApiServer, GrpcService, PeerCertificate};
pub use service_cidr::ServiceCidr;
pub use storage::objects::{Following, Objects, Sealing};
pub use storage::refusal::store_status;
pub use verbs::deletion::DeleteOptions;
pub use verbs::watch::WatchStream;
