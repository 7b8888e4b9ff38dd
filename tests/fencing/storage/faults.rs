//! Three storage machines suffer one fault after another, and the real detector decides on their noisy measurements.

use super::Outcome;
use skiff_storage::exclusion::{Exclusion, Scope};
use skiff_storage::measured::{DaemonMeasurement, Measurement};
use skiff_storage_controller::faults::{ClockOffset, Decision, Detector, Machine, Report, Return, Round};
use skiff_test_support::Random;

pub const INNOCENT: &str = "a machine without a lasting fault was taken out";
pub const SECOND: &str = "a machine is out although another one is missing";
pub const STOPPED: &str = "volumes that worked were stopped, because a copy was still catching up";
const STALLED: &str = "one faulty machine has stalled the volumes for too long";
pub const EARLY: &str = "a machine returned before it had worked for a while";
pub const FLAPPING: &str = "a machine that keeps failing keeps returning";
const KEPT_OUT: &str = "a machine that works is still out";

const NODES: [&str; 3] = ["a", "b", "c"];
/// What remains of 20 s after the monitors' election, the OSD's read lease and the start of a moved pod.
const DECISION_MS_MAX: u64 = 12_000;
/// A slow disk lets volumes commit meanwhile.
const SLOW_DECISION_MS_MAX: u64 = 25_000;
const EPISODES: usize = 12;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Fault {
    Busy,
    /// One disk is slow for up to 8 s.
    Hiccup,
    AgentRestart,
    PowerCut,
    HungDisk,
    HungDiskAndAgent,
    SlowDisk,
    BrokenPath,
    LeadersPath,
    WrongClock,
    /// The disk hangs again soon after each return.
    Relapses,
    /// The disk is slow, and another machine loses power, before or after that began.
    BesidePowerCut {
        is_first: bool,
    },
    /// The disk is slow while another machine catches up.
    BesideRebuild,
}

const FAULTS: [Fault; 14] = [
    Fault::Busy,
    Fault::Hiccup,
    Fault::AgentRestart,
    Fault::PowerCut,
    Fault::HungDisk,
    Fault::HungDiskAndAgent,
    Fault::SlowDisk,
    Fault::BrokenPath,
    Fault::LeadersPath,
    Fault::WrongClock,
    Fault::Relapses,
    Fault::BesidePowerCut { is_first: true },
    Fault::BesidePowerCut { is_first: false },
    Fault::BesideRebuild,
];

/// The true state of a machine.
#[derive(Clone, Copy, Default)]
struct State {
    is_off: bool,
    is_silent: bool,
    is_lagging: bool,
    hung_since_ms: Option<u64>,
    write_ms: u64,
    clock_ms: i64,
    cut_from: Option<usize>,
}

impl State {
    fn stalls_volumes(&self) -> bool {
        self.hung_since_ms.is_some() || self.cut_from.is_some()
    }
}

#[derive(Default)]
struct World {
    now_ms: u64,
    states: [State; 3],
    detector: Detector,
    excluded: Option<Exclusion>,
    /// The machines that may be taken out now.
    guilty: Vec<usize>,
    is_busy: bool,
    /// Since when a machine has been harming the others, and has been missing beside an excluded one.
    harm_since_ms: Option<u64>,
    second_since_ms: Option<u64>,
    healed_ms: u64,
    exclusions: usize,
}

pub fn run(seed: u64) -> Outcome {
    let mut random = Random::new(seed);
    let mut world = World::default();
    world.pass(&mut random, 5000)?;

    for _ in 0..EPISODES {
        let fault = FAULTS[random.below(FAULTS.len() as u64) as usize];
        let victim = random.below(3) as usize;
        let other = (victim + 1 + random.below(2) as usize) % 3;
        world.suffer(&mut random, fault, victim, other)?;

        world.heal();
        world.pass_until_readmitted(&mut random)?;
        world.guilty.clear();
        world.pass(&mut random, 30_000)?;
    }
    Ok(world.exclusions)
}

