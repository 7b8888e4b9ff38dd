//! Describes the record for the commands that follow an operation, and for the list of problems.

use crate::admission::running_moves;
use crate::exclusion::Activity;
use crate::procedures::{Procedure, has_lasted};
use crate::record::{Operation, Record, Work};
use jiff::Timestamp;
use skiff_health::planned::{Planned, Running};
use skiff_routes::operations::{Progress, State};
use skiff_view::View;

/// Without a leader, nothing ends a drain or a rebalance that overruns.
const UNTOUCHED_SECONDS_MAX: u64 = 180;

/// `None` for a reboot, which has routes of its own.
pub fn progress(operation: &Operation, view: &View) -> Option<Progress> {
    let Operation { id, request, touched, work, state, lines, .. } = operation;

    Some(Progress {
        id: *id,
        request: request.clone()?,
        state: state.clone(),
        lines: lines.clone(),
        touched: *touched,
        awaits_uninstall: matches!(work, Work::Departure(departure) if !departure.is_gone),
        moving: if let Work::Procedure(Procedure::Drain(drain)) = work { drain.moving(view) } else { None },
    })
}

/// What runs, and what it may interrupt now.
pub fn planned(record: &Record, view: &View, now: Timestamp) -> Planned {
    let mut planned = Planned { problems: record.unattended.problems(view), ..Planned::default() };

    for operation in &record.operations {
        let Some(activity) = operation.activity() else { continue };
        let waiting = match (&operation.work, &operation.state) {
            (Work::Reboot(reboot), _) => reboot.run.activity(),
            (_, State::Waiting(waiting)) => waiting.clone(),
            _ => String::new(),
        };

        planned
            .operations
            .push(Running { waiting, ..running(&activity, &operation.requester.name, Some(operation.started)) });
        add_interruptions(operation, &mut planned, now);
    }

    // Each upload of a restore has a claim too.
    let mut claims: Vec<_> = record.claims.iter().filter(|claim| claim.is_live(now)).collect();
    claims.dedup_by_key(|claim| (claim.activity.kind, claim.requester.clone()));
    planned
        .operations
        .extend(claims.iter().map(|claim| running(&claim.activity, &claim.requester, Some(claim.started))));
    planned.operations.extend(running_moves(view).map(|moving| running(&Activity::of_move(&moving), "", None)));
    planned
}

fn running(activity: &Activity, requester: &str, since: Option<Timestamp>) -> Running {
    Running { summary: activity.to_string(), started_by: requester.into(), since, waiting: String::new() }
}

fn add_interruptions(operation: &Operation, planned: &mut Planned, now: Timestamp) {
    match &operation.work {
        Work::Reboot(reboot) => reboot.add_interruptions(planned, now),
        Work::Procedure(Procedure::Upgrade(rollout)) => {
            planned.machines.extend(rollout.restarting(now).map(String::from))
        }
        _ if has_lasted(operation.touched, UNTOUCHED_SECONDS_MAX, now) => {}
        Work::Procedure(Procedure::Drain(drain)) => {
            planned.workloads.extend(drain.interrupted().into_iter().flatten().cloned())
        }
        Work::Procedure(Procedure::Rebalance(rebalancing)) => planned.workloads.extend(rebalancing.interrupted.clone()),
        Work::Departure(departure) => planned.machines.extend([departure.name.clone()]),
        Work::Queued | Work::Ended => {}
    }
}
