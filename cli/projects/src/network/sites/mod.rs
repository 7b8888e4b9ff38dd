//! A project's host names: their URLs, the checks before a deployment, and the request after it.

mod certificate;
mod claims;
mod ingress;
mod request;
mod urls;
mod wait;

pub use claims::{acme, conflicts};
pub use urls::{port_is_taken, served, urls, warn_of_conflicts};
pub use wait::{routes, until_served};
