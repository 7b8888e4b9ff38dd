//! The images in the cluster's registry. Each operation falls back to the gRPC call of an older server.

mod catalog;
pub mod chunks;
mod download;
mod session;
mod upload;

pub use catalog::record_of;
pub use download::ClusterImage;
