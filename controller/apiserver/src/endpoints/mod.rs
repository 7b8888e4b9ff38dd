//! Paths that are not resources: discovery, OpenAPI, health, version, metrics, token keys.

mod discovery;
mod hashes;
mod health;
mod openapi;
mod openapi_proto;
mod openapi_v2;
mod paths;
mod request;

pub use hashes::{Hashes, hash};

use crate::aggregate;
use crate::http::respond;
use crate::state::State;
use axum::response::Response;
use request::advertised;
pub use request::{Asked, not_found_page, version};
use serde_json::json;
use skiff_api::aggregation::ApiService;
use skiff_api::kinds::Registry;
use skiff_api::status::Status;
use std::collections::BTreeSet;
use std::sync::Arc;

const PROMETHEUS_TEXT: &str = "text/plain; version=0.0.4; charset=utf-8";

pub async fn answer(state: &State, asked: &Asked<'_>) -> Result<Response, Status> {
    let parts: Vec<&str> = asked.path.split('/').filter(|p| !p.is_empty()).collect();
    match parts.as_slice() {
        [] => asked.json(&json!({"paths": paths(&state.kinds(), &state.aggregator.services.elsewhere())})),
        ["healthz" | "livez" | "readyz", ..] => Ok(health::answer(state, asked, parts[0], &parts[1..].join("/"))),
        ["version"] => asked.json(&version()),
        ["metrics"] => {
            let further = state.config.further_metrics.as_ref().map(|write| write.0()).unwrap_or_default();
            let audit = state.audit.as_ref().map(|audit| audit.metrics()).unwrap_or_default();
            let parts =
                [state.metrics.render(), state.fairness.metrics(), audit, state.store.store().metrics(), further];
            Ok(respond::response(200, PROMETHEUS_TEXT, parts.concat()))
        }
        ["metrics", "slis"] => Ok(respond::response(200, PROMETHEUS_TEXT, health::metrics(state))),
        ["api"] | ["apis"] | ["api", _] | ["apis", _] | ["apis", _, _] => {
            discovery::answer(state, asked, &parts, &aggregate::elsewhere(&state.aggregator).await)
        }
        ["openapi", "v2"] => openapi::v2(state, asked, &aggregate::elsewhere(&state.aggregator).await),
        ["openapi", "v3"] => openapi::v3(state, asked, "", &aggregate::elsewhere(&state.aggregator).await),
        ["openapi", "v3", rest @ ..] => openapi::v3(state, asked, &rest.join("/"), &[]),
        [".well-known", "openid-configuration"] => asked.json(&json!({
            "issuer": state.config.tokens.issuer(),
            "jwks_uri": format!("https://{}/openid/v1/jwks", advertised(state, asked)),
            "response_types_supported": ["id_token"],
            "subject_types_supported": ["public"],
            "id_token_signing_alg_values_supported": ["ES256"],
        })),
        ["openid", "v1", "jwks"] => {
            let accept = asked.accept();
            let fits = accept.is_empty() || accept.contains("*/*") || accept.contains("application/jwk-set+json");
            if !fits {
                let text = "406: Not Acceptable\n\nAvailable representations: application/jwk-set+json";
                return Err(Status::failure(406, "NotAcceptable", text).with_details(Default::default()));
            }
            Ok(respond::response(200, "application/jwk-set+json", state.config.tokens.key_set().to_string()))
        }
        ["skiff", ..] => match &state.config.own_paths {
            Some(own) => asked.json(&(own.0)(asked.method.to_owned(), asked.path.to_owned()).await?),
            None => Ok(not_found_page()),
        },
        _ => Ok(not_found_page()),
    }
}

/// Every path there is.
fn paths(kinds: &Registry, elsewhere: &[Arc<ApiService>]) -> Vec<String> {
    let mut all: BTreeSet<String> = [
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
    .map(|p| format!("/{p}"))
    .collect();
    for kind in kinds.served() {
        if kind.group.is_empty() {
            all.insert(format!("/api/{}", kind.version));
        } else {
            all.insert(format!("/apis/{}", kind.group));
            all.insert(format!("/apis/{}/{}", kind.group, kind.version));
        }
    }
    for service in elsewhere {
        all.insert(format!("/apis/{}", service.group));
        all.insert(service.path());
    }
    for root in ["healthz", "livez", "readyz"] {
        all.insert(format!("/{root}"));
        all.extend(health::checks(root).iter().map(|check| format!("/{root}/{check}")));
    }
    all.into_iter().collect()
}
