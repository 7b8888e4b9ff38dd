//! Serves a node's part of `skiff volume`: sizes, the trash, and the steps and data streams of moves and restores.

use crate::serve::{Response, Serve as _};
use axum::body::Body;
use axum::extract::{Path, State};
use axum::{Json, Router};
use futures_util::TryStreamExt as _;
use http::StatusCode;
use skiff_pods::{VolumeMoves, VolumeRestores};
use skiff_routes::agent::volumes as routes;
use skiff_storage::volume_moves::{StepRequest, Survey};
use skiff_storage::volume_restores::{RestoreRequest, RestoreStatus};
use std::io::{self, BufReader, BufWriter, Read as _};
use std::sync::Arc;
use tokio_util::io::{ReaderStream, StreamReader, SyncIoBridge};

const BUFFER_BYTES: usize = 256 << 10;
/// How much of a rejected pass is still read, while the response travels to the server.
const DRAIN_BYTES_MAX: u64 = 256 << 20;

type Moves = State<Arc<VolumeMoves>>;
type Restores = State<Arc<VolumeRestores>>;
type Pass = Path<routes::Pass>;

pub fn routes(moves: Arc<VolumeMoves>, restores: Arc<VolumeRestores>) -> Router {
    let restores = Router::new()
        .json(&routes::RESTORE, restore)
        .json(&routes::FOLDER, restore_folder)
        .serve(&routes::UPLOAD, upload)
        .with_state(restores);
    Router::new()
        .json(&routes::SURVEY, survey)
        .json(&routes::UNDELETE, undelete)
        .json(&routes::STEP, step)
        .serve(&routes::SEND, send)
        .serve(&routes::RECEIVE, receive)
        .with_state(moves)
        .merge(restores)
}

async fn survey(State(moves): Moves, Json(directories): Json<Vec<String>>) -> Response<Json<Survey>> {
    on_thread(move || moves.survey(&directories)).await.map(Json)
}

async fn undelete(State(moves): Moves, Json(id): Json<String>) -> Response<Json<()>> {
    on_thread(move || moves.undelete(&id)).await.map(Json)
}

async fn step(State(moves): Moves, Json(request): Json<StepRequest>) -> Response<Json<bool>> {
    on_thread(move || moves.step(request)).await.map(Json)
}

async fn send(State(moves): Moves, Path((id, directory, is_last)): Pass) -> Response<Body> {
    let write_pass = on_thread(move || moves.send(id, &directory, is_last)).await?;
    Ok(stream_pass(id, write_pass))
}

pub(super) fn stream_pass(
    id: impl std::fmt::Display + Send + 'static,
    write_pass: impl FnOnce(&mut dyn io::Write) -> io::Result<()> + Send + 'static,
) -> Body {
    let (reader, writer) = tokio::io::duplex(2 * BUFFER_BYTES);
    let mut output = BufWriter::with_capacity(BUFFER_BYTES, SyncIoBridge::new(writer));

    std::thread::spawn(move || {
        if let Err(error) = write_pass(&mut output) {
            tracing::info!(%id, "stopped sending a volume: {error}");
        }
    });
    Body::from_stream(ReaderStream::with_capacity(reader, BUFFER_BYTES))
}

async fn receive(State(moves): Moves, Path((id, directory, is_last)): Pass, body: Body) -> Response<Json<()>> {
    read_body(directory, body, move |directory, input| moves.receive(id, directory, is_last, input)).await
}

async fn restore(State(restores): Restores, Json(request): Json<RestoreRequest>) -> Response<Json<RestoreStatus>> {
    on_thread(move || restores.handle(&request)).await.map(Json)
}

async fn restore_folder(
    State(restores): Restores,
    Json(request): Json<skiff_compose_proto::folders::Request>,
) -> Response<Json<skiff_compose_proto::folders::Response>> {
    on_thread(move || restores.handle_folder(&request)).await.map(Json)
}

async fn upload(State(restores): Restores, Path(copy): Path<String>, body: Body) -> Response<Json<()>> {
    read_body(copy, body, move |copy, input| restores.upload(copy, input)).await
}

pub(super) async fn read_body(
    volume: String,
    body: Body,
    read: impl FnOnce(&str, &mut dyn io::Read) -> anyhow::Result<()> + Send + 'static,
) -> Response<Json<()>> {
    let stream = StreamReader::new(body.into_data_stream().map_err(io::Error::other));
    let mut input = BufReader::with_capacity(BUFFER_BYTES, SyncIoBridge::new(stream));

    on_thread(move || {
        let received = read(&volume, &mut input);
        if let Err(error) = &received {
            tracing::info!(volume, "stopped receiving a volume: {error:#}");
        }

        // Closing the connection before the end of the request could lose the response.
        std::thread::spawn(move || {
            if let Err(error) = io::copy(&mut input.take(DRAIN_BYTES_MAX), &mut io::sink()) {
                tracing::debug!(volume, "the server has closed the request: {error}");
            }
        });
        received.map(Json)
    })
    .await
}

/// Runs `work` outside the runtime's few blocking threads, which pods need.
pub(super) async fn on_thread<T: Send + 'static>(
    work: impl FnOnce() -> anyhow::Result<T> + Send + 'static,
) -> Response<T> {
    let (done, result) = tokio::sync::oneshot::channel();
    std::thread::spawn(move || done.send(work()).is_ok());

    let result = result.await.unwrap_or_else(|_| Err(anyhow::anyhow!("the agent panicked; see its log")));
    result.map_err(|error| (StatusCode::CONFLICT, format!("{error:#}")))
}
