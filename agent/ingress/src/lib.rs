//! Ingresses and Gateways, served by a node on its own ports.
//!
//! ```text
//!  objects ─► Routes, Certificates, endpoints ─► Table, a value ─► Server: takes the newest for each request
//! ```
//!
//! | module | is |
//! |---|---|
//! | `hosts` | the hosts of an Ingress. Pure |
//! | `site`, `ingresses` | which rule of one owner a request is for, and Ingresses as such rules. Pure |
//! | `denied` | paths that are closed because their access restriction is not enforced. Pure |
//! | [`routes`] | which site a client has come to, by port and host. Pure |
//! | `asked` | the host and the path that a request is for. Pure |
//! | `filters`, `cors` | what a rule makes of a request and its answer |
//! | [`certificates`] | which certificate a name has. Pure |
//! | `trust`, `connector` | whose certificates are believed, and TLS to pods |
//! | [`table`] | both, with where the backends' pods are |
//! | `headers` | what a request and its answer say on their way. Pure |
//! | `upload`, `answer` | the bodies of both |
//! | `pool` | connections to pods, which of them is next, and which are kept |
//! | `mirror`, `tee` | copies of requests, and of their bodies |
//! | `proxy` | one request, from its head to its answer |
//! | `gate`, `visits` | what a client may hold: places, and time without a request |
//! | `quota`, `tunnel` | each namespace's share of connections, and upgraded connections |
//! | `relayed` | who a client is that comes through a load balancer |
//! | `tls`, `connection` | one client: spoken to, or joined to a pod |
//! | `udp`, `flows` | datagrams, and which pod those of a client go to |
//! | `listen` | the ports: taken while there is something to serve |
//! | `sockets` | listening sockets, inherited from the previous process and offered to the next |
//!
//! A request goes straight to a pod: no Service address and no translation is on its way.

#![cfg_attr(not(test), warn(unused_crate_dependencies, clippy::too_many_lines))]

mod answer;
mod asked;
pub mod certificates;
mod connection;
mod connector;
mod cors;
mod denied;
mod filters;
mod flows;
mod gate;
mod headers;
mod hosts;
mod ingresses;
mod listen;
mod mirror;
mod pool;
mod proxy;
mod quota;
mod relayed;
pub mod routes;
mod site;
mod sockets;
pub mod table;
mod tee;
mod tls;
mod trust;
mod tunnel;
mod udp;
mod upload;
mod visits;

pub use certificates::Certificates;
pub use gate::Bounds;
pub use listen::{Listening, Ports, Server};
pub use relayed::Relays;
pub use routes::Routes;
pub use sockets::{Registration, Sockets};
pub use table::{Backend, Speaks, Table};
