//! Serves the cluster registry at `/v2/` on the API port, with RBAC authorization.
//!
//! Permissions apply to the resource `images` in the group `registry.skiff.dev`. The first component of a repository
//! name is its namespace: pushing `shop/web` needs permission in `shop`. Single-component names and images of other
//! registries are cluster-scoped.

use super::replicate::record;
use super::{catalog, replicate, retained};
use crate::state::features::Images;
use axum::body::Body;
use axum::response::Response;
use futures_util::future::{BoxFuture, FutureExt as _};
use http::header::{HeaderValue, WWW_AUTHENTICATE};
use http::{Method, Request};
use http_body_util::BodyExt as _;
use skiff_api::status::Status;
use skiff_apiserver::{ExtraService, Permission, PermissionCheck, Service};
use skiff_proto::fleet as pb;
use skiff_registry::{ErrorCode, LOCAL_REGISTRY, NameEntry, NameStore, Registry, RegistryError, Repository, Route};
use skiff_routes::images::RESOURCE;
use skiff_runtime::image::{Digest, ImageName};
use std::sync::Arc;

pub(super) const GROUP: &str = "registry.skiff.dev";
/// This challenge makes clients send a password, which must be a cluster token.
const CHALLENGE: HeaderValue = HeaderValue::from_static("Basic realm=\"skiff\"");

/// Backs the registry's names with the catalog.
pub struct CatalogNames {
    server: Arc<Images>,
}

fn entry(record: &pb::ImageRecord) -> Option<NameEntry> {
    Some(NameEntry { name: ImageName::parse(&record.reference).ok()?, manifest: Digest::parse(&record.manifest).ok()? })
}

impl NameStore for CatalogNames {
    async fn list(&self, family: &str) -> Result<Vec<NameEntry>, String> {
        let store = &self.server.store;
        let found = match family {
            "" => catalog::all(store).await,
            family => catalog::of(store, family).await,
        };
        Ok(found.map_err(|error| error.to_string())?.iter().filter_map(entry).collect())
    }

    /// Returns once all reachable servers have the image, like an import.
    async fn put(&self, entry: NameEntry) -> Result<(), String> {
        let record = record(&self.server, &entry.name, &entry.manifest).await.map_err(|error| error.to_string())?;
        let records = [record];
        retained::put(&self.server, &records).await.map_err(|error| error.to_string())?;
        replicate::wait_for_replication(&self.server, &records).await;
        Ok(())
    }

    async fn remove(&self, name: &ImageName) -> Result<(), String> {
        let removed = catalog::remove(&self.server.store, &name.to_string()).await;
        removed.map(drop).map_err(|error| error.to_string())
    }
}

struct RegistryService {
    registry: Arc<Registry<CatalogNames>>,
}

/// Returns the registry over this server's images, and its service for the API server.
pub fn open(server: &Arc<Images>) -> (Arc<Registry<CatalogNames>>, Service) {
    let names = CatalogNames { server: server.clone() };
    let registry = Arc::new(Registry::new(server.images.store.clone(), names, server.images.held.clone()));
    (registry.clone(), Service(Arc::new(RegistryService { registry })))
}

/// Maps a registry action on a repository to RBAC attributes.
pub(super) fn right(right: skiff_registry::Permission, repository: &Repository) -> Permission {
    let verb = match right {
        skiff_registry::Permission::Pull => "get",
        skiff_registry::Permission::Push => "create",
        skiff_registry::Permission::Delete => "delete",
    };

    let local_path = repository.family.strip_prefix(LOCAL_REGISTRY).and_then(|path| path.strip_prefix('/'));
    let (namespace, name) =
        local_path.and_then(|path| path.split_once('/')).unwrap_or(("", local_path.unwrap_or(&repository.family)));

    Permission {
        verb: verb.into(),
        group: GROUP.into(),
        resource: RESOURCE.into(),
        namespace: namespace.into(),
        name: name.into(),
    }
}

fn convert_response(response: http::Response<skiff_registry::Body>) -> Response {
    response.map(Body::new)
}

impl ExtraService for RegistryService {
    fn handles(&self, path: &str) -> bool {
        path == "/v2" || path.starts_with("/v2/")
    }

    fn required_permission(&self, method: &Method, path: &str) -> Option<Permission> {
        // An unparsable path is rejected by the handler.
        let route = Route::read(path).ok()?;
        route.right(method).map(|(verb, repository)| right(verb, repository))
    }

    fn error_response(&self, status: &Status) -> Response {
        let code = match status.code() {
            401 => ErrorCode::Unauthorized,
            403 => ErrorCode::Denied,
            429 => ErrorCode::TooManyRequests,
            400..=499 => ErrorCode::Unsupported,
            _ => ErrorCode::Unavailable,
        };
        let message = match code {
            ErrorCode::Unauthorized => {
                "log in with any user name and a cluster token as the password (kubectl create token ACCOUNT)"
            }
            _ => &status.message,
        };

        let mut response = convert_response(RegistryError::new(code, message).response());
        if code == ErrorCode::Unauthorized {
            response.headers_mut().insert(WWW_AUTHENTICATE, CHALLENGE);
        }
        response
    }

    fn handle(&self, request: Request<Body>, may: PermissionCheck) -> BoxFuture<'static, Response> {
        let registry = self.registry.clone();
        let request = request.map(|body| body.map_err(|error| Box::new(error) as _).boxed_unsync());
        async move {
            let route = match Route::read(request.uri().path()) {
                Ok(route) => route,
                Err(rejection) => return convert_response(rejection.response()),
            };
            let may_read = |repository: Repository| may(right(skiff_registry::Permission::Pull, &repository));
            convert_response(registry.handle(route, request, &may_read).await)
        }
        .boxed()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_repository_is_in_a_namespace() {
        for (path, namespace, name) in [
            ("shop/web", "shop", "web"),
            ("skiff.local/shop/web", "shop", "web"),
            ("shop/web/admin", "shop", "web/admin"),
            ("web", "", "web"),
            // Images with public names are cluster-scoped, since other tenants may run them.
            ("docker.io/library/nginx", "", "docker.io/library/nginx"),
            ("localhost/shop", "", "localhost/shop"),
        ] {
            let found = right(skiff_registry::Permission::Push, &Repository::read(path).unwrap());
            assert_eq!((found.namespace.as_str(), found.name.as_str()), (namespace, name), "{path}");
        }
    }
}
