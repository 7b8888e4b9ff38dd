//! Sends one JSON request to a webhook over pooled HTTPS, with a timeout and a response size limit.

use super::pool::Sender;
use super::{Connection, DialTarget, Dialer, trust};
use bytes::Bytes;
use http::header::{ACCEPT, AUTHORIZATION, CONTENT_TYPE, HOST, USER_AGENT};
use http::{Method, Request, Response};
use http_body_util::{BodyExt as _, Full, LengthLimitError, Limited};
use hyper::body::Incoming;
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use rustls::pki_types::ServerName;
use skiff_api::status::Status;
use skiff_api::webhook::{self, WebhookEndpoint};
use std::error::Error;
use std::time::Duration;
use tokio_rustls::TlsConnector;

/// The body and limits of a webhook request.
#[derive(Clone, Debug)]
pub struct WebhookRequest {
    pub body: Bytes,
    pub timeout_seconds: u64,
    pub response_bytes_max: usize,
}

/// Why a webhook call failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WebhookError {
    /// The HTTP status, or 503 if there was no response.
    pub code: u16,
    /// The error message, in upstream's wording.
    pub reason: String,
}

impl Dialer {
    /// Sends the request and returns the response body.
    pub async fn post(
        &self,
        endpoint: &WebhookEndpoint,
        webhook_request: &WebhookRequest,
    ) -> Result<Bytes, WebhookError> {
        let timeout = Duration::from_secs(webhook_request.timeout_seconds);
        let transport_error = |reason: String| WebhookError {
            code: 503,
            reason: endpoint.transport_error(webhook_request.timeout_seconds, reason),
        };

        let result = tokio::time::timeout(timeout, async {
            let (sender, response) = self.send(endpoint, webhook_request).await.map_err(transport_error)?;
            let code = response.status().as_u16();
            let body = Limited::new(response.into_body(), webhook_request.response_bytes_max).collect().await;
            let body = body
                .map_err(|error| transport_error(read_problem(&*error, webhook_request.response_bytes_max)))?
                .to_bytes();
            self.pool.put(endpoint, sender);

            match code {
                200..=206 => Ok(body),
                code => {
                    let message: String = String::from_utf8_lossy(&body).trim().chars().take(2048).collect();
                    Err(WebhookError { code, reason: webhook::status_error(code, &message) })
                }
            }
        });
        result.await.unwrap_or_else(|_| Err(transport_error("context deadline exceeded".into())))
    }

    /// Sends over an idle connection, or over a new one if none is usable.
    async fn send(
        &self,
        endpoint: &WebhookEndpoint,
        webhook_request: &WebhookRequest,
    ) -> Result<(Sender, Response<Incoming>), String> {
        while let Some(mut pooled) = self.pool.take(endpoint) {
            if pooled.ready().await.is_ok()
                && let Ok(response) = pooled.send_request(request(endpoint, webhook_request)?).await
            {
                return Ok((pooled, response));
            }
        }
        let mut sender = self.connect(endpoint).await?;
        let response = sender.send_request(request(endpoint, webhook_request)?).await.map_err(|error| cause(&error))?;
        Ok((sender, response))
    }

    async fn connect(&self, endpoint: &WebhookEndpoint) -> Result<Sender, String> {
        let tls = self.pool.tls(endpoint)?;
        let name = ServerName::try_from(endpoint.server_name.clone()).map_err(|error| error.to_string())?;

        let connection = self.dial(&dial_target(endpoint)).await.map_err(|status| dial_error(&status))?;
        let connected = TlsConnector::from(tls).connect(name, connection).await;
        let stream = connected.map_err(|error| trust::handshake_error(&error, &endpoint.server_name))?;
        let stream: Connection = Box::new(stream);

        let (sender, connection) = http1::handshake(TokioIo::new(stream)).await.map_err(|error| cause(&error))?;
        // The task ends when the sender is dropped.
        tokio::spawn(async move {
            if let Err(error) = connection.await {
                tracing::debug!("webhook connection failed: {}", cause(&error));
            }
        });

        Ok(sender)
    }
}

fn read_problem(error: &(dyn Error + Send + Sync + 'static), bytes_max: usize) -> String {
    if error.is::<LengthLimitError>() { format!("the response has more than {bytes_max} bytes") } else { cause(error) }
}

fn request(endpoint: &WebhookEndpoint, webhook_request: &WebhookRequest) -> Result<Request<Full<Bytes>>, String> {
    let mut request = Request::builder()
        .method(Method::POST)
        .uri(endpoint.target(webhook_request.timeout_seconds))
        .header(HOST, endpoint.authority())
        .header(USER_AGENT, "kube-apiserver-admission")
        .header(CONTENT_TYPE, "application/json")
        .header(ACCEPT, "application/json, */*");
    if !endpoint.credentials.token.is_empty() {
        request = request.header(AUTHORIZATION, format!("Bearer {}", endpoint.credentials.token));
    }
    request.body(Full::new(webhook_request.body.clone())).map_err(|error| error.to_string())
}

fn dial_target(endpoint: &WebhookEndpoint) -> DialTarget {
    match endpoint.address.clone() {
        webhook::WebhookAddress::Address { host, port } => DialTarget::Address { host, port },
        webhook::WebhookAddress::Service { namespace, name, port } => {
            DialTarget::Service { namespace, name, port: port.to_string() }
        }
    }
}

/// Formats a dial error, with upstream's wording for a missing Service.
fn dial_error(status: &Status) -> String {
    match &status.details {
        Some(details) if status.code() == 404 && details.kind == "services" => {
            format!("service {:?} not found", details.name)
        }
        _ => status.message.clone(),
    }
}

/// The root cause of an error.
pub(super) fn cause(error: &(dyn Error + 'static)) -> String {
    let mut root = error;
    while let Some(source) = root.source() {
        root = source;
    }
    root.to_string()
}
