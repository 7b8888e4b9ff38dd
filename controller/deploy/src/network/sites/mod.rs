//! Requests a project's sites after a deployment.

mod certificate;
mod guarded;
pub mod ingress;
mod request;
pub mod url;
mod wait;

pub use wait::{Site, until_served};
