//! Joins a cluster with a bootstrap token, and creates such tokens.

use crate::{Api, grpc};
use base64::Engine as _;
use jiff::{SignedDuration, Timestamp};
use skiff_identity::{Role, Token};
use skiff_json::json;
use skiff_proto::fleet as pb;
use std::time::{Duration, Instant};

/// How long a joining machine waits for a server to respond.
const JOIN_TIMEOUT: Duration = Duration::from_secs(60);
/// The timeout for a non-default port, where no response is more likely a typo than a starting server.
const OTHER_PORT_JOIN_TIMEOUT: Duration = Duration::from_secs(3);
/// A wait is logged when it lasts longer than this.
const LOG_WAIT_AFTER: Duration = Duration::from_secs(1);

/// Sends a join request. `addr` is the value of `--server` or `--join`.
pub async fn join(addr: &str, token: &Token, request: pb::JoinRequest) -> anyhow::Result<pb::JoinAnswer> {
    let addr = &grpc::server_address(addr)?;
    let started_at = Instant::now();
    let mut is_logged = false;
    let is_default_port = addr.ends_with(&format!(":{}", grpc::DEFAULT_PORT));

    loop {
        let channel = grpc::with_tls(addr, skiff_identity::joining_client(&token.ca_hash)?, grpc::FAST_KEEPALIVE)?;
        let status = match grpc::client(channel).join(request.clone()).await {
            Ok(response) => return Ok(response.into_inner()),
            Err(status) => status,
        };

        let error = grpc::status_to_error(addr, &status);
        if status.code() == tonic::Code::FailedPrecondition || skiff_identity::is_other_cluster(&status) {
            return Err(error);
        }

        let is_from_server = std::error::Error::source(&status).is_none() && status.code() == tonic::Code::Unavailable;
        let timeout = if is_from_server || is_default_port { JOIN_TIMEOUT } else { OTHER_PORT_JOIN_TIMEOUT };
        if started_at.elapsed() > timeout {
            let hint = format!(
                "no Skiff server responds at {addr}; check the address, the port ({} by default) and firewalls",
                grpc::DEFAULT_PORT
            );
            return Err(if is_from_server { error } else { anyhow::anyhow!("{hint}: {}", error.root_cause()) });
        }

        if timeout == JOIN_TIMEOUT && started_at.elapsed() > LOG_WAIT_AFTER && !is_logged {
            is_logged = true;
            tracing::warn!("cannot join yet, retrying for {} s: {error:#}", JOIN_TIMEOUT.as_secs());
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

/// Builds the bootstrap Secret of a token.
pub fn token_secret(token: &Token, lifetime: Option<SignedDuration>) -> skiff_json::Value {
    let encode = |text: &str| base64::engine::general_purpose::STANDARD.encode(text);
    let mut data = json!({
        "token-id": encode(&token.id),
        "token-secret": encode(&token.secret),
        "usage-bootstrap-authentication": encode("true"),
        "auth-extra-groups": encode(&format!("system:bootstrappers:skiff:{}", token.role.as_str())),
    });
    if let Some(lifetime) = lifetime {
        data["expiration"] = encode(&skiff_types::meta::format_time(Timestamp::now() + lifetime)).into();
    }

    json!({
        "apiVersion": "v1", "kind": "Secret", "type": "bootstrap.kubernetes.io/token",
        "metadata": {"name": format!("bootstrap-token-{}", token.id), "namespace": "kube-system"},
        "data": data,
    })
}

/// Creates a token through the API, for `skiff token create`.
pub async fn write_token(
    api: &Api,
    ca_pem: &str,
    role: Role,
    lifetime: Option<SignedDuration>,
) -> anyhow::Result<Token> {
    let token = Token::generate(skiff_identity::hash(ca_pem)?, role);
    api.post("/api/v1/namespaces/kube-system/secrets", &token_secret(&token, lifetime)).await?;
    Ok(token)
}
