//! Records which affinity and topology spread counters apply to an equivalence class (pods with identical constraints):
//! those it queries, is counted in, or is constrained by.

use crate::class::PodClass;
use crate::counter::{Counted, CounterQuery, Role};
use crate::ids::CounterId;
use skiff_objects::requirement::Labels;

/// A `DoNotSchedule` spread constraint of a class.
#[derive(Clone, Debug)]
pub struct HardSpread {
    pub counter: CounterId,
    pub max_skew: i64,
    pub min_domains: i64,
    /// 1 if the constraint also counts the pod itself.
    pub itself: i64,
}

/// The counters related to one class.
#[derive(Clone, Debug, Default)]
pub struct Links {
    /// Incremented when the other fields change.
    pub version: u64,
    pub near: Vec<CounterId>,
    /// The pod matches its own affinity, so the first of its group may go anywhere.
    pub matches_own_affinity: bool,
    pub apart: Vec<CounterId>,
    pub hard: Vec<HardSpread>,
    pub soft: Vec<CounterId>,
    /// Counts the pods of the same owner by zone.
    pub siblings: Option<CounterId>,
    pub preferred_affinity: Vec<(i64, CounterId)>,
    /// Counters of the terms that it carries, referenced to keep them alive.
    pub carries: Vec<CounterId>,
    /// Counters that count its pods.
    pub counted_by: Vec<CounterId>,
    /// Counters of existing pods with required anti-affinity to this class.
    pub repelled_by: Vec<CounterId>,
    /// Counters of existing pods that attract or repel this class.
    pub pulled_by: Vec<(i64, CounterId)>,
}

impl Links {
    /// The counters that this class holds references to.
    pub fn referenced(&self) -> impl Iterator<Item = CounterId> {
        let hard = self.hard.iter().map(|spread| spread.counter);
        let lists = [&self.near, &self.apart, &self.soft, &self.carries];
        let others = self.preferred_affinity.iter().map(|(_, counter)| *counter).chain(self.siblings);
        lists.into_iter().flatten().copied().chain(hard).chain(others)
    }

    /// The counters read when evaluating a node.
    pub fn read(&self) -> impl Iterator<Item = CounterId> {
        let lists = [&self.near, &self.apart, &self.repelled_by, &self.soft];
        let pulls =
            self.preferred_affinity.iter().chain(&self.pulled_by).map(|(_, counter)| *counter).chain(self.siblings);
        lists.into_iter().flatten().copied().chain(self.hard.iter().map(|spread| spread.counter)).chain(pulls)
    }

    /// Links a counter to the class. Returns true if it affects the class's placement.
    pub fn link(&mut self, id: CounterId, query: &CounterQuery, facts: &PodClass, namespace: &Labels) -> bool {
        if query.counts(facts, namespace) {
            self.counted_by.push(id);
        }

        let Counted::Carriers(term, role) = &query.counted else { return false };
        if !term.selects(facts, namespace) {
            return false;
        }

        match role {
            Role::Apart => self.repelled_by.push(id),
            Role::Pull(weight) => self.pulled_by.push((*weight, id)),
        }
        true
    }

    /// Records that the class carries a term.
    pub fn carry(&mut self, id: CounterId) {
        self.carries.push(id);
        // A pod with the same term twice still counts once.
        if !self.counted_by.contains(&id) {
            self.counted_by.push(id);
        }
    }

    /// Undoes [`Links::link`].
    pub fn unlink(&mut self, id: CounterId) {
        let before = self.repelled_by.len() + self.pulled_by.len();
        self.counted_by.retain(|counter| *counter != id);
        self.repelled_by.retain(|counter| *counter != id);
        self.pulled_by.retain(|(_, counter)| *counter != id);
        self.version += u64::from(before != self.repelled_by.len() + self.pulled_by.len());
    }

    /// A copy without the links from [`Links::link`], ready to be relinked.
    pub fn unlinked(&self) -> Links {
        let mut links =
            Links { counted_by: Vec::new(), repelled_by: Vec::new(), pulled_by: Vec::new(), ..self.clone() };
        links.version += 1;
        let carried = std::mem::take(&mut links.carries);
        for id in carried {
            links.carry(id);
        }
        links
    }

    /// Whether other pods can improve a node's score.
    pub fn can_pull(&self) -> bool {
        !(self.preferred_affinity.is_empty() && self.pulled_by.is_empty())
    }

    /// Whether other pods can decide if a node fits.
    pub fn can_filter(&self) -> bool {
        !(self.near.is_empty() && self.apart.is_empty() && self.hard.is_empty() && self.repelled_by.is_empty())
    }

    #[cfg(test)]
    pub fn parts(&self) -> [Vec<CounterId>; 4] {
        let pulls = self.pulled_by.iter().map(|(_, counter)| *counter).collect();
        [self.counted_by.clone(), self.repelled_by.clone(), pulls, self.referenced().collect()]
    }

    /// Whether adding a pod can make a node fit.
    pub fn fits_with_more_pods(&self) -> bool {
        !(self.near.is_empty() && self.hard.is_empty())
    }
}
