//! Serves `skiff reboot`. Any server reports the latest run. Only the leader changes it, because one of an earlier
//! release does not watch the store.

use super::api::{ensure_started, ensure_supported, status_of};
use super::{machines, observe};
use crate::messaging::relay;
use crate::messaging::response::{Reply, conflict};
use crate::messaging::router::{Call, Router};
use crate::operations::stored::Stored;
use crate::state::features::Maintenance;
use anyhow::{Result, ensure};
use jiff::Timestamp;
use skiff_api::status::Status;
use skiff_maintenance::{Needs, Observations, World, reboot_needs, submit_reboot};
use skiff_routes::reboot::{CHANGE, FORWARDED, Overview, PROBE, Request, STATUS};

pub(super) fn routes(router: &mut Router<Maintenance>) {
    router.json(&STATUS, overview);
    router.json(&PROBE, overview);
    router.reply(&CHANGE, |call| change_on_leader(with_requester(call), true));
    router.reply(&FORWARDED, |call| change_on_leader(call, false));
}

async fn overview(Call { server, .. }: Call<Maintenance, ()>) -> Result<Overview, Status> {
    ensure_started(&server).await?;

    let run = Stored::read(&server).await.map_err(status_of)?.record.run().cloned();
    Ok(Overview { run, plan: None, window: observe::opening(&server) })
}

fn with_requester(mut call: Call<Maintenance, Request>) -> Call<Maintenance, Request> {
    let user = call.user();
    if let Request::Start { requester, .. } = &mut call.request {
        *requester = user.name;
    }
    call
}

async fn change_on_leader(
    Call { server, request, .. }: Call<Maintenance, Request>,
    may_forward: bool,
) -> Result<Reply<Overview>, Status> {
    ensure_started(&server).await?;
    if matches!(request, Request::Start { .. }) {
        ensure_supported(&server, None).await?;
    }

    let leadership = server.store.leadership().borrow().clone();
    if leadership.is_leader() {
        return Ok(Reply::json(&change(&server, &request, leadership.term).await.map_err(conflict)?));
    }

    match server.store.members().into_iter().find(|member| Some(member.id) == leadership.leader) {
        Some(leader) if may_forward => {
            relay::request(&server, &leader.name, machines::USER, &FORWARDED, &request).await
        }
        _ => Err(Status::service_unavailable("the servers are electing a leader; try again")),
    }
}

async fn change(server: &Maintenance, request: &Request, term: u64) -> Result<Overview> {
    ensure!(server.options.controllers, "the leader runs with --no-controllers, so nothing would carry out a reboot");

    loop {
        let stored = Stored::read(server).await?;
        let needs = |seen: &Observations| {
            reboot_needs(&stored.record, request, World { view: &server.view.read(), seen, now: Timestamp::now() })
        };

        let mut seen = observe::from_memory(server);
        seen.agents = machines::agents(server, needs(&seen).agents).await;
        observe::add(server, Needs { agents: Vec::new(), ..needs(&seen) }, &mut seen).await?;

        let mut record = stored.record.clone();
        let asked = request.clone();
        let decision = observe::decide(server, seen, move |world| {
            anyhow::Ok((submit_reboot(&mut record, &asked, world)?, record))
        });
        let (overview, next) = decision.await??;

        if stored.replace(server, &next, Some(term)).await? {
            tracing::info!(?request, "accepted a request of `skiff reboot`");
            return Ok(overview);
        }
    }
}
