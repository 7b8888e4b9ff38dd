//! Names the faults that one round of measurements shows. One round proves nothing: see [`super::Detector`].

use super::round::{Machine, Round};
use skiff_storage::exclusion::{Cause, Choice};
use skiff_storage::measured::DaemonMeasurement;
use skiff_types::bug;
use std::cmp::Reverse;

/// A daemon is slow if the two synced writes of its probe take this long, and [`SLOW_FACTOR`] times as long as any
/// other's.
const SLOW_MS: u64 = 1000;
const SLOW_FACTOR: u64 = 8;
/// Requests that are older than this are stalled, and not merely queued.
pub(super) const STALLED_MS: u64 = 3000;
/// A monitor's lease lasts 1 s, and its end is a time of day.
const SKEW_MS: u64 = 900;

/// How a machine is judged. One that is out must do twice as well to return, so that it does not go back and forth.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Standard {
    Member,
    Excluded,
}

impl Standard {
    fn limit(self, for_member: u64) -> u64 {
        if self == Standard::Excluded { for_member / 2 } else { for_member }
    }
}

/// The worst fault of a machine.
pub(super) fn fault(round: &Round, machine: &Machine, standard: Standard) -> Option<Cause> {
    if round.is_lost(machine) {
        return None;
    }

    let is_slow = |daemon| is_slow(round, machine, daemon, standard);
    is_slow(Machine::osd)
        .then_some(Cause::SlowCopy)
        .or_else(|| broken_path(round, machine, standard))
        .or_else(|| is_unresponsive(round, machine).then_some(Cause::Unresponsive))
        .or_else(|| wrong_clock(round, machine, standard))
        .or_else(|| is_slow(Machine::monitor).then_some(Cause::SlowMonitor))
}

fn is_slow(
    round: &Round,
    machine: &Machine,
    daemon: fn(&Machine) -> Option<DaemonMeasurement>,
    standard: Standard,
) -> bool {
    let Some(own) = daemon(machine) else { return false };
    let Some(slowest_other_ms) = round.others(machine).filter_map(daemon).map(|other| other.took_ms).max() else {
        return false;
    };

    let is_outlier = own.took_ms >= slowest_other_ms.saturating_mul(standard.limit(SLOW_FACTOR));
    own.took_ms >= standard.limit(SLOW_MS) && (is_outlier || bug!("busy_machine_blamed"))
}

/// The machines between which and this one the network does not work. A stopped OSD refuses the probes, and a hung one
/// may not respond to them, so they prove nothing about the path.
fn unreached<'r>(round: &'r Round, machine: &'r Machine) -> Vec<&'r Machine> {
    let is_down = |machine: &Machine| {
        let is_hung = is_slow(round, machine, Machine::osd, Standard::Member);
        round.is_lost(machine) || is_hung || machine.report.is_some() && machine.osd().is_none()
    };
    let fails = |from: &Machine, to: &Machine| from.cannot_reach(to) && !is_down(to);

    round.others(machine).filter(|other| fails(machine, other) || fails(other, machine)).collect()
}

/// A machine is at fault if all paths work without it.
fn broken_path(round: &Round, machine: &Machine, standard: Standard) -> Option<Cause> {
    let peers = unreached(round, machine);
    let is_only_cause = |other| unreached(round, other).iter().all(|end| end.node == machine.node);
    if peers.is_empty() || standard == Standard::Member && !round.others(machine).all(is_only_cause) {
        return None;
    }

    let [peer] = peers[..] else {
        return Some(Cause::CutOff { peers: peers.iter().map(|peer| peer.node.clone()).collect() });
    };

    // The leader could move no pod to a machine that it does not reach.
    let rank = |end: &Machine| (end.report.is_none(), Reverse(end.pods), end.node.clone());
    let choice = match (machine.report.is_some(), peer.report.is_some()) {
        _ if rank(machine) < rank(peer) && standard == Standard::Member => return None,
        (false, true) => Choice::NoReport,
        _ if machine.pods != peer.pods => Choice::FewerPods,
        _ => Choice::Name,
    };
    Some(Cause::BrokenPath { peer: peer.node.clone(), choice })
}

/// A hung disk can stop the agent too. Its machine is then the only one that is not known to work.
fn is_unresponsive(round: &Round, machine: &Machine) -> bool {
    let works =
        |other: &Machine| other.osd().is_some_and(|osd| osd.took_ms < SLOW_MS) && unreached(round, other).is_empty();
    let is_stalled = round.machines.iter().any(|other| other.wait_ms() >= STALLED_MS) || bug!("silent_agent_blamed");
    machine.report.is_none() && is_stalled && round.others(machine).all(works)
}

/// A clock is wrong if it differs from those of the other monitors, and these agree.
fn wrong_clock(round: &Round, machine: &Machine, standard: Standard) -> Option<Cause> {
    let own = machine.report.as_ref()?.clock;
    let monitors = round.others(machine).filter(|other| other.has_monitor);
    let others: Vec<_> = monitors.filter_map(|other| Some(other.report.as_ref()?.clock)).collect();

    let agree = others.iter().all(|one| others.iter().all(|other| one.ahead_of(*other).unsigned_abs() < SKEW_MS));
    let ahead_ms = others.iter().map(|other| own.ahead_of(*other)).min_by_key(|ahead_ms| ahead_ms.unsigned_abs())?;
    let is_wrong = others.len() >= 2 && agree && ahead_ms.unsigned_abs() >= standard.limit(SKEW_MS);
    is_wrong.then_some(Cause::WrongClock { ahead_ms })
}
