//! Restarts one machine with a staged binary, or continues that trial, and confirms it once it has stayed healthy.
//! After a failure, it waits for the machine to roll itself back.

use super::round::{CallError, Round, has_lasted};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use skiff_routes::operations::{State, UpgradeRequest};
use skiff_routes::upgrade::{Action, MachineStatus};

/// Time beyond a trial's timeout for the machine to start its old binary again.
const ROLLBACK_SECONDS: u64 = 45;
/// A request for a trial is lost if its leader fails first.
const REQUESTS_MAX: u32 = 3;

/// Why a machine that responds is not ready for an upgrade.
pub fn unreadiness(status: &MachineStatus) -> Option<String> {
    let is_rolling_back = status.is_watched && !status.is_on_trial;
    status.problem.clone().or_else(|| is_rolling_back.then(|| "an earlier upgrade is still active".into()))
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Switch {
    /// The index of the target.
    pub index: usize,
    sha256: String,
    requests: u32,
    has_started: bool,
    pub healthy_since: Option<Timestamp>,
    problem: String,
}

impl Switch {
    pub fn new(index: usize, sha256: String) -> Switch {
        Switch {
            index,
            sha256,
            requests: 0,
            has_started: false,
            healthy_since: None,
            problem: "it is restarting".into(),
        }
    }

    pub fn step(&mut self, upgrade: &UpgradeRequest, since: Timestamp, round: &mut Round<'_>) -> State {
        let UpgradeRequest { timeout_seconds, min_ready_seconds, .. } = *upgrade;
        let target = &upgrade.targets[self.index];
        let trial = Action::Try { sha256: self.sha256.clone(), timeout_seconds };
        let confirm = Action::Confirm { sha256: self.sha256.clone() };

        // The restart can cut off the response to the request for a trial, so the status decides.
        if let Some(Err(CallError::Rejected(reason))) = round.response(target, &trial) {
            return State::Failed(reason.clone());
        }
        match round.response(target, &confirm) {
            Some(Ok(_)) => return State::Done,
            Some(Err(error)) => self.problem = error.to_string(),
            None => {}
        }

        let healthy_since = self.healthy_since.take();
        let mut next = Action::Status;
        match round.response(target, &Action::Status) {
            None => {}
            Some(Err(_)) => self.problem = "it does not respond".into(),
            Some(Ok(status)) if status.sha256 == self.sha256 => {
                self.has_started = true;
                match &status.problem {
                    Some(problem) => self.problem.clone_from(problem),
                    None => self.healthy_since = healthy_since.or(Some(round.now)),
                }
            }
            Some(Ok(status)) if status.is_watched => self.has_started |= self.requests > 0,
            Some(Ok(status)) if self.is_untried(status) => {
                self.requests += 1;
                next = trial;
            }
            Some(Ok(status)) => {
                let reason = status.trial_failure.as_deref().unwrap_or("it restarted before the confirmation");
                return State::Failed(format!(
                    "{reason} (last state: {}); the machine has returned to its installed binary",
                    self.problem
                ));
            }
        }

        let problem = &self.problem;
        if has_lasted(since, timeout_seconds.saturating_add(ROLLBACK_SECONDS), round.now) {
            return State::Failed(format!(
                "it has not returned (last state: {problem}); a restart of its service starts its installed binary"
            ));
        }

        let is_proven = self.healthy_since.is_some_and(|since| has_lasted(since, min_ready_seconds, round.now));
        round.call(target, if is_proven { confirm } else { next });
        State::Waiting(match self.healthy_since {
            Some(_) => format!("{target}: checking that it stays healthy for {min_ready_seconds} s"),
            None => format!("{target}: waiting, because {problem}"),
        })
    }

    fn is_untried(&self, status: &MachineStatus) -> bool {
        let may_be_lost = status.trial_failure.is_none() && self.requests < REQUESTS_MAX;
        !self.has_started && (self.requests == 0 || may_be_lost)
    }
}
