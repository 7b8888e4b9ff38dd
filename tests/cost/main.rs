//! Checks that no object of a namespace's editor costs much more than its size.
//!
//! For each kind that the role `edit` can write, it grows each list of the schema, and pairs of lists, tenfold. Each
//! stage, from the API server to a node's rules, must then allocate about ten times as much at most. Faster growth is
//! allowed only where the API soon rejects the object, and such an object must still load if it is already stored.
//!
//! `SKIFF_COST_ONLY=TEXT` selects the cases whose name has that text.

mod api;
mod lists;
mod meter;
mod stages;

use api::{Api, Rejection};
use lists::List;
use meter::{Cost, Costs};
use serde::Deserialize;
use skiff_json::Value;
use std::collections::BTreeSet;

const FIRST_LENGTH: usize = 15;
/// Linear growth is 10, and up to twice that for a buffer that doubles. Quadratic growth is 100.
const GROWTH_MAX: i64 = 25;
/// Small collections allocate ahead, so their first items look free.
const SLACK_ALLOCATIONS: i64 = 3000;
const SLACK_BYTES: i64 = 400_000;
/// For one stage, with any object that fits in a request.
const PEAK_BYTES_MAX: i64 = 256 << 20;
const REQUEST_BYTES_MAX: usize = 3 << 20;

#[derive(Deserialize)]
struct Seeds {
    cluster: Value,
    seeds: Vec<Seed>,
}

#[derive(Deserialize)]
struct Seed {
    name: String,
    objects: Value,
}

impl Seed {
    fn lists(&self) -> Vec<List> {
        let mut found = Vec::new();
        lists::of_seed(&self.objects, "", &mut found);

        let kind = stages::kind_of(&self.objects[0]);
        if self.name == kind.plural {
            found.extend(lists::of_schema(kind.schema().expect("a schema"), &self.objects));
        }
        found
    }
}

/// The costs at one length.
struct Step {
    costs: Costs,
    is_accepted: bool,
}

struct Bench {
    api: Api,
    cluster: Vec<Value>,
    seeds: Vec<Seed>,
}

impl Bench {
    fn new() -> Bench {
        let text = std::fs::read_to_string("tests/cost/seeds.yaml").expect("the seeds");
        let Seeds { cluster, seeds } = skiff_objects::yaml::from_str(&text).expect("valid seeds");
        Bench { api: Api::start(), cluster: lists::grow(&cluster, &[], [1; 2]), seeds }
    }

    /// `None` if the objects are over the size limit. Other rejected objects count as stored by an earlier release.
    fn step(&self, seed: &Seed, lists: &[&List], lengths: [usize; 2]) -> Option<Step> {
        let mut objects = lists::grow(&seed.objects, lists, lengths);
        let mut costs = Costs::default();
        let responses = costs.measure("API", || Vec::from_iter(objects.iter().map(|object| self.api.admit(object))));

        let is_accepted = responses.iter().all(Result::is_ok);
        for (object, response) in objects.iter_mut().zip(responses) {
            match response {
                Ok(stored) => *object = stored,
                Err(Rejection::TooLarge) => return None,
                Err(Rejection::Other(message)) => {
                    assert!(!lists.is_empty(), "the seed {} is invalid: {message}", seed.name);
                    skiff_api::defaults::apply_defaults(&stages::kind_of(object), object);
                }
            }
        }

        stages::run(self.cluster.iter().cloned().chain(objects), &mut costs);
        Some(Step { costs, is_accepted })
    }

    /// Whether the API accepts the objects with lists of these lengths.
    fn admit(&self, seed: &Seed, lists: &[&List], lengths: [usize; 2]) -> Result<(), Rejection> {
        lists::grow(&seed.objects, lists, lengths).iter().try_for_each(|object| self.api.admit(object).map(drop))
    }

    /// Grows the lists up to `length_max`, or until a limit rejects them.
    fn faults_of(&self, seed: &Seed, base: &Step, lists: &[&List], length_max: usize) -> Vec<String> {
        let name = format!("{} {}", seed.name, Vec::from_iter(lists.iter().map(|list| &*list.path)).join(" and "));
        if std::env::var("SKIFF_COST_ONLY").is_ok_and(|text| !name.contains(&text)) {
            return Vec::new();
        }

        let mut length = FIRST_LENGTH;
        let mut shorter = self.step(seed, lists, [length; 2]).expect("short lists fit");
        let mut faults = Vec::new();
        while faults.is_empty() && length < length_max && may_fit(seed, lists, 10 * length) {
            length *= 10;
            let Some(longer) = self.step(seed, lists, [length; 2]) else { break };
            let is_over_limit = shorter.is_accepted && !longer.is_accepted;
            let is_near_limit =
                || longer.is_accepted && matches!(self.admit(seed, lists, [10 * length; 2]), Err(Rejection::Other(_)));

            for (stage, cost) in &longer.costs.0 {
                let before = shorter.costs.0[stage];
                // A rejection skips work that the seed needs.
                let base = if *stage == "API" && !shorter.is_accepted { Cost::default() } else { base.costs.0[stage] };
                if cost.cpu_ms >= 1000 {
                    println!("{name} at {length}: {stage} took {} ms, after {} ms", cost.cpu_ms, before.cpu_ms);
                }

                if cost.peak_bytes > PEAK_BYTES_MAX {
                    faults.push(format!("{name} at {length}: {stage} needs {} MiB", cost.peak_bytes >> 20));
                } else if let Some(excess) = excess(base, before, *cost)
                    && !is_over_limit
                    && !is_near_limit()
                {
                    faults.push(format!("{name} at {length}: {stage} {excess}"));
                }
            }

            if is_over_limit && lists.len() == 2 && length < length_max {
                faults.extend(self.lopsided_fault(seed, lists).map(|fault| format!("{name} {fault}")));
            }
            if !longer.is_accepted {
                break;
            }
            shorter = longer;
        }
        faults
    }

