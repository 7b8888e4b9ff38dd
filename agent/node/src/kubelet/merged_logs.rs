//! Serves the merged logs of a namespace's present and deleted pods to servers, which authorize each pod.

use crate::serve::Serve as _;
use axum::body::Body;
use axum::extract::State;
use axum::{Json, Router};
use http::StatusCode;
use skiff_logs::NodeQuery;
use skiff_pods::MergedLogs;
use skiff_routes::agent::kubelet::LOGS;
use tokio_stream::wrappers::ReceiverStream;

pub fn route(logs: MergedLogs) -> Router {
    Router::new().serve(&LOGS, stream).with_state(logs)
}

async fn stream(State(logs): State<MergedLogs>, Json(query): Json<NodeQuery>) -> Result<Body, (StatusCode, String)> {
    let records = logs.stream(query).map_err(|error| (StatusCode::BAD_REQUEST, format!("{error}\n")))?;
    Ok(Body::from_stream(ReceiverStream::new(records)))
}
