//! Starts, lists and cancels operations. Any server changes the record, and the leader watches it.

use super::machines::{self, Probe};
use super::{observe, rights};
use crate::ServerState;
use crate::messaging::response::conflict;
use crate::messaging::router::{Call, Router};
use crate::operations::claims;
use crate::operations::stored::{self, Stored};
use futures_util::future::join_all;
use jiff::Timestamp;
use skiff_api::status::Status;
use skiff_apiserver::UserInfo;
use skiff_maintenance::exclusion::{Activity, Kind};
use skiff_maintenance::{Accepted, Claim, Needs, Refusal, Requester, progress, submit};
use skiff_routes::Empty;
use skiff_routes::operations::{CANCEL, LIST, PROBE, Plan, Progress, RESTORE, Request, RestoreClaim, START, Start};

pub(super) fn routes(router: &mut Router) {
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

fn require(is_allowed: bool) -> Result<(), Status> {
    let message = "this needs the permission to list nodes, pods, volumes and budgets, and to do each step yourself";
    if is_allowed { Ok(()) } else { Err(Status::forbidden("", "", "", message)) }
}

fn unsupported(server: &str) -> Status {
    Status::failure(404, "NotFound", format!("server {server} runs an older release, or no controllers"))
}

fn ensure_controllers(server: &ServerState) -> Result<(), Status> {
    if server.options.controllers { Ok(()) } else { Err(unsupported(&server.options.name)) }
}

/// Any server may become the leader. One that is down is given the benefit of the doubt.
pub(super) async fn ensure_supported(server: &ServerState) -> Result<(), Status> {
    ensure_controllers(server)?;

    let members = server.store.members();
    let probes = join_all(members.iter().map(|member| machines::probe(server, &member.name, &PROBE))).await;
    let older = members.iter().zip(probes).find(|(_, probe)| *probe == Probe::Older);
    older.map_or(Ok(()), |(member, _)| Err(unsupported(&member.name)))
}

async fn list(Call { server, may, .. }: Call<()>) -> Result<Vec<Progress>, Status> {
    require(rights::may_follow(&may).await)?;
    let is_administrator = rights::is_administrator(&may).await;
    let record = Stored::read(&server).await.map_err(status_of)?.record;

    let view = server.view.read();
    let all = record.operations.iter().filter_map(|operation| progress(operation, &view));
    Ok(all.filter(|progress| is_administrator || !rights::needs_administrator(&progress.request)).collect())
}

async fn start(call: Call<Start>) -> Result<Plan, Status> {
    let UserInfo { name, uid, groups, extra } = call.user();
    let requester = Requester { name, uid, groups, extra };
    let Call { server, request: start, may, .. } = call;

    require(rights::may_start(&may, &start.request, start.dry_run).await)?;
    ensure_started(&server).await?;
    ensure_supported(&server).await?;

    // The slow observations come first, so that the leader's own writes seldom interfere.
    let mut seen = observe::from_memory(&server);
    let servers = matches!(start.request, Request::Removal { .. });
    let other_work = !matches!(start.request, Request::Upgrade(_) | Request::Deletion { .. });
    observe::add(&server, Needs { servers, other_work, ..Needs::default() }, &mut seen).await.map_err(status_of)?;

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

        require(start.dry_run || rights::may_evict(&may, moved_pods).await)?;
        if stored.replace(&server, &next, None).await.map_err(status_of)? {
            return Ok(plan);
        }
    }
}

async fn cancel(call: Call<u64>) -> Result<Empty, Status> {
    let user = call.user().name;
    let Call { server, request: id, may, .. } = call;
    require(rights::may_follow(&may).await)?;

    let record = Stored::read(&server).await.map_err(status_of)?.record;
    let Some(operation) = record.operation(id) else { return Ok(Empty {}) };
    let request = operation.request.as_ref().ok_or_else(|| Status::bad_request("use `skiff reboot --cancel`"))?;
    require(operation.requester.name == user || rights::may_cancel(&may, request).await)?;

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

async fn claim_restore(call: Call<RestoreClaim>) -> Result<Empty, Status> {
    let user = call.user().name;
    let Call { server, request: RestoreClaim { id, nodes, volumes, is_over }, .. } = call;

    let claim = Claim::new(id, Activity { kind: Kind::Restore, nodes, volumes }, &user, Timestamp::now());
    let changed = if is_over { claims::release(&server, id).await } else { claims::hold(&server, &claim).await };
    changed.map(|()| Empty {}).map_err(status_of)
}
