//! Weighs the faults of successive rounds, and decides.

use super::diagnosis::{self, STALLED_MS, Standard};
use super::round::{Machine, Round};
use skiff_storage::exclusion::{Cause, Exclusion, Scope};
use skiff_types::bug;
use std::collections::{BTreeMap, BTreeSet};

/// A request or a response that takes this long starts the probes, which go on for [`PROBE_MS`].
const TROUBLE_MS: u64 = 250;
const PROBE_MS: u64 = 15_000;
/// A machine is taken out when its fault has lasted this long. Time without the fault counts [`DECAY`] times less
/// against that, so a fault that comes and goes is found too.
const CONFIRM_MS: u64 = 4000;
const DECAY: u64 = 4;
/// A slow probe counts in full only if it takes this long, so a disk that is busy with the pull of an image stays in.
const HUNG_MS: u64 = 5000;
/// A slow monitor stalls no volume, so it gets this many times as long.
const MONITOR_PATIENCE: u64 = 3;
/// One round counts for at most this long, in case the leader was paused. That covers the wait for a silent machine.
const ROUND_MS_MAX: u64 = 2200;
/// How long a machine must work before it returns. This doubles if it fails again within [`RELAPSE_FACTOR`] times that.
const PROBATION_MS: u64 = 20_000;
const PROBATION_MS_MAX: u64 = 3_600_000;
const RELAPSE_FACTOR: u64 = 4;
/// Only monitors need exact clocks. An OSD with a larger skew renews its keys too late.
const OSD_SKEW_MS: u64 = 600_000;
/// A machine's monitor is avoided after this many rounds without its report.
const SILENT_ROUNDS: u32 = 2;

#[derive(Debug, PartialEq)]
pub enum Decision {
    Exclude(Exclusion),
    Readmit(Return),
}

/// Why an exclusion ends.
#[derive(Debug, PartialEq)]
pub enum Return {
    Recovered,
    /// This other machine is missing or faulty.
    Needed(String),
    Replaced,
}

impl std::fmt::Display for Return {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Return::Recovered => f.write_str("it has worked for a while"),
            Return::Needed(other) => write!(f, "node {other} has failed too, and volumes need one of the two"),
            Return::Replaced => f.write_str("its copy is being replaced or removed"),
        }
    }
}

/// The memory of one leader. A new one starts each wait again.
#[derive(Default)]
pub struct Detector {
    last_round_ms: Option<u64>,
    probe_until_ms: u64,
    /// The machines whose copy may lag. `None` until all data has been seen with three copies.
    lagging: Option<BTreeSet<String>>,
    /// By node.
    histories: BTreeMap<String, History>,
}

#[derive(Default)]
struct History {
    faulty_ms: u64,
    /// Since its last report.
    silent_rounds: u32,
    /// While it is out.
    well_ms: u64,
    probation_ms: u64,
    returned_ms: Option<u64>,
}

impl Detector {
    /// Whether the next round should test disks and paths.
    pub fn wants_probes(&self, now_ms: u64) -> bool {
        now_ms < self.probe_until_ms
    }

