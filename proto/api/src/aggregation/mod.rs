//! Who answers for each group and version: an APIService each.
//!
//! ```text
//!   the kinds of this server ─► own: APIServices that nobody wrote             (own.rs)
//!   an APIService            ─► ApiService: who is asked, and how             (service.rs)
//!     its Service, endpoints ─► missing: why nobody can answer                (condition.rs)
//!     what came of asking    ─► judged: its condition                         (condition.rs)
//!   what another server lists ─► entries for clients that want all in one     (resources.rs)
//! ```
//!
//! Source: Kubernetes documentation, "Kubernetes API Aggregation Layer", the API reference, and upstream's answers.

mod condition;
mod own;
mod resources;
mod service;

pub use condition::{Verdict, judged, local, missing};
pub use own::{FIRST, MANAGED, own, priority};
pub use resources::entries;
pub use service::{ApiService, Behind};