impl World {
    fn suffer(&mut self, random: &mut Random, fault: Fault, victim: usize, other: usize) -> Result<(), &'static str> {
        let hung = State { hung_since_ms: Some(self.now_ms), ..State::default() };
        let slow = State { write_ms: 1200 + random.below(3000), ..State::default() };
        let off = State { is_off: true, ..State::default() };
        let mut length_ms = 15_000 + random.below(60_000);
        self.guilty = vec![victim];

        match fault {
            Fault::Busy => self.is_busy = true,
            Fault::Hiccup => {
                self.states[victim].write_ms = 1500;
                length_ms = random.below(8000);
            }
            Fault::AgentRestart => self.states[victim].is_silent = true,
            Fault::PowerCut => self.states[victim] = off,
            Fault::HungDisk => self.states[victim] = hung,
            Fault::HungDiskAndAgent => self.states[victim] = State { is_silent: true, ..hung },
            Fault::SlowDisk => self.states[victim] = slow,
            Fault::BrokenPath | Fault::LeadersPath => {
                self.states[victim].cut_from = Some(other);
                self.states[victim].is_silent = fault == Fault::LeadersPath;
                self.states[other].cut_from = Some(victim);
                self.guilty.extend((fault == Fault::BrokenPath).then_some(other));
            }
            Fault::WrongClock => self.states[victim].clock_ms = [-2000, 1500, 86_400_000][random.below(3) as usize],
            Fault::Relapses => return self.relapse(random, victim),
            Fault::BesidePowerCut { is_first } => {
                let order = if is_first { [(victim, slow), (other, off)] } else { [(other, off), (victim, slow)] };
                for (machine, state) in order {
                    self.states[machine] = state;
                    self.pass(random, 15_000)?;
                }
            }
            Fault::BesideRebuild => {
                self.states[other] = off;
                self.pass(random, 10_000)?;
                self.states[other] = State { is_lagging: true, ..State::default() };
                self.states[victim] = State { write_ms: 1200, ..slow };
            }
        }