    /// The silent machine whose monitor the nodes must avoid, if the other monitors can do without it. A hung disk may
    /// have stopped its agent and its OSD, and its monitor would then accept clients and never respond.
    pub fn silent_monitor<'r>(&self, round: &'r Round) -> Option<&'r str> {
        let silent_rounds = |node: &str| self.histories.get(node).map_or(0, |history| history.silent_rounds);
        let is_silent = |machine: &&Machine| machine.has_monitor && silent_rounds(&machine.node) >= SILENT_ROUNDS;
        let silent = round.machines.iter().find(is_silent)?;

        let running = round.others(silent).filter(|other| other.monitor().is_some());
        (running.count() >= 2).then_some(&silent.node)
    }

    pub fn next(&mut self, round: &Round) -> Option<Decision> {
        let last_round_ms = self.last_round_ms.replace(round.now_ms).unwrap_or(round.now_ms);
        let elapsed_ms = round.now_ms.saturating_sub(last_round_ms);
        self.note_lagging(round);

        let faults = self.confirm(round, elapsed_ms.min(ROUND_MS_MAX));
        let is_suspected = self.histories.values().any(|history| history.faulty_ms > 0);
        if is_suspected || round.excluded.is_some() || round.machines.iter().any(shows_trouble) {
            self.probe_until_ms = round.now_ms + PROBE_MS;
        }

        let worst = faults.into_iter().max_by_key(|fault| (fault.scope, is_excluded(round, &fault.node)));
        let decision = match &round.excluded {
            Some(excluded) => self.review(round, excluded, worst, elapsed_ms),
            None => worst.and_then(|fault| self.limit(round, fault)).map(Decision::Exclude),
        };

        self.record(round, decision.as_ref());
        decision
    }

    fn note_lagging(&mut self, round: &Round) {
        let missing = round.machines.iter().filter(|machine| !machine.provides(Scope::Machine));
        let mut missing: BTreeSet<_> = missing.map(|machine| machine.node.clone()).collect();

        match &mut self.lagging {
            _ if missing.is_empty() && round.has_all_copies => self.lagging = Some(missing),
            Some(lagging) => lagging.append(&mut missing),
            None => {}
        }
    }

    /// Returns the faults that have lasted long enough.
    fn confirm(&mut self, round: &Round, elapsed_ms: u64) -> Vec<Exclusion> {
        self.histories.retain(|node, _| round.machines.iter().any(|machine| machine.node == *node));
        let mut confirmed = Vec::new();

        for machine in &round.machines {
            let history = self.histories.entry(machine.node.clone()).or_default();
            history.silent_rounds = if machine.report.is_some() { 0 } else { history.silent_rounds.saturating_add(1) };

            let fault = diagnosis::fault(round, machine, Standard::Member);
            let Some((scope, cause)) = fault.and_then(|cause| Some((scope_of(machine, &cause)?, cause))) else {
                history.faulty_ms = history.faulty_ms.saturating_sub(elapsed_ms / DECAY);
                continue;
            };

            history.faulty_ms = (history.faulty_ms + weigh(machine, &cause, elapsed_ms)).min(CONFIRM_MS);
            if history.faulty_ms >= CONFIRM_MS && round.was_probed || bug!("excluded_at_first_sight") {
                confirmed.push(Exclusion { node: machine.node.clone(), osd: machine.osd.clone(), scope, cause });
            }
        }
        confirmed
    }

    /// As much of an exclusion as the other machines can make up for.
    fn limit(&self, round: &Round, fault: Exclusion) -> Option<Exclusion> {
        let machine = round.machines.iter().find(|machine| machine.node == fault.node)?;
        let others_provide = |scope| round.others(machine).all(|other| other.provides(scope));

        // A copy that is still catching up may not be able to serve, which matters only while volumes work.
        let is_current = self.lagging.as_ref().is_some_and(|lagging| lagging.iter().all(|node| *node == fault.node));
        let is_safe = is_current || round.oldest_request_ms() >= STALLED_MS || bug!("lagging_copy_ignored");
        let may_take_copy = others_provide(Scope::Machine) && is_safe || bug!("second_machine_excluded");

        match (fault.scope, &fault.cause) {
            (Scope::Machine, _) if may_take_copy => Some(fault),
            // After a power cut, no OSD starts until the monitors work.
            (Scope::Monitor, _) | (_, Cause::WrongClock { .. }) if machine.has_monitor => {
                others_provide(Scope::Monitor).then_some(Exclusion { scope: Scope::Monitor, ..fault })
            }
            _ => None,
        }
    }

    /// Decides about the machine that is out. `worst` is the worst confirmed fault of any machine.
    fn review(
        &mut self,
        round: &Round,
        excluded: &Exclusion,
        worst: Option<Exclusion>,
        elapsed_ms: u64,
    ) -> Option<Decision> {
        let Some(machine) = round.machines.iter().find(|machine| machine.osd == excluded.osd) else {
            return Some(Decision::Readmit(Return::Replaced));
        };
        if let Some(missing) = missing_beside(round, machine, excluded.scope).filter(|_| !bug!("never_needed_back")) {
            return Some(Decision::Readmit(Return::Needed(missing.node.clone())));
        }

        let is_well = round.was_probed
            && machine.osd().is_some()
            && diagnosis::fault(round, machine, Standard::Excluded).is_none();
        let history = self.histories.entry(machine.node.clone()).or_default();
        history.well_ms = if is_well { history.well_ms + elapsed_ms.min(ROUND_MS_MAX) } else { 0 };
        if history.well_ms >= history.probation_ms.max(PROBATION_MS) || is_well && bug!("no_probation") {
            return Some(Decision::Readmit(Return::Recovered));
        }

        let worst = worst?;
        if worst.node == excluded.node {
            return self.limit(round, worst).filter(|wider| wider.scope > excluded.scope).map(Decision::Exclude);
        }
        (is_well || worst.scope > excluded.scope).then_some(Decision::Readmit(Return::Needed(worst.node)))
    }

    fn record(&mut self, round: &Round, decision: Option<&Decision>) {
        match (decision, &round.excluded) {
            (Some(Decision::Exclude(exclusion)), None) => {
                let history = self.histories.entry(exclusion.node.clone()).or_default();
                let relapse_ms = history.probation_ms * RELAPSE_FACTOR;
                let has_relapsed = history.returned_ms.take().is_some_and(|at_ms| round.now_ms < at_ms + relapse_ms);

                history.well_ms = 0;
                history.probation_ms = match has_relapsed && !bug!("relapse_forgotten") {
                    true => (history.probation_ms * 2).min(PROBATION_MS_MAX),
                    false => PROBATION_MS,
                };
            }
            (Some(Decision::Readmit(Return::Recovered)), Some(excluded)) => {
                let history = self.histories.entry(excluded.node.clone()).or_default();
                history.faulty_ms = 0;
                history.returned_ms = Some(round.now_ms);
            }
            _ => {}
        }
    }
}

