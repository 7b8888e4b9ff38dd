//! Pod counts per topology domain (node label value), for pod affinity, anti-affinity and spread constraints.
//!
//! There are three kinds of query: pods selected by the incoming pod's affinity or anti-affinity terms, existing pods
//! that carry a given term, and pods matched by a spread constraint. Which classes a counter counts depends only on the
//! classes, so adding or removing a pod costs a few additions.

use crate::changelog::Changelog;
use crate::class::{Eligible, PodClass, PodTerm};
use crate::ids::{DomainId, IdMap, KeyId};
use crate::node::{Node, PodCount};
use skiff_objects::requirement::{Labels, Selector};
use std::collections::BTreeMap;
use std::sync::Arc;

/// How a pod uses a term.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Role {
    /// Required anti-affinity, which excludes other pods.
    Apart,
    /// Attracts other pods with this weight, or repels them if it is negative.
    Pull(i64),
}

/// The weight of required affinity (the default of kube-scheduler's `hardPodAffinityWeight`).
pub const REQUIRED_WEIGHT: i64 = 1;

/// The hash of a label pair shared by every class that a counter can match. None if there is no such pair.
pub type Address = Option<u64>;

/// Which pods are counted.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Counted {
    /// Pods selected by all the terms.
    Selected(Arc<[PodTerm]>),
    /// Pods that carry the term.
    Carriers(PodTerm, Role),
    /// Pods matched by a spread constraint, on its eligible nodes.
    Spread { namespace: Box<str>, selector: Option<Selector>, eligible: Eligible },
}

/// A counter's query. Equal queries share one counter.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct CounterQuery {
    pub key: String,
    pub counted: Counted,
}

impl CounterQuery {
    /// Whether the query selects pods of the class, given its namespace's labels. Carriers are not selected: they are
    /// counted because they hold the term.
    pub fn counts(&self, class: &PodClass, namespace: &Labels) -> bool {
        match &self.counted {
            Counted::Selected(terms) => terms.iter().all(|term| term.selects(class, namespace)),
            Counted::Carriers(..) => false,
            Counted::Spread { namespace, selector, .. } => {
                class.namespace == *namespace
                    && selector.as_ref().is_some_and(|selector| selector.matches(&class.labels))
            }
        }
    }

    /// Label pairs shared by every class that it counts or that its term selects.
    pub fn exact_pairs(&self) -> Vec<(&str, &str)> {
        match &self.counted {
            Counted::Selected(terms) => terms.iter().flat_map(PodTerm::exact_pairs).collect(),
            Counted::Carriers(term, _) => term.exact_pairs().collect(),
            Counted::Spread { selector, .. } => selector.iter().flat_map(Selector::exact_pairs).collect(),
        }
    }
}

/// The terms that a placed pod imposes on others.
pub fn carried(class: &PodClass) -> impl Iterator<Item = (&PodTerm, Role)> {
    let anti_affinity = class.apart.iter().map(|term| (term, Role::Apart));
    let affinity = class.near.iter().map(|term| (term, Role::Pull(REQUIRED_WEIGHT)));
    anti_affinity
        .chain(affinity)
        .chain(class.preferred_affinity.iter().map(|(weight, term)| (term, Role::Pull(*weight))))
}

/// The pod counts of one query, by topology domain.
#[derive(Debug)]
pub struct Counter {
    pub query: Arc<CounterQuery>,
    pub key: KeyId,
    /// Its key in the [`crate::directory`].
    pub address: Address,
    /// The number of classes that use it.
    pub users: u32,
    pub counts: IdMap<DomainId, u32>,
    pub total: u64,
    /// For spreading: the domains with an eligible node.
    pub domains: Domains,
    /// The domains whose counts changed, for a fine-grained key.
    pub log: Changelog<DomainId>,
}

impl Counter {
    pub fn new(query: Arc<CounterQuery>, key: KeyId, address: Address) -> Self {
        Counter {
            query,
            key,
            address,
            users: 0,
            counts: IdMap::default(),
            total: 0,
            domains: Domains::default(),
            log: Changelog::default(),
        }
    }

    /// The domain in which a node counts.
    fn domain(&self, node: &Node) -> Option<DomainId> {
        let facts = node.facts.as_ref()?;
        if let Counted::Spread { eligible, .. } = &self.query.counted
            && !is_eligible(eligible, node, &facts.labels)
        {
            return None;
        }
        node.value(self.key)
    }

    /// Adds or removes a node in its domain, for spread counters.
    pub fn node(&mut self, node: &Node, is_added: bool) {
        if matches!(self.query.counted, Counted::Spread { .. })
            && let Some(domain) = self.domain(node)
        {
            self.domains.node(domain, is_added);
        }
    }

