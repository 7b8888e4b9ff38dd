//! Starts, lists and cancels operations. Any server changes the record, and the leader watches it.

use super::machines::{self, Probe};
use super::{observe, rights};
use crate::ServerState;
use crate::messaging::response::conflict;
use crate::messaging::router::{Call, Router};
use crate::operations::claims;
use crate::operations::stored::{self, Stored};
use crate::state::features::Maintenance;
use futures_util::future::join_all;
use jiff::Timestamp;
use skiff_api::status::Status;
use skiff_apiserver::UserInfo;
use skiff_maintenance::exclusion::{Activity, Kind};
use skiff_maintenance::{Accepted, Claim, Needs, Refusal, Requester, progress, submit};
use skiff_routes::Empty;
use skiff_routes::capabilities::Capability;
use skiff_routes::operations::{CANCEL, LIST, PROBE, Plan, Progress, RESTORE, Request, RestoreClaim, START, Start};

pub(super) fn routes(router: &mut Router<Maintenance>) {
    router.json(&LIST, list);
    router.json(&START, start);
    router.json(&CANCEL, cancel);
    router.json(&RESTORE, claim_restore);
    router.json(&PROBE, async |call| ensure_controllers(&call.server).map(|()| Empty {}));
}

pub(super) async fn ensure_started(server: &ServerState) -> Result<(), Status> {
    if !server.finishes_starting().await {
        return Err(Status::service_unavailable("this server is starting; try again"));
    }
    Ok(())
}

pub(super) fn status_of(error: anyhow::Error) -> Status {
    if error.is::<Refusal>() { conflict(error) } else { Status::service_unavailable(format!("{error:#}")) }
}

/// With this status, a client carries out an upgrade or a deletion by itself.
fn unsupported(message: String) -> Status {
    Status::failure(404, "NotFound", message)
}

fn without_controllers(server: &str) -> Status {
    unsupported(format!("server {server} runs with --no-controllers, so it cannot lead this operation"))
}

fn ensure_controllers(server: &ServerState) -> Result<(), Status> {
    if server.options.controllers { Ok(()) } else { Err(without_controllers(&server.options.name)) }
}

/// Any server may become the leader. One that is down is given the benefit of the doubt.
pub(super) async fn ensure_supported(server: &ServerState, needed: Option<Capability>) -> Result<(), Status> {
    let members = server.store.members();
    let stated = join_all(members.iter().map(|member| machines::capabilities(server, &member.name))).await;

    for (member, stated) in members.iter().zip(stated) {
        if let Some(objection) = stated.and_then(|stated| stated.objection(&format!("server {}", member.name), needed))
        {
            return Err(unsupported(objection));
        }
    }
    Ok(())
}

/// An upgrade and a deletion change the leader, so every server must be able to continue them.
async fn ensure_led(server: &ServerState, request: &Request) -> Result<(), Status> {
    let leader = server.store.leadership().borrow().leader;
    let mut members = server.store.members();
    if !matches!(request, Request::Upgrade(_) | Request::Deletion { .. }) {
        members.retain(|member| Some(member.id) == leader);
    }

    if members.iter().any(|member| member.name == server.options.name) {
        ensure_controllers(server)?;
    }
    let probes = join_all(members.iter().map(|member| machines::probe(server, &member.name, &PROBE))).await;
    let unable = members.iter().zip(probes).find(|(_, probe)| *probe == Probe::Unable);
    unable.map_or(Ok(()), |(member, _)| Err(without_controllers(&member.name)))
}

async fn list(call: Call<Maintenance, ()>) -> Result<Vec<Progress>, Status> {
    let user = call.user().name;
    let Call { server, may, .. } = call;

    rights::may_follow(&may).await.map_err(|denied| denied.to_status(&user))?;
    let is_administrator = rights::require_administrator(&may).await.is_ok();
    let record = Stored::read(&server).await.map_err(status_of)?.record;

    let view = server.view.read();
    let all = record.operations.iter().filter_map(|operation| progress(operation, &view));
    Ok(all.filter(|progress| is_administrator || !rights::needs_administrator(&progress.request)).collect())
}

async fn start(call: Call<Maintenance, Start>) -> Result<Plan, Status> {
    let UserInfo { name, uid, groups, extra } = call.user();
    let requester = Requester { name, uid, groups, extra };
    let Call { server, request: start, may, .. } = call;

    rights::may_start(&may, &start.request, start.dry_run).await.map_err(|denied| denied.to_status(&requester.name))?;
    ensure_started(&server).await?;
    let is_forced = matches!(&start.request, Request::Drain(drain) if drain.force);
    ensure_supported(&server, is_forced.then_some(Capability::ForcedDrain)).await?;
    ensure_led(&server, &start.request).await?;

    // The slow observations come first, so that the leader's own writes seldom interfere.
    let mut seen = observe::from_memory(&server);
    let removed = match &start.request {
        Request::Removal { drain, .. } => vec![drain.node.clone()],
        _ => Vec::new(),
    };
    let servers = !removed.is_empty();
    let other_work = !matches!(start.request, Request::Upgrade(_) | Request::Deletion { .. });
    observe::add(&server, Needs { servers, other_work, removed, ..Needs::default() }, &mut seen)
        .await
        .map_err(status_of)?;

    loop {
        let stored = Stored::read(&server).await.map_err(status_of)?;
        seen.changing_storage = crate::storage::changing_machines(&server).await;

        let mut record = stored.record.clone();
        let asked = start.clone();
        let user = requester.clone();
        let decision = observe::decide(&server, seen.clone(), move |world| {
            anyhow::Ok((submit(&mut record, &asked, &user, world)?, record))
        });
        let (Accepted { plan, moved_pods }, next) = decision.await.flatten().map_err(status_of)?;

        if !start.dry_run {
            rights::may_evict(&may, moved_pods).await.map_err(|denied| denied.to_status(&requester.name))?;
        }
        if stored.replace(&server, &next, None).await.map_err(status_of)? {
            return Ok(plan);
        }
    }
}

async fn cancel(call: Call<Maintenance, u64>) -> Result<Empty, Status> {
    let user = call.user().name;
    let Call { server, request: id, may, .. } = call;
    rights::may_follow(&may).await.map_err(|denied| denied.to_status(&user))?;

    let record = Stored::read(&server).await.map_err(status_of)?.record;
    let Some(operation) = record.operation(id) else { return Ok(Empty {}) };
    let request = operation.request.as_ref().ok_or_else(|| Status::bad_request("use `skiff reboot --cancel`"))?;
    if operation.requester.name != user {
        rights::may_cancel(&may, request).await.map_err(|denied| denied.to_status(&user))?;
    }

    let reason = format!("{user} has interrupted the operation");
    let abort = stored::update(&server, None, |record| {
        record
            .operations
            .iter_mut()
            .filter(|operation| operation.id == id)
            .for_each(|operation| operation.abort(&reason));
    });
    abort.await.map_err(status_of)?;

    tracing::info!(id, "{reason}");
    Ok(Empty {})
}

async fn claim_restore(call: Call<Maintenance, RestoreClaim>) -> Result<Empty, Status> {
    let user = call.user().name;
    let Call { server, request: RestoreClaim { id, nodes, volumes, is_over }, .. } = call;

    let claim = Claim::new(id, Activity { kind: Kind::Restore, nodes, volumes }, &user, Timestamp::now());
    let changed = if is_over { claims::release(&server, id).await } else { claims::hold(&server, &claim).await };
    changed.map(|()| Empty {}).map_err(status_of)
}
