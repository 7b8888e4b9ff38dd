//! Serves a node's part of `skiff upgrade`, and adds the agent's health to the machine's status.

use crate::dataplane::DataPlane;
use crate::serve::Serve as _;
use axum::body::Body;
use axum::extract::{Path, State};
use axum::{Json, Router};
use http::StatusCode;
use skiff_daemon::upgrade;
use skiff_routes::agent::UPGRADE;
use skiff_routes::upgrade::MachineStatus;

pub(crate) fn router(dataplane: DataPlane) -> Router {
    Router::new().serve(&UPGRADE, handle).with_state(dataplane)
}

async fn handle(
    State(dataplane): State<DataPlane>,
    Path(action): Path<String>,
    body: Body,
) -> Result<Json<MachineStatus>, (StatusCode, String)> {
    let status = upgrade::handle(&action, body.into_data_stream()).await;
    let status = status.map_err(|error| (StatusCode::CONFLICT, format!("{error:#}")))?;
    // These routes exist only once the agent has adopted its pods and set up the network.
    Ok(Json(MachineStatus { problem: dataplane.startup_problem().map(String::from), ..status }))
}
