//! The reverse proxy that implements Ingress and the Gateway API, listening directly on each node.
//!
//! ```text
//!  objects ─► Routes, Certificates, endpoints ─► immutable Table ─► Server: uses the latest for each request
//! ```
//!
//! | Module | Purpose |
//! |---|---|
//! | `hosts` | Ingress host matching. Pure |
//! | `site`, `ingresses` | rule matching for one owner, and conversion of Ingresses to rules. Pure |
//! | `budget` | limits on the work of matching, per request and per namespace |
//! | `denied` | paths with an access restriction, in every spelling. Pure |
//! | [`routes`] | site lookup by port and host. Pure |
//! | `request_target` | a request's host and path. Pure |
//! | `filters`, `cors` | request and response filters |
//! | `annotated`, `variables`, `changes` | Ingress annotations: canaries, affinity, rewrites and redirects |
//! | `access`, `passwords`, `clients` | Ingress annotations: source ranges, authentication and rate limits |
//! | [`certificates`] | certificate selection by server name. Pure |
//! | `trust`, `connector` | trusted CAs, and TLS to pods |
//! | [`table`] | routes, certificates and backend endpoints |
//! | `headers`, `forwarded` | hop-by-hop and forwarding headers. Pure |
//! | `client_body`, `upload`, `response` | request and response bodies |
//! | `http1` | the HTTP/1.1 client for pods, and the input of HTTP/1 clients |
//! | `pool` | connection pooling and load balancing |
//! | `mirror`, `tee` | request and body mirroring |
//! | `proxy`, `upstream` | proxying of one request, and its retries |
//! | `relay`, `simple` | the fast path for simple HTTP/1.1 requests |
//! | `limiter`, `activity` | connection limits and idle tracking |
//! | `quota`, `tunnel` | per-namespace connection quota, and upgraded connections |
//! | `proxy_protocol` | client addresses behind a load balancer |
//! | `tls`, `connection` | one client connection: HTTP or passthrough |
//! | `batch`, `head_timer` | batched HTTP/2 writes, and the HTTP/1 header timeout |
//! | `workers` | the threads that serve connections |
//! | `udp`, `flows` | UDP sockets and flow tracking |
//! | `listen` | opens ports while there are routes for them |
//! | `sockets` | listening sockets, inherited from the previous process and passed to the next |
//!
//! Requests go directly to pods, bypassing Service addresses and NAT.
//!
//! # Invariants
//!
//! - The regular expression work of a request is metered, because tenants write the expressions and the proxy's threads
//!   serve everyone. See `docs/decisions/0050-work-for-tenants.md`.

#![cfg_attr(not(test), warn(unused_crate_dependencies, clippy::too_many_lines))]

mod access;
mod activity;
mod annotated;
mod batch;
mod budget;
pub mod certificates;
mod changes;
mod client_body;
mod clients;
mod connection;
mod connector;
mod cors;
mod denied;
mod filters;
mod flows;
mod forwarded;
mod head_timer;
mod headers;
mod hosts;
mod http1;
mod ingresses;
mod limiter;
mod listen;
mod mirror;
mod outcomes;
mod passwords;
mod pool;
mod proxy;
mod proxy_protocol;
mod quota;
mod relay;
mod request_target;
mod response;
pub mod routes;
mod simple;
mod site;
mod sockets;
pub mod table;
mod tee;
mod tls;
mod trust;
mod tunnel;
mod udp;
mod upload;
mod upstream;
mod variables;
mod workers;

pub use certificates::Certificates;
pub use headers::HeaderOptions;
pub use limiter::ClientLimits;
pub use listen::{ListenerStatus, Ports, Server};
pub use outcomes::Failures;
pub use proxy_protocol::TrustedProxies;
pub use routes::Routes;
pub use sockets::{Registration, Sockets};
pub use table::{AuthFilter, Backend, BackendProtocol, Table};
