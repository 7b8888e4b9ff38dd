//! The administration requests for backups and for recovery from lost quorum.

use super::{create, folder, recover_check, status, worker};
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
/// `POST` takes a backup into the server's backup folder.
pub const NOW: &str = "/skiff/admin/backup/now";
/// `GET` returns a [`skiff_backup::ClusterStatus`].
pub const STATUS: &str = "/skiff/admin/backup/status";
/// `GET` lists the server's bucket, if it has one.
pub const BUCKET: &str = "/skiff/admin/backup/bucket";
/// `GET` checks that the quorum is lost. `POST` also restarts the server as a cluster of one.
pub const RECOVER: &str = "/skiff/admin/backup/recover";

const PIPE_BYTES: usize = 256 << 10;
/// Several elections fit into this time.
const QUORUM_TIMEOUT: Duration = Duration::from_secs(5);

fn failed(error: anyhow::Error) -> Status {
    Status::failure(500, "InternalError", format!("{error:#}"))
}

pub(crate) async fn handle(shared: Arc<ServerState>, request: Request<Body>) -> Result<Response, Status> {
    let (request, _) = request.into_parts();
    match (request.method, request.uri.path()) {
        (Method::GET, ARCHIVE) => {
            let Query(contents) = Query::try_from_uri(&request.uri).map_err(|e| Status::bad_request(e.body_text()))?;
            Ok(stream(shared, contents))
        }
        (Method::POST, NOW) => {
            let (path, summary) = folder::save(shared.clone(), "manual").await.map_err(failed)?;
            if let Err(error) = status::publish(&shared).await {
                tracing::warn!("other servers do not list the new backup yet: {error:#}");
                shared.backups.send_modify(|_| ());
            }
            let (name, warning) = (path.file_name().unwrap_or_default().to_string_lossy(), summary.failure());
            let torn = summary.volumes.iter().filter(|volume| volume.copy == VolumeCopy::WhileInUse);
            let torn: Vec<_> = torn.map(ToString::to_string).collect();
            let server = &shared.options.name;
            Ok(Json(json!({"name": name, "server": server, "path": path, "warning": warning, "torn": torn}))
                .into_response())
        }
        (Method::GET, STATUS) => Ok(Json(status::of_cluster(&shared).await.map_err(failed)?).into_response()),
        (Method::GET, BUCKET) => match &shared.options.backup.bucket {
            Some(bucket) => Ok(Json(bucket.list().await.map_err(failed)?).into_response()),
            None => Ok(Json(json!([])).into_response()),
        },
        (method @ (Method::GET | Method::POST), RECOVER) => {
            if let Ok(Ok(())) = tokio::time::timeout(QUORUM_TIMEOUT, shared.store.barrier()).await {
                let message = "the servers have a quorum, so there is nothing to recover; to drop a lost server, use `skiff member rm`";
                return Err(Status::failure(409, "Conflict", message));
            }
            let warnings = recover_check::run(&shared).await?;
            if method == Method::POST {
                let _delay = shared.delay_exit();
                shared.recovery.notify_one();
            }
            Ok(Json(json!({"server": shared.options.name, "warnings": warnings})).into_response())
        }
        _ => Err(Status::no_such_resource()),
    }
}

fn stream(shared: Arc<ServerState>, contents: Contents) -> Response {
    let (reader, writer) = tokio::io::duplex(PIPE_BYTES);
    let output = SyncIoBridge::new(writer);
    let abandoned = CancellationToken::new();
    let guard = abandoned.clone().drop_guard();
    let body = ReaderStream::with_capacity(reader, PIPE_BYTES).inspect(move |_| {
        let _held = &guard;
    });

    // The archive itself reports a failure to the client.
    drop(worker::in_background(move || create::write(&shared, contents, None, &abandoned, output)));
    ([("content-type", "application/gzip")], Body::from_stream(body)).into_response()
}
