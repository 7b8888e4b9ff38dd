//! An additional HTTP service on the API port, such as the image registry. It shares the API's authentication,
//! authorization and audit log.

mod access;
mod handler;
mod service;

pub use service::{ExtraService, Permission, PermissionCheck, Service};
