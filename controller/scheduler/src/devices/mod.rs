//! Dynamic Resource Allocation (DRA): chooses devices on a node for a pod's claims. Source: Kubernetes documentation,
//! "Dynamic Resource Allocation", and the API reference.
//!
//! ```text
//!   offers    ResourceSlices ─► the devices available to a node
//!   ledger    ResourceClaims ─► allocated and assumed devices
//!   search    both ─► a choice that meets every request and constraint ─► result: the claim's allocation
//!   write     the patch for a claim, and its preconditions
//! ```

mod ledger;
mod offers;
mod result;
mod search;
mod write;

pub use ledger::Devices;
pub use search::Search;
pub use write::ClaimWrite;
