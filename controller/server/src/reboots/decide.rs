//! Decides the next action for the machine whose turn it is. Every action can be repeated, by any leader.

use skiff_routes::reboot::{Cancel, Step};

/// The boot in which the machine's agent responds, compared with the one that the run is to end.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub enum Boot {
    #[default]
    Same,
    New,
    Unknown,
}

#[derive(Clone, Debug, Default)]
pub struct Facts {
    pub boot: Boot,
    pub is_cordoned: bool,
    /// Why the machine must not go down now.
    pub objection: Option<String>,
    /// What the step still waits for: pods that leave, the node and its server, or pods and copies that return.
    pub unfinished: Option<String>,
    /// The machine has the leader, and the other servers have a quorum without it.
    pub can_hand_over: bool,
    /// Its agent has accepted this leader's request to reboot.
    pub is_requested: bool,
    pub is_overdue: bool,
    pub cancel: Option<Cancel>,
    /// The run is unattended, and the maintenance window is not open.
    pub is_outside_window: bool,
}

#[derive(Clone, Debug, PartialEq)]
pub enum Action {
    Wait(String),
    Enter(Step),
    /// Undoes the run's cordon first.
    Release(Step),
    Cordon,
    /// Evicts pods, and waits.
    Evict(String),
    HandOver,
    Reboot,
    /// A machine that was being drained is taken back into use.
    Stop(String),
}

pub fn next(step: Step, facts: &Facts) -> Action {
    let action = match step {
        Step::Pending => pending(facts),
        Step::Draining => draining(facts),
        Step::Rebooting => rebooting(facts),
        Step::Settling if facts.cancel.is_some() => Action::Enter(Step::Done),
        Step::Settling => facts.unfinished.clone().map_or(Action::Enter(Step::Done), Action::Wait),
        Step::Done | Step::Skipped | Step::Abandoned | Step::Unknown => Action::Enter(step),
    };

    match action {
        Action::Wait(reason) | Action::Evict(reason) if facts.is_overdue => Action::Stop(reason),
        action => action,
    }
}

fn pending(facts: &Facts) -> Action {
    match facts {
        Facts { boot: Boot::New, .. } => Action::Enter(Step::Done),
        Facts { cancel: Some(_), .. } | Facts { is_outside_window: true, .. } => Action::Enter(Step::Skipped),
        Facts { objection: Some(objection), .. } => Action::Wait(objection.clone()),
        _ => Action::Enter(Step::Draining),
    }
}

fn draining(facts: &Facts) -> Action {
    match facts {
        Facts { boot: Boot::New, .. } => Action::Enter(Step::Rebooting),
        Facts { cancel: Some(_), .. } => Action::Release(Step::Skipped),
        Facts { is_cordoned: false, .. } => Action::Cordon,
        Facts { unfinished: Some(pods), .. } => Action::Evict(pods.clone()),
        Facts { objection: Some(objection), .. } => Action::Wait(objection.clone()),
        Facts { can_hand_over: true, .. } => Action::HandOver,
        _ => Action::Enter(Step::Rebooting),
    }
}

fn rebooting(facts: &Facts) -> Action {
    let gives_up = facts.cancel == Some(Cancel::AtOnce);

    match facts {
        Facts { boot: Boot::New, unfinished: None, .. } => Action::Release(Step::Settling),
        Facts { boot: Boot::Same, objection: None, .. } if gives_up => Action::Release(Step::Skipped),
        _ if gives_up => Action::Enter(Step::Abandoned),
        Facts { boot: Boot::New, unfinished: Some(reason), .. } => Action::Wait(reason.clone()),
        Facts { boot: Boot::Unknown, .. } => Action::Wait("its agent has not connected since it went down".into()),
        Facts { is_requested: true, .. } => Action::Wait("its shutdown and boot have not finished".into()),
        // A new leader, or a resumed run, checks again.
        Facts { objection: Some(objection), .. } => Action::Wait(objection.clone()),
        Facts { can_hand_over: true, .. } => Action::HandOver,
        _ => Action::Reboot,
    }
}

/// Completes "the reboot has stopped, because".
pub fn stop_summary(name: &str, step: Step, boot: Boot) -> String {
    match (step, boot) {
        (Step::Pending, _) => format!("the cluster cannot spare machine {name}"),
        (Step::Draining, _) => format!("machine {name} could not be drained"),
        (Step::Rebooting, Boot::Same) => format!("machine {name} did not go down"),
        (Step::Rebooting, _) => format!("machine {name} did not return"),
        _ => format!("the pods or volumes of machine {name} did not recover"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use Action::{Cordon, Enter, Evict, HandOver, Reboot, Release, Stop, Wait};
    use Step::{Abandoned, Done, Draining, Pending, Rebooting, Settling, Skipped};

    fn facts(words: &str) -> Facts {
        let has = |word: &str| words.split(' ').any(|given| given == word);
        let boot = [("new", Boot::New), ("away", Boot::Unknown)].into_iter().find(|(word, _)| has(word));
        let cancel = [("cancel", Cancel::AfterMachine), ("give-up", Cancel::AtOnce)];

        Facts {
            boot: boot.map_or(Boot::Same, |(_, boot)| boot),
            is_cordoned: has("cordoned"),
            objection: has("objection").then(|| "objection".into()),
            unfinished: has("unfinished").then(|| "unfinished".into()),
            can_hand_over: has("leader"),
            is_requested: has("requested"),
            is_overdue: has("overdue"),
            cancel: cancel.into_iter().find(|(word, _)| has(word)).map(|(_, cancel)| cancel),
            is_outside_window: has("closed"),
        }
    }

    #[test]
    fn each_step_has_its_conditions() {
        let away = || "its agent has not connected since it went down".to_owned();

        for (step, words, expected) in [
            (Pending, "", Enter(Draining)),
            (Pending, "objection", Wait("objection".into())),
            (Pending, "objection overdue", Stop("objection".into())),
            (Pending, "new", Enter(Done)),
            (Pending, "closed", Enter(Skipped)),
            (Pending, "cancel objection", Enter(Skipped)),
            (Draining, "unfinished", Cordon),
            (Draining, "cordoned unfinished leader", Evict("unfinished".into())),
            (Draining, "cordoned unfinished overdue", Stop("unfinished".into())),
            (Draining, "cordoned objection", Wait("objection".into())),
            (Draining, "cordoned leader", HandOver),
            (Draining, "cordoned closed", Enter(Rebooting)),
            (Draining, "cordoned cancel", Release(Skipped)),
            (Rebooting, "", Reboot),
            (Rebooting, "leader", HandOver),
            (Rebooting, "objection", Wait("objection".into())),
            (Rebooting, "requested", Wait("its shutdown and boot have not finished".into())),
            (Rebooting, "away cancel", Wait(away())),
            (Rebooting, "away overdue", Stop(away())),
            (Rebooting, "away give-up", Enter(Abandoned)),
            (Rebooting, "give-up", Release(Skipped)),
            (Rebooting, "new unfinished", Wait("unfinished".into())),
            (Rebooting, "new overdue", Release(Settling)),
            (Settling, "new unfinished", Wait("unfinished".into())),
            (Settling, "new unfinished overdue", Stop("unfinished".into())),
            (Settling, "new", Enter(Done)),
        ] {
            assert_eq!(next(step, &facts(words)), expected, "{step:?} with {words:?}");
        }
    }
}