    /// A limit on one list of a pair does not bound their product, so this keeps one within it and grows the other.
    fn lopsided_fault(&self, seed: &Seed, lists: &[&List]) -> Option<String> {
        let orders: [fn(usize) -> [usize; 2]; 2] = [|short| [short, 15_000], |short| [15_000, short]];

        orders.into_iter().find_map(|order| {
            let mut candidates = [1000, 128, 64, FIRST_LENGTH].into_iter().map(order);
            let lengths = candidates.find(|lengths| self.admit(seed, lists, *lengths).is_ok())?;
            let costs = self.step(seed, lists, lengths)?.costs;

            let (stage, cost) = costs.0.iter().find(|(_, cost)| cost.peak_bytes > PEAK_BYTES_MAX)?;
            Some(format!("at {lengths:?}: {stage} needs {} MiB", cost.peak_bytes >> 20))
        })
    }

    /// Tries each list, and each pair. `length_for` returns how far to grow them, or 0 to leave them out.
    fn faults(&self, length_for: impl Fn(&Seed, &[&List]) -> usize) -> Vec<String> {
        let mut faults = Vec::new();
        let mut tried = 0;

        for seed in &self.seeds {
            // The first run fills the caches of schemas.
            self.step(seed, &[], [1; 2]);
            let base = self.step(seed, &[], [1; 2]).expect("a seed fits");
            let lists = seed.lists();

            for (index, first) in lists.iter().enumerate() {
                let pairs = lists[..index].iter().map(|second| vec![second, first]);
                for case in pairs.chain([vec![first]]).filter(|case| length_for(seed, case) > 0) {
                    let found = self.faults_of(seed, &base, &case, length_for(seed, &case));
                    found.iter().for_each(|fault| println!("{fault}"));
                    faults.extend(found);
                    tried += 1;
                }
            }
        }

        println!("{tried} cases");
        assert!(tried > 0);
        faults
    }
}

/// Spares building an object that is certainly too large.
fn may_fit(seed: &Seed, lists: &[&List], length: usize) -> bool {
    let bytes =
        |length| lists::grow(&seed.objects, lists, [length; 2]).into_iter().map(|object| object.to_string().len());
    length < 1000 || bytes(1).zip(bytes(101)).all(|(one, many)| (many - one) / 100 * length <= REQUEST_BYTES_MAX)
}

fn excess(base: Cost, shorter: Cost, longer: Cost) -> Option<String> {
    let measures = [
        ("allocations", SLACK_ALLOCATIONS, [base, shorter, longer].map(|cost| cost.allocations)),
        ("bytes", SLACK_BYTES, [base, shorter, longer].map(|cost| cost.bytes)),
    ];

    measures.into_iter().find_map(|(unit, slack, [base, shorter, longer])| {
        let allowed = base + GROWTH_MAX * (shorter - base).max(0) + slack;
        (longer > allowed).then(|| format!("grows from {shorter} to {longer} {unit}, with {base} for the seed"))
    })
}

fn assert_linear(length_for: impl Fn(&[&List]) -> usize) {
    let faults = Bench::new().faults(|_, case| length_for(case));
    assert!(faults.is_empty(), "{} costs above are too high: reduce each, or add a limit", faults.len());
}

fn is_pair_of_seed(case: &[&List]) -> bool {
    case.len() == 2 && case.iter().all(|list| list.is_in_seed())
}

#[test]
fn every_kind_that_an_editor_can_write_has_a_seed() {
    let bench = Bench::new();
    let seeded: BTreeSet<_> = bench.seeds.iter().map(|seed| seed.name.clone()).collect();
    let editable = bench.api.editable_resources();

    assert!(editable.contains("ingresses"), "{editable:?}");
    assert_eq!(&editable - &seeded, BTreeSet::new(), "add a seed for each to seeds.yaml");
}

#[test]
fn each_list_costs_linearly() {
    assert_linear(|case| if case.len() == 1 { 150 } else { 0 });
}

#[test]
fn each_pair_of_a_seeds_lists_costs_linearly() {
    assert_linear(|case| if is_pair_of_seed(case) { 150 } else { 0 });
}

#[cfg(simulation)]
#[test]
fn a_planted_product_of_two_lists_is_found() {
    skiff_types::planted::plant(Some("every_certificate_for_every_host"));
    let is_top_level = |list: &&List| list.path.matches('/').count() == 3;
    let faults = Bench::new().faults(|seed, case| {
        if seed.name == "ingresses" && is_pair_of_seed(case) && case.iter().all(is_top_level) { 150 } else { 0 }
    });

    let [fault] = &faults[..] else { panic!("{faults:?}") };
    assert!(fault.starts_with("ingresses /0/spec/rules and /0/spec/tls") && fault.contains("health"), "{fault}");
}

mod long {
    use super::*;

    #[test]
    #[ignore = "takes minutes"]
    fn each_list_costs_linearly_up_to_the_size_limit() {
        assert_linear(|case| if case.len() == 1 { usize::MAX } else { 0 });
    }

    #[test]
    #[ignore = "takes minutes"]
    fn each_pair_of_a_seeds_lists_costs_linearly_up_to_the_size_limit() {
        assert_linear(|case| if is_pair_of_seed(case) { usize::MAX } else { 0 });
    }

    #[test]
    #[ignore = "takes minutes"]
    fn each_other_pair_costs_linearly() {
        assert_linear(|case| if case.len() == 2 && !is_pair_of_seed(case) { 150 } else { 0 });
    }
}
