//! Ingresses, served by a node on its own ports.
//!
//! ```text
//!  objects ─► Routes, Certificates, endpoints ─► Table, a value ─► Server: takes the newest for each request
//! ```
//!
//! | module | is |
//! |---|---|
//! | `hosts` | what an Ingress says of hosts, and whose claim to one counts. Pure |
//! | [`routes`] | which backend a request is for, by host and path. Pure |
//! | [`certificates`] | which certificate a name has. Pure |
//! | [`table`] | both, with where the backends' pods are |
//! | `headers` | what a request and its answer say on their way. Pure |
//! | `upload`, `answer` | the bodies of both |
//! | `pool` | connections to pods, which of them is next, and which are kept |
//! | `proxy` | one request, from its head to its answer |
//! | `gate`, `visits` | what a client may hold: places, and time without a request |
//! | `relayed` | who a client is that comes through a load balancer |
//! | `listen` | the ports: taken while there is something to serve |
//!
//! A request goes straight to a pod: no Service address and no translation is on its way.

mod answer;
pub mod certificates;
mod gate;
mod headers;
mod hosts;
mod listen;
mod pool;
mod proxy;
mod relayed;
pub mod routes;
pub mod table;
mod upload;
mod visits;

pub use certificates::Certificates;
pub use gate::Bounds;
pub use listen::{Listening, Ports, Server, take_port};
pub use relayed::Relays;
pub use routes::{Port, Routes, Target};
pub use table::{Backend, Speaks, Table};
