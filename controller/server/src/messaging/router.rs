//! The router of Skiff's own routes. It takes the matching, the right and the types from [`skiff_routes`].

use super::response::{Reply, error_response};
use axum::body::{Body, to_bytes};
use axum::extract::Query;
use axum::response::{IntoResponse as _, Response};
use futures_util::TryFutureExt as _;
use futures_util::future::BoxFuture;
use http::request::Parts;
use http::{Method, Request};
use serde::Serialize;
use serde::de::DeserializeOwned;
use skiff_api::status::Status;
use skiff_apiserver::{ExtraService, Permission, PermissionCheck, UserInfo};
use skiff_json::Value;
use skiff_routes::{ADMIN_PREFIX, Endpoint, Input, Parameters, Right, Route, Stream};
use std::sync::Arc;

type Pending = BoxFuture<'static, Result<Response, Status>>;
type Handler = Arc<dyn Fn(Undecoded) -> Result<Pending, Status> + Send + Sync>;
type OnMalformed = fn(&skiff_json::Error) -> Status;

/// An authorized and decoded request.
pub struct Call<Feature, Q, P = ()> {
    pub server: Arc<Feature>,
    /// Those in the path.
    pub parameters: P,
    pub request: Q,
    /// Checks further permissions, for [`Right::PerQuery`].
    pub may: PermissionCheck,
    pub head: Parts,
}

impl<Feature, Q, P> Call<Feature, Q, P> {
    pub fn user(&self) -> UserInfo {
        self.head.extensions.get().cloned().unwrap_or_else(UserInfo::anonymous)
    }
}

/// A [`Call`] before it is decoded.
struct Undecoded {
    parameters: Vec<String>,
    request: Payload,
    may: PermissionCheck,
    head: Parts,
}

enum Payload {
    Query,
    Json(bytes::Bytes, OnMalformed),
    Stream(Body),
}

impl Payload {
    fn decode<Q: DeserializeOwned>(self, head: &Parts) -> Result<Q, Status> {
        match self {
            Payload::Query => {
                Ok(Query::try_from_uri(&head.uri).map_err(|error| Status::bad_request(error.body_text()))?.0)
            }
            Payload::Json(json, on_malformed) => skiff_json::from_slice(&json).map_err(|error| on_malformed(&error)),
            Payload::Stream(_) => Err(Status::internal_error("the route's request is a stream")),
        }
    }

    fn into_body(self, _: &Parts) -> Result<Body, Status> {
        let Payload::Stream(body) = self else {
            return Err(Status::internal_error("the route's request is no stream"));
        };
        Ok(body)
    }
}

#[derive(Clone)]
pub struct Entry {
    endpoint: &'static Endpoint,
    handler: Handler,
    on_malformed: OnMalformed,
}

impl Entry {
    /// Replaces the response to a body that cannot be decoded, which is 400 with the parser's error.
    pub fn on_malformed(&mut self, respond: OnMalformed) {
        self.on_malformed = respond;
    }

    async fn read(&self, body: Body) -> Result<Payload, Status> {
        Ok(match self.endpoint.input {
            Input::None => Payload::Json("null".into(), self.on_malformed),
            Input::Query => Payload::Query,
            Input::Json { bytes_max } => {
                let json = to_bytes(body, bytes_max).await.map_err(|error| Status::bad_request(error.to_string()))?;
                Payload::Json(json, self.on_malformed)
            }
            Input::Stream => Payload::Stream(body),
        })
    }
}

/// Collects the routes of one feature.
pub struct Router<Feature> {
    server: Arc<Feature>,
    entries: Vec<Entry>,
}

impl<Feature: Send + Sync + 'static> Router<Feature> {
    /// Adds a route whose handler returns the response's value.
    pub fn json<Q, R, P, F>(
        &mut self,
        route: &'static Route<Q, R, P>,
        handler: impl Fn(Call<Feature, Q, P>) -> F + Send + Sync + 'static,
    ) -> &mut Entry
    where
        Q: DeserializeOwned,
        R: Serialize,
        P: Parameters,
        F: Future<Output = Result<R, Status>> + Send + 'static,
    {
        self.add(&route.endpoint, Payload::decode, handler, |value| Reply::json(&value).into_response())
    }

    /// Adds a route whose handler streams or relays its response.
    pub fn reply<Q, R, P, F>(
        &mut self,
        route: &'static Route<Q, R, P>,
        handler: impl Fn(Call<Feature, Q, P>) -> F + Send + Sync + 'static,
    ) where
        Q: DeserializeOwned,
        P: Parameters,
        F: Future<Output = Result<Reply<R>, Status>> + Send + 'static,
    {
        self.add(&route.endpoint, Payload::decode, handler, Reply::into_response);
    }

    /// Adds a route whose request is a stream.
    pub fn upload<R, P, F>(
        &mut self,
        route: &'static Route<Stream, R, P>,
        handler: impl Fn(Call<Feature, Body, P>) -> F + Send + Sync + 'static,
    ) where
        P: Parameters,
        F: Future<Output = Result<Reply<R>, Status>> + Send + 'static,
    {
        self.add(&route.endpoint, Payload::into_body, handler, Reply::into_response);
    }

    /// Adds a route that a node serves. Its JSON passes through, because both ends may run a newer release.
    pub fn opaque<Q, R, P, F>(
        &mut self,
        route: &'static Route<Q, R, P>,
        handler: impl Fn(Call<Feature, Value, P>) -> F + Send + Sync + 'static,
    ) where
        P: Parameters,
        F: Future<Output = Result<Value, Status>> + Send + 'static,
    {
        self.add(&route.endpoint, Payload::decode, handler, |value| axum::Json(value).into_response());
    }

    fn add<Q: 'static, R: 'static, P: Parameters, F>(
        &mut self,
        endpoint: &'static Endpoint,
        decode: fn(Payload, &Parts) -> Result<Q, Status>,
        handler: impl Fn(Call<Feature, Q, P>) -> F + Send + Sync + 'static,
        encode: fn(R) -> Response,
    ) -> &mut Entry
    where
        F: Future<Output = Result<R, Status>> + Send + 'static,
    {
        let server = self.server.clone();
        let handler: Handler = Arc::new(move |Undecoded { parameters, request, may, head }| {
            let parameters = P::from_texts(&parameters).ok_or_else(Status::no_such_resource)?;
            let request = decode(request, &head)?;
            Ok(Box::pin(handler(Call { server: server.clone(), parameters, request, may, head }).map_ok(encode)))
        });

        let index = self.entries.len();
        self.entries.push(Entry { endpoint, handler, on_malformed: |error| Status::bad_request(error.to_string()) });
        &mut self.entries[index]
    }
}

