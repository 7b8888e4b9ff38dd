//! A streaming HTTP reverse proxy over an existing connection.
//!
//! ```text
//!   headers    removes hop-by-hop and credential headers
//!   exchange   one HTTP/1.1 request and response, including upgrades
//!   secure     TLS over an existing connection
//!   links      rewrites URLs in responses to go through the proxy
//!   page       rewrites URLs in streaming HTML, compressed or not
//! ```
//!
//! Authorization and routing are done by the callers (`subresources::proxy`, `components::aggregate`).

mod exchange;
mod headers;
mod links;
mod page;
mod secure;

pub use exchange::exchange;
pub use headers::{filter_response_headers, forwarded_headers, is_upgrade};
pub use links::LinkRewriter;
pub use page::rewrite;
pub use secure::secure;

/// The error for an unreachable backend, in upstream's wording.
pub fn unreachable(reason: impl std::fmt::Display) -> skiff_api::Status {
    skiff_api::Status::service_unavailable(format!("error trying to reach service: {reason}"))
}
