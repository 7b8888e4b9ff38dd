//! Non-resource endpoints: discovery, OpenAPI, health, version, metrics and token keys.

mod discovery;
mod health;
mod openapi;
mod openapi_proto;
mod openapi_v2;
mod request;

use super::state::State;
use crate::components::aggregate;
use crate::protocol::http::respond;
use axum::response::Response;
use request::advertised;
pub use request::{PathRequest, not_found_page, version};
use skiff_api::aggregation::ApiService;
use skiff_api::registry::Registry;
use skiff_api::status::Status;
use skiff_json::json;
use std::collections::BTreeSet;
use std::sync::Arc;

const PROMETHEUS_TEXT: &str = "text/plain; version=0.0.4; charset=utf-8";

pub async fn handle(state: &State, request: &PathRequest<'_>) -> Result<Response, Status> {
    let parts: Vec<&str> = request.path.split('/').filter(|part| !part.is_empty()).collect();
    match parts.as_slice() {
        [] => request.json(&json!({"paths": paths(&state.kinds(), &state.aggregator.services.aggregated())})),
        ["healthz" | "livez" | "readyz", ..] => Ok(health::handle(state, request, parts[0], &parts[1..].join("/"))),
        ["version"] => request.json(&version()),
        ["metrics"] => {
            let extra = state.config.extra_metrics.as_ref().map(|write| write.0()).unwrap_or_default();
            let audit = state.audit.as_ref().map(|audit| audit.metrics()).unwrap_or_default();
            let store = state.store.store().metrics();
            let aggregated = state.aggregator.services.metrics();
            let process = skiff_daemon::recorded::process();
            let loops = state.write_loops().metrics(state.now());
            let parts =
                [state.metrics.render(), state.fairness.metrics(), audit, store, aggregated, process, loops, extra];
            Ok(respond::response(200, PROMETHEUS_TEXT, parts.concat()))
        }
        ["metrics", "slis"] => Ok(respond::response(200, PROMETHEUS_TEXT, health::metrics(state))),
        ["api"] | ["apis"] | ["api", _] | ["apis", _] | ["apis", _, _] => {
            discovery::handle(state, request, &parts, &aggregate::aggregated_groups(&state.aggregator).await)
        }
        ["openapi", "v2"] => openapi::v2(state, request, &aggregate::aggregated_groups(&state.aggregator).await),
        ["openapi", "v3"] => openapi::v3(state, request, "", &aggregate::aggregated_groups(&state.aggregator).await),
        ["openapi", "v3", rest @ ..] => openapi::v3(state, request, &rest.join("/"), &[]),
        [".well-known", "openid-configuration"] => request.json(&json!({
            "issuer": state.config.tokens.issuer(),
            "jwks_uri": format!("https://{}/openid/v1/jwks", advertised(state, request)),
            "response_types_supported": ["id_token"],
            "subject_types_supported": ["public"],
            "id_token_signing_alg_values_supported": ["ES256"],
        })),
        ["openid", "v1", "jwks"] => {
            let accept = request.accept();
            let is_acceptable =
                accept.is_empty() || accept.contains("*/*") || accept.contains("application/jwk-set+json");
            if !is_acceptable {
                let text = "406: Not Acceptable\n\nAvailable representations: application/jwk-set+json";
                return Err(Status::failure(406, "NotAcceptable", text).with_details(Default::default()));
            }
            Ok(respond::response(200, "application/jwk-set+json", state.config.tokens.key_set().to_string()))
        }
        ["skiff", ..] => match &state.config.skiff_paths {
            Some(handler) => request.json(&(handler.0)(request.method.to_owned(), request.path.to_owned()).await?),
            None => Ok(not_found_page()),
        },
        _ => Ok(not_found_page()),
    }
}

/// All served non-resource paths.
fn paths(kinds: &Registry, aggregated: &[Arc<ApiService>]) -> Vec<String> {
    let mut paths: BTreeSet<String> = [
        ".well-known/openid-configuration",
        "api",
        "apis",
        "apis/",
        "metrics",
        "metrics/slis",
        "openapi/v2",
        "openapi/v3",
        "openapi/v3/",
        "openid/v1/jwks",
        "version",
    ]
    .iter()
    .map(|path| format!("/{path}"))
    .collect();

    for kind in kinds.served() {
        if kind.group.is_empty() {
            paths.insert(format!("/api/{}", kind.version));
        } else {
            paths.insert(format!("/apis/{}", kind.group));
            paths.insert(format!("/apis/{}/{}", kind.group, kind.version));
        }
    }
    for service in aggregated {
        paths.insert(format!("/apis/{}", service.group));
        paths.insert(service.path());
    }
    for root in ["healthz", "livez", "readyz"] {
        paths.insert(format!("/{root}"));
        paths.extend(health::checks(root).iter().map(|check| format!("/{root}/{check}")));
    }

    paths.into_iter().collect()
}
