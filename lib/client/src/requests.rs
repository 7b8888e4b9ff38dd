//! Sends requests by path, with streaming (logs, watches) and WebSocket upgrades.

use crate::api::Api;
use crate::connect::BoxError;
use crate::error::{Error, Result};
use crate::idle::Sender;
use crate::response::{check_response, json_or_text, response_bytes, response_error, response_value};
use anyhow::Context as _;
use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::stream::{FuturesUnordered, StreamExt as _};
use http_body_util::{BodyExt as _, Full};
use hyper::body::{Body, Incoming};
use skiff_json::Value;
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::{handshake::client::generate_key, protocol::Role};

/// A WebSocket connection to the API server.
pub type Socket = WebSocketStream<hyper_util::rt::TokioIo<hyper::upgrade::Upgraded>>;

impl Api {
    /// Opens a persistent connection for sequential requests.
    pub async fn open_connection(&self) -> Result<ApiConnection> {
        Ok(ApiConnection { api: self.clone(), sender: self.sender().await? })
    }

    /// Fills the pool of a client that reuses connections in the background, so that `count` concurrent requests need
    /// not wait for handshakes. It returns once one connection is open.
    pub async fn connect_ahead(&self, count: usize) -> Result<()> {
        let Some(idle) = &self.idle else { return Ok(()) };
        let open = idle.count();

        let connect = |_| {
            let api = self.clone();
            let idle = idle.clone();
            tokio::spawn(async move { api.sender().await.map(|sender| idle.put(sender)) })
        };
        let mut attempts: FuturesUnordered<_> = (open..count).map(connect).collect();

        // After a failure in the background, a request connects by itself and reports its own error.
        let mut last = Ok(());
        while idle.count() == 0
            && let Some(attempt) = attempts.next().await
        {
            last = attempt.context("connecting to the API").map_err(Error::Unreachable)?;
        }
        last
    }

    async fn sender(&self) -> Result<Sender> {
        self.connect().await.map_err(Error::Unreachable)
    }

    async fn send_on(
        &self,
        sender: &mut Sender,
        method: &str,
        path: &str,
        content_type: &str,
        body: Bytes,
    ) -> Result<http::Response<Incoming>> {
        let mut request = self.request_builder(method, path, "application/json");
        if !body.is_empty() {
            request = request.header("content-type", content_type);
        }

        let ready = sender.ready().await.with_context(|| format!("the connection for {method} {path} is closed"));
        ready.map_err(Error::Unreachable)?;
        Ok(sender.send_request(request.body(Full::new(body))?).await?)
    }

