//! Calls Skiff's own routes by their declarations.

use crate::api::Api;
use crate::connect::BoxError;
use crate::error::{Error, Result};
use crate::response::{check_response, response_bytes};
use bytes::Bytes;
use futures_util::future::BoxFuture;
use http::Response;
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt as _, Full};
use hyper::body::{Body, Incoming};
use serde::Serialize;
use serde::de::DeserializeOwned;
use skiff_routes::{Endpoint, Route, Stream};

const JSON: &str = "application/json";

type Upload = UnsyncBoxBody<Bytes, std::io::Error>;

impl Api {
    /// Calls a route. The error is [`Error::Unsupported`] if the server is too old for it.
    pub async fn request<Q: Serialize, R: DeserializeOwned>(&self, route: &Route<Q, R>, request: &Q) -> Result<R> {
        let (path, body) = route.endpoint.encode(skiff_json::to_vec(request)?)?;
        let response = self.call_bytes(route.endpoint.method.as_str(), &path, JSON, body.into()).await;
        Ok(skiff_json::from_slice(&self.explained(&route.endpoint, response).await?)?)
    }

    /// Calls a route, and returns the body of its response without decoding it.
    pub async fn request_stream<Q: Serialize, R>(&self, route: &Route<Q, R>, request: &Q) -> Result<Incoming> {
        let response = self.send_json(&route.endpoint, skiff_json::to_vec(request)?).await?;
        Ok(self.explained(&route.endpoint, check_response(response).await).await?.into_body())
    }

    /// Calls a route whose request is a stream.
    pub async fn request_upload<B, R: DeserializeOwned>(&self, route: &Route<Stream, R>, body: B) -> Result<R>
    where
        B: Body<Data = Bytes, Error: Into<BoxError>> + Send + 'static,
    {
        let response = self.send_body(&route.endpoint, body).await?;
        Ok(skiff_json::from_slice(&response_bytes(response).await?)?)
    }

    /// Sends a request that is given as JSON. Returns any response as it is, for a server that relays it.
    pub fn send_json<'a>(&'a self, endpoint: &'a Endpoint, json: Vec<u8>) -> BoxFuture<'a, Result<Response<Incoming>>> {
        Box::pin(async move {
            let (path, body) = endpoint.encode(json)?;
            let request = self.request_builder(endpoint.method.as_str(), &path, JSON).header("content-type", JSON);
            self.send_once(request, Full::from(body).map_err(std::io::Error::other).boxed_unsync()).await
        })
    }

    /// Like [`Api::send_json`], with a streamed body.
    pub fn send_body<B>(&self, endpoint: &Endpoint, body: B) -> BoxFuture<'_, Result<Response<Incoming>>>
    where
        B: Body<Data = Bytes, Error: Into<BoxError>> + Send + 'static,
    {
        let request = self.request_builder(endpoint.method.as_str(), &endpoint.path, JSON);
        self.send_once(request, body.map_err(std::io::Error::other).boxed_unsync())
    }

    fn send_once(&self, request: http::request::Builder, body: Upload) -> BoxFuture<'_, Result<Response<Incoming>>> {
        Box::pin(async move {
            let request = request.body(body)?;
            Ok(self.connect().await.map_err(Error::Unreachable)?.send_request(request).await?)
        })
    }
}
