//! The dashboard's routes for the servers, the timeline and the demo's caption.

use crate::commands::kube::timeline;
use axum::extract::{Query, State};
use axum::routing::get;
use axum::{Json, Router};
use skiff_dashboard::{Failure, Upstream};
use skiff_json::Value;
use tokio::sync::watch;

/// The demo's current step, which the page shows above its content.
#[derive(Clone, Default, serde::Serialize)]
pub struct Caption {
    pub step: usize,
    pub steps: usize,
    pub text: String,
}

#[derive(Default, serde::Deserialize)]
#[serde(default)]
struct Filter {
    namespace: String,
    after: u64,
}

pub(super) fn routes() -> Router<Upstream> {
    Router::new().route("/local/servers", get(servers)).route("/local/timeline", get(history))
}

/// The route that only the demo serves.
pub fn caption_route(caption: watch::Receiver<Caption>) -> Router<Upstream> {
    Router::new().route("/local/caption", get(move || std::future::ready(Json(caption.borrow().clone()))))
}

async fn servers(State(upstream): State<Upstream>) -> Result<Json<Value>, Failure> {
    Ok(Json(upstream.api().get("/skiff/servers").await?))
}

async fn history(State(upstream): State<Upstream>, Query(filter): Query<Filter>) -> Result<Json<Value>, Failure> {
    Ok(Json(timeline::fetch(&upstream.api(), &filter.namespace, filter.after).await?))
}