    /// Sends a request and returns the body of the response. A failure Status becomes an error.
    pub fn call_bytes<'a>(
        &'a self,
        method: &'a str,
        path: &'a str,
        content_type: &'a str,
        body: Bytes,
    ) -> BoxFuture<'a, Result<Bytes>> {
        // A boxed future is compiled here, and not again in each crate that awaits it.
        Box::pin(async move {
            let mut reused = self.idle.as_ref().and_then(|idle| idle.take());
            loop {
                let may_retry = reused.is_some() && method != "POST";
                let mut sender = match reused.take() {
                    Some(sender) => sender,
                    None => self.sender().await?,
                };

                let sent = self.send_on(&mut sender, method, path, content_type, body.clone());
                let result = async { response_bytes(sent.await?).await }.await;
                match (&result, &self.idle) {
                    (Err(Error::Unreachable(_)), _) if may_retry => continue,
                    (Err(Error::Unreachable(_)), _) | (_, None) => {}
                    (_, Some(idle)) => idle.put(sender),
                }
                return result;
            }
        })
    }

    /// Streams a response body of media type `accept`. A failure Status becomes an error.
    pub async fn stream(&self, path: &str, accept: &str) -> Result<Incoming> {
        let request = self.request_builder("GET", path, accept).body(Full::new(Bytes::new()))?;

        // If the server has closed that connection, the request is repeated on a new one.
        if let Some(mut reused) = self.idle.as_ref().and_then(|idle| idle.take())
            && reused.ready().await.is_ok()
            && let Ok(response) = reused.send_request(request.clone()).await
        {
            return Ok(check_response(response).await?.into_body());
        }

        let response = self.sender().await?.send_request(request).await?;
        Ok(check_response(response).await?.into_body())
    }

    /// Sends a request and returns the raw response.
    pub async fn send(
        &self,
        method: &str,
        path: &str,
        content_type: &str,
        body: Bytes,
    ) -> Result<http::Response<Incoming>> {
        self.send_on(&mut self.sender().await?, method, path, content_type, body).await
    }

    /// Gets a path with headers that replace the client's own, and returns the raw response.
    pub async fn get_with(&self, path: &str, headers: http::HeaderMap) -> Result<http::Response<Incoming>> {
        let mut request = self.request_builder("GET", path, "*/*").body(Full::new(Bytes::new()))?;
        request.headers_mut().extend(headers);

        Ok(self.sender().await?.send_request(request).await?)
    }

    /// Posts a streamed body and returns the raw response.
    pub async fn upload<B>(&self, path: &str, body: B) -> Result<http::Response<Incoming>>
    where
        B: Body<Data = Bytes, Error: Into<BoxError>> + Send + 'static,
    {
        let request = self.request_builder("POST", path, "application/json").body(body)?;
        Ok(self.connect().await.map_err(Error::Unreachable)?.send_request(request).await?)
    }

    /// Gets a JSON document of media type `accept`.
    pub async fn get_as(&self, path: &str, accept: &str) -> Result<Value> {
        let bytes = self.stream(path, accept).await?.collect().await?.to_bytes();
        skiff_json::from_slice(&bytes)
            .with_context(|| format!("the response to GET {path} is not JSON"))
            .map_err(Error::Malformed)
    }

    /// Opens a WebSocket with subprotocol `protocol`.
    pub async fn websocket(&self, path: &str, protocol: &str) -> Result<Socket> {
        let request = self
            .request_builder("GET", path, "*/*")
            .header("connection", "Upgrade")
            .header("upgrade", "websocket")
            .header("sec-websocket-version", "13")
            .header("sec-websocket-key", generate_key())
            .header("sec-websocket-protocol", protocol)
            .body(Full::new(Bytes::new()))?;

        let response = self.sender().await?.send_request(request).await?;
        if response.status() != http::StatusCode::SWITCHING_PROTOCOLS {
            return Err(response_error(response).await);
        }

        let upgraded = hyper::upgrade::on(response).await.context("upgrading the connection to a WebSocket");
        let upgraded = upgraded.map_err(Error::Unreachable)?;
        Ok(WebSocketStream::from_raw_socket(hyper_util::rt::TokioIo::new(upgraded), Role::Client, None).await)
    }

    /// Sends a request and parses the response. A failure Status becomes an error.
    pub async fn call(&self, method: &str, path: &str, content_type: &str, body: Bytes) -> Result<Value> {
        Ok(json_or_text(&self.call_bytes(method, path, content_type, body).await?))
    }

    pub async fn get(&self, path: &str) -> Result<Value> {
        self.call("GET", path, "", Bytes::new()).await
    }
    pub async fn post(&self, path: &str, body: &Value) -> Result<Value> {
        self.call("POST", path, "application/json", body.to_string().into()).await
    }
    pub async fn put(&self, path: &str, body: &Value) -> Result<Value> {
        self.call("PUT", path, "application/json", body.to_string().into()).await
    }
    pub async fn delete(&self, path: &str, body: &Value) -> Result<Value> {
        self.call("DELETE", path, "application/json", body.to_string().into()).await
    }
    pub async fn patch(&self, path: &str, content_type: &str, body: &Value) -> Result<Value> {
        self.call("PATCH", path, content_type, body.to_string().into()).await
    }
}

/// A persistent connection for clients that send many requests.
pub struct ApiConnection {
    api: Api,
    sender: hyper::client::conn::http1::SendRequest<Full<Bytes>>,
}

impl ApiConnection {
    /// Sends a request and parses the response. A failure Status becomes an error.
    pub async fn call(&mut self, method: &str, path: &str, content_type: &str, body: Bytes) -> Result<Value> {
        response_value(self.send(method, path, content_type, body).await?).await
    }

    /// Like `call`, but reads and discards the response body.
    pub async fn fetch(&mut self, method: &str, path: &str, content_type: &str, body: Bytes) -> Result<()> {
        let response = self.send(method, path, content_type, body).await?;
        let mut body = check_response(response).await?.into_body();
        while let Some(frame) = body.frame().await {
            frame?;
        }
        Ok(())
    }

    async fn send(
        &mut self,
        method: &str,
        path: &str,
        content_type: &str,
        body: Bytes,
    ) -> Result<http::Response<Incoming>> {
        self.api.send_on(&mut self.sender, method, path, content_type, body).await
    }
}
