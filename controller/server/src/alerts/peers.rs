//! Requests to the other servers: for their claims to send, and to send messages. They need no quorum.

use super::endpoint::Endpoint;
use crate::ServerState;
use crate::messaging::relay;
use crate::state::features::Alerts;
use crate::state::health_inputs::Peer;
use futures_util::future::join_all;
use http::StatusCode;
use serde::Serialize;
use serde::de::DeserializeOwned;
use skiff_alerts::Rejection;
use skiff_routes::Route;
use skiff_routes::alerts::{CLAIM, Claim, FORWARD, Forwarded, Message, PROBE, Receiver};
use std::time::Duration;

const CLAIM_TIMEOUT: Duration = Duration::from_secs(2);
/// Longer than a request to a receiver.
const SEND_TIMEOUT: Duration = Duration::from_secs(20);
const RESPONSE_BYTES_MAX: usize = 16 << 10;

#[derive(Debug, thiserror::Error)]
pub enum PeerError {
    #[error("{0}")]
    Rejected(String),
    #[error("the server runs an older release, which sends no alerts; run `skiff upgrade`")]
    OlderRelease,
    #[error("the server does not respond ({0}); see `skiff status`")]
    NoResponse(String),
}

/// Sends the messages, through another server if this one gets no response. Like any retry, that may repeat one.
pub async fn deliver(server: &Alerts, endpoint: &Endpoint, messages: &[Message]) -> Result<(), Rejection> {
    let outcome = endpoint.send(messages).await;
    if !matches!(outcome, Err(Rejection::Unreachable(_))) {
        return outcome;
    }

    let forwarded = Forwarded { receiver: endpoint.receiver.clone(), messages: messages.to_vec() };
    for name in responding(server) {
        match forward(server, &name, &forwarded).await {
            Ok(()) => return Ok(()),
            Err(error) => tracing::debug!(server = name, "another server could not send the alert either: {error}"),
        }
    }
    outcome
}

fn responding(server: &Alerts) -> Vec<String> {
    let peers = server.health_inputs.peers.borrow().clone();
    let members = server.store.members().into_iter();
    members.filter(|member| matches!(peers.get(&member.id), Some(Peer::Reports(_)))).map(|member| member.name).collect()
}

async fn forward(server: &ServerState, name: &str, forwarded: &Forwarded) -> Result<(), PeerError> {
    let error = post(server, name, &FORWARD, forwarded, SEND_TIMEOUT).await?;
    error.map_or(Ok(()), |error| Err(PeerError::Rejected(error)))
}

/// Sends what another server has forwarded, and returns the error.
pub async fn send_forwarded(server: &ServerState, forwarded: Forwarded) -> Option<String> {
    let outcome = Endpoint::new(server, forwarded.receiver).send(&forwarded.messages).await;
    outcome.err().map(|rejection| rejection.to_string())
}

/// The claims of the other servers that respond.
pub async fn claims(server: &ServerState) -> Vec<Claim> {
    let others = server.store.members().into_iter().filter(|member| member.id != server.store.id());
    let claims = others.map(|member| async move {
        let claim = post(server, &member.name, &CLAIM, &(), CLAIM_TIMEOUT).await;
        claim.inspect_err(|error| tracing::debug!(server = member.name, "no claim to send alerts: {error}")).ok()
    });
    join_all(claims).await.into_iter().flatten().collect()
}

/// Has the server `name`, which may be this one, send a test message.
pub async fn test_from(server: &ServerState, name: &str, receiver: &Receiver) -> Result<(), PeerError> {
    let error = if name == server.options.name {
        probe(server, receiver.clone()).await
    } else {
        post(server, name, &PROBE, receiver, SEND_TIMEOUT).await?
    };
    error.map_or(Ok(()), |error| Err(PeerError::Rejected(error)))
}

/// Sends a test message from this server, and returns the error.
pub async fn probe(server: &ServerState, receiver: Receiver) -> Option<String> {
    Endpoint::new(server, receiver).test(&server.options.name).await.err().map(|rejection| rejection.to_string())
}

async fn post<Q: Serialize, T: DeserializeOwned>(
    server: &ServerState,
    name: &str,
    route: &Route<Q, T>,
    request: &Q,
    timeout: Duration,
) -> Result<T, PeerError> {
    let exchange = async {
        let response = relay::request(server, name, "system:skiff-alerts", route, request).await;
        let response = response.map_err(|status| no_response(status.message))?;
        match response.status() {
            StatusCode::OK => {}
            StatusCode::NOT_FOUND => return Err(PeerError::OlderRelease),
            code => return Err(no_response(code)),
        }

        response.decode(RESPONSE_BYTES_MAX).await.map_err(no_response)
    };
    tokio::time::timeout(timeout, exchange).await.map_err(no_response)?
}

fn no_response(error: impl std::fmt::Display) -> PeerError {
    PeerError::NoResponse(error.to_string())
}
