//! Deterministic simulation of Raft groups: the real store code with a faulty network, disks, clocks and processes. See
//! `docs/internals/simulation.md`.
//!
//! `SKIFF_SIM_SEED` replays a seed, `SKIFF_SIM_SECONDS` sets how long new seeds are tried, and
//! `SKIFF_SIM_BUG` injects a bug.

#![cfg(simulation)]

mod checks;
mod clients;
mod disk;
mod model;
mod nemesis;
mod node;
mod planted;
mod rng;
mod tally;
mod transfers;
mod world;

use checks::{NO_PANIC, Violation};
use parking_lot::Mutex;
use std::collections::HashMap;
use std::io::Write as _;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{LazyLock, Once};
use std::thread::ThreadId;
use std::time::{Duration, Instant};

/// A seed takes about 20 ms, so one that takes this long is in an endless loop.
const SEED_TIMEOUT: Duration = Duration::from_secs(120);

/// Default number of seeds.
const SEEDS: u64 = 500;

/// Each thread's current seed, bug and start time.
static TRIED: LazyLock<Mutex<HashMap<ThreadId, Try>>> = LazyLock::new(Mutex::default);

type Try = (u64, Option<&'static str>, Instant);

fn replay_command(seed: u64, bug: Option<&str>) -> String {
    let bug = bug.map(|bug| format!("SKIFF_SIM_BUG={bug} ")).unwrap_or_default();
    format!("{bug}SKIFF_SIM_SEED={seed} cargo test --test sim -- --nocapture")
}

/// Exits the process if a seed hangs.
fn watch_for_hangs() {
    loop {
        std::thread::sleep(Duration::from_secs(1));
        let tried = TRIED.lock();
        if let Some((seed, bug, _)) = tried.values().find(|(.., since)| since.elapsed() > SEED_TIMEOUT) {
            let replay = replay_command(*seed, *bug);
            // The harness would capture `eprintln!`, and lose it at the exit.
            writeln!(std::io::stderr(), "seed {seed} hangs\nreplay: {replay}").expect("writing to stderr");
            std::process::exit(1);
        }
    }
}

/// Runs one seed with or without a planted bug.
fn try_seed(seed: u64, bug: Option<&'static str>) -> Result<u64, Violation> {
    skiff_store::simulation::plant(bug);
    let this = std::thread::current().id();
    TRIED.lock().insert(this, (seed, bug, Instant::now()));
    let outcome = run_seed(seed);
    TRIED.lock().remove(&this);
    outcome
}

fn run_seed(seed: u64) -> Result<u64, Violation> {
    let run = std::panic::catch_unwind(|| world::run(seed));
    run.unwrap_or_else(|panic| {
        let message = panic.downcast_ref::<String>().cloned();
        let message = message.or_else(|| panic.downcast_ref::<&str>().map(|s| s.to_string()));
        Err(Violation { invariant: NO_PANIC, detail: message.unwrap_or_default() })
    })
}

/// Tries seeds from `first` on, on all threads, until one fails: (seeds tried, events, the failure).
fn hunt(first: u64, seeds: u64, time: Duration, bug: Option<&'static str>) -> (u64, u64, Option<(u64, Violation)>) {
    static WATCHDOG: Once = Once::new();
    WATCHDOG.call_once(|| drop(std::thread::spawn(watch_for_hangs)));

    let next = AtomicU64::new(first);
    let events = AtomicU64::new(0);
    let tried = AtomicU64::new(0);
    let stop = AtomicBool::new(false);
    let started = Instant::now();

    let search = || {
        // `Watcher::next` creates a timer, which needs a runtime but never fires.
        let runtime =
            tokio::runtime::Builder::new_current_thread().enable_time().build().expect("a runtime for timers");
        let _guard = runtime.enter();
        let mut failure: Option<(u64, Violation)> = None;
        while failure.is_none() && started.elapsed() < time && !stop.load(Ordering::Relaxed) {
            let seed = next.fetch_add(1, Ordering::Relaxed);
            if seed >= first + seeds {
                break;
            }
            tried.fetch_add(1, Ordering::Relaxed);
            match try_seed(seed, bug) {
                Ok(count) => {
                    events.fetch_add(count, Ordering::Relaxed);
                }
                Err(violation) => {
                    stop.store(true, Ordering::Relaxed);
                    failure = Some((seed, violation));
                }
            }
        }
        failure
    };

    let threads = std::thread::available_parallelism().map_or(2, usize::from);
    let failures: Vec<_> = std::thread::scope(|scope| {
        let handles: Vec<_> = (0..threads).map(|_| scope.spawn(search)).collect();
        handles.into_iter().filter_map(|t| t.join().expect("a search thread")).collect()
    });

    let first = failures.into_iter().min_by_key(|(seed, _)| *seed);
    (tried.into_inner(), events.into_inner(), first)
}

fn number(name: &str) -> Option<u64> {
    std::env::var(name).ok()?.parse().ok()
}

fn first_seed() -> u64 {
    number("SKIFF_SIM_FIRST").unwrap_or(1)
}

/// Panics if one of the seeds violates an invariant.
fn check_seeds(first: u64, seeds: u64, time: Duration) {
    let bug = std::env::var("SKIFF_SIM_BUG").ok().map(|name| {
        let found = planted::BUGS.iter().copied().find(|bug| *bug == name);
        found.unwrap_or_else(|| panic!("{name:?} is not a planted bug; see planted.rs"))
    });

    let (tried, events, failure) = hunt(first, seeds, time, bug);
    println!("{tried} seeds, {events} events");
    tally::print();

    if let Some((seed, Violation { invariant, detail })) = failure {
        panic!("seed {seed} violates \"{invariant}\":\n  {detail}\nreplay: {}", replay_command(seed, bug));
    }
}

#[test]
fn invariants_hold() {
    if let Some(seed) = number("SKIFF_SIM_SEED") {
        return check_seeds(seed, 1, Duration::MAX);
    }

    let first = first_seed();
    let time = number("SKIFF_SIM_SECONDS").map(Duration::from_secs);
    // By default, every machine runs the same seeds.
    let seeds = number("SKIFF_SIM_SEEDS").unwrap_or(if time.is_some() { u64::MAX - first } else { SEEDS });
    check_seeds(first, seeds, time.unwrap_or(Duration::MAX));
}

mod long {
    use super::*;

    #[test]
    #[ignore = "long"]
    fn invariants_hold_for_more_seeds() {
        check_seeds(first_seed() + SEEDS, 3 * SEEDS, Duration::MAX);
    }

    #[test]
    #[ignore = "long"]
    fn planted_bugs_are_found() {
        assert!(planted::find_all(&hunt), "the table above lists the bugs that were not found");
    }
}