        if matches!(fault, Fault::Busy | Fault::Hiccup | Fault::AgentRestart | Fault::PowerCut) {
            self.guilty.clear();
        }
        self.pass(random, length_ms)
    }

    fn relapse(&mut self, random: &mut Random, victim: usize) -> Result<(), &'static str> {
        let end_ms = self.now_ms + 600_000;
        let before = self.exclusions;

        while self.now_ms < end_ms {
            self.states[victim].hung_since_ms = Some(self.now_ms);
            self.pass(random, 15_000)?;
            self.heal();
            self.pass_until_readmitted(random)?;
        }
        if self.exclusions - before > 6 { Err(FLAPPING) } else { Ok(()) }
    }

    fn heal(&mut self) {
        self.states = Default::default();
        self.is_busy = false;
        self.healed_ms = self.now_ms;
    }

    fn pass_until_readmitted(&mut self, random: &mut Random) -> Result<(), &'static str> {
        while self.excluded.is_some() {
            self.pass(random, 1)?;
            if self.now_ms > self.healed_ms + 3_700_000 {
                return Err(KEPT_OUT);
            }
        }
        Ok(())
    }

    fn pass(&mut self, random: &mut Random, length_ms: u64) -> Result<(), &'static str> {
        let end_ms = self.now_ms + length_ms;
        while self.now_ms < end_ms {
            let was_probed = self.detector.wants_probes(self.now_ms);
            self.now_ms += if was_probed && self.excluded.is_none() { 1000 + random.below(600) } else { 2000 };

            let machines = (0..3).map(|index| self.measure(random, index, was_probed)).collect();
            let has_all_copies = self.states.iter().all(|state| !state.is_off && !state.is_lagging);
            let round =
                Round { now_ms: self.now_ms, was_probed, has_all_copies, machines, excluded: self.excluded.clone() };
            if let Some(decision) = self.detector.next(&round) {
                self.apply(decision)?;
            }
            self.check()?;
        }
        Ok(())
    }

    fn out(&self) -> Option<usize> {
        NODES.iter().position(|node| self.excluded.as_ref().is_some_and(|excluded| excluded.node == *node))
    }

    fn is_copy_out(&self, index: usize) -> bool {
        self.out() == Some(index) && self.excluded.as_ref().is_some_and(|excluded| excluded.scope == Scope::Machine)
    }

    /// Whether a machine that is in the I/O path has such a fault. A broken path needs both its ends.
    fn any_in_path(&self, has_fault: fn(&State) -> bool) -> bool {
        let is_in_path = |index: usize| !self.is_copy_out(index);
        let harms = |(index, state): (usize, &State)| {
            has_fault(state) && is_in_path(index) && state.cut_from.is_none_or(is_in_path)
        };
        self.states.iter().enumerate().any(harms)
    }

    fn measure(&self, random: &mut Random, index: usize, was_probed: bool) -> Machine {
        let state = self.states[index];
        let queued_ms = if self.is_busy { 500 + random.below(2500) } else { random.below(40) };
        let write_ms = state.hung_since_ms.map_or(state.write_ms + queued_ms, |since_ms| self.now_ms - since_ms + 1500);
        let took_ms = if was_probed { write_ms } else { random.below(20) };

        let slowest_ms = if self.any_in_path(|state| state.write_ms > 0) { 300 + random.below(900) } else { queued_ms };
        let stalled_since_ms = self.harm_since_ms.filter(|_| self.any_in_path(State::stalls_volumes));
        let peers = (0..3).filter(|peer| was_probed && (self.states[*peer].is_off || state.cut_from == Some(*peer)));
        let measurement = Measurement {
            osd: Some(DaemonMeasurement { is_serving: !self.is_copy_out(index), took_ms }),
            monitor: Some(DaemonMeasurement { is_serving: self.out() != Some(index), took_ms }),
            oldest_request_ms: stalled_since_ms.map_or(slowest_ms, |since_ms| self.now_ms - since_ms + 1000),
            unreachable: peers.map(|peer| NODES[peer].into()).collect(),
            ..Measurement::default()
        };

        let delay_ms = random.below(if self.is_busy { 1500 } else { 30 }) as i64;
        let clock = ClockOffset { min_ms: state.clock_ms - 5, max_ms: state.clock_ms + delay_ms };
        Machine {
            node: NODES[index].into(),
            osd: format!("osd-{index}"),
            has_monitor: true,
            pods: index % 2,
            report: (!state.is_off && !state.is_silent).then_some(Report { measurement, clock }),
        }
    }

    fn apply(&mut self, decision: Decision) -> Result<(), &'static str> {
        match decision {
            Decision::Exclude(exclusion) => self.excluded = Some(exclusion),
            Decision::Readmit(Return::Recovered) if self.now_ms < self.healed_ms + 15_000 => return Err(EARLY),
            Decision::Readmit(_) => {
                self.excluded = None;
                return Ok(());
            }
        }

        self.exclusions += 1;
        if !self.out().is_some_and(|out| self.guilty.contains(&out)) {
            Err(INNOCENT)
        } else if self.states.iter().any(|state| state.is_off) {
            Err(SECOND)
        } else if self.states.iter().any(|state| state.is_lagging) && (0..3).any(|index| self.is_copy_out(index)) {
            Err(STOPPED)
        } else {
            Ok(())
        }
    }

    fn check(&mut self) -> Result<(), &'static str> {
        let is_short = self.states.iter().any(|state| state.is_off || state.is_lagging);
        let has_wrong_clock = (0..3).any(|index| self.states[index].clock_ms != 0 && self.out() != Some(index));
        let is_harmed = has_wrong_clock || self.any_in_path(|state| state.stalls_volumes() || state.write_ms > 0);
        let is_second = self.excluded.is_some() && self.states.iter().any(|state| state.is_off);

        self.harm_since_ms = self.harm_since_ms.or(Some(self.now_ms)).filter(|_| is_harmed && !is_short);
        self.second_since_ms = self.second_since_ms.or(Some(self.now_ms)).filter(|_| is_second);
        let limit_ms =
            if self.any_in_path(|state| state.write_ms > 0) { SLOW_DECISION_MS_MAX } else { DECISION_MS_MAX };
        if self.harm_since_ms.is_some_and(|since_ms| self.now_ms > since_ms + limit_ms) {
            return Err(STALLED);
        }
        if self.second_since_ms.is_some_and(|since_ms| self.now_ms > since_ms + 4000) { Err(SECOND) } else { Ok(()) }
    }
}
