//! Selects the machines of a run, and describes what their reboots will interrupt.

use super::survey;
use crate::observations::World;
use crate::procedures::Refusal;
use skiff_base::quorum::Quorum;
use skiff_disruption::{Cost, Disruption, Fate, Hold, Limits, Note, PodCost, Promises, Question, cost};
use skiff_routes::reboot::{History, Machine, Plan, PlannedMachine, Run, Selection, Step};
use skiff_view::View;
use std::collections::BTreeMap;

#[derive(Debug, Default, PartialEq)]
pub struct Choice {
    pub machines: Vec<Machine>,
    /// The selected machines that cannot be rebooted, each with a sentence that says why.
    pub rejected: BTreeMap<String, String>,
    /// The machines that may need a reboot, for all that is known.
    pub unknown: BTreeMap<String, String>,
}

pub fn candidates(selection: &Selection, world: World<'_>) -> Vec<String> {
    let mut nodes = world.node_names();
    if let Selection::Named(names) = selection {
        nodes.retain(|name| names.contains(name));
    }
    nodes
}

pub fn choose(selection: &Selection, world: World<'_>) -> Choice {
    let if_needed = matches!(selection, Selection::Needed | Selection::Window);
    let mut choice = Choice::default();

    for name in candidates(selection, world) {
        let Some(response) = world.seen.agents.get(&name) else { continue };
        let obstacle = match (response, survey::obstacle(&name, world)) {
            (Err(error), _) if if_needed => {
                choice.unknown.insert(name.clone(), format!("node {name} is left out, because {error}"));
                continue;
            }
            (Err(error), _) => error.clone(),
            (Ok(agent), _) if if_needed && !agent.is_needed => continue,
            (Ok(_), Some(obstacle)) => obstacle,
            (Ok(agent), None) => {
                let boot_id = agent.boot_id.clone();
                choice.machines.push(Machine { name, boot_id, keeps_pods: agent.keeps_pods, ..Machine::default() });
                continue;
            }
        };
        choice.rejected.insert(name.clone(), format!("node {name} cannot be rebooted: {obstacle}"));
    }
    choice
}

/// Each machine is checked at its turn. Checking this one at the start reports most objections without a wait.
pub fn sample<'m>(machines: &'m [Machine], world: World<'_>) -> Option<&'m String> {
    machines.iter().map(|machine| &machine.name).max_by_key(|name| world.voter(name).is_some())
}

/// Fails unless every selected machine can be rebooted. `admission` counts only if there is one.
pub fn select(selection: &Selection, admission: Result<(), Refusal>, world: World<'_>) -> Result<Choice, Refusal> {
    let nodes = world.node_names();
    if let Selection::Named(names) = selection
        && let Some(name) = names.iter().find(|name| !nodes.contains(name))
    {
        return Err(Refusal::NoSuchNode(name.clone()));
    }

    let choice = choose(selection, world);
    if !choice.machines.is_empty() || !choice.rejected.is_empty() {
        admission.map_err(|refusal| Refusal::Excluded(format!("nothing was rebooted, because {refusal}")))?;
    }
    reject_if_any(choice.rejected.values())?;
    reject_if_any(sample(&choice.machines, world).and_then(|name| survey::objection(name, world)))?;
    Ok(choice)
}

pub fn reject_if_any(reasons: impl IntoIterator<Item = impl ToString>) -> Result<(), Refusal> {
    sentences(reasons)
        .map_or(Ok(()), |reasons| Err(Refusal::Objection(format!("nothing was rebooted, because {reasons}"))))
}

/// `None` for an empty list.
pub fn sentences(reasons: impl IntoIterator<Item = impl ToString>) -> Option<String> {
    reasons.into_iter().map(|reason| reason.to_string()).reduce(|all, next| all + "; " + &next)
}

/// Agents go first, because a fault of the new kernel costs least there.
pub fn new_run(
    selection: Selection,
    mut machines: Vec<Machine>,
    timeout_seconds: u64,
    history: History,
    world: World<'_>,
) -> Run {
    machines.sort_by_key(|machine| (machine.name == world.seen.leader, world.voter(&machine.name).is_some()));

    Run { started: world.now, selection, timeout_seconds, machines, history, ..Run::default() }
}

pub fn cost_of(machine: &Machine, view: &View, world: World<'_>) -> Cost {
    cost(view, &Question { voters: &world.seen.voters, ..Question::new(Disruption::Reboot, &machine.name, world.now) })
}

pub struct Forecast {
    pub plan: Plan,
    pub promises: Promises,
    pub objections: Vec<Note>,
}

/// Covers the machines that have yet to be drained. Each finds the pods where the earlier ones have left them.
pub fn forecast(run: &Run, limits: Limits, world: World<'_>) -> Forecast {
    let mut plan = Plan { reboot_seconds: run.history.reboot_seconds, is_enforced: true, ..Plan::default() };
    if !matches!(run.selection, Selection::Named(_)) {
        let nodes = world.node_names();
        let bare = world.seen.voters.iter().filter(|voter| !nodes.contains(&voter.name));
        plan.notes.extend(bare.map(|voter| format!("server {} is left out, because it has no agent", voter.name)));
    }

    let mut costs: Vec<Cost> = Vec::new();
    let mut objections = Vec::new();
    for machine in run.machines.iter().filter(|machine| matches!(machine.step, Step::Pending | Step::Draining)) {
        let cost = cost_of(machine, costs.last().map_or(world.view, |cost| &cost.after), world);
        objections.extend(limits.objections(Disruption::Reboot, &cost));
        plan.machines.push(describe(&machine.name, &cost, world));
        costs.push(cost);
    }
    Forecast { plan, promises: Promises::new(limits, &costs), objections }
}

fn describe(name: &str, cost: &Cost, world: World<'_>) -> PlannedMachine {
    let mut planned = PlannedMachine { name: name.into(), ..PlannedMachine::default() };
    let mut pods: Vec<_> = cost.pods.iter().collect();
    pods.sort_by_key(|cost| cost.key());

    for cost in pods {
        let key = cost.key();
        match &cost.fate {
            Fate::WithNode | Fate::Terminating => {}
            Fate::Replaced { .. } => planned.replaced += 1,
            Fate::Restarted { .. } => planned.restarted.push(key.to_string()),
            Fate::Ends => planned.lost.push(key.to_string()),
            Fate::Waits(obstacle) | Fate::Down(obstacle) => {
                planned.interrupted.push(format!("the pod {key}, because {}", obstacle.cause()));
            }
            Fate::Finishes | Fate::Aborted | Fate::Blocks(_) => planned.warnings.push(cost.summary()),
        }
        planned.warnings.extend(warnings(cost));
    }

    let pulling: Vec<_> = cost.pods.iter().filter(|cost| cost.needs_pull).map(|cost| cost.key().to_string()).collect();
    if !pulling.is_empty() {
        planned
            .warnings
            .push(format!("the run stops unless another node can pull the images of {}", pulling.join(", ")));
    }
    if cost.quorum == Quorum::TooFewServers {
        planned.interrupted.push("the API and failover, because the cluster has fewer than three servers".into());
    }
    let busy = world.seen.agents.get(name).and_then(|response| response.as_ref().ok()?.busy.as_ref());
    planned.warnings.extend(busy.map(|busy| format!("the reboot waits while {busy}")));
    planned
}

fn warnings(cost: &PodCost) -> Vec<String> {
    let mut warnings = cost.remarks();

    if cost.holds.iter().any(|hold| matches!(hold, Hold::Grace(_))) {
        warnings.push(format!("the pod {} has until the timeout to stop; then the machine shuts down", cost.key()));
    }
    warnings
}
