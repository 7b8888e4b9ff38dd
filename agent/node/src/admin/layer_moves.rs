//! Serves the steps and the data streams with which the leader carries a Compose service's files to another node.

use super::volume_moves::{on_thread, read_body, stream_pass};
use crate::serve::{Response, Serve as _};
use axum::body::Body;
use axum::extract::{Path, State};
use axum::{Json, Router};
use serde::Deserialize;
use skiff_compose_proto::kept_files::{Found, LayerId, Step};
use skiff_pods::LayerMoves;
use skiff_routes::agent::volumes as routes;
use std::sync::Arc;

type Moves = State<Arc<LayerMoves>>;

#[derive(Deserialize)]
struct Pass {
    /// Only the last pass has one.
    heir: Option<String>,
}

pub(super) fn routes(moves: Arc<LayerMoves>) -> Router {
    Router::new()
        .json(&routes::LAYER_STEP, step)
        .serve(&routes::SEND_LAYER, send)
        .serve(&routes::RECEIVE_LAYER, receive)
        .serve(&routes::SEND_LAST_LAYER, send)
        .serve(&routes::RECEIVE_LAST_LAYER, receive)
        .with_state(moves)
}

async fn step(State(moves): Moves, Json((id, step)): Json<(LayerId, Step)>) -> Response<Json<Found>> {
    on_thread(move || moves.step(&id, step)).await.map(Json)
}

async fn send(State(moves): Moves, Path(id): Path<LayerId>, Path(pass): Path<Pass>) -> Response<Body> {
    let subject = id.pod.clone();
    let write_pass = on_thread(move || moves.send(id, pass.heir.is_some())).await?;
    Ok(stream_pass(subject, write_pass))
}

async fn receive(
    State(moves): Moves,
    Path(id): Path<LayerId>,
    Path(pass): Path<Pass>,
    body: Body,
) -> Response<Json<()>> {
    read_body(id.pod.clone(), body, move |_, input| moves.receive(id, pass.heir, input)).await
}
