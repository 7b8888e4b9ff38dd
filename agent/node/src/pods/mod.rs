//! Connects the pod manager to what pods need from the node: images, volumes, devices, streams and static manifests.

mod departing_files;
pub(crate) mod devices;
pub(crate) mod image_copies;
pub(crate) mod images;
pub(crate) mod manager;
pub(crate) mod mirror;
pub(crate) mod peers;
pub mod shutdown;
mod spares;
pub(crate) mod statics;
pub(crate) mod storage;
pub(crate) mod streams;
pub(crate) mod volumes;
