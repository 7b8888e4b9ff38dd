//! Starts a run for the machines that need a reboot while the maintenance window is open, and reports those it skips.

use crate::observations::World;
use crate::procedures::{Effect, has_lasted};
use crate::reboot::{plan, survey};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use skiff_health::{Kind, Problem, Severity, Subject};
use skiff_routes::reboot::{History, Run, Selection};
use skiff_view::View;
use std::collections::BTreeMap;
use std::time::Duration;

const TIMEOUT_SECONDS: u64 = 15 * 60;
/// How often the nodes are queried while the window is open.
const OPEN_INTERVAL: Duration = Duration::from_secs(60);
/// A node that does not respond may only be connecting, so it is queried again before it is left out.
const RETRY_INTERVAL: Duration = Duration::from_secs(3);
const WARNING_ROUND: u32 = 5;
/// A timer does not count the time for which a machine is suspended.
const CLOSED_INTERVAL: Duration = Duration::from_secs(3600);

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Unattended {
    queried: Option<Timestamp>,
    /// In how many queries of this opening each node was left out.
    left_out: BTreeMap<String, u32>,
    skipped: BTreeMap<String, Skip>,
}

/// It lasts until the machine reboots or no longer needs to, or the window is turned off.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Skip {
    boot_id: String,
    since: Timestamp,
    reason: String,
}

impl Unattended {
    pub fn query_at_once(&mut self) {
        self.queried = None;
    }

    fn has_doubts(&self) -> bool {
        self.left_out.values().any(|rounds| *rounds < WARNING_ROUND)
    }

    fn interval(&self) -> Duration {
        if self.has_doubts() { RETRY_INTERVAL } else { OPEN_INTERVAL }
    }

    pub fn is_due(&self, world: World<'_>) -> bool {
        world.window_opened().is_some()
            && self.queried.is_none_or(|queried| has_lasted(queried, self.interval().as_secs(), world.now))
    }

    pub fn pause(&self, world: World<'_>) -> Option<Duration> {
        let until_open = Duration::try_from(world.seen.window.as_ref()?.start.duration_since(world.now));
        Some(until_open.map_or(RETRY_INTERVAL, |pause| pause.min(CLOSED_INTERVAL)))
    }

    /// Selects a machine at most once in each opening, even if it needs a reboot again after every boot.
    pub fn due_run(&mut self, mut history: History, world: World<'_>, effects: &mut Vec<Effect>) -> Option<Run> {
        let opened = world.window_opened()?;
        // The query has become due while the leader observed.
        if world.seen.agents.is_empty() {
            return None;
        }
        if history.window_opened != opened {
            history.window_opened = opened;
            history.window_machines.clear();
        }

        let mut before = std::mem::take(&mut self.left_out);
        if self.queried.replace(world.now).is_none_or(|queried| queried < opened) {
            before.clear();
        }

        let mut choice = plan::choose(&Selection::Window, world);
        choice.machines.retain(|machine| !history.window_machines.contains(&machine.name));
        for (node, message) in choice.rejected.into_iter().chain(choice.unknown) {
            let rounds = before.get(&node).map_or(1, |rounds| rounds + 1);
            self.left_out.insert(node.clone(), rounds);
            if rounds == WARNING_ROUND {
                effects.push(Effect::ReportSkipped { node, message });
            }
        }
        if choice.machines.is_empty() || self.has_doubts() {
            return None;
        }

        history.window_machines.extend(choice.machines.iter().map(|machine| machine.name.clone()));
        Some(plan::new_run(Selection::Window, choice.machines, TIMEOUT_SECONDS, history, world))
    }

    /// `run` is one that has changed in this round.
    pub fn note_skipped(&mut self, run: Option<&Run>, world: World<'_>) {
        for machine in run.into_iter().flat_map(|run| &run.machines) {
            let Some(reason) = machine.skipped_because.clone() else { continue };
            let since = self.skipped.get(&machine.name).map_or(machine.since, |skip| skip.since);
            self.skipped.insert(machine.name.clone(), Skip { boot_id: machine.boot_id.clone(), since, reason });
        }

        self.skipped.retain(|name, skip| {
            let is_current = matches!(world.seen.agents.get(name), Some(Ok(agent)) if !agent.is_needed);
            world.seen.window.is_some() && !is_current && survey::shows_boot(world.view, name, &skip.boot_id)
        });
    }

    pub fn problems(&self, view: &View) -> Vec<Problem> {
        let skipped = self.skipped.iter().filter(|(name, skip)| survey::shows_boot(view, name, &skip.boot_id));
        skipped.map(|(name, skip)| problem(name, skip)).collect()
    }
}

fn problem(name: &str, skip: &Skip) -> Problem {
    let summary = format!("machine {name} needs a reboot, but the maintenance window has skipped it");
    let next_step = format!("correct that, or read `skiff reboot {name} --dry-run` and reboot it yourself");

    Problem {
        evidence: vec![skip.reason.clone()],
        redacted_evidence: Some("an administrator can see why".into()),
        action: Some("tries again when the window next opens".into()),
        ..Problem::new(Kind::RebootSkipped, Subject::machine(name), Severity::Warning, skip.since, summary, next_step)
    }
}
