//! Authentication and authorization webhooks.
//!
//! ```text
//!   tokens       the token webhook (TokenReview)
//!   access       an authorization webhook (SubjectAccessReview)
//!   authorizers  the authorizer chain: Node, RBAC and webhooks
//!   cache        TTL cache of webhook responses
//! ```

mod access;
mod authorizers;
mod cache;
mod tokens;

pub use authorizers::{Authorizer, AuthorizerOptions, Authorizers};
pub use tokens::TokenWebhook;
