//! A client's request, passed on to the server that answers for its group, with the name of who asks.

use super::Aggregator;
use super::ask::{self, host};
use crate::auth::remote;
use crate::auth::user::UserInfo;
use crate::gate::PeerSource;
use crate::http::request::RequestInfo;
use crate::http::respond;
use crate::relay;
use axum::body::Body;
use axum::response::Response;
use http::header::{HOST, HeaderValue};
use http::{Request, StatusCode, Uri};
use skiff_api::aggregation::ApiService;
use skiff_api::status::Status;
use std::sync::Arc;

/// Who answers a request in the place of this server.
pub async fn who(aggregator: &Aggregator, info: &RequestInfo) -> Result<Option<Arc<ApiService>>, Status> {
    let look = || match info.is_resource {
        true => aggregator.services.who(&info.group, &info.version),
        false => aggregator.services.who_by_path(&info.path),
    };
    let found = look();
    let is_settled = match &found {
        Some(service) => service.is_available,
        None => !info.is_resource || aggregator.context.kinds().has_group(&info.group, &info.version),
    };
    if is_settled {
        return Ok(found);
    }
    // It may have come, or have begun to answer, a moment ago: whoever saw that can use it.
    aggregator.services.reach(&aggregator.context.store).await?;
    Ok(look())
}

/// The request has been authorized: what its user may do there is for the other server to say, which asks this one.
pub async fn pass(aggregator: &Aggregator, service: &ApiService, user: &UserInfo, request: Request<Body>) -> Response {
    if !service.is_available {
        return unavailable("service unavailable");
    }
    match exchange(aggregator, service, user, request).await {
        Ok(answer) => answer,
        Err(why) => {
            tracing::debug!(service = service.name, "a request was not passed on: {why}");
            unavailable(&format!("error trying to reach service: {why}"))
        }
    }
}

/// Upstream's aggregator answers in plain text.
fn unavailable(why: &str) -> Response {
    respond::response(503, "text/plain; charset=utf-8", format!("{why}\n"))
}

async fn exchange(
    aggregator: &Aggregator,
    service: &ApiService,
    user: &UserInfo,
    request: Request<Body>,
) -> Result<Response, String> {
    let (mut parts, body) = request.into_parts();
    let from = parts.extensions.get::<PeerSource>().map(|source| source.address);
    let mut headers = relay::sent(&parts.headers, from);
    let host = service.behind.as_ref().map(host).unwrap_or_default();
    headers.insert(HOST, HeaderValue::from_str(&host).map_err(|error| error.to_string())?);
    remote::write(&mut headers, user)?;
    parts.headers = headers;
    parts.uri = parts.uri.path_and_query().cloned().map_or_else(Uri::default, Uri::from);
    parts.version = http::Version::HTTP_11;
    let connection = ask::connect(aggregator, service).await?;
    let mut answer = relay::exchange(connection, Request::from_parts(parts, body)).await?;
    let is_upgraded = answer.status() == StatusCode::SWITCHING_PROTOCOLS;
    relay::answered(answer.headers_mut(), is_upgraded);
    Ok(answer)
}
