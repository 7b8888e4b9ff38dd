//! Turns a request into its plan and its procedure.

use super::drain::{NodeDrain, Purpose};
use super::rebalance::{self, Rebalancing};
use super::round::{Refusal, Round};
use super::upgrade::Rollout;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use skiff_disruption::{Goal, plan_rebalance};
use skiff_routes::operations::{Line, Request, State};
use skiff_view::View;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Procedure {
    Drain(Box<NodeDrain>),
    Rebalance(Box<Rebalancing>),
    Upgrade(Box<Rollout>),
}

#[derive(Debug, Default)]
pub struct Proposal {
    /// `None` if no pod has to move, and no binary to change.
    pub procedure: Option<Procedure>,
    pub lines: Vec<Line>,
}

impl Proposal {
    pub fn new(request: &Request, dry_run: bool, view: &View, now: Timestamp) -> Result<Proposal, Refusal> {
        let (drain, purpose) = match request {
            Request::Drain(drain) => (drain, Purpose::Drain),
            Request::Removal { is_drainable: false, .. } | Request::Deletion { .. } => return Ok(Proposal::default()),
            Request::Removal { drain, force: false, .. } => (drain, Purpose::Removal),
            Request::Removal { drain, force: true, .. } => (drain, Purpose::ForcedRemoval),
            Request::Rebalance { margin, max } => {
                return Ok(Proposal::rebalance(Goal::Balance { margin: *margin, max: *max }, dry_run, view, now));
            }
            Request::Upgrade(upgrade) => {
                let procedure = Procedure::Upgrade(Box::new(Rollout::new(upgrade.clone(), now)));
                return Ok(Proposal { procedure: Some(procedure), lines: Vec::new() });
            }
        };

        let (drain, lines) = NodeDrain::plan(drain, purpose, view, now)?;
        Ok(Proposal { procedure: Some(Procedure::Drain(Box::new(drain))), lines })
    }

    /// A real run prints each move as it begins.
    fn rebalance(goal: Goal, dry_run: bool, view: &View, now: Timestamp) -> Proposal {
        let moves = plan_rebalance(view, goal, now);
        if moves.is_empty() {
            let line = Line::Stdout("No pod would be much better off on another node.".into());
            return Proposal { procedure: None, lines: vec![line] };
        }

        let shown = if dry_run { &moves[..] } else { &[] };
        let lines = shown.iter().flat_map(|planned| rebalance::describe(planned, "would move")).collect();
        Proposal { procedure: Some(Procedure::Rebalance(Box::new(Rebalancing::new(moves, now)))), lines }
    }
}

impl Procedure {
    /// Call it at least once a second while the state is open.
    pub fn step(&mut self, round: &mut Round<'_>) -> State {
        match self {
            Procedure::Drain(drain) => drain.step(round),
            Procedure::Upgrade(rollout) => rollout.step(round),
            Procedure::Rebalance(rebalancing) => match rebalancing.step(rebalance::MOVE_SECONDS_MAX, round) {
                State::Failed(reason) => State::Failed(format!("{reason}: nothing more is moved")),
                state => state,
            },
        }
    }

    /// Gives the current step its full time again.
    pub fn restart_timers(&mut self, now: Timestamp) {
        match self {
            Procedure::Drain(drain) => drain.since = now,
            Procedure::Rebalance(rebalancing) => rebalancing.since = now,
            Procedure::Upgrade(rollout) => rollout.restart_timers(now),
        }
    }
}
