//! The control plane under one seed: the product's own API server, view, controllers and scheduler, with nodes, clients, delays and leaders that end. See
//! `docs/simulation.md`.
//!
//! `SKIFF_SIM_SEED` replays a seed (`SKIFF_SIM_TRACE=1` tells all of it), `SKIFF_SIM_SEEDS` says how many are tried, `SKIFF_SIM_FIRST` from which on,
//! `SKIFF_SIM_BUG` plants a bug, `SKIFF_SIM_WORLD` names the only world to live in. Where none of them is set, seeds are tried, and then every planted bug.

mod bugs;
mod claims;
mod clients;
mod daemons;
mod invariants;
mod jobs;
mod leader;
mod loads;
mod members;
mod nodes;
mod objects;
mod order;
mod places;
mod plays;
mod rng;
mod servers;
mod world;

use invariants::{NO_PANIC, ORDER, Violation};
use plays::Play;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Mutex, PoisonError};
use std::time::Instant;

const COMMAND: &str = "cargo test -p skiff --features simulation --test simulation";
/// Seeds without a bug, where nobody says otherwise; how many of them are lived through again; and seeds with a bug, at most.
const SEEDS: u64 = 4;
const REPEATED: u64 = 1;
const SEEDS_MAX: u64 = 20;
/// Of so many seeds, one's wishes are fulfilled in two orders as well.
const ORDERED: u64 = 4;
/// A whole world lies on one stack, and below it what has a task of its own in a server.
const STACK_BYTES: usize = 16 << 20;

fn number(name: &str) -> Option<u64> {
    std::env::var(name).ok()?.parse().ok()
}

/// What became of a seed: how many events it had, and a hash of them.
type Lived = Result<(u64, u64), Violation>;

/// Lives through a seed in each of these worlds.
async fn live(seed: u64, plays: &[Play]) -> Lived {
    let (mut events, mut digest) = (0, 0_u64);
    for play in plays {
        let lived = world::run(seed, *play).await;
        let (count, hash) =
            lived.map_err(|v| Violation::new(v.invariant, format!("in the world of {}: {}", play.name(), v.detail)))?;
        (events, digest) = (events + count, digest.rotate_left(7) ^ hash);
    }
    if plays == plays::ALL && seed.is_multiple_of(ORDERED) {
        let (one, first) = world::fulfil(seed, 1).await?;
        let (other, second) = world::fulfil(seed, 2).await?;
        events += one + other;
        if first != second {
            return Err(Violation::new(ORDER, format!("{first:#?}\n  and {second:#?}")));
        }
    }
    Ok((events, digest))
}

/// A planted bug, and the worlds to live in.
#[derive(Clone, Copy)]
struct Trial<'a> {
    bug: Option<&'static str>,
    plays: &'a [Play],
}

/// Runs one seed with or without a planted bug.
fn try_seed(seed: u64, trial: Trial<'_>) -> Lived {
    skiff_api::planted::plant(trial.bug);
    let run = std::panic::catch_unwind(|| {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        runtime.unwrap_or_else(|e| panic!("a runtime cannot be made: {e}")).block_on(live(seed, trial.plays))
    });
    skiff_api::planted::plant(None);
    run.unwrap_or_else(|panic| {
        let said = panic.downcast_ref::<String>().cloned();
        let said = said.or_else(|| panic.downcast_ref::<&str>().map(|s| s.to_string()));
        Err(Violation { invariant: NO_PANIC, detail: said.unwrap_or_default() })
    })
}

/// Does the same on every processor.
fn everywhere(work: impl Fn() + Sync) {
    let threads = std::thread::available_parallelism().map_or(1, |n| n.get());
    std::thread::scope(|scope| {
        for _ in 0..threads {
            let thread = std::thread::Builder::new().stack_size(STACK_BYTES);
            thread.spawn_scoped(scope, &work).unwrap_or_else(|e| panic!("a thread cannot be made: {e}"));
        }
    });
}

/// Tries seeds, and gives what became of each.
fn try_seeds(first: u64, seeds: u64, trial: Trial<'_>) -> BTreeMap<u64, Lived> {
    let (next, all) = (AtomicU64::new(first), Mutex::new(BTreeMap::new()));
    everywhere(|| {
        loop {
            let seed = next.fetch_add(1, Ordering::Relaxed);
            if seed >= first + seeds {
                return;
            }
            let lived = try_seed(seed, trial);
            all.lock().unwrap_or_else(PoisonError::into_inner).insert(seed, lived);
        }
    });
    all.into_inner().unwrap_or_else(PoisonError::into_inner)
}

