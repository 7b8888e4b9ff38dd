//! The administration requests for backups and for recovery from lost quorum.

use super::folder::{self, MANUAL};
use super::{create, recover_check, scheduled, status, upload, worker};
use crate::ServerState;
use axum::Json;
use axum::body::Body;
use axum::extract::Query;
use axum::response::{IntoResponse as _, Response};
use futures_util::StreamExt as _;
use http::{Method, Request};
use skiff_api::status::Status;
use skiff_backup::{Contents, VolumeCopy};
use skiff_json::json;
use std::sync::Arc;
use std::time::Duration;
use tokio_util::io::{ReaderStream, SyncIoBridge};
use tokio_util::sync::CancellationToken;

/// `GET` streams a new backup. The query may have `images=true` and `volumes=true`.
pub const ARCHIVE: &str = "/skiff/admin/backup/archive";
/// `POST` takes a backup into the server's backup folder and its bucket.
pub const NOW: &str = "/skiff/admin/backup/now";
/// `POST` notes a [`skiff_backup::Export`].
pub const EXPORTED: &str = "/skiff/admin/backup/exported";
/// `GET` returns a [`skiff_backup::ClusterStatus`].
pub const STATUS: &str = "/skiff/admin/backup/status";
/// `GET` lists the server's bucket, if it has one.
pub const BUCKET: &str = "/skiff/admin/backup/bucket";
/// `GET` checks that the quorum is lost. `POST` also restarts the server as a cluster of one.
pub const RECOVER: &str = "/skiff/admin/backup/recover";

const PIPE_BYTES: usize = 256 << 10;
/// Several elections fit into this time.
const QUORUM_TIMEOUT: Duration = Duration::from_secs(5);
const EXPORT_BYTES_MAX: usize = 16 << 20;
/// The status of a slower backup folder is the last known one.
const REFRESH_TIMEOUT: Duration = Duration::from_secs(1);

fn internal_error(error: anyhow::Error) -> Status {
    Status::failure(500, "InternalError", format!("{error:#}"))
}

pub(crate) async fn handle(server: Arc<ServerState>, request: Request<Body>) -> Result<Response, Status> {
    let (request, body) = request.into_parts();
    match (request.method, request.uri.path()) {
        (Method::GET, ARCHIVE) => {
            let Query(contents) =
                Query::try_from_uri(&request.uri).map_err(|error| Status::bad_request(error.body_text()))?;
            Ok(stream(server, contents))
        }
        (Method::POST, NOW) => Ok(Json(take_backup(&server).await.map_err(internal_error)?).into_response()),
        (Method::POST, EXPORTED) => {
            let body = axum::body::to_bytes(body, EXPORT_BYTES_MAX).await;
            let body = body.map_err(|error| Status::bad_request(error.to_string()))?;
            let export = skiff_json::from_slice(&body).map_err(|error| Status::bad_request(error.to_string()))?;

            status::note_export(&server, export).await.map_err(internal_error)?;
            Ok(Json(json!({})).into_response())
        }
        (Method::GET, STATUS) => {
            if tokio::time::timeout(REFRESH_TIMEOUT, status::refresh(&server)).await.is_err() {
                tracing::debug!("the backup folder is slow, so its last known content is reported");
            }
            Ok(Json(status::of_cluster(&server).await.map_err(internal_error)?).into_response())
        }
        (Method::GET, BUCKET) => match &server.options.backup.bucket {
            Some(bucket) => Ok(Json(bucket.list().await.map_err(internal_error)?).into_response()),
            None => Ok(Json(json!([])).into_response()),
        },
        (method @ (Method::GET | Method::POST), RECOVER) => {
            if let Ok(Ok(())) = tokio::time::timeout(QUORUM_TIMEOUT, server.store.barrier()).await {
                let message = "the servers have a quorum, so there is nothing to recover; to drop a lost server, use `skiff member rm`";
                return Err(Status::failure(409, "Conflict", message));
            }

            let warnings = recover_check::run(&server).await?;
            if method == Method::POST {
                let _delay = server.delay_exit();
                server.recovery.notify_one();
            }

            Ok(Json(json!({"server": server.options.name, "warnings": warnings})).into_response())
        }
        _ => Err(Status::no_such_resource()),
    }
}

async fn take_backup(server: &Arc<ServerState>) -> anyhow::Result<skiff_json::Value> {
    let (path, summary) = folder::save(server.clone(), MANUAL).await?;
    let uploaded = upload::run(server, MANUAL).await;
    scheduled::UPLOAD_DUE.notify_one();

    status::refresh(server).await;
    if let Err(error) = status::publish(server).await {
        tracing::warn!("other servers do not list the new backup yet: {error:#}");
    }

    let schedule = &server.options.backup;
    let server_name = &server.options.name;
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    let url = schedule.bucket.as_ref().filter(|_| uploaded.is_ok()).map(|bucket| format!("{}/{name}", bucket.url()));

    let upload_warning = uploaded.err().map(|error| format!("the bucket does not have the backup: {error:#}"));
    let image_warning =
        summary.image_error.as_ref().map(|error| format!("the backup lacks the registry's images: {error}"));
    let warnings: Vec<_> = [summary.failure(), image_warning, upload_warning].into_iter().flatten().collect();
    let warning = (!warnings.is_empty()).then(|| warnings.join("\n"));

    let torn = summary.data().filter(|volume| volume.copy == VolumeCopy::WhileInUse);
    let torn: Vec<_> = torn.map(ToString::to_string).collect();
    let mut gaps = summary.gaps(schedule.contents);
    let is_local = server.backups.borrow().scope.is_some_and(|scope| !scope.is_remote);
    gaps.extend(is_local.then(|| skiff_backup::same_machine_gap(server_name)));

    Ok(
        json!({"name": name, "server": server_name, "path": path, "url": url, "warning": warning, "torn": torn, "gaps": gaps}),
    )
}

fn stream(server: Arc<ServerState>, contents: Contents) -> Response {
    let (reader, writer) = tokio::io::duplex(PIPE_BYTES);
    let output = SyncIoBridge::new(writer);
    let abandoned = CancellationToken::new();
    let guard = abandoned.clone().drop_guard();
    let body = ReaderStream::with_capacity(reader, PIPE_BYTES).inspect(move |_| {
        let _guard = &guard;
    });

    // The archive itself reports a failure to the client.
    drop(worker::in_background(move || create::write(&server, contents, None, &abandoned, output)));
    ([("content-type", "application/gzip")], Body::from_stream(body)).into_response()
}
