//! The dashboard's routes for the servers and the demo's caption.

use axum::extract::State;
use axum::routing::get;
use axum::{Json, Router};
use skiff_dashboard::{Failure, Upstream};
use skiff_routes::members;
use tokio::sync::watch;

/// The demo's current step, which the page shows above its content.
#[derive(Clone, Default, serde::Serialize)]
pub struct Caption {
    pub step: usize,
    pub steps: usize,
    pub text: String,
}

pub(super) fn routes() -> Router<Upstream> {
    Router::new().route("/local/servers", get(servers))
}

/// The route that only the demo serves.
pub fn caption_route(caption: watch::Receiver<Caption>) -> Router<Upstream> {
    Router::new().route("/local/caption", get(move || std::future::ready(Json(caption.borrow().clone()))))
}

async fn servers(State(upstream): State<Upstream>) -> Result<Json<members::Progress>, Failure> {
    Ok(Json(upstream.api().request(&members::PROGRESS, &()).await?))
}
