//! Adds the routes of [`skiff_routes::agent`] to a router, with the method and the path of their declarations.

use axum::extract::State;
use axum::handler::Handler;
use axum::routing::{MethodFilter, on};
use axum::{Json, Router};
use http::StatusCode;
use serde::Serialize;
use serde::de::DeserializeOwned;
use skiff_routes::{Method, Route};

/// A failure is sent as plain text.
pub(crate) type Response<T> = Result<T, (StatusCode, String)>;

pub(crate) trait Serve<S>: Sized {
    fn serve<Q, R, P, T: 'static>(self, route: &Route<Q, R, P>, handler: impl Handler<T, S>) -> Self;

    /// Like [`Serve::serve`] for a route with JSON in both directions, whose types the handler must have.
    fn json<Q, R, F>(
        self,
        route: &Route<Q, R>,
        handler: impl FnOnce(State<S>, Json<Q>) -> F + Clone + Send + Sync + 'static,
    ) -> Self
    where
        S: Clone + Send + Sync + 'static,
        Q: DeserializeOwned + Send + 'static,
        R: Serialize + 'static,
        F: Future<Output = Response<Json<R>>> + Send + 'static,
    {
        self.serve(route, move |state: State<S>, request: Json<Q>| handler(state, request))
    }
}

impl<S: Clone + Send + Sync + 'static> Serve<S> for Router<S> {
    fn serve<Q, R, P, T: 'static>(self, route: &Route<Q, R, P>, handler: impl Handler<T, S>) -> Self {
        let method = match route.endpoint.method {
            Method::Get => MethodFilter::GET,
            Method::Post => MethodFilter::POST,
            Method::Put => MethodFilter::PUT,
            Method::Delete => MethodFilter::DELETE,
        };
        self.route(&route.endpoint.path, on(method, handler))
    }
}
