//! Relays the requests of `skiff upgrade` to any server or node, so that the client needs to reach only this server.
//!
//! `GET /skiff/admin/upgrade` lists the servers. `POST /skiff/admin/upgrade/{servers,nodes}/NAME/ACTION` runs an action
//! of [`skiff_daemon::upgrade::handle`] on a machine. The action `copy/SHA256` is `stage` with a binary that this
//! server has staged, which saves the client an upload.

use crate::ServerState;
use crate::messaging::{relay, tunnel};
use axum::body::Body;
use axum::response::{IntoResponse as _, Response};
use http::{Method, Request};
use serde::{Deserialize, Serialize};
use skiff_api::status::Status;
use skiff_daemon::upgrade::{self, MachineStatus};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::timeout;
use tokio_util::io::ReaderStream;

pub const PATH: &str = "/skiff/admin/upgrade";
const QUORUM_TIMEOUT: Duration = Duration::from_secs(2);

/// The response to `GET` [`PATH`].
#[derive(Serialize, Deserialize)]
pub struct ServerList {
    /// The server that responded.
    pub server: String,
    pub servers: Vec<String>,
}

pub(crate) async fn handle(server: Arc<ServerState>, request: Request<Body>) -> Result<Response, Status> {
    let (head, body) = request.into_parts();
    let path = head.uri.path().strip_prefix(PATH).unwrap_or_default();

    match (head.method, &path.splitn(4, '/').collect::<Vec<_>>()[..]) {
        (Method::GET, [""]) => {
            let servers: Vec<_> = server.store.members().into_iter().map(|member| member.name).collect();
            Ok(axum::Json(ServerList { server: server.options.name.clone(), servers }).into_response())
        }
        (Method::POST, ["", kind @ ("servers" | "nodes"), name, action]) => {
            let (action, body) = match action.strip_prefix("copy/") {
                Some(sha256) => (format!("stage/{sha256}"), open_staged(sha256).await?),
                None => ((*action).to_owned(), body),
            };

            match *kind {
                "nodes" => Ok(axum::Json(on_node(&server, name, &action, body).await?).into_response()),
                _ if *name == server.options.name => {
                    Ok(axum::Json(handle_locally(&server, &action, body).await?).into_response())
                }
                _ => {
                    relay::to_server(
                        &server,
                        name,
                        "system:skiff-upgrade",
                        &format!("{PATH}/servers/{name}/{action}"),
                        body,
                    )
                    .await
                }
            }
        }
        _ => Err(Status::no_such_resource()),
    }
}

async fn open_staged(sha256: &str) -> Result<Body, Status> {
    let path = upgrade::staged_path(sha256).map_err(|error| Status::bad_request(error.to_string()))?;
    let missing = |error| Status::failure(410, "Gone", format!("this server has not staged the binary: {error}"));
    let file = tokio::fs::File::open(path).await.map_err(missing)?;
    Ok(Body::from_stream(ReaderStream::with_capacity(file, 256 << 10)))
}

async fn handle_locally(server: &ServerState, action: &str, body: Body) -> Result<MachineStatus, Status> {
    let status = upgrade::handle(action, body.into_data_stream()).await;
    let mut status = status.map_err(|error| Status::failure(409, "Conflict", format!("{error:#}")))?;
    status.has_agent = server.options.agent_flags.is_some();
    status.is_leader = server.store.leadership().borrow().is_leader();
    if action == "status" {
        status.problem = check_health(server, &status).await.err();
    }
    Ok(status)
}

async fn check_health(server: &ServerState, own_status: &MachineStatus) -> Result<(), String> {
    server.client().map_err(|_| "its API is starting")?;
    if !matches!(timeout(QUORUM_TIMEOUT, server.store.barrier()).await, Ok(Ok(()))) {
        return Err("its store has no quorum, or has not caught up".into());
    }

    if !own_status.has_agent {
        return Ok(());
    }

    let agent = on_node(server, &server.options.name, "status", Body::empty()).await;
    let agent = agent.map_err(|_| "its agent has not connected")?;
    if agent.sha256 != own_status.sha256 {
        return Err("its agent runs another binary".into());
    }
    agent.problem.map_or(Ok(()), Err)
}

async fn on_node(server: &ServerState, name: &str, action: &str, body: Body) -> Result<MachineStatus, Status> {
    let request = Request::post(format!("/upgrade/{action}")).body(body).map_err(Status::internal_error)?;
    let (head, body) = tunnel::request(server, name, request).await?.into_parts();
    let body = axum::body::to_bytes(body, 1 << 20).await;
    let body = body.map_err(|error| Status::service_unavailable(error.to_string()))?;
    if !head.status.is_success() {
        return Err(Status::failure(head.status.as_u16(), "Conflict", String::from_utf8_lossy(&body)));
    }
    skiff_json::from_slice(&body).map_err(Status::internal_error)
}
