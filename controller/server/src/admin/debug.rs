//! Serves the tasks, log levels and logs of every machine. It needs no quorum.

use crate::ServerState;
use crate::messaging::router::Router;
use crate::messaging::{relay, tunnel};
use axum::body::to_bytes;
use futures_util::{StreamExt as _, stream};
use http::StatusCode;
use skiff_api::status::Status;
use skiff_daemon::debug;
use skiff_routes::MachineKind;
use skiff_routes::agent;
use skiff_routes::debug::{DebugRequest, LIST, MachineReport, ProcessReport, QUERY};
use std::time::Duration;
use tokio::time::timeout;

/// How long a machine has to respond: in the list of all machines, and to a request for it alone.
const LIST_TIMEOUT: Duration = Duration::from_secs(3);
const MACHINE_TIMEOUT: Duration = Duration::from_secs(60);
const MACHINES_AT_ONCE: usize = 64;
const TASKS_BYTES_MAX: usize = 1 << 20;
const LOGS_BYTES_MAX: usize = 32 << 20;

pub(crate) fn routes(router: &mut Router<ServerState>) {
    router.json(&LIST, async |call| Ok(list(&call.server).await));
    router.json(&QUERY, async |call| {
        let (kind, name) = call.parameters;
        within(MACHINE_TIMEOUT, query(&call.server, kind, &name, &call.request)).await
    });
}

async fn list(server: &ServerState) -> Vec<MachineReport> {
    let machine = |kind, name| MachineReport { kind, name, ..Default::default() };
    let mut machines: Vec<_> =
        server.store.members().into_iter().map(|member| machine(MachineKind::Server, member.name)).collect();
    machines.sort_by(|a, b| a.name.cmp(&b.name));
    machines.extend(server.view.read().nodes.iter().map(|(key, _)| machine(MachineKind::Node, key.name.clone())));

    stream::iter(machines).map(|machine| complete(server, machine)).buffered(MACHINES_AT_ONCE).collect().await
}

async fn complete(server: &ServerState, machine: MachineReport) -> MachineReport {
    match within(LIST_TIMEOUT, query(server, machine.kind, &machine.name, &DebugRequest::default())).await {
        Ok(processes) => MachineReport { processes, ..machine },
        Err(status) => MachineReport { error: Some(status.message), ..machine },
    }
}

async fn within<T>(limit: Duration, query: impl Future<Output = Result<T, Status>>) -> Result<T, Status> {
    let timed_out = |_| Status::service_unavailable(format!("no response within {} s", limit.as_secs()));
    timeout(limit, query).await.map_err(timed_out)?
}

async fn query(
    server: &ServerState,
    kind: MachineKind,
    name: &str,
    request: &DebugRequest,
) -> Result<Vec<ProcessReport>, Status> {
    if kind == MachineKind::Server && name == server.options.name {
        return Ok(vec![debug::handle("server", request).await]);
    }

    let response = if kind == MachineKind::Server {
        relay::request(server, name, "system:skiff-debug", &QUERY.at((kind, name.to_owned())), request)
            .await?
            .into_response()
    } else {
        tunnel::request(server, name, &agent::DEBUG, request).await?
    };

    let bad_gateway = |message: String| Status::failure(502, "BadGateway", message);
    match response.status() {
        StatusCode::OK => {}
        StatusCode::NOT_FOUND => return Err(bad_gateway(format!("{name} runs an older release; upgrade it"))),
        code => return Err(bad_gateway(format!("{name} responded with {code}"))),
    }

    let limit = if request.with_log { LOGS_BYTES_MAX } else { TASKS_BYTES_MAX };
    let body = to_bytes(response.into_body(), limit).await.map_err(|error| bad_gateway(error.to_string()))?;
    skiff_json::from_slice(&body).map_err(|error| bad_gateway(error.to_string()))
}
