//! The API aggregation layer: API groups that extension servers serve through this server.
//!
//! ```text
//!   table              cache of APIServices                                  (every server)
//!   proxy, backend     forward a request, with the user's identity           (every server)
//!   discovery          fetches discovery and OpenAPI documents               (every server)
//!   reconcile          maintains the APIServices of local groups             (leader)
//!   availability       probes extension servers                              (leader)
//!   custom_metrics     fetches metrics for HPAs                              (leader)
//!   namespace_cleanup  deletes aggregated objects of a terminating namespace (leader)
//!   front_proxy        the CA by which extension servers authenticate this server
//! ```
//!
//! The APIService rules are in [`skiff_api::aggregation`].

mod aggregator;
mod availability;
mod backend;
mod custom_metrics;
mod discovery;
mod documents;
mod front_proxy;
mod namespace_cleanup;
mod proxy;
mod reconcile;
mod table;

pub use aggregator::Aggregator;
pub use custom_metrics::fetch_all;
pub use discovery::{aggregated_groups, refresh_documents};
pub use documents::{AggregatedGroup, Documents};
pub use front_proxy::{FRONT_PROXY_KEY, FrontProxy, NAME as FRONT_PROXY};
pub use namespace_cleanup::delete_content;
pub use proxy::{backend_for, forward};
pub use reconcile::{register, run};
pub use table::ApiServices;
