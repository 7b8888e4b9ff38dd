//! Backtracking search for devices that satisfy all of a pod's requests. It returns the first solution in the order of
//! requests, alternatives and devices.
//!
//! The search can take exponential time on user-written claims, so it has a step budget.

use super::ledger::Devices;
use super::offers::Offer;
use super::result::{Alternative, allocation};
use crate::node::Node;
use skiff_api::DeviceSelectors;
use skiff_json::Value;
use skiff_objects::devices::matches_node;
use skiff_types::meta::{list_at, str_at};
use skiff_view::{Document, Key};
use std::collections::BTreeSet;

/// A step checks one device for one request. A node that needs more steps is skipped.
const NODE_STEPS_MAX: usize = 20_000;
const STEPS_MAX: usize = 1_000_000;
/// A selector costs one step, plus one per this many bytes.
const BYTES_PER_STEP: usize = 16;
/// The API's limit per allocation.
const CLAIM_DEVICES_MAX: usize = 32;
/// Each device adds one level of recursion.
const POD_DEVICES_MAX: usize = 256;

/// The search for one pod, run on each node in turn.
pub struct Search<'a> {
    devices: &'a Devices,
    /// The existing allocations of its claims, and its unallocated claims.
    allocated: Vec<&'a Value>,
    unallocated: Vec<&'a Document>,
    requests: Vec<Vec<Alternative<'a>>>,
    matcher: Matcher,
}

#[derive(Default)]
struct Matcher {
    selectors: DeviceSelectors,
    steps: usize,
    remarks: BTreeSet<String>,
}

/// An alternative on one node: `count` of these devices.
struct Choice<'a> {
    alternative: &'a Alternative<'a>,
    eligible_offers: Vec<&'a Offer<'a>>,
    count: usize,
}

#[derive(Default)]
struct Attempt<'a> {
    chosen: Vec<(&'a Alternative<'a>, &'a Offer<'a>)>,
    steps: usize,
}

impl<'a> Search<'a> {
    /// An error applies to every node.
    pub fn new(devices: &'a Devices, claims: &[Key]) -> Result<Search<'a>, String> {
        let mut allocated = Vec::new();
        let mut unallocated = Vec::new();
        let mut requests = Vec::new();

        for key in claims {
            let claim = devices.claims.get(key).ok_or_else(|| format!("resourceclaim {:?} not found", key.name))?;
            if !claim.allocation().is_null() {
                allocated.push(claim.allocation());
                continue;
            }

            unallocated.push(&*claim.object);
            for request in list_at(&claim.object.json, &["spec", "devices", "requests"]) {
                requests.push(Alternative::all(&claim.object, request, &devices.classes)?);
            }
        }

        Ok(Search { devices, allocated, unallocated, requests, matcher: Matcher::default() })
    }

    /// Returns a predicate for whether a node can satisfy the claims.
    pub fn filter(devices: &'a Devices, claims: &[Key]) -> impl FnMut(&Node) -> bool {
        let mut search = (!claims.is_empty()).then(|| Search::new(devices, claims));
        move |node| {
            search
                .as_mut()
                .is_none_or(|search| search.as_mut().is_ok_and(|search| matches!(search.on(node), Ok(Some(_)))))
        }
    }

    /// The allocations for the unallocated claims, or None if the node cannot satisfy them. An error aborts the search,
    /// because a failing selector is not a mismatch.
    pub fn on(&mut self, node: &Node) -> Result<Option<Vec<(Key, Value)>>, String> {
        let Some((node, labels)) = node.facts.as_ref().map(|facts| (&*node.name, &facts.labels)) else {
            return Ok(None);
        };
        if !self.allocated.iter().all(|allocation| matches_node(allocation, node, labels)) {
            return Ok(None);
        }

        let (offers, is_complete) = self.devices.offers.on(node, labels);
        let mut requests = Vec::new();
        for alternatives in &self.requests {
            let mut choices = Vec::new();
            let usable =
                alternatives.iter().filter(|alternative| is_complete || alternative.spec["allocationMode"] != "All");
            for alternative in usable {
                let choice = self.matcher.choice(alternative, &offers, self.devices);
                choices.extend(choice.map_err(|cause| alternative.fault(&cause))?);
            }

            if choices.is_empty() {
                return Ok(None);
            }
            requests.push(choices);
        }

        // With too few devices, no order can succeed.
        let min_devices = requests
            .iter()
            .filter_map(|alternatives| alternatives.iter().map(|alternative| alternative.count).min())
            .fold(0, usize::saturating_add);
        let free: BTreeSet<_> = requests
            .iter()
            .flatten()
            .flat_map(|alternative| &alternative.eligible_offers)
            .map(|offer| &offer.id)
            .collect();
        if min_devices > free.len() {
            return Ok(None);
        }

        let mut attempt = Attempt::default();
        if !attempt.satisfy(&requests) {
            if attempt.steps > NODE_STEPS_MAX {
                self.matcher.remarks.insert("Some nodes have more device combinations than the search limit.".into());
            }
            return self.matcher.charge(attempt.steps).map(|()| None);
        }

        let allocate = |claim: &&Document| {
            let chosen: Vec<_> = attempt
                .chosen
                .iter()
                .copied()
                .filter(|(alternative, _)| std::ptr::eq(alternative.claim, *claim))
                .collect();
            (Key::clone(&claim.identity.key), allocation(claim, &chosen, node))
        };
        Ok(Some(self.unallocated.iter().map(allocate).collect()))
    }

    /// Messages about devices or nodes skipped because of Skiff's limits.
    pub fn remarks(self) -> impl Iterator<Item = String> {
        self.matcher.remarks.into_iter()
    }
}

impl Matcher {
    fn charge(&mut self, steps: usize) -> Result<(), String> {
        self.steps += steps;
        if self.steps > STEPS_MAX {
            Err("the device search takes too long; narrow it with a nodeSelector or request fewer devices".into())
        } else {
            Ok(())
        }
    }

