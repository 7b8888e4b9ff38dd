//! Deterministic simulation of fencing: checks that a fenced pod never runs twice, with leases, heartbeats and leader
//! changes at millisecond resolution. See `docs/internals/simulation.md`.
//!
//! `SKIFF_SIM_SEEDS` sets the number of seeds and `SKIFF_SIM_FIRST` the first one. `SKIFF_SIM_SEED` replays one with a
//! full trace.

#![cfg(simulation)]

mod controller;
mod node;
#[path = "../../controller/store/tests/sim/rng.rs"]
mod rng;
mod server;
mod storage;
mod timeline;
mod world;

use controller::Plans;
use world::World;

/// Each bug removes one of the safety arguments (`docs/reference/failover.md`).
const BUGS: &[&str] = &[
    "moved_before_the_lease_ends",
    "no_margin_after_the_lease",
    "new_leader_counts_old_silence",
    "leave_while_marked",
    "leave_without_knowing",
    "moved_pod_resumes",
];
const COMMAND: &str = "cargo test --test fencing -- --nocapture";
const SEEDS: u64 = 1000;
const SEEDS_FOR_A_BUG: u64 = 20_000;

fn number(name: &str) -> Option<u64> {
    std::env::var(name).ok()?.parse().ok()
}

/// The seeds to run, unless one is replayed.
fn selected_seeds(default_count: u64) -> std::ops::Range<u64> {
    let first = number("SKIFF_SIM_FIRST").unwrap_or(1);
    first..first + number("SKIFF_SIM_SEEDS").unwrap_or(default_count)
}

#[test]
fn no_two_run_at_once() {
    let plans = Plans::compute();
    let replayed_seed = number("SKIFF_SIM_SEED");
    let seeds = replayed_seed.map_or(selected_seeds(SEEDS), |seed| seed..seed + 1);
    let run_seed = |seed| match World::new(seed, &plans, replayed_seed.is_some()).run() {
        Ok(moves) => moves,
        Err(broken) => panic!("{broken:?}: replay with SKIFF_SIM_SEED={seed} {COMMAND} no_two_run_at_once"),
    };

    let moves: usize = seeds.clone().map(run_seed).sum();
    println!("seeds {seeds:?}: the pod was moved {moves} times");
    assert!(replayed_seed.is_some() || moves > seeds.count() / 4, "seeds in which nothing moves show nothing");
}

#[test]
fn planted_bugs_are_found() {
    for bug in BUGS {
        skiff_types::planted::plant(Some(bug));
        let plans = Plans::compute();
        let finds = |seed: &u64| matches!(World::new(*seed, &plans, false).run(), Err(world::Violation::RunsTwice));
        let seed = (1..=SEEDS_FOR_A_BUG).find(finds).unwrap_or_else(|| panic!("no seed finds {bug}"));
        println!("{bug} is found by seed {seed}");
    }
}
