//! The routes through which servers configure and observe replicated storage.

use crate::serve::{Response, Serve as _};
use axum::extract::State;
use axum::{Json, Router};
use http::StatusCode;
use skiff_ceph::NodeStorage;
use skiff_pods::VolumeMoves;
use skiff_routes::agent::storage as routes;
use skiff_routes::agent::volumes::{REPLICATED_TRASH, REPLICATED_UNDELETE};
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
        Ok(Json(()))
    };

    Router::new()
        .json(&routes::SURVEY, survey)
        .serve(&routes::CLOCK, clock)
        .json(&routes::SYNC, async |storage: Storage, Json(request)| respond(storage.sync(request)))
        .serve(&routes::OBSERVE, async |storage: Storage| respond(storage.observe().await))
        .json(&routes::COMMAND, async |storage: Storage, Json(commands)| respond(storage.command(commands).await))
        .json(&routes::MEASURE, async |storage: Storage, Json(request)| respond(storage.measure(request).await))
        .json(&routes::AVOID, avoid)
        .json(&routes::TAKE_OUT, async |storage: Storage, osd: Json<String>| respond(storage.take_out(&osd).await))
        .json(&routes::MARK_DOWN, mark_down)
        .json(&routes::REVOKE, async |storage: Storage, node: Json<String>| respond(storage.revoke(&node).await))
        .json(&routes::WITHDRAW, async |storage: Storage, node: Json<String>| respond(storage.withdraw(&node).await))
        .serve(&REPLICATED_TRASH, async |storage: Storage| respond(storage.trash().await))
        .json(&REPLICATED_UNDELETE, async |storage: Storage, id: Json<String>| respond(storage.undelete(&id).await))
        .with_state(storage)
}

fn respond<T>(result: anyhow::Result<T>) -> Response<Json<T>> {
    result.map(Json).map_err(|error| (StatusCode::CONFLICT, format!("{error:#}")))
}
