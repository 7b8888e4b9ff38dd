//! What the pods that are placed say about a node for a pod that comes, read from the counters by topology.

use crate::counter::Counter;
use crate::fit::Reason;
use crate::ids::{CounterId, DomainId, KeyId, NodeId};
use crate::links::{Hard, Links};
use crate::node::Node;
use crate::score::Pull;
use crate::topology::Topology;
use skiff_api::bug;

/// What a node lacks that has no label for a `ScheduleAnyway` constraint: it comes after all that have.
const NO_DOMAIN: i64 = 1 << 40;

/// Which counters are read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Part {
    All,
    Coarse,
    Fine,
}

impl Topology {
    fn reads(&self, counter: &Counter, part: Part) -> bool {
        match part {
            Part::All => true,
            Part::Coarse => self.keys[counter.key].is_coarse(),
            Part::Fine => !self.keys[counter.key].is_coarse(),
        }
    }

    /// What the pods that are placed say about a node for a pod of a class: a reason against it, or what they add to its score. The order of
    /// the reasons is that of the filters.
    pub fn read(&self, links: &Links, node: &Node, part: Part) -> Result<Pull, Reason<'static>> {
        let read = |id: &CounterId| {
            let counter = &self.counters[*id];
            self.reads(counter, part).then(|| (counter, node.value(counter.key)))
        };
        let at = |(counter, domain): (&Counter, Option<DomainId>)| domain.map_or(0, |d| counter.at(d));
        let first_of_group = links.near_itself && links.near.iter().all(|id| self.counters[*id].total == 0);
        for (counter, domain) in links.near.iter().filter_map(read) {
            if domain.is_none_or(|d| counter.at(d) == 0 && !first_of_group) {
                return Err(Reason::PodAffinity);
            }
        }
        if links.apart.iter().filter_map(read).any(|c| at(c) > 0) && !bug!("anti_affinity_ignored") {
            return Err(Reason::PodAntiAffinity);
        }
        if links.kept_away.iter().filter_map(read).any(|c| at(c) > 0) && !bug!("anti_affinity_of_others_ignored") {
            return Err(Reason::ExistingAntiAffinity);
        }
        for hard in &links.hard {
            let Some((counter, domain)) = read(&hard.counter) else { continue };
            let Some(domain) = domain else { return Err(Reason::Spread) };
            if i64::from(counter.at(domain)) + hard.itself - fewest(counter, hard) > hard.max_skew
                && !bug!("spread_ignored")
            {
                return Err(Reason::Spread);
            }
        }
        let mut pull = Pull::default();
        for (weight, id) in links.wishes.iter().chain(&links.pulled_by) {
            pull.wishes += read(id).map_or(0, |c| weight * i64::from(at(c)));
        }
        for (counter, domain) in links.soft.iter().filter_map(read) {
            pull.crowding += domain.map_or(NO_DOMAIN, |d| i64::from(counter.at(d)) * weight(counter));
        }
        if let Some((counter, domain)) = links.siblings.as_ref().and_then(read) {
            pull.neighbours = i64::from(domain.map_or(0, |d| counter.at(d)));
        }
        Ok(pull)
    }

    /// The nodes by zone, each zone with the number of the class's siblings there, the emptiest first. None where the class has no owner, zones are many, or
    /// not each of the `nodes` that there are is in one.
    pub fn zones(&self, links: &Links, nodes: usize) -> Option<Vec<(i64, &[NodeId])>> {
        let counter = &self.counters[links.siblings?];
        let key = Some(&self.keys[counter.key]).filter(|key| key.is_coarse())?;
        let mut zones: Vec<_> =
            key.domains.iter().map(|(id, zone)| (i64::from(counter.at(id)), &zone.nodes[..])).collect();
        zones.sort_by_key(|(siblings, _)| *siblings);
        (zones.iter().map(|(_, nodes)| nodes.len()).sum::<usize>() == nodes).then_some(zones)
    }

    /// The coarse domains of a node, for the counters that a class reads: nodes that are equal in them stand and fall together.
    pub fn coarse_keys(&self, links: &Links) -> Vec<KeyId> {
        let keys = links.read().map(|id| self.counters[id].key).filter(|key| self.keys[*key].is_coarse());
        let mut keys: Vec<_> = keys.collect();
        keys.sort();
        keys.dedup();
        keys
    }

    /// Everything about fine keys that concerns all nodes at once: when it changes, all must be looked at again.
    pub fn fine_signature(&self, links: &Links) -> Vec<i64> {
        if links.near.is_empty() && links.hard.is_empty() && links.soft.is_empty() {
            return Vec::new();
        }
        let fine = |id: &CounterId| Some(&self.counters[*id]).filter(|c| self.reads(c, Part::Fine));
        let near = links.near.iter().map(|id| i64::from(self.counters[*id].total == 0));
        let hard = links.hard.iter().filter_map(|h| Some(fewest(fine(&h.counter)?, h)));
        let soft = links.soft.iter().filter_map(|id| Some(weight(fine(id)?)));
        near.chain(hard).chain(soft).collect()
    }

    /// The counters by fine keys that a class reads, each with the position after its last change.
    pub fn fine_counters(&self, links: &Links) -> Vec<(CounterId, u64)> {
        let mut read: Vec<_> = links.read().filter(|id| self.reads(&self.counters[*id], Part::Fine)).collect();
        read.sort();
        read.dedup();
        read.into_iter().map(|id| (id, self.counters[id].log.end())).collect()
    }

    /// The nodes in those domains of a counter that changed since then; None where that is not known any more.
    pub fn touched(&self, counter: CounterId, since: u64) -> Option<impl Iterator<Item = NodeId>> {
        let counter = &self.counters[counter];
        let domains = &self.keys[counter.key].domains;
        let changed = counter.log.since(since)?;
        Some(changed.filter_map(|domain| domains.get(domain)).flat_map(|domain| domain.nodes.iter().copied()))
    }
}

/// With too few domains, those that are missing count as empty.
fn fewest(counter: &Counter, hard: &Hard) -> i64 {
    let missing = (counter.domains.len() as i64) < hard.min_domains;
    if missing { 0 } else { i64::from(counter.domains.fewest()) }
}

/// A pod more weighs the more the more domains there are, as in kube-scheduler: else zones, where counts are high, would always outweigh host
/// names. In thousandths.
fn weight(counter: &Counter) -> i64 {
    (((counter.domains.len() + 2) as f64).ln() * 1000.0) as i64
}

/// The domains of a node by these keys, for grouping.
pub fn domains_of(node: &Node, keys: &[KeyId]) -> Vec<Option<DomainId>> {
    keys.iter().map(|key| node.value(*key)).collect()
}
