//! Dynamic resource allocation: which devices a pod's claims get on a node. Source: Kubernetes documentation, "Dynamic Resource Allocation", and the API reference.
//!
//! ```text
//!   offers    slices ─► the devices that a node reaches
//!   ledger    claims ─► who has which, or was promised it
//!   search    both ─► a choice that meets every request and constraint ─► result: as a claim's status has it
//!   write     what is written to a claim, and on which condition
//! ```

mod ledger;
mod offers;
mod result;
mod search;
mod write;

pub use ledger::Devices;
pub use search::Search;
pub use write::ClaimWrite;
