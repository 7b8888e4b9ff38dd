//! Plans a request and adds it to the record, or rejects it. After an error, the record is as it was.

use crate::exclusion::{Activity, Kind};
use crate::observations::{Needs, World};
use crate::procedures::{Procedure, Proposal, Refusal, evicted_pods};
use crate::reboot::{Reboot, plan};
use crate::record::{Claim, Record, Requester, Work};
use crate::removal::{self, Departure};
use skiff_disruption::{Interruption, Limits};
use skiff_routes::operations::{Line, Plan, Request, Start};
use skiff_routes::reboot::{self, Cancel, Overview, Run, Selection};
use skiff_storage::volume_moves::{Move, Phase};
use skiff_view::{Key, View};

/// Limits the size of the record.
const OPEN_MAX: usize = 256;

#[derive(Debug, Default)]
pub struct Accepted {
    pub plan: Plan,
    /// The pods that a drain or a rebalance would move. A requester who may not evict them all must not cordon a node,
    /// move only some, or hold up other work.
    pub moved_pods: Vec<Key>,
}

/// A move in a later phase only cleans up, and may wait for a lost node for ever.
pub(crate) fn running_moves(view: &View) -> impl Iterator<Item = Move> {
    let moves = view.persistent_volumes.values().filter_map(|volume| Move::of(volume));
    moves.filter(|moving| matches!(moving.phase, Phase::Copying | Phase::Stopping))
}

/// The activities that exclude a new one. Only the first `earlier` operations count.
pub(crate) fn conflicts(record: &Record, earlier: usize, new: &Activity, world: World<'_>) -> Vec<Activity> {
    let World { view, seen, now } = world;
    let mut others: Vec<_> = record.operations.iter().take(earlier).filter_map(|other| other.activity()).collect();
    others.extend(record.claims.iter().filter(|claim| claim.is_live(now)).map(|claim| claim.activity.clone()));
    others.extend(running_moves(view).map(|moving| Activity::of_move(&moving)));

    if !seen.changing_storage.is_empty() {
        others.push(Activity::new(Kind::StorageChange, &seen.changing_storage));
    }
    // The client of an upgrade holds the Lease itself.
    if seen.is_upgrade_locked && new.kind != Kind::Upgrade {
        others.push(Activity::new(Kind::Upgrade, []));
    }

    others.retain(|other| other.excludes(new));
    others
}

/// Fails unless the activity may start now.
pub fn check(record: &Record, activity: &Activity, world: World<'_>) -> Result<(), Refusal> {
    let others = conflicts(record, usize::MAX, activity, world);
    others.first().map_or(Ok(()), |other| Err(Refusal::Excluded(other.objection())))
}

/// Adds a claim, or renews it.
pub fn claim(record: &mut Record, claim: Claim, world: World<'_>) -> Result<(), Refusal> {
    if let Some(held) = record.claims.iter_mut().find(|held| held.id == claim.id && held.is_live(world.now)) {
        held.renewed = world.now;
        return Ok(());
    }

    check(record, &claim.activity, world)?;
    record.claims.retain(|other| other.is_live(world.now));
    record.claims.push(Claim { renewed: world.now, ..claim });
    Ok(())
}

/// Returns the first step, and the plan's lines.
pub(crate) fn begin(request: &Request, dry_run: bool, world: World<'_>) -> Result<(Work, Vec<Line>), Refusal> {
    if !matches!(request, Request::Upgrade(_) | Request::Deletion { .. })
        && let Some(objection) = world.old_node()
    {
        return Err(Refusal::Objection(objection));
    }
    removal::check(request, world)?;

    let Proposal { procedure, lines } = Proposal::new(request, dry_run, world.view, world.now)?;
    Ok((procedure.map_or_else(|| after_procedure(request, world), Work::Procedure), lines))
}

pub(crate) fn after_procedure(request: &Request, world: World<'_>) -> Work {
    Departure::of(request, world.now).map_or(Work::Ended, Work::Departure)
}

/// Starts an operation, queues it, or joins the one that it repeats. It needs [`Needs::other_work`], and a removal also
/// [`Needs::servers`] and [`Needs::removed`].
pub fn submit(
    record: &mut Record,
    start: &Start,
    requester: &Requester,
    world: World<'_>,
) -> Result<Accepted, Refusal> {
    let Start { request, dry_run } = start;
    if !dry_run && let Some(id) = join(record, request, world) {
        return Ok(Accepted { plan: Plan { id: Some(id), lines: Vec::new() }, ..Accepted::default() });
    }

    let activity = Activity::of_request(request);
    let others = conflicts(record, usize::MAX, &activity, world);
    let excluding = others.iter().find(|other| !activity.queues_behind(other) || others.len() >= OPEN_MAX);
    if !dry_run && let Some(other) = excluding {
        return Err(Refusal::Excluded(other.objection()));
    }

    let (mut work, mut lines) = begin(request, *dry_run, world)?;
    let moved_pods = match (request, &work) {
        (Request::Drain(drain), _) => evicted_pods(&drain.node, world.view, world.now),
        (_, Work::Procedure(Procedure::Rebalance(rebalancing))) => {
            rebalancing.steps.moves.iter().map(|planned| planned.pod()).collect()
        }
        _ => Vec::new(),
    };
    if *dry_run || work == Work::Ended {
        let warning = others.first().map(|other| format!("warning: {other} must end first, and may change this plan"));
        lines.extend(warning.map(Line::Stderr));
        return Ok(Accepted { plan: Plan { id: None, lines }, moved_pods });
    }

    if !others.is_empty() {
        work = Work::Queued;
        lines.clear();
    }
    let id = record.add(requester.clone(), Some(request.clone()), work, world.now);
    Ok(Accepted { plan: Plan { id: Some(id), lines }, moved_pods })
}