    fn selects(&mut self, alternative: &Alternative<'_>, offer: &Offer<'_>) -> Result<bool, String> {
        let class_selectors = list_at(alternative.class, &["selectors"]);
        for selector in class_selectors.iter().chain(list_at(alternative.spec, &["selectors"])) {
            let expression = str_at(selector, &["cel", "expression"]);
            self.charge(1 + expression.len() / BYTES_PER_STEP)?;
            if !self.selectors.matches(expression, &offer.id[0], offer.device)? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// None if too few devices are free. `All` needs at least one device, and counts those in use too.
    fn choice<'a>(
        &mut self,
        alternative: &'a Alternative<'a>,
        offers: &'a [Offer<'a>],
        devices: &Devices,
    ) -> Result<Option<Choice<'a>>, String> {
        self.charge(offers.len())?;

        let wants_all = alternative.spec["allocationMode"] == "All";
        let mut selected = 0;
        let mut eligible_offers = Vec::new();
        for offer in offers {
            let is_free = !devices.is_taken(&offer.id) && offer.is_tolerated(alternative.spec);
            if (is_free || wants_all) && self.selects(alternative, offer)? {
                selected += 1;
                match offer.unsupported() {
                    Some(field) => {
                        self.remarks.insert(format!("Devices with {field} are not supported."));
                    }
                    None => eligible_offers.extend(is_free.then_some(offer)),
                }
            }
        }

        let count = if wants_all { selected } else { alternative.spec["count"].as_u64().unwrap_or(1) as usize };
        if count > CLAIM_DEVICES_MAX {
            self.remarks.insert(format!("A claim has at most {CLAIM_DEVICES_MAX} devices."));
        }

        let is_satisfiable = (1..=eligible_offers.len().min(CLAIM_DEVICES_MAX)).contains(&count);
        Ok(is_satisfiable.then_some(Choice { alternative, eligible_offers, count }))
    }
}

impl<'a> Attempt<'a> {
    fn satisfy(&mut self, requests: &[Vec<Choice<'a>>]) -> bool {
        let Some((choices, rest)) = requests.split_first() else { return true };
        choices.iter().any(|choice| self.take(choice.alternative, &choice.eligible_offers, choice.count, rest))
    }

    /// Picks `count` more devices for an alternative, and then satisfies the remaining requests.
    fn take(
        &mut self,
        alternative: &'a Alternative<'a>,
        eligible_offers: &[&'a Offer<'a>],
        count: usize,
        rest: &[Vec<Choice<'a>>],
    ) -> bool {
        if count == 0 {
            return self.satisfy(rest);
        }
        for (index, &offer) in eligible_offers.iter().enumerate() {
            self.steps += 1 + alternative.constraints().len();
            if eligible_offers.len() - index < count
                || self.steps > NODE_STEPS_MAX
                || self.chosen.len() == POD_DEVICES_MAX
            {
                break;
            }

            if self.allows(alternative, offer) {
                self.chosen.push((alternative, offer));
                if self.take(alternative, &eligible_offers[index + 1..], count - 1, rest) {
                    return true;
                }
                self.chosen.pop();
            }
        }
        false
    }

    fn allows(&self, alternative: &Alternative<'_>, offer: &Offer<'_>) -> bool {
        let chosen_for_claim = || self.chosen.iter().filter(|(other, _)| std::ptr::eq(other.claim, alternative.claim));
        let is_satisfied = |constraint: &Value| {
            let match_attribute = constraint["matchAttribute"].as_str();
            let name = match_attribute.unwrap_or_else(|| str_at(constraint, &["distinctAttribute"]));
            let value = offer.attribute(name);
            let mut others = chosen_for_claim().filter(|(other, _)| other.is_target_of(constraint));
            value.is_some() && others.all(|(_, other)| (other.attribute(name) == value) == match_attribute.is_some())
        };

        self.chosen.iter().all(|(_, other)| other.id != offer.id)
            && chosen_for_claim().count() < CLAIM_DEVICES_MAX
            && alternative
                .constraints()
                .iter()
                .filter(|constraint| alternative.is_target_of(constraint))
                .all(is_satisfied)
    }
}
