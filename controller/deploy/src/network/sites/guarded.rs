//! Requests the start page of a site that has a password or a list of addresses.
//!
//! The proxy rejects a deploy's request there with 401 or 403, whatever state the application is in. The API server's
//! `services/proxy` reaches the application with the submitter's own rights, so the proxy needs no way past its checks.

use super::ingress::IngressExt as _;
use super::request::{RESPONSE_TIMEOUT, Reply, judge};
use crate::cluster::objects::Objects;
use anyhow::Context as _;
use http_body_util::{BodyExt as _, Limited};
use hyper::header::{CONTENT_TYPE, HOST, HeaderName, USER_AGENT};
use hyper::{HeaderMap, StatusCode, Uri};
use skiff_client::kinds::{Ingress, ResourceExt as _};
use skiff_client::path;
use skiff_json::Value;
use std::time::Duration;

const GUARDS: [&str; 2] =
    ["nginx.ingress.kubernetes.io/auth-secret", "nginx.ingress.kubernetes.io/allowlist-source-range"];
/// The API server speaks only plain HTTP/1 to a Service.
const OTHER_PROTOCOL: &str = "nginx.ingress.kubernetes.io/backend-protocol";
const STATUS_BYTES_MAX: usize = 4 << 10;

/// Whether this may be the proxy's own rejection.
pub fn is_rejection(ingress: &Ingress, reply: &Reply) -> bool {
    matches!(reply, Reply::Served(StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN))
        && GUARDS.iter().any(|key| ingress.annotation(key).is_some())
}

/// The application's reply, which is [`Reply::Unreachable`] if it cannot be requested this way.
pub async fn check(objects: &Objects, ingress: &Ingress, url: &Uri, wait_max: Duration) -> Reply {
    if ingress.annotation(OTHER_PROTOCOL).is_some() {
        return Reply::Unreachable;
    }

    let limit = RESPONSE_TIMEOUT.min(wait_max);
    match tokio::time::timeout(limit, request(objects, ingress, url)).await {
        Ok(Ok(reply)) => reply,
        Ok(Err(error)) => Reply::Failed(format!("{error:#}")),
        Err(_) => Reply::Failed(format!("no response within {limit:?}")),
    }
}

async fn request(objects: &Objects, ingress: &Ingress, url: &Uri) -> anyhow::Result<Reply> {
    let backend = ingress.first_path().and_then(|path| path.backend.service.as_ref());
    let backend = backend.context("its Ingress names no Service")?;
    let services = path::collection("v1", "services", &objects.api.namespace);
    let path = format!("{services}/{}:http/proxy{}", path::encode(&backend.name), url.path());

    let headers = HeaderMap::from_iter([
        (HOST, url.authority().context("the URL has no host")?.as_str().parse()?),
        (USER_AGENT, "skiff-compose".parse()?),
        // Otherwise many applications only redirect to HTTPS.
        (HeaderName::from_static("x-forwarded-proto"), url.scheme_str().unwrap_or("http").parse()?),
    ]);
    let response = objects.api.get_with(&path, headers).await?;

    let status = response.status();
    let is_json = response.headers().get(CONTENT_TYPE).is_some_and(|name| name == "application/json");
    let body = if is_json { Limited::new(response.into_body(), STATUS_BYTES_MAX).collect().await.ok() } else { None };
    Ok(reply(status, &body.map(|body| body.to_bytes()).unwrap_or_default()))
}

/// A body of the kind `Status` comes from the API server, and not from the application.
fn reply(status: StatusCode, body: &[u8]) -> Reply {
    let document: Value = skiff_json::from_slice(body).unwrap_or_default();

    match (document["kind"] == "Status", document["message"].as_str()) {
        (true, Some(message)) if status.is_server_error() => Reply::Failed(message.into()),
        (true, _) => Reply::Unreachable,
        (false, _) => judge(status, &[]),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_error_of_the_api_server_is_no_response_of_the_application() {
        let of_server = r#"{"kind": "Status", "message": "no endpoints"}"#;

        for (code, body, expected) in [
            (200, "", Reply::Served(StatusCode::OK)),
            (403, r#"{"message": "log in"}"#, Reply::Served(StatusCode::FORBIDDEN)),
            (500, "", Reply::Failed("it responds with 500 Internal Server Error".into())),
            (503, of_server, Reply::Failed("no endpoints".into())),
            (403, of_server, Reply::Unreachable),
        ] {
            assert_eq!(reply(StatusCode::from_u16(code).unwrap(), body.as_bytes()), expected, "{code} {body}");
        }
    }
}
