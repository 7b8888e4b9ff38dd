//! CustomResourceDefinitions (CRDs): serving custom resources on every server.
//!
//! ```text
//!   definitions.rs  adds the kinds of CRDs to this server's registry
//!   served.rs       ends watches when their CRD changes
//!   convert.rs      converts objects between versions
//! ```
//!
//! The CRD rules are in [`skiff_api::custom`].

pub mod convert;
mod definitions;
mod served;

pub use definitions::CrdCache;
pub use served::KindMonitor;
