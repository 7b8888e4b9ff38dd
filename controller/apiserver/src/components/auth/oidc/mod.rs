//! OIDC authentication: maps JWTs from trusted external issuers to users.
//!
//! ```text
//!   config    AuthenticationConfiguration, and the equivalent --oidc-* flags
//!   claims    claim validation and mapping to a user      (pure functions)
//!   keys      signature verification against a key set    (pure functions)
//!   issuer    one issuer's keys, refreshed by a task
//!   issuers   all issuers, replaced atomically when the file changes
//! ```
//!
//! Source: OpenID Connect Core and Discovery 1.0; RFC 7515, 7517, 7518, 7519.

mod claims;
mod config;
mod issuer;
mod issuers;
mod keys;

pub use config::{AuthenticationOptions, OidcOptions};
pub use issuers::{IssuerSettings, Issuers};
