//! Requests to the other servers: for their claims to send, and for test messages. They need no quorum.

use super::endpoint::Endpoint;
use super::stored::Receiver;
use crate::ServerState;
use crate::admin::relay;
use axum::body::{Body, to_bytes};
use futures_util::future::join_all;
use http::StatusCode;
use serde::de::DeserializeOwned;
use skiff_alerts::Claim;
use std::time::Duration;

/// POST returns the server's [`Claim`].
pub const CLAIM: &str = "/skiff/admin/alerts/claim";
/// POST takes a [`Receiver`], sends it a test message, and returns the error or null.
pub const PROBE: &str = "/skiff/admin/alerts/probe";

const CLAIM_TIMEOUT: Duration = Duration::from_secs(2);
/// Longer than a request to a receiver.
const PROBE_TIMEOUT: Duration = Duration::from_secs(20);
const RESPONSE_BYTES_MAX: usize = 16 << 10;

#[derive(Debug, thiserror::Error)]
pub enum TestError {
    #[error("{0}")]
    Rejected(String),
    #[error("the server runs an older release, which sends no alerts; run `skiff upgrade`")]
    OlderRelease,
    #[error("the server does not respond ({0}); see `skiff status`")]
    NoResponse(String),
}

/// The claims of the other servers that respond.
pub async fn claims(server: &ServerState) -> Vec<Claim> {
    let others = server.store.members().into_iter().filter(|member| member.id != server.store.id());
    let claims = others.map(|member| async move {
        let claim = post(server, &member.name, CLAIM, Vec::new(), CLAIM_TIMEOUT).await;
        claim.inspect_err(|error| tracing::debug!(server = member.name, "no claim to send alerts: {error}")).ok()
    });
    join_all(claims).await.into_iter().flatten().collect()
}

/// Has the server `name`, which may be this one, send a test message.
pub async fn test_from(server: &ServerState, name: &str, receiver: &Receiver) -> Result<(), TestError> {
    let error = if name == server.options.name {
        probe(server, receiver.clone()).await
    } else {
        let body = skiff_json::to_vec(receiver).map_err(no_response)?;
        post(server, name, PROBE, body, PROBE_TIMEOUT).await?
    };
    error.map_or(Ok(()), |error| Err(TestError::Rejected(error)))
}

/// Sends a test message from this server, and returns the error.
pub async fn probe(server: &ServerState, receiver: Receiver) -> Option<String> {
    Endpoint::new(server, receiver).test(&server.options.name).await.err().map(|rejection| rejection.to_string())
}

async fn post<T: DeserializeOwned>(
    server: &ServerState,
    name: &str,
    path: &str,
    body: Vec<u8>,
    timeout: Duration,
) -> Result<T, TestError> {
    let exchange = async {
        let response = relay::to_server(server, name, "system:skiff-alerts", path, Body::from(body)).await;
        let response = response.map_err(|status| no_response(status.message))?;
        match response.status() {
            StatusCode::OK => {}
            StatusCode::NOT_FOUND => return Err(TestError::OlderRelease),
            code => return Err(no_response(code)),
        }

        let body = to_bytes(response.into_body(), RESPONSE_BYTES_MAX).await.map_err(no_response)?;
        skiff_json::from_slice(&body).map_err(no_response)
    };
    tokio::time::timeout(timeout, exchange).await.map_err(no_response)?
}

fn no_response(error: impl std::fmt::Display) -> TestError {
    TestError::NoResponse(error.to_string())
}