/// The same seed takes the same steps.
fn repeats(all: &BTreeMap<u64, Lived>) -> bool {
    let again = try_seeds(1, REPEATED, Trial { bug: None, plays: plays::ALL });
    let differs = |(seed, other): &(&u64, &Lived)| !matches!((&all[*seed], other), (Ok(a), Ok(b)) if a == b);
    let different = again.iter().find(differs);
    if let Some((seed, other)) = different {
        eprintln!("seed {seed} took two ways: {:?} and {other:?}", all[seed]);
    }
    different.is_none()
}

/// Finds each planted bug, and prints how. The seed that found it last is tried first.
fn find_all() -> bool {
    let (began, next) = (Instant::now(), AtomicUsize::new(0));
    let found = Mutex::new(Vec::new());
    everywhere(|| {
        while let Some((bug, play, known)) = bugs::BUGS.get(next.fetch_add(1, Ordering::Relaxed)) {
            let mut seeds = std::iter::once(*known).chain((1..=SEEDS_MAX).filter(|seed| seed != known));
            let first =
                seeds.find_map(|seed| Some((seed, try_seed(seed, Trial { bug: Some(bug), plays: &[*play] }).err()?)));
            found.lock().unwrap_or_else(PoisonError::into_inner).push((*bug, *play, first));
        }
    });
    let mut found = found.into_inner().unwrap_or_else(PoisonError::into_inner);
    found.sort_by_key(|(bug, ..)| *bug);
    println!("| planted bug | world | seed | found by |\n|---|---|---|---|");
    for (bug, play, first) in &found {
        match first {
            Some((seed, violation)) => println!("| {bug} | {} | {seed} | {} |", play.name(), violation.invariant),
            None => println!("| {bug} | {} | | NOT FOUND |", play.name()),
        }
    }
    let missed = found.iter().filter(|(.., first)| first.is_none()).count();
    println!("{} planted bugs, {missed} not found, {:.1} s", found.len(), began.elapsed().as_secs_f64());
    missed == 0
}

/// What the environment asks for.
fn wanted() -> Trial<'static> {
    let planted =
        || bugs::BUGS.iter().map(|(bug, play, _)| (bug, play)).chain(bugs::OPEN.iter().map(|(bug, play)| (bug, play)));
    let bug = std::env::var("SKIFF_SIM_BUG").ok().map(|wanted| {
        let found = planted().find(|(bug, _)| **bug == wanted);
        found.unwrap_or_else(|| panic!("{wanted:?} is no planted bug: see tests/simulation/bugs.rs"))
    });
    let world = std::env::var("SKIFF_SIM_WORLD").ok().map(|wanted| {
        let found = plays::ALL.iter().find(|play| play.name() == wanted);
        found.unwrap_or_else(|| panic!("{wanted:?} is no world: see tests/simulation/plays.rs"))
    });
    let play = world.or(bug.map(|(_, play)| play));
    Trial { bug: bug.map(|(bug, _)| *bug), plays: play.map_or(plays::ALL, std::slice::from_ref) }
}

fn main() {
    let trial = wanted();
    let one = number("SKIFF_SIM_SEED");
    if one.is_none() {
        // Planted bugs break assertions by the hundred; what matters is printed below.
        std::panic::set_hook(Box::new(|_| {}));
    }
    let (first, seeds) = match one {
        Some(seed) => (seed, 1),
        None => (number("SKIFF_SIM_FIRST").unwrap_or(1), number("SKIFF_SIM_SEEDS").unwrap_or(SEEDS)),
    };
    let began = Instant::now();
    let all = try_seeds(first, seeds, trial);
    let events: u64 = all.values().flatten().map(|(events, _)| events).sum();
    println!("{seeds} seeds, {events} events in {:.1} s", began.elapsed().as_secs_f64());
    let planted = trial.bug.map(|b| format!("SKIFF_SIM_BUG={b} ")).unwrap_or_default();
    let failures = || all.iter().filter_map(|(seed, lived)| Some((seed, lived.as_ref().err()?)));
    for (seed, Violation { invariant, detail }) in failures() {
        eprintln!(
            "seed {seed} violates \"{invariant}\":\n  {detail}\nreplay with {planted}SKIFF_SIM_SEED={seed} {COMMAND}"
        );
    }
    let whole =
        one.is_none() && trial.bug.is_none() && trial.plays == plays::ALL && number("SKIFF_SIM_FIRST").is_none();
    if failures().next().is_some() || whole && !(repeats(&all) && find_all()) {
        std::process::exit(1);
    }
}
