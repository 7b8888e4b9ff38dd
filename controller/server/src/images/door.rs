//! The cluster's registry, as the API server lets people in: `/v2/` at the API's own port.
//!
//! Rights are those of RBAC, on the resource `images` of the group `registry.skiff.dev`. The first part of a repository's name is its namespace: who may push in the
//! namespace `shop` pushes `shop/web`. What has no such part, and images of other registries that are kept here, are the whole cluster's.

use super::keep::record;
use super::{catalogue, keep};
use crate::Shared;
use axum::body::Body;
use axum::response::Response;
use futures_util::future::{BoxFuture, FutureExt as _};
use http::header::{HeaderValue, WWW_AUTHENTICATE};
use http::{Method, Request};
use http_body_util::BodyExt as _;
use skiff_api::status::Status;
use skiff_apiserver::{Beside, May, Right, Service};
use skiff_proto::fleet as pb;
use skiff_registry::{Asked, Code, Entry, HOME, Names, Refusal, Registry, Repository};
use skiff_runtime::image::{Digest, ImageName};
use std::sync::Arc;

const GROUP: &str = "registry.skiff.dev";
const RESOURCE: &str = "images";
/// Clients ask for a password when they read this; it is a token of the cluster.
const CHALLENGE: HeaderValue = HeaderValue::from_static("Basic realm=\"skiff\"");

/// The names of the registry are the catalogue's.
pub struct Catalogued {
    shared: Arc<Shared>,
}

fn entry(record: &pb::ImageRecord) -> Option<Entry> {
    Some(Entry { name: ImageName::parse(&record.reference).ok()?, manifest: Digest::parse(&record.manifest).ok()? })
}

impl Names for Catalogued {
    async fn list(&self, family: &str) -> Result<Vec<Entry>, String> {
        let store = &self.shared.store;
        let found = match family {
            "" => catalogue::all(store).await,
            family => catalogue::of(store, family).await,
        };
        Ok(found.map_err(|error| error.to_string())?.iter().filter_map(entry).collect())
    }

    /// Returns when the other servers that answer have it too, as an import does.
    async fn put(&self, entry: Entry) -> Result<(), String> {
        let record = record(&self.shared, &entry.name, &entry.manifest).await.map_err(|error| error.to_string())?;
        let records = [record];
        catalogue::put(&self.shared.store, &records).await.map_err(|error| error.to_string())?;
        keep::everywhere(&self.shared, &records).await;
        Ok(())
    }

    async fn remove(&self, name: &ImageName) -> Result<(), String> {
        let removed = catalogue::remove(&self.shared.store, &name.to_string()).await;
        removed.map(drop).map_err(|error| error.to_string())
    }
}

struct Door {
    registry: Arc<Registry<Catalogued>>,
}

/// The registry over this server's images, and the same as the API server takes it.
pub fn open(shared: &Arc<Shared>) -> (Arc<Registry<Catalogued>>, Service) {
    let names = Catalogued { shared: shared.clone() };
    let registry = Arc::new(Registry::new(shared.images.store.clone(), names, shared.images.held.clone()));
    (registry.clone(), Service(Arc::new(Door { registry })))
}

/// What one must be allowed to do in a repository, in the words of roles.
fn right(right: skiff_registry::Right, repository: &Repository) -> Right {
    let verb = match right {
        skiff_registry::Right::Pull => "get",
        skiff_registry::Right::Push => "create",
        skiff_registry::Right::Delete => "delete",
    };
    let own = repository.family.strip_prefix(HOME).and_then(|path| path.strip_prefix('/'));
    let (namespace, name) =
        own.and_then(|path| path.split_once('/')).unwrap_or(("", own.unwrap_or(&repository.family)));
    Right {
        verb: verb.into(),
        group: GROUP.into(),
        resource: RESOURCE.into(),
        namespace: namespace.into(),
        name: name.into(),
    }
}

fn served(response: http::Response<skiff_registry::Body>) -> Response {
    response.map(Body::new)
}

impl Beside for Door {
    fn has(&self, path: &str) -> bool {
        path == "/v2" || path.starts_with("/v2/")
    }

    fn needs(&self, method: &Method, path: &str) -> Option<Right> {
        // What cannot be read is refused by who reads it.
        let asked = Asked::read(path).ok()?;
        asked.right(method).map(|(what, repository)| right(what, repository))
    }

    fn refuse(&self, status: &Status) -> Response {
        let code = match status.code() {
            401 => Code::Unauthorized,
            403 => Code::Denied,
            429 => Code::TooManyRequests,
            400..=499 => Code::Unsupported,
            _ => Code::Unavailable,
        };
        let message = match code {
            Code::Unauthorized => {
                "sign in with any name, and a token of the cluster as the password (kubectl create token ACCOUNT)"
            }
            _ => &status.message,
        };
        let mut response = served(Refusal::new(code, message).response());
        if code == Code::Unauthorized {
            response.headers_mut().insert(WWW_AUTHENTICATE, CHALLENGE);
        }
        response
    }

    fn answer(&self, request: Request<Body>, may: May) -> BoxFuture<'static, Response> {
        let registry = self.registry.clone();
        let request = request.map(|body| body.map_err(|error| Box::new(error) as _).boxed_unsync());
        async move {
            let asked = match Asked::read(request.uri().path()) {
                Ok(asked) => asked,
                Err(refusal) => return served(refusal.response()),
            };
            let may_read = |repository: Repository| may(right(skiff_registry::Right::Pull, &repository));
            served(registry.answer(asked, request, &may_read).await)
        }
        .boxed()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_repository_is_in_a_namespace() {
        let check = |path: &str, namespace: &str, name: &str| {
            let found = right(skiff_registry::Right::Push, &Repository::read(path).unwrap());
            assert_eq!((found.namespace.as_str(), found.name.as_str()), (namespace, name), "{path}");
        };
        check("shop/web", "shop", "web");
        check("skiff.local/shop/web", "shop", "web");
        check("shop/web/admin", "shop", "web/admin");
        check("web", "", "web");
        // What others would run by its public name is nobody's own.
        check("docker.io/library/nginx", "", "docker.io/library/nginx");
        check("localhost/shop", "", "localhost/shop");
    }
}
