//! The API aggregation layer: API groups that extension servers serve through this server.
//!
//! ```text
//!   table              cache of APIServices                                  (every server)
//!   proxy, backend     forward a request, with the user's identity           (every server)
//!   discovery          fetches discovery and OpenAPI documents               (every server)
//!   namespace_cleanup  deletes aggregated objects of a terminating namespace (leader)
//!   front_proxy        the CA by which extension servers authenticate this server
//! ```
//!
//! The APIService rules are in [`skiff_api::aggregation`].

mod aggregator;
pub mod backend;
mod discovery;
mod documents;
pub mod front_proxy;
mod namespace_cleanup;
mod proxy;
mod table;

pub use aggregator::Aggregator;
pub use discovery::{aggregated_groups, refresh_documents};
pub use documents::{AggregatedGroup, Documents, hash};
pub use front_proxy::{FRONT_PROXY_KEY, FrontProxy, NAME as FRONT_PROXY};
pub use namespace_cleanup::delete_content;
pub use proxy::{backend_for, forward};
pub use table::ApiServices;
