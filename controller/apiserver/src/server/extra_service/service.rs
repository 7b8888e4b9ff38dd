//! The `ExtraService` trait, through which a non-Kubernetes HTTP service such as the image registry is served on the
//! API port.

use axum::body::Body;
use axum::response::Response;
use futures_util::future::BoxFuture;
use http::{Method, Request};
use skiff_api::status::Status;
use std::sync::Arc;

/// A permission, in the terms of RBAC rules.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Permission {
    pub verb: String,
    pub group: String,
    /// `pods` or `pods/log`.
    pub resource: String,
    /// Empty for cluster scope.
    pub namespace: String,
    pub name: String,
}

/// Checks whether the requester has an additional permission.
pub type PermissionCheck = Arc<dyn Fn(Permission) -> BoxFuture<'static, bool> + Send + Sync>;

/// A service with its own paths. Unauthenticated requests only reach [`ExtraService::error_response`].
pub trait ExtraService: Send + Sync {
    /// Whether the service handles a path.
    fn handles(&self, path: &str) -> bool;

    /// The permission that a request requires. `None` if authentication is enough.
    fn required_permission(&self, method: &Method, path: &str) -> Option<Permission>;

    /// Formats a rejection (401, 403, 429 or a server error) in the service's own format.
    fn error_response(&self, status: &Status) -> Response;

    /// A streaming response counts against the memory budget. A handler that buffers more than 512 KiB for it must
    /// declare that with [`crate::Account::hold`]. The request's extensions have its [`crate::UserInfo`].
    fn handle(&self, request: Request<Body>, is_allowed: PermissionCheck) -> BoxFuture<'static, Response>;
}

/// The service as stored in the configuration.
#[derive(Clone)]
pub struct Service(pub Arc<dyn ExtraService>);

impl std::fmt::Debug for Service {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Service(..)")
    }
}