    /// Adds or removes pods of a counted class on a node. Returns true if the count changed.
    pub fn pods(&mut self, node: &Node, pods: PodCount, is_added: bool) -> bool {
        let is_spread = matches!(self.query.counted, Counted::Spread { .. });
        let delta = if is_spread { pods.pods - pods.ending } else { pods.pods };
        if delta == 0 {
            return false;
        }
        let Some(domain) = self.domain(node) else { return false };

        let count = self.counts.entry(domain).or_default();
        let before = *count;
        *count = if is_added { before + delta } else { before - delta };
        let after = *count;
        if after == 0 {
            self.counts.remove(&domain);
        }

        self.total = if is_added { self.total + u64::from(delta) } else { self.total - u64::from(delta) };
        if is_spread {
            self.domains.pods(domain, before, after);
        }
        true
    }

    pub fn at(&self, domain: DomainId) -> u32 {
        self.counts.get(&domain).copied().unwrap_or(0)
    }
}

/// Whether a node is eligible for a spread constraint. A cordon is treated as its taint.
fn is_eligible(eligible: &Eligible, node: &Node, labels: &Labels) -> bool {
    let Some(facts) = &node.facts else { return false };
    let tolerates_taints = eligible.tolerations.as_ref().is_none_or(|tolerations| {
        (!facts.cordoned || tolerations.cordon)
            && facts.taints.iter().all(|taint| taint.effect == "PreferNoSchedule" || tolerations.tolerate(taint))
    });
    tolerates_taints
        && eligible.keys.iter().all(|key| labels.contains_key(key))
        && eligible.selection.as_ref().is_none_or(|selection| selection.matches(&node.name, labels))
}

/// The domains of a spread counter, with a histogram of their pod counts for finding the minimum quickly.
#[derive(Debug, Default, PartialEq)]
pub struct Domains {
    nodes: IdMap<DomainId, u32>,
    /// Pod counts, retained while a node is added or removed.
    pods: IdMap<DomainId, u32>,
    by_pods: BTreeMap<u32, u32>,
}

impl Domains {
    pub fn len(&self) -> usize {
        self.nodes.len()
    }

    /// The number of pods in the domain that has the fewest.
    pub fn fewest(&self) -> u32 {
        self.by_pods.keys().next().copied().unwrap_or(0)
    }

    fn decrement_histogram(&mut self, pods: u32) {
        if let Some(count) = self.by_pods.get_mut(&pods) {
            *count -= 1;
            if *count == 0 {
                self.by_pods.remove(&pods);
            }
        }
    }

    fn node(&mut self, domain: DomainId, is_added: bool) {
        let pods = self.pods.get(&domain).copied().unwrap_or(0);
        let nodes = self.nodes.entry(domain).or_default();
        if is_added {
            *nodes += 1;
            if *nodes == 1 {
                *self.by_pods.entry(pods).or_default() += 1;
            }
        } else {
            *nodes -= 1;
            if *nodes == 0 {
                self.nodes.remove(&domain);
                self.decrement_histogram(pods);
            }
        }
    }

    fn pods(&mut self, domain: DomainId, before: u32, after: u32) {
        if after == 0 {
            self.pods.remove(&domain);
        } else {
            self.pods.insert(domain, after);
        }
        if self.nodes.contains_key(&domain) {
            self.decrement_histogram(before);
            *self.by_pods.entry(after).or_default() += 1;
        }
    }

    /// For comparison in tests: nodes by domain, domains by pods.
    #[cfg(test)]
    pub fn parts(&self) -> (&IdMap<DomainId, u32>, &BTreeMap<u32, u32>) {
        (&self.nodes, &self.by_pods)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tracks_the_emptiest_domain() {
        let a = DomainId::new(0);
        let b = DomainId::new(1);
        let mut domains = Domains::default();

        let mut check = |step: &dyn Fn(&mut Domains), expected: (usize, u32)| {
            step(&mut domains);
            assert_eq!((domains.len(), domains.fewest()), expected, "{domains:?}");
        };

        check(&|domains| domains.node(a, true), (1, 0));
        check(&|domains| domains.pods(a, 0, 1), (1, 1));
        check(&|domains| domains.node(b, true), (2, 0));
        check(&|domains| domains.pods(b, 0, 3), (2, 1));
        check(&|domains| domains.node(a, false), (1, 3));
        check(&|domains| domains.node(a, true), (2, 1));
        check(&|domains| domains.pods(a, 1, 0), (2, 0));
        check(&|domains| domains.node(b, false), (1, 0));
    }
}
