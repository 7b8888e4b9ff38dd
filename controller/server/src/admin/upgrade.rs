//! Relays the requests of `skiff upgrade` to any server or node, so that the client needs to reach only this server.

use crate::ServerState;
use crate::messaging::response::Reply;
use crate::messaging::router::{Call, Router};
use crate::messaging::{relay, tunnel};
use axum::body::Body;
use http::Request;
use skiff_api::status::Status;
use skiff_daemon::upgrade;
use skiff_routes::MachineKind;
use skiff_routes::upgrade::{ACT, Action, MachineAction, MachineStatus, SERVERS, ServerList};
use std::time::Duration;
use tokio::time::timeout;
use tokio_util::io::ReaderStream;

const QUORUM_TIMEOUT: Duration = Duration::from_secs(2);

pub(crate) fn routes(router: &mut Router) {
    router.json(&SERVERS, async |Call { server, .. }| {
        let servers = server.store.members().into_iter().map(|member| member.name).collect();
        Ok(ServerList { server: server.options.name.clone(), servers })
    });
    router.upload(&ACT, async |call| act(&call.server, call.parameters, call.request).await);
}

async fn act(
    server: &ServerState,
    MachineAction { kind, name, action }: MachineAction,
    body: Body,
) -> Result<Reply<MachineStatus>, Status> {
    let (body, action) = match action {
        Action::Copy { sha256 } => (open_staged(&sha256).await?, Action::Stage { sha256 }),
        action => (body, action),
    };

    if kind == MachineKind::Node {
        return Ok(Reply::json(&on_node(server, &name, &action, body).await?));
    }
    if name == server.options.name {
        return Ok(Reply::json(&handle_locally(server, &action, body).await?));
    }

    let route = ACT.at(MachineAction { kind, name: name.clone(), action });
    relay::upload(server, &name, "system:skiff-upgrade", &route, body).await
}

async fn open_staged(sha256: &str) -> Result<Body, Status> {
    let path = upgrade::staged_path(sha256).map_err(|error| Status::bad_request(error.to_string()))?;
    let missing = |error| Status::failure(410, "Gone", format!("this server has not staged the binary: {error}"));
    let file = tokio::fs::File::open(path).await.map_err(missing)?;
    Ok(Body::from_stream(ReaderStream::with_capacity(file, 256 << 10)))
}

async fn handle_locally(server: &ServerState, action: &Action, body: Body) -> Result<MachineStatus, Status> {
    let status = upgrade::handle(&action.to_string(), body.into_data_stream()).await;
    let mut status = status.map_err(|error| Status::failure(409, "Conflict", format!("{error:#}")))?;
    status.has_agent = server.options.agent_flags.is_some();
    status.is_leader = server.store.leadership().borrow().is_leader();
    if *action == Action::Status {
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

    let agent = on_node(server, &server.options.name, &Action::Status, Body::empty()).await;
    let agent = agent.map_err(|_| "its agent has not connected")?;
    if agent.sha256 != own_status.sha256 {
        return Err("its agent runs another binary".into());
    }
    agent.problem.map_or(Ok(()), Err)
}

async fn on_node(server: &ServerState, name: &str, action: &Action, body: Body) -> Result<MachineStatus, Status> {
    let request = Request::post(format!("/upgrade/{action}")).body(body).map_err(Status::internal_error)?;
    let (head, body) = tunnel::request(server, name, request).await?.into_parts();
    let body = axum::body::to_bytes(body, 1 << 20).await;
    let body = body.map_err(|error| Status::service_unavailable(error.to_string()))?;
    if !head.status.is_success() {
        return Err(Status::failure(head.status.as_u16(), "Conflict", String::from_utf8_lossy(&body)));
    }
    skiff_json::from_slice(&body).map_err(Status::internal_error)
}
