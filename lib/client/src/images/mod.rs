//! The images in the cluster's registry.

mod catalog;
mod download;
mod session;
mod upload;

pub use catalog::record_of;
pub use download::ClusterImage;
