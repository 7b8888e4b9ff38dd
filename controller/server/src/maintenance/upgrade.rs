//! Relays the requests of `skiff upgrade` to any server or node, so that the client needs to reach only this server.

use crate::messaging::response::{Reply, conflict};
use crate::messaging::router::{Call, Router};
use crate::messaging::{relay, tunnel};
use crate::operations::stored::Stored;
use crate::state::features::Maintenance;
use crate::{ServerState, storage};
use axum::body::Body;
use http::StatusCode;
use skiff_api::status::Status;
use skiff_daemon::upgrade;
use skiff_json::Value;
use skiff_maintenance::exclusion::{Activity, Kind};
use skiff_maintenance::{CallError, Observations, World};
use skiff_routes::MachineKind;
use skiff_routes::agent::UPGRADE;
use skiff_routes::operations::Target;
use skiff_routes::upgrade::{ACT, Action, MachineAction, MachineStatus, SERVERS, ServerList};
use std::time::Duration;
use tokio::time::timeout;
use tokio_util::io::ReaderStream;

const QUORUM_TIMEOUT: Duration = Duration::from_secs(2);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(20);
const RESPONSE_BYTES_MAX: usize = 1 << 20;
const USER: &str = "system:skiff-upgrade";

pub(super) fn routes(router: &mut Router<Maintenance>) {
    router.json(&SERVERS, async |Call { server, .. }| {
        let servers = server.store.members().into_iter().map(|member| member.name).collect();
        Ok(ServerList { server: server.options.name.clone(), servers })
    });
    router.upload(&ACT, async |call| {
        // The first server has checked a request that it relays.
        if call.user().name != USER {
            admit(&call.server, &call.parameters.action).await.map_err(conflict)?;
        }
        act(&call.server, call.parameters, call.request).await
    });
}

/// Keeps a client that runs the steps itself away from other maintenance. COMPAT(0.4): those clients always do.
async fn admit(server: &ServerState, action: &Action) -> anyhow::Result<()> {
    if matches!(action, Action::Status | Action::Confirm { .. } | Action::Unknown(_)) {
        return Ok(());
    }
    // Without a quorum no operation runs, and a rollback may be the repair.
    let Ok(Ok(Stored { record, .. })) = timeout(QUORUM_TIMEOUT, Stored::read(server)).await else { return Ok(()) };

    let upgrade = Activity::new(Kind::Upgrade, []);
    if *action == Action::Clean
        && record.operations.iter().all(|operation| operation.activity().as_ref() != Some(&upgrade))
    {
        return Ok(());
    }

    let seen = Observations { changing_storage: storage::changing_machines(server).await, ..Observations::default() };
    Ok(skiff_maintenance::check(
        &record,
        &upgrade,
        World { view: &server.view.read(), seen: &seen, now: jiff::Timestamp::now() },
    )?)
}

/// One request of an upgrade that the leader carries out.
pub(super) async fn call(server: &ServerState, target: &Target, action: Action) -> Result<MachineStatus, CallError> {
    let exchange = async {
        let reply =
            act(server, MachineAction { kind: target.kind, name: target.name.clone(), action }, Body::empty()).await?;
        let (head, body) = reply.into_response().into_parts();
        let body = axum::body::to_bytes(body, RESPONSE_BYTES_MAX).await.map_err(Status::internal_error)?;

        let response: Value = skiff_json::from_slice(&body).map_err(Status::internal_error)?;
        if !head.status.is_success() {
            return Err(Status::failure(head.status.as_u16(), "", skiff_types::meta::str_at(&response, &["message"])));
        }
        skiff_json::from_value(response).map_err(Status::internal_error)
    };

    match timeout(REQUEST_TIMEOUT, exchange).await {
        Ok(Ok(status)) => Ok(status),
        Ok(Err(status)) if status.code == StatusCode::CONFLICT => Err(CallError::Rejected(status.message)),
        Ok(Err(status)) => Err(CallError::Failed(status.message)),
        Err(_) => Err(CallError::Failed("it does not respond".into())),
    }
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
    relay::upload(server, &name, USER, &route, body).await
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
    let (head, body) = tunnel::upload(server, name, &UPGRADE.at(action.to_string()), body).await?.into_parts();
    let body = axum::body::to_bytes(body, RESPONSE_BYTES_MAX).await;
    let body = body.map_err(|error| Status::service_unavailable(error.to_string()))?;
    if !head.status.is_success() {
        return Err(Status::failure(head.status.as_u16(), "Conflict", String::from_utf8_lossy(&body)));
    }
    skiff_json::from_slice(&body).map_err(Status::internal_error)
}
