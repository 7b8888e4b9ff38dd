//! The routes through which servers configure and observe replicated storage.

use super::volume_moves::Response;
use axum::extract::State;
use axum::routing::post;
use axum::{Json, Router};
use http::StatusCode;
use skiff_ceph::NodeStorage;
use skiff_pods::VolumeMoves;
use std::sync::Arc;
use std::time::UNIX_EPOCH;

type Storage = State<Arc<NodeStorage>>;

pub fn routes(storage: Arc<NodeStorage>, moves: Arc<VolumeMoves>) -> Router {
    let survey = async move |storage: Storage, Json(disk): Json<Option<String>>| {
        respond(async { storage.survey(disk.as_deref(), moves.spare()?.bytes).await }.await)
    };
    let clock = async || respond(UNIX_EPOCH.elapsed().map(|now| now.as_secs_f64()).map_err(Into::into));
    let mark_down = async |storage: Storage, osd: Json<String>| respond(storage.mark_down_if_silent(&osd).await);

    let avoid = async |storage: Storage, Json(address)| {
        storage.avoid_monitor(address);
        Json(())
    };

    Router::new()
        .route("/storage/survey", post(survey))
        .route("/storage/clock", post(clock))
        .route("/storage/sync", post(async |storage: Storage, Json(request)| respond(storage.sync(request))))
        .route("/storage/observe", post(async |storage: Storage| respond(storage.observe().await)))
        .route(
            "/storage/command",
            post(async |storage: Storage, Json(commands)| respond(storage.command(commands).await)),
        )
        .route("/volumes/replicated-trash", post(async |storage: Storage| respond(storage.trash().await)))
        .route(
            "/volumes/replicated-undelete",
            post(async |storage: Storage, id: Json<String>| respond(storage.undelete(&id).await)),
        )
        .route(
            "/storage/measure",
            post(async |storage: Storage, Json(request)| respond(storage.measure(request).await)),
        )
        .route(
            "/storage/take-out",
            post(async |storage: Storage, osd: Json<String>| respond(storage.take_out(&osd).await)),
        )
        .route(
            "/storage/withdraw",
            post(async |storage: Storage, node: Json<String>| respond(storage.withdraw(&node).await)),
        )
        .route("/storage/avoid", post(avoid))
        .route("/storage/mark-down", post(mark_down))
        .route(
            "/storage/revoke",
            post(async |storage: Storage, node: Json<String>| respond(storage.revoke(&node).await)),
        )
        .with_state(storage)
}

fn respond<T>(result: anyhow::Result<T>) -> Response<Json<T>> {
    result.map(Json).map_err(|error| (StatusCode::CONFLICT, format!("{error:#}")))
}
