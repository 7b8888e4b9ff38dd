//! The search for devices that meet all requests of a pod at once: the first choice in the order of requests, ways and devices, going back where that leads nowhere.
//!
//! It can take exponential time, and anybody writes claims: so it is paid for in steps.

use super::ledger::Devices;
use super::offers::Offer;
use super::result::{Way, allocation};
use crate::node::Node;
use serde_json::Value;
use skiff_api::devices::{DeviceSelectors, reaches};
use skiff_api::meta::{list_at, str_at};
use skiff_view::{Document, Key};
use std::collections::BTreeSet;

/// A step looks at one device for one request. A node that takes more is passed over.
const NODE_STEPS_MAX: usize = 20_000;
const STEPS_MAX: usize = 1_000_000;
/// A selector costs a step, and another for so many bytes of it.
const BYTES_AS_A_STEP: usize = 16;
/// As many as an allocation holds.
const CLAIM_DEVICES_MAX: usize = 32;
/// Each is a level of the stack.
const POD_DEVICES_MAX: usize = 256;

/// For one pod, on one node after the other.
pub struct Search<'a> {
    devices: &'a Devices,
    /// The allocations that its claims have already, and the claims that have none.
    given: Vec<&'a Value>,
    open: Vec<&'a Document>,
    requests: Vec<Vec<Way<'a>>>,
    judge: Judge,
}

#[derive(Default)]
struct Judge {
    selectors: DeviceSelectors,
    steps: usize,
    remarks: BTreeSet<String>,
}

/// A way on one node: so many of these devices.
struct Choice<'a> {
    way: &'a Way<'a>,
    among: Vec<&'a Offer<'a>>,
    count: usize,
}

#[derive(Default)]
struct Attempt<'a> {
    chosen: Vec<(&'a Way<'a>, &'a Offer<'a>)>,
    steps: usize,
}

impl<'a> Search<'a> {
    /// An error holds for every node.
    pub fn new(devices: &'a Devices, claims: &[Key]) -> Result<Search<'a>, String> {
        let (mut given, mut open, mut requests) = (Vec::new(), Vec::new(), Vec::new());
        for key in claims {
            let claim = devices.claims.get(key).ok_or_else(|| format!("resourceclaim {:?} not found", key.name))?;
            if !claim.allocation().is_null() {
                given.push(claim.allocation());
                continue;
            }
            open.push(&*claim.object);
            for request in list_at(&claim.object.json, &["spec", "devices", "requests"]) {
                requests.push(Way::all(&claim.object, request, &devices.classes)?);
            }
        }
        Ok(Search { devices, given, open, requests, judge: Judge::default() })
    }

    /// Says of one node after the other whether the claims can be met there.
    pub fn filter(devices: &'a Devices, claims: &[Key]) -> impl FnMut(&Node) -> bool {
        let mut search = (!claims.is_empty()).then(|| Search::new(devices, claims));
        move |node| {
            search.as_mut().is_none_or(|search| search.as_mut().is_ok_and(|it| matches!(it.on(node), Ok(Some(_)))))
        }
    }

    /// The allocations for the claims that have none; None where the node cannot have the pod. An error ends the search: a selector that fails is not taken for a no.
    pub fn on(&mut self, node: &Node) -> Result<Option<Vec<(Key, Value)>>, String> {
        let Some((node, labels)) = node.facts.as_ref().map(|facts| (&*node.name, &facts.labels)) else {
            return Ok(None);
        };
        if !self.given.iter().all(|allocation| reaches(allocation, node, labels)) {
            return Ok(None);
        }
        let (offers, is_all) = self.devices.offers.on(node, labels);
        let mut requests = Vec::new();
        for ways in &self.requests {
            let mut choices = Vec::new();
            for way in ways.iter().filter(|way| is_all || way.asks["allocationMode"] != "All") {
                choices.extend(self.judge.choice(way, &offers, self.devices).map_err(|why| way.fault(&why))?);
            }
            if choices.is_empty() {
                return Ok(None);
            }
            requests.push(choices);
        }
        // Too few are too few in any order.
        let least =
            requests.iter().filter_map(|ways| ways.iter().map(|way| way.count).min()).fold(0, usize::saturating_add);
        let free: BTreeSet<_> = requests.iter().flatten().flat_map(|way| &way.among).map(|offer| &offer.id).collect();
        if least > free.len() {
            return Ok(None);
        }
        let mut attempt = Attempt::default();
        if !attempt.meet(&requests) {
            if attempt.steps > NODE_STEPS_MAX {
                self.judge.remarks.insert("Some nodes have more combinations of devices than are tried.".into());
            }
            return self.judge.pay(attempt.steps).map(|()| None);
        }
        let of = |claim: &&Document| {
            let own: Vec<_> =
                attempt.chosen.iter().copied().filter(|(way, _)| std::ptr::eq(way.claim, *claim)).collect();
            (Key::clone(&claim.identity.key), allocation(claim, &own, node))
        };
        Ok(Some(self.open.iter().map(of).collect()))
    }

    /// Sentences about what was passed over for reasons of ours.
    pub fn remarks(self) -> impl Iterator<Item = String> {
        self.judge.remarks.into_iter()
    }
}

impl Judge {
    fn pay(&mut self, steps: usize) -> Result<(), String> {
        self.steps += steps;
        if self.steps > STEPS_MAX {
            Err("the search for devices takes too long; narrow it by a nodeSelector, or ask for less".into())
        } else {
            Ok(())
        }
    }

