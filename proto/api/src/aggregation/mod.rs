//! API aggregation: one APIService per group and version identifies its server.
//!
//! ```text
//!   this server's kinds        ─► automatically managed APIServices       (local.rs)
//!   an APIService              ─► ApiService: backend and TLS settings    (service.rs)
//!     its Service, endpoints   ─► check_endpoints: static availability    (condition.rs)
//!     discovery probe result   ─► updated_status: its condition           (condition.rs)
//!   a remote APIResourceList   ─► aggregated discovery entries            (resources.rs)
//! ```
//!
//! Source: Kubernetes documentation, "Kubernetes API Aggregation Layer", the API reference, and upstream's responses.

mod condition;
mod local;
mod resources;
mod service;

pub use condition::{Availability, check_endpoints, local, updated_status};
pub use local::{MANAGED, REGISTRATION_GROUP, local_api_services, priority};
pub use resources::entries;
pub use service::{ApiService, ServiceBackend};
