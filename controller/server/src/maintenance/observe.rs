//! Collects the observations that a decision needs, and runs the decision off the async threads.

use super::machines::{self, Probe};
use super::window::Window;
use super::{holdings, site_ports};
use crate::operations::{claims, stored};
use crate::state::features::Maintenance;
use crate::{ServerState, dns, storage, virtual_ip};
use anyhow::Result;
use futures_util::future::join_all;
use jiff::Timestamp;
use skiff_base::quorum::Voter;
use skiff_maintenance::{Needs, Observations, World};
use skiff_routes::reboot::PROBE;
use skiff_view::Key;
use std::ops::Range;
use std::time::Duration;

/// The current or next opening. `None` if the cluster has no window.
pub fn opening(server: &Maintenance) -> Option<Range<Timestamp>> {
    let window = Window::parse(&server.reboots.window.borrow());
    let window = window.inspect_err(|error| tracing::warn!("ignoring the cluster's --reboot-window: {error}"));
    window.ok()??.opening(Timestamp::now())
}

/// The observations that cost nothing. Every voter counts as up.
pub fn from_memory(server: &Maintenance) -> Observations {
    let (learners, voters): (Vec<_>, Vec<_>) = server.store.members().into_iter().partition(|member| member.learner);

    Observations {
        leader: server.options.name.clone(),
        voters: voters.into_iter().map(|member| Voter { name: member.name, is_up: true }).collect(),
        learners: learners.into_iter().map(|member| member.name).collect(),
        window: opening(server),
        ..Observations::default()
    }
}

pub async fn add(server: &Maintenance, needs: Needs, seen: &mut Observations) -> Result<()> {
    if needs.other_work {
        seen.is_upgrade_locked = claims::is_upgrade_locked(server).await?;
        seen.changing_storage = storage::changing_machines(server).await;
    }
    seen.still_addressed =
        needs.agents.iter().filter_map(|name| Some((name.clone(), still_addressed(server, name)?))).collect();
    seen.agents.extend(machines::agents(server, needs.agents).await);

    // Nothing else matters about machines that are all away.
    let are_away = !seen.agents.is_empty() && seen.agents.values().all(Result::is_err);
    if needs.servers && !are_away {
        probe_voters(server, seen).await;
    }
    for name in needs.removed {
        let is_running_server =
            seen.voters.iter().any(|voter| voter.name == name && voter.is_up) || seen.learners.contains(&name);
        let found = holdings::of(server, &name, is_running_server).await;
        seen.holdings.insert(name, found.map_err(|error| format!("{error:#}")));
    }
    if let Some(name) = needs.storage_objection
        && !are_away
    {
        let objection = storage::objection_to_stop(server, &name).await.unwrap_or_else(describe);
        seen.storage_objections.extend(objection.map(|objection| (name, objection)));
    }
    if needs.missing_copies {
        seen.missing_copies = storage::missing_copies(server).await.unwrap_or_else(describe);
    }
    if let Some(name) = needs.site_ports {
        let ports = site_ports::probe(server, &name).await?;
        seen.site_ports.insert(name, ports);
    }

    seen.awaits_report = needs.report.is_some_and(|(name, since)| !has_evaluated_report(server, &name, since));
    seen.problems = server.health.borrow().as_ref().map(|report| report.problems.clone()).unwrap_or_default();
    Ok(())
}

fn still_addressed(server: &Maintenance, name: &str) -> Option<String> {
    if let Some(ip) = server.virtual_ip.get()
        && server.options.virtual_ip_program.is_some()
    {
        let status = virtual_ip::api::status(server, &server.health_inputs, ip);
        if status.holders == [name] && status.candidates.len() > 1 && !status.problems.is_empty() {
            return Some(format!("the virtual IP may not be able to leave it: {}", status.problems[0]));
        }
    }

    server.dns.provider.borrow().as_ref()?;
    dns::report::awaited_withdrawal(&server.dns.status.borrow(), name, Timestamp::now())
}

fn describe(error: anyhow::Error) -> Option<String> {
    Some(format!("{error:#}"))
}

async fn probe_voters(server: &ServerState, seen: &mut Observations) {
    let probes = join_all(seen.voters.iter().map(|voter| machines::probe(server, &voter.name, &PROBE))).await;

    for (voter, probe) in seen.voters.iter_mut().zip(probes) {
        voter.is_up = probe != Probe::Down;
        if probe == Probe::Unable {
            seen.older_server = Some(voter.name.clone());
        }
    }
}

/// Whether the list of problems reflects a report that the node has sent after `since`.
fn has_evaluated_report(server: &Maintenance, node: &str, since: Timestamp) -> bool {
    let view = server.view.read();
    let reports = server.heartbeats.health.of_nodes(|name| view.nodes.get(&Key::new("", name)).is_some());
    let age_max = Duration::try_from(Timestamp::now().duration_since(since)).unwrap_or_default();
    let Some(report) = reports.get(node).filter(|report| report.at.elapsed() < age_max) else { return false };

    let is_evaluated = server.health_inputs.evaluated.borrow().is_some_and(|began| began >= report.at);
    if !is_evaluated {
        server.health_inputs.refresh.notify_one();
    }
    is_evaluated
}

/// A decision simulates the scheduler, which takes long in a large cluster.
pub async fn decide<T: Send + 'static>(
    server: &ServerState,
    seen: Observations,
    decision: impl FnOnce(World<'_>) -> T + Send + 'static,
) -> Result<T> {
    let view = stored::current_view(server).await?;
    Ok(tokio::task::spawn_blocking(move || decision(World { view: &view, seen: &seen, now: Timestamp::now() })).await?)
}