fn is_excluded(round: &Round, node: &str) -> bool {
    round.excluded.as_ref().is_some_and(|excluded| excluded.node == node)
}

/// How much a fault that has lasted `elapsed_ms` counts.
fn weigh(machine: &Machine, cause: &Cause, elapsed_ms: u64) -> u64 {
    let took_ms = match (cause, machine.osd(), machine.monitor()) {
        (Cause::SlowCopy, Some(osd), _) => osd.took_ms,
        (Cause::SlowMonitor, _, Some(monitor)) => monitor.took_ms / MONITOR_PATIENCE,
        _ => HUNG_MS,
    };
    elapsed_ms * took_ms.min(HUNG_MS) / HUNG_MS
}

/// What a fault takes out, or `None` if it does no harm on this machine.
fn scope_of(machine: &Machine, cause: &Cause) -> Option<Scope> {
    let is_monitor_only = match cause {
        Cause::WrongClock { ahead_ms } => ahead_ms.unsigned_abs() < OSD_SKEW_MS,
        cause => *cause == Cause::SlowMonitor,
    };
    if is_monitor_only { machine.has_monitor.then_some(Scope::Monitor) } else { Some(Scope::Machine) }
}

fn shows_trouble(machine: &Machine) -> bool {
    let Some(measurement) = machine.measurement() else { return false };
    let is_slow = measurement.osd.iter().chain(&measurement.monitor).any(|daemon| daemon.took_ms >= TROUBLE_MS);
    let is_electing = measurement.monitor.is_some_and(|monitor| !monitor.is_serving);
    is_slow || is_electing || machine.wait_ms() >= TROUBLE_MS
}

/// Another machine without which the excluded one is needed. An agent that restarts leaves its daemons running.
fn missing_beside<'r>(round: &'r Round, excluded: &'r Machine, scope: Scope) -> Option<&'r Machine> {
    let is_missing = |other: &&Machine| match other.report {
        Some(_) => !other.provides(scope),
        None => (other.has_monitor || scope == Scope::Machine) && round.was_probed && round.is_lost(other),
    };
    round.others(excluded).find(is_missing)
}