/// The routes of all features.
#[derive(Default)]
pub struct Routes {
    entries: Vec<Entry>,
}

impl Routes {
    pub fn add<Feature, T>(&mut self, feature: &Arc<Feature>, declare: impl FnOnce(&mut Router<Feature>) -> T) -> T {
        let mut router = Router { server: feature.clone(), entries: Vec::new() };
        let result = declare(&mut router);

        self.entries.append(&mut router.entries);
        result
    }

    /// Finds the route with this path, and prefers the one that accepts the method.
    fn find(&self, method: &str, path: &str) -> Option<(&Entry, Vec<String>)> {
        let matching = self.entries.iter().filter_map(|entry| Some((entry, entry.endpoint.captures(path)?)));
        matching.min_by_key(|(entry, _)| !entry.endpoint.accepts(method))
    }

    fn right(&self, method: &str, path: &str) -> Right {
        match self.find(method, path) {
            Some((entry, _)) => entry.endpoint.right,
            None if path.starts_with(ADMIN_PREFIX) => Right::ClusterAdmin,
            None => Right::NonResourceUrl,
        }
    }

    fn dispatch(&self, request: Request<Body>, may: PermissionCheck) -> Pending {
        let (head, body) = request.into_parts();
        let method = head.method.as_str();
        let path = head.uri.path();
        let found = match self.find(method, path) {
            Some((entry, parameters)) if entry.endpoint.accepts(method) => Ok((entry.clone(), parameters)),
            _ => Err(unmatched(self.right(method, path))),
        };

        Box::pin(async move {
            let (entry, parameters) = found?;
            let request = entry.read(body).await?;
            (entry.handler)(Undecoded { parameters, request, may, head })?.await
        })
    }

    /// Serves a route with [`Right::NonResourceUrl`], which the API server has authorized like its own paths.
    pub async fn serve_non_resource(&self, verb: &str, path: &str) -> Result<Value, Status> {
        let request = Request::builder().method(verb.to_uppercase().as_str()).uri(path).body(Body::empty());

        // The API server has decoded the path, so it may have become that of a route which needs another right.
        let request = request
            .ok()
            .filter(|request| self.right(request.method().as_str(), request.uri().path()) == Right::NonResourceUrl);
        let request =
            request.filter(|request| request.uri().path() == path).ok_or_else(|| unmatched(Right::NonResourceUrl))?;

        let response = self.dispatch(request, Arc::new(|_| Box::pin(async { false }))).await?;
        Reply::encoded(response).decode(usize::MAX).await.map_err(Status::internal_error)
    }
}

/// The response to an unknown path or method.
fn unmatched(right: Right) -> Status {
    match right {
        Right::ClusterAdmin => Status::failure(404, "NotFound", "this server does not support the request; upgrade it"),
        Right::NonResourceUrl => Status::failure(404, "NotFound", "unknown path or method"),
        _ => Status::failure(405, "MethodNotAllowed", "this path is read-only; use GET"),
    }
}

impl ExtraService for Routes {
    fn handles(&self, path: &str) -> bool {
        path.starts_with("/skiff/") && self.right("GET", path) != Right::NonResourceUrl
    }

    fn required_permission(&self, method: &Method, path: &str) -> Option<Permission> {
        let (verb, group, resource) = match self.right(method.as_str(), path) {
            Right::ClusterAdmin | Right::NonResourceUrl => ("*", "*", "*"),
            Right::Resource { verb, resource } => (verb, "", resource),
            Right::PerQuery | Right::Authenticated => return None,
        };
        Some(Permission { verb: verb.into(), group: group.into(), resource: resource.into(), ..Permission::default() })
    }

    fn error_response(&self, status: &Status) -> Response {
        error_response(status)
    }

    fn handle(&self, request: Request<Body>, may: PermissionCheck) -> BoxFuture<'static, Response> {
        Box::pin(self.dispatch(request, may).unwrap_or_else(|status| error_response(&status)))
    }
}