    fn selects(&mut self, way: &Way<'_>, offer: &Offer<'_>) -> Result<bool, String> {
        for selector in list_at(way.class, &["selectors"]).iter().chain(list_at(way.asks, &["selectors"])) {
            let expression = str_at(selector, &["cel", "expression"]);
            self.pay(1 + expression.len() / BYTES_AS_A_STEP)?;
            if !self.selectors.holds(expression, &offer.id[0], offer.device)? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// None where too few are free. `All` is at least one, and includes those that are not.
    fn choice<'a>(
        &mut self,
        way: &'a Way<'a>,
        offers: &'a [Offer<'a>],
        devices: &Devices,
    ) -> Result<Option<Choice<'a>>, String> {
        self.pay(offers.len())?;
        let (wants_all, mut selected, mut among) = (way.asks["allocationMode"] == "All", 0, Vec::new());
        for offer in offers {
            let is_free = !devices.is_taken(&offer.id) && offer.is_tolerated(way.asks);
            if (is_free || wants_all) && self.selects(way, offer)? {
                selected += 1;
                match offer.unsupported() {
                    Some(field) => drop(self.remarks.insert(format!("Devices with {field} are not supported."))),
                    None => among.extend(is_free.then_some(offer)),
                }
            }
        }
        let count = if wants_all { selected } else { way.asks["count"].as_u64().unwrap_or(1) as usize };
        if count > CLAIM_DEVICES_MAX {
            self.remarks.insert(format!("A claim has at most {CLAIM_DEVICES_MAX} devices."));
        }
        Ok((1..=among.len().min(CLAIM_DEVICES_MAX)).contains(&count).then_some(Choice { way, among, count }))
    }
}

impl<'a> Attempt<'a> {
    fn meet(&mut self, requests: &[Vec<Choice<'a>>]) -> bool {
        let Some((choices, rest)) = requests.split_first() else { return true };
        choices.iter().any(|choice| self.take(choice.way, &choice.among, choice.count, rest))
    }

    /// Takes so many more for a way, and then meets the rest.
    fn take(&mut self, way: &'a Way<'a>, among: &[&'a Offer<'a>], count: usize, rest: &[Vec<Choice<'a>>]) -> bool {
        if count == 0 {
            return self.meet(rest);
        }
        for (at, &offer) in among.iter().enumerate() {
            self.steps += 1 + way.constraints().len();
            if among.len() - at < count || self.steps > NODE_STEPS_MAX || self.chosen.len() == POD_DEVICES_MAX {
                break;
            }
            if self.allows(way, offer) {
                self.chosen.push((way, offer));
                if self.take(way, &among[at + 1..], count - 1, rest) {
                    return true;
                }
                self.chosen.pop();
            }
        }
        false
    }

    fn allows(&self, way: &Way<'_>, offer: &Offer<'_>) -> bool {
        let of_claim = || self.chosen.iter().filter(|(other, _)| std::ptr::eq(other.claim, way.claim));
        let holds = |constraint: &Value| {
            let same = constraint["matchAttribute"].as_str();
            let name = same.unwrap_or_else(|| str_at(constraint, &["distinctAttribute"]));
            let (own, mut others) = (offer.attribute(name), of_claim().filter(|(other, _)| other.is_meant(constraint)));
            own.is_some() && others.all(|(_, other)| (other.attribute(name) == own) == same.is_some())
        };
        self.chosen.iter().all(|(_, other)| other.id != offer.id)
            && of_claim().count() < CLAIM_DEVICES_MAX
            && way.constraints().iter().filter(|constraint| way.is_meant(constraint)).all(holds)
    }
}
