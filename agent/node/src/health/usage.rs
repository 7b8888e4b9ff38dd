//! Serves what takes up the node's memory and disks, for `skiff usage`.

use crate::context::Agent;
use axum::routing::get;
use axum::{Json, Router};
use http::StatusCode;
use skiff_pods::UsageMeter;
use std::sync::Arc;
use tokio::sync::Mutex;

pub fn route(agent: &'static Agent, meter: UsageMeter) -> Router {
    let meter = Arc::new(Mutex::new(meter));

    let respond = async move || {
        // One walk runs at a time, also after its client has left.
        let meter = meter.lock_owned().await;
        let measure = move || meter.measure(&agent.options.data_dir, super::processes::memory_bytes(agent));

        let usage = tokio::task::spawn_blocking(measure).await.map_err(std::io::Error::other).flatten();
        usage.map(Json).map_err(|error| (StatusCode::INTERNAL_SERVER_ERROR, format!("measuring the node: {error}\n")))
    };
    Router::new().route("/usage", get(respond))
}
