//! Proxies a request to the extension server for its API group, with the user's identity in headers.

use super::Aggregator;
use super::backend::{self, host};
use crate::components::auth::remote;
use crate::components::auth::user::UserInfo;
use crate::outbound::relay;
use crate::protocol::connection_limiter::PeerSource;
use crate::protocol::http::request::RequestInfo;
use crate::protocol::http::respond;
use axum::body::Body;
use axum::response::Response;
use http::header::{HOST, HeaderValue};
use http::{Request, StatusCode, Uri};
use skiff_api::aggregation::ApiService;
use skiff_api::status::Status;
use std::sync::Arc;

/// The APIService whose server handles a request, if it is not handled locally.
pub async fn backend_for(aggregator: &Aggregator, info: &RequestInfo) -> Result<Option<Arc<ApiService>>, Status> {
    let lookup = || {
        if info.is_resource {
            aggregator.services.backend_for(&info.group, &info.version)
        } else {
            aggregator.services.backend_for_path(&info.path)
        }
    };

    let backend = lookup();
    let is_settled = match &backend {
        Some(service) => service.is_available,
        None => !info.is_resource || aggregator.context.kinds().has_group(&info.group, &info.version),
    };
    if is_settled {
        return Ok(backend);
    }

    // The APIService may have just been created or become available, so catch up before failing.
    aggregator.services.reach(&aggregator.context.store).await?;
    Ok(lookup())
}

/// Forwards an authorized request. The extension server does its own authorization through SubjectAccessReviews.
pub async fn forward(
    aggregator: &Aggregator,
    service: &ApiService,
    user: &UserInfo,
    request: Request<Body>,
) -> Response {
    if !service.is_available {
        return unavailable("service unavailable");
    }
    match exchange(aggregator, service, user, request).await {
        Ok(response) => response,
        Err(error) => {
            tracing::debug!(service = service.name, "failed to proxy request: {error}");
            unavailable(&format!("error trying to reach service: {error}"))
        }
    }
}

/// Upstream's aggregator responds in plain text.
fn unavailable(reason: &str) -> Response {
    respond::response(503, "text/plain; charset=utf-8", format!("{reason}\n"))
}

async fn exchange(
    aggregator: &Aggregator,
    service: &ApiService,
    user: &UserInfo,
    request: Request<Body>,
) -> Result<Response, String> {
    let (mut parts, body) = request.into_parts();
    let peer_address = parts.extensions.get::<PeerSource>().map(|source| source.address);
    let mut headers = relay::forwarded_headers(&parts.headers, peer_address);
    let host = service.backend.as_ref().map(host).unwrap_or_default();
    headers.insert(HOST, HeaderValue::from_str(&host).map_err(|error| error.to_string())?);
    remote::write(&mut headers, user)?;

    parts.headers = headers;
    parts.uri = parts.uri.path_and_query().cloned().map_or_else(Uri::default, Uri::from);
    parts.version = http::Version::HTTP_11;

    let connection = backend::connect(aggregator, service).await?;
    let mut response = relay::exchange(connection, Request::from_parts(parts, body)).await?;
    let is_upgraded = response.status() == StatusCode::SWITCHING_PROTOCOLS;
    relay::filter_response_headers(response.headers_mut(), is_upgraded);
    Ok(response)
}
