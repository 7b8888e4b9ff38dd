//! Serves `skiff reboot`. Any server reports the latest run, and only the leader changes it.

use super::plan;
use super::{stored, survey, unattended};
use crate::ServerState;
use crate::messaging::relay;
use crate::messaging::response::{Reply, conflict};
use crate::messaging::router::{Call, Router};
use anyhow::{Result, bail, ensure};
use skiff_api::status::Status;
use skiff_routes::reboot::{CHANGE, Cancel, FORWARDED, Overview, PROBE, Request, Run, STATUS, Selection};

pub(crate) fn routes(router: &mut Router) {
    router.json(&STATUS, overview);
    router.json(&PROBE, overview);
    router.reply(&CHANGE, |call| change_on_leader(call, true));
    router.reply(&FORWARDED, |call| change_on_leader(call, false));
}

async fn ensure_started(server: &ServerState) -> Result<(), Status> {
    if !server.finishes_starting().await {
        return Err(Status::service_unavailable("this server is starting; try again"));
    }
    Ok(())
}

async fn overview(Call { server, .. }: Call<()>) -> Result<Overview, Status> {
    ensure_started(&server).await?;

    let (run, _) = stored::read(&server).await.map_err(|error| Status::service_unavailable(format!("{error:#}")))?;
    Ok(Overview { run, plan: None, window: unattended::opening(&server) })
}

async fn change_on_leader(
    Call { server, request, .. }: Call<Request>,
    may_forward: bool,
) -> Result<Reply<Overview>, Status> {
    ensure_started(&server).await?;

    let leadership = server.store.leadership().borrow().clone();
    if leadership.is_leader() {
        return Ok(Reply::json(&change(&server, &request, leadership.term).await.map_err(conflict)?));
    }

    match server.store.members().into_iter().find(|member| Some(member.id) == leadership.leader) {
        Some(leader) if may_forward => relay::request(&server, &leader.name, survey::USER, &FORWARDED, &request).await,
        _ => Err(Status::service_unavailable("the servers are electing a leader; try again")),
    }
}

/// The write is fenced, because another leader's task would not notice it.
async fn change(server: &ServerState, request: &Request, term: u64) -> Result<Overview> {
    ensure!(server.options.controllers, "the leader runs with --no-controllers, so nothing would carry out a reboot");

    loop {
        let (latest, revision) = stored::read(server).await?;
        let history = latest.as_ref().map(|run| run.history.clone()).unwrap_or_default();

        let (run, plan) = match (request, latest.filter(|run| !run.is_over)) {
            (Request::Start { selection, dry_run, .. }, Some(run)) => return join(run, selection, *dry_run),
            (Request::Start { selection, timeout_seconds, dry_run }, None) => {
                let choice = select(server, selection).await?;
                let run = plan::new_run(server, selection.clone(), choice.machines, history);
                let plan = Some(plan::describe(server, &run, choice.unknown.into_values().collect()).await?);
                if *dry_run || run.machines.is_empty() {
                    return Ok(Overview { plan, ..Overview::default() });
                }
                (Run { timeout_seconds: *timeout_seconds, ..run }, plan)
            }
            (Request::Resume | Request::Cancel, None) => bail!("no reboot is in progress; see `skiff reboot --status`"),
            (Request::Resume, Some(run)) => (Run { stop: None, ..run }, None),
            (Request::Cancel, Some(run)) => {
                let cancel = run.stop.as_ref().map(|_| Cancel::AtOnce).or(run.cancel).or(Some(Cancel::AfterMachine));
                (Run { stop: None, cancel, ..run }, None)
            }
        };

        if stored::write(server, &run, revision, Some(term)).await? {
            tracing::info!(?request, "accepted a request of `skiff reboot`");
            server.reboots.changed.notify_one();
            return Ok(Overview { run: Some(run), plan, window: None });
        }
    }
}

fn join(run: Run, selection: &Selection, dry_run: bool) -> Result<Overview> {
    if run.selection == *selection && run.cancel.is_none() && !dry_run {
        return Ok(Overview { run: Some(run), ..Overview::default() });
    }

    let names = skiff_health::text::names(run.machines.iter().map(|machine| machine.name.as_str()));
    let state = if run.stop.is_some() { "has stopped" } else { "is in progress" };
    bail!(
        "a reboot of {names} {state}; see it with `skiff reboot --status`, follow it to its end with \
         `skiff reboot --resume`, or end it with `skiff reboot --cancel`"
    )
}

/// Fails unless every selected machine can be rebooted.
async fn select(server: &ServerState, selection: &Selection) -> Result<plan::Choice> {
    let mut nodes = survey::node_names(&server.view.read());
    if let Selection::Named(names) = selection {
        if let Some(name) = names.iter().find(|name| !nodes.contains(name)) {
            bail!("there is no node {name:?}; see `skiff get nodes`");
        }
        nodes.retain(|name| names.contains(name));
    }

    let choice = plan::choose(selection, survey::statuses(server, nodes).await);
    let rejected: Vec<_> = choice.rejected.values().map(String::as_str).collect();
    ensure!(rejected.is_empty(), "nothing was rebooted, because {}", rejected.join("; "));

    // Each machine is checked at its turn. Checking one now reports most objections without a wait.
    let voters = survey::voters(server);
    let sample = choice.machines.iter().max_by_key(|machine| voters.contains(&machine.name));
    if let Some(machine) = sample
        && let Some(objection) = survey::objection(server, &machine.name).await?
    {
        bail!("nothing was rebooted, because {objection}");
    }
    Ok(choice)
}
