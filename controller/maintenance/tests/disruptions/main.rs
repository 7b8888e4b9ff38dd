//! A seeded simulation of maintenance: nothing is interrupted or lost that the printed plan did not name.
//!
//! The operations, the cost function, the scheduler and the controllers that move pods are real. The API, the machines
//! and the applications are models. `SKIFF_SIM_SEED` replays one case with a trace. See `docs/internals/simulation.md`.

mod api;
mod apps;
mod control;
mod judge;
mod machines;
mod operator;
mod world;

use machines::Flaw;
use std::collections::BTreeMap;
use std::ops::Range;

const COMMAND: &str = "cargo test --test disruptions -- --nocapture";

fn first_seed() -> u64 {
    std::env::var("SKIFF_SIM_FIRST").map_or(0, |seed| seed.parse().unwrap())
}

/// Returns how often each outcome occurred.
fn check(seeds: Range<u64>) -> BTreeMap<String, usize> {
    let mut outcomes = BTreeMap::new();
    let mut failures = Vec::new();

    for seed in seeds {
        match world::run(seed, None) {
            Ok(seen) => seen.into_iter().for_each(|outcome| *outcomes.entry(outcome).or_default() += 1),
            Err(violation) => failures.push(format!("{violation}\nreplay with SKIFF_SIM_SEED={seed} {COMMAND}")),
        }
    }

    println!("{outcomes:#?}");
    assert!(failures.is_empty(), "{}", failures.join("\n"));
    outcomes
}

#[test]
fn operations_cost_what_their_plans_name() {
    if let Ok(seed) = std::env::var("SKIFF_SIM_SEED") {
        let seed = seed.parse().unwrap();
        check(seed..seed + 1);
        return;
    }

    let count: u64 = std::env::var("SKIFF_SIM_SEEDS").map_or(100, |count| count.parse().unwrap());
    // Operations that always refused would interrupt nothing either.
    let outcomes = check(first_seed()..first_seed() + count);
    for operation in ["Drain", "Rebalance", "Reboot", "Window", "Removal", "Upgrade"] {
        assert!(outcomes.contains_key(&format!("{operation} completed")), "no {operation} completed");
    }
}

mod long {
    use super::*;

    #[test]
    #[ignore = "long"]
    fn the_first_5000_cases() {
        check(first_seed()..first_seed() + 5000);
    }

    #[test]
    #[ignore = "long"]
    fn the_next_5000_cases() {
        check(first_seed() + 5000..first_seed() + 10_000);
    }

    #[test]
    #[ignore = "long"]
    fn planted_flaws_are_found() {
        for flaw in [Flaw::HidesPorts, Flaw::HidesFailedPulls, Flaw::DropsWaitingPods, Flaw::HidesDataFiles] {
            assert!((0..1000).any(|seed| world::run(seed, Some(flaw)).is_err()), "{flaw:?} went unnoticed");
        }
    }
}