/// A deletion continues the removal of its machine, at whichever step that is.
fn join(record: &mut Record, request: &Request, world: World<'_>) -> Option<u64> {
    for operation in record.operations.iter_mut().filter(|operation| operation.work != Work::Ended) {
        match (&operation.request, request) {
            (Some(Request::Removal { drain, .. }), Request::Deletion { name }) if drain.node == *name => {
                operation.work = after_procedure(request, world);
                return Some(operation.id);
            }
            (Some(earlier), _) if earlier.repeats(request) => return Some(operation.id),
            _ => {}
        }
    }
    None
}

/// The observations for [`submit_reboot`]. With the agents' responses in `world`, it also names the machine to check.
pub fn reboot_needs(record: &Record, request: &reboot::Request, world: World<'_>) -> Needs {
    match (request, record.run().filter(|run| !run.is_over)) {
        (reboot::Request::Start { selection, .. }, None) => {
            let storage_objection = plan::sample(&plan::choose(selection, world).machines, world).cloned();
            let agents = plan::candidates(selection, world);
            Needs { agents, servers: true, storage_objection, other_work: true, ..Needs::default() }
        }
        (reboot::Request::Resume, Some(run)) => Needs { other_work: run.stop.is_some(), ..Needs::default() },
        _ => Needs::default(),
    }
}

/// Starts, joins, resumes or cancels the run of reboots.
pub fn submit_reboot(record: &mut Record, request: &reboot::Request, world: World<'_>) -> Result<Overview, Refusal> {
    let admission = check(record, &Activity::new(Kind::Reboot, []), world);
    let history = record.run().map(|run| run.history.clone()).unwrap_or_default();

    let plan = match (request, record.reboot_mut().filter(|reboot| !reboot.run.is_over)) {
        (reboot::Request::Start { selection, dry_run, no_downtime, .. }, Some(reboot)) => {
            let is_stricter = *no_downtime && reboot.limits().outage != Interruption::None;
            check_repeated(&reboot.run, selection, *dry_run || is_stricter)?;
            None
        }
        (reboot::Request::Start { selection, timeout_seconds, dry_run, no_downtime, requester }, None) => {
            let choice = plan::select(selection, admission, world)?;
            let run = plan::new_run(selection.clone(), choice.machines, *timeout_seconds, history, world);
            let outage = if *no_downtime { Interruption::None } else { Interruption::Lasting };

            let (reboot, mut plan) = Reboot::start(run, Limits { outage, ..Limits::ANYTHING }, world)?;
            plan.notes.splice(..0, choice.unknown.into_values());
            if *dry_run || reboot.run.machines.is_empty() {
                return Ok(Overview { plan: Some(plan), ..Overview::default() });
            }
            record.add_reboot(reboot, requester, world.now);
            Some(plan)
        }
        (_, None) => return Err(Refusal::Objection("no reboot is in progress; see `skiff reboot --status`".into())),
        (reboot::Request::Resume, Some(reboot)) if reboot.run.stop.is_none() => None,
        (reboot::Request::Resume, Some(reboot)) => {
            admission?;
            reboot.resume(world)
        }
        (reboot::Request::Cancel, Some(reboot)) => {
            let run = &mut reboot.run;
            run.cancel = run.stop.take().map(|_| Cancel::AtOnce).or(run.cancel).or(Some(Cancel::AfterMachine));
            None
        }
    };
    Ok(Overview { run: record.run().cloned(), plan, window: None })
}

fn check_repeated(run: &Run, selection: &Selection, has_other_flags: bool) -> Result<(), Refusal> {
    if run.selection == *selection && run.cancel.is_none() && !has_other_flags {
        return Ok(());
    }

    let names = skiff_health::text::names(run.machines.iter().map(|machine| machine.name.as_str()));
    let state = if run.stop.is_some() { "has stopped" } else { "is in progress" };
    Err(Refusal::Excluded(format!(
        "a reboot of {names} {state}; see it with `skiff reboot --status`, follow it to its end with \
         `skiff reboot --resume`, or end it with `skiff reboot --cancel`"
    )))
}
