//! Simulation of replicated storage: the real attach and lease protocols, against a Ceph that delays and loses calls,
//! and the real detector of faulty machines.

mod attach;
mod ceph;
mod faults;
mod lease;

use ceph::Ceph;
use std::sync::Arc;

const SEEDS: u64 = 200;
const SEEDS_FOR_A_BUG: u64 = 5000;

/// The number of failovers, or the invariant that was broken.
type Outcome = Result<usize, &'static str>;
type Scenario = fn(u64) -> Outcome;

const ATTACH: Scenario = |seed| simulate(seed, attach::run);
const LEASE: Scenario = |seed| simulate(seed, lease::run);
const FAULTS: Scenario = faults::run;

const BUGS: [(&str, Scenario, &str); 19] = [
    ("attached_without_blocklist", ATTACH, attach::STALE_WRITE),
    ("blocklist_error_ignored", ATTACH, attach::STALE_WRITE),
    ("blocklist_expires", ATTACH, attach::STALE_WRITE),
    ("running_client_unblocked", ATTACH, attach::STALE_WRITE),
    ("conflict_ignored", ATTACH, attach::STALE_WRITE),
    ("stale_attachment_accepted", ATTACH, attach::STOLEN),
    ("fenced_without_notice", ATTACH, attach::UNAWARE),
    ("conflict_ignored", LEASE, lease::RUNS_TWICE),
    ("revoked_lease_renewed", LEASE, lease::RUNS_TWICE),
    ("revoked_without_waiting", LEASE, lease::RUNS_TWICE),
    ("lease_counts_from_the_response", LEASE, lease::RUNS_TWICE),
    ("busy_machine_blamed", FAULTS, faults::INNOCENT),
    ("silent_agent_blamed", FAULTS, faults::INNOCENT),
    ("excluded_at_first_sight", FAULTS, faults::INNOCENT),
    ("second_machine_excluded", FAULTS, faults::SECOND),
    ("never_needed_back", FAULTS, faults::SECOND),
    ("lagging_copy_ignored", FAULTS, faults::STOPPED),
    ("no_probation", FAULTS, faults::EARLY),
    ("relapse_forgotten", FAULTS, faults::FLAPPING),
];

/// Runs on one thread and in virtual time, so a seed always has the same result.
fn simulate(seed: u64, scenario: impl AsyncFnOnce(Arc<Ceph>) -> Outcome) -> Outcome {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build().unwrap();
    runtime.block_on(async { scenario(Arc::new(Ceph::new(seed))).await })
}

#[test]
fn no_seed_breaks_an_invariant() {
    let replayed_seed = crate::number("SKIFF_SIM_SEED");
    let seeds = replayed_seed.map_or(crate::selected_seeds(SEEDS), |seed| seed..seed + 1);
    let command = format!("{} no_seed_breaks_an_invariant", crate::COMMAND);

    for scenario in [ATTACH, LEASE, FAULTS] {
        let run = |seed| {
            scenario(seed).unwrap_or_else(|broken| panic!("{broken}: replay with SKIFF_SIM_SEED={seed} {command}"))
        };
        let failovers: usize = seeds.clone().map(run).sum();
        assert!(
            replayed_seed.is_some() || failovers >= seeds.clone().count(),
            "seeds in which nothing moves show nothing"
        );
    }
}

#[test]
fn planted_bugs_are_found() {
    for (bug, scenario, invariant) in BUGS {
        skiff_types::planted::plant(Some(bug));
        let seed = (1..=SEEDS_FOR_A_BUG).find(|seed| scenario(*seed) == Err(invariant));
        println!("{bug} is found by seed {}", seed.unwrap_or_else(|| panic!("no seed finds {bug}")));
    }
}
