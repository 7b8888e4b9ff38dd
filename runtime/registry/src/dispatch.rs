//! Dispatches registry requests to their handlers.

use crate::error::{Body, ErrorCode, RegistryError, body};
use crate::names::NameStore;
use crate::pages::value;
use crate::registry::Registry;
use crate::request::{Repository, Route};
use futures_util::future::BoxFuture;
use http::header::CONTENT_TYPE;
use http::{HeaderValue, Method, Request, Response};

/// Checks whether the client may read a repository other than the request's.
pub type MayRead<'a> = &'a (dyn Fn(Repository) -> BoxFuture<'a, bool> + Send + Sync);

impl<N: NameStore> Registry<N> {
    /// Handles a request that was authorized for [`Route::right`].
    pub async fn handle(&self, route: Route, request: Request<Body>, may_read: MayRead<'_>) -> Response<Body> {
        let is_head = request.method() == Method::HEAD;
        let mut response = self.route(route, request, may_read).await.unwrap_or_else(|error| error.response());
        if is_head {
            *response.body_mut() = body("");
        }
        response
    }

    async fn route(
        &self,
        route: Route,
        request: Request<Body>,
        may_read: MayRead<'_>,
    ) -> Result<Response<Body>, RegistryError> {
        let query = request.uri().query().unwrap_or_default().to_owned();
        let is_read = matches!(*request.method(), Method::GET | Method::HEAD);
        let require = |is_allowed: bool, methods: &str| {
            if is_allowed {
                Ok(())
            } else {
                Err(RegistryError::new(ErrorCode::Unsupported, format!("this path supports only {methods}")))
            }
        };

        match route {
            Route::Version => {
                require(is_read, "GET")?;
                let mut response = Response::new(body("{}"));
                response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
                Ok(response)
            }
            Route::Catalog => {
                require(is_read, "GET")?;
                let mut readable = Vec::new();
                for repository in self.repositories().await? {
                    if may_read(repository.clone()).await {
                        readable.push(repository);
                    }
                }
                self.catalog(readable, &query)
            }
            Route::Tags(repository) => {
                require(is_read, "GET")?;
                self.tags(&repository, &query).await
            }
            Route::Referrers(repository, subject) => {
                require(is_read, "GET")?;
                self.referrers(&repository, &subject, &query).await
            }
            Route::Manifest(repository, reference) => self.manifest(&repository, &reference, request).await,
            Route::Blob(repository, blob) => self.blob(&repository, &blob, request.method(), request.headers()).await,
            Route::Uploads(repository) => {
                require(*request.method() == Method::POST, "POST")?;
                let from = value(&query, "from").and_then(|path| Repository::read(&path));
                let readable = match from {
                    Some(from) if may_read(from.clone()).await => Some(from),
                    _ => None,
                };
                self.start_upload(&repository, request, readable).await
            }
            Route::Upload(repository, id) => self.continue_upload(&repository, &id, request).await,
        }
    }
}
