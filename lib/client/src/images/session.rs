//! One connection for all requests of a transfer. Uploaded blobs are on a single server until their image has a name,
//! and a load balancer could send a second connection to another.

use crate::api::Api;
use crate::error::{Error, Result, Status};
use crate::response::{json_or_text, response_bytes};
use bytes::Bytes;
use http::Response;
use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use hyper::client::conn::http1::SendRequest;
use serde::Serialize;
use serde::de::DeserializeOwned;
use skiff_oci::blobs::{Blob, OnBytes};
use skiff_oci::registry::distribution::unless_stalled;
use skiff_routes::Route;
use skiff_tls::http::{Body, full};
use std::ops::Range;
use std::sync::Arc;
use tokio::sync::Notify;

pub struct Session<'a> {
    api: &'a Api,
    sender: SendRequest<Body>,
    /// Notified for each uploaded piece.
    progress: Arc<Notify>,
}

impl<'a> Session<'a> {
    pub async fn open(api: &'a Api) -> Result<Session<'a>> {
        Ok(Session { api, sender: api.connect().await.map_err(Error::Unreachable)?, progress: Arc::default() })
    }

    pub async fn request<Q: Serialize, R: DeserializeOwned>(&mut self, route: &Route<Q, R>, request: &Q) -> Result<R> {
        let (path, json) = route.endpoint.encode(skiff_json::to_vec(request)?)?;
        let head = self.api.request_builder(route.endpoint.method.as_str(), &path, "application/json");

        let response = self.send(head.header("content-type", "application/json"), full(json.into())).await?;
        Ok(skiff_json::from_slice(&response_bytes(response).await?)?)
    }

    pub async fn download(&mut self, repository: &str, digest: &str) -> Result<Incoming> {
        let head = self.api.request_builder("GET", &format!("/v2/{repository}/blobs/{digest}"), "*/*");
        Ok(self.send(head, Body::default()).await?.into_body())
    }

    /// Returns whether the server has taken the blob from the other repository.
    pub async fn mount(&mut self, repository: &str, digest: &str, from: &str) -> Result<bool> {
        let path = format!("/v2/{repository}/blobs/uploads/?mount={digest}&from={from}");
        let response = self.send(self.api.request_builder("POST", &path, "*/*"), Body::default()).await?;
        Ok(response.status() == http::StatusCode::CREATED)
    }

    pub async fn upload(&mut self, repository: &str, digest: &str, blob: &Blob, on_bytes: OnBytes) -> Result<()> {
        let head = self.api.request_builder("POST", &format!("/v2/{repository}/blobs/uploads/?digest={digest}"), "*/*");
        let head = head.header("content-type", "application/octet-stream").header("content-length", blob.bytes());

        let progress = self.progress.clone();
        let count = move |piece: Range<u64>| {
            progress.notify_one();
            on_bytes(piece.end - piece.start);
        };
        self.send(head, blob.body(0..blob.bytes(), Box::new(count))).await.map(drop)
    }

    async fn send(&mut self, head: http::request::Builder, body: Body) -> Result<Response<Incoming>> {
        // A gateway closes a connection after some number of requests.
        if self.sender.ready().await.is_err() {
            *self = Session { progress: self.progress.clone(), ..Session::open(self.api).await? };
        }

        let response = unless_stalled(self.sender.send_request(head.body(body)?), &self.progress).await;
        let response = response.map_err(|stalled| Error::Unreachable(stalled.into()))??;
        if response.status().is_success() {
            return Ok(response);
        }

        // The registry wraps its messages in a list.
        let code = response.status().as_u16();
        let failure = json_or_text(&response.into_body().collect().await?.to_bytes());
        Err(Status::new(code, failure.get("errors").map_or(&failure, |errors| &errors[0])).into())
    }
}

/// The next piece of a response. Fails if the server stays silent.
pub async fn next_data(body: &mut Incoming) -> anyhow::Result<Option<Bytes>> {
    let frame = unless_stalled(body.frame(), &Notify::new()).await?.transpose()?;
    Ok(frame.and_then(|frame| frame.into_data().ok()))
}
