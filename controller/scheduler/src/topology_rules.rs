//! Evaluates pod affinity, anti-affinity and topology spread constraints for a node from per-domain pod counts.

use crate::counter::Counter;
use crate::fit::Reason;
use crate::ids::{CounterId, DomainId, KeyId, NodeId};
use crate::links::{HardSpread, Links};
use crate::node::Node;
use crate::score::TopologyScore;
use crate::topology::Topology;
use skiff_types::bug;

/// The penalty for a node that lacks the label of a `ScheduleAnyway` constraint. It ranks after all nodes that have it.
const NO_DOMAIN: i64 = 1 << 40;

/// Which counters are read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Part {
    All,
    Coarse,
    Fine,
}

impl Topology {
    fn is_in_part(&self, counter: &Counter, part: Part) -> bool {
        match part {
            Part::All => true,
            Part::Coarse => self.keys[counter.key].is_coarse(),
            Part::Fine => !self.keys[counter.key].is_coarse(),
        }
    }

    /// Evaluates a node for a class against the placed pods. Returns a reason that it does not fit, in filter order, or
    /// the score contribution.
    pub fn read(&self, links: &Links, node: &Node, part: Part) -> Result<TopologyScore, Reason<'static>> {
        let read = |id: &CounterId| {
            let counter = &self.counters[*id];
            self.is_in_part(counter, part).then(|| (counter, node.value(counter.key)))
        };
        let count_of = |(counter, domain): (&Counter, Option<DomainId>)| domain.map_or(0, |domain| counter.at(domain));

        let is_first_of_group = links.matches_own_affinity && links.near.iter().all(|id| self.counters[*id].total == 0);
        for (counter, domain) in links.near.iter().filter_map(read) {
            if domain.is_none_or(|domain| counter.at(domain) == 0 && !is_first_of_group) {
                return Err(Reason::PodAffinity);
            }
        }
        if links.apart.iter().filter_map(read).any(|reading| count_of(reading) > 0) && !bug!("anti_affinity_ignored") {
            return Err(Reason::PodAntiAffinity);
        }
        if links.repelled_by.iter().filter_map(read).any(|reading| count_of(reading) > 0)
            && !bug!("anti_affinity_of_others_ignored")
        {
            return Err(Reason::ExistingAntiAffinity);
        }

        for hard in &links.hard {
            let Some((counter, domain)) = read(&hard.counter) else { continue };
            let Some(domain) = domain else { return Err(Reason::Spread) };
            let skew = i64::from(counter.at(domain)) + hard.itself - fewest(counter, hard);
            if skew > hard.max_skew && !bug!("spread_ignored") {
                return Err(Reason::Spread);
            }
        }

        let mut score = TopologyScore::default();
        for (weight, id) in links.preferred_affinity.iter().chain(&links.pulled_by) {
            score.affinity += read(id).map_or(0, |reading| weight * i64::from(count_of(reading)));
        }
        for (counter, domain) in links.soft.iter().filter_map(read) {
            score.crowding += domain.map_or(NO_DOMAIN, |domain| i64::from(counter.at(domain)) * weight(counter));
        }
        if let Some((counter, domain)) = links.siblings.as_ref().and_then(read) {
            score.neighbours = i64::from(domain.map_or(0, |domain| counter.at(domain)));
        }
        Ok(score)
    }

    /// The nodes by zone, with each zone's sibling count, lowest first. None if the class has no owner, there are many
    /// zones, or any of the `node_count` nodes has no zone.
    pub fn zones(&self, links: &Links, node_count: usize) -> Option<Vec<(i64, &[NodeId])>> {
        let counter = &self.counters[links.siblings?];
        let key = Some(&self.keys[counter.key]).filter(|key| key.is_coarse())?;
        let mut zones: Vec<_> =
            key.domains.iter().map(|(id, zone)| (i64::from(counter.at(id)), &zone.nodes[..])).collect();
        zones.sort_by_key(|(siblings, _)| *siblings);
        let zoned_nodes: usize = zones.iter().map(|(_, nodes)| nodes.len()).sum();
        (zoned_nodes == node_count).then_some(zones)
    }

    /// The coarse keys of the counters that a class reads. Nodes with equal domains for them share those counts.
    pub fn coarse_keys(&self, links: &Links) -> Vec<KeyId> {
        let keys = links.read().map(|id| self.counters[id].key).filter(|key| self.keys[*key].is_coarse());
        let mut keys: Vec<_> = keys.collect();
        keys.sort();
        keys.dedup();
        keys
    }

    /// The values of fine-grained counters that affect all nodes at once. If they change, every node must be
    /// re-evaluated.
    pub fn fine_signature(&self, links: &Links) -> Vec<i64> {
        if links.near.is_empty() && links.hard.is_empty() && links.soft.is_empty() {
            return Vec::new();
        }
        let fine = |id: &CounterId| Some(&self.counters[*id]).filter(|counter| self.is_in_part(counter, Part::Fine));
        let near = links.near.iter().map(|id| i64::from(self.counters[*id].total == 0));
        let hard = links.hard.iter().filter_map(|spread| Some(fewest(fine(&spread.counter)?, spread)));
        let soft = links.soft.iter().filter_map(|id| Some(weight(fine(id)?)));
        near.chain(hard).chain(soft).collect()
    }

    /// The fine-grained counters that a class reads, each with its changelog position.
    pub fn fine_counters(&self, links: &Links) -> Vec<(CounterId, u64)> {
        let mut counters: Vec<_> = links.read().filter(|id| self.is_in_part(&self.counters[*id], Part::Fine)).collect();
        counters.sort();
        counters.dedup();
        counters.into_iter().map(|id| (id, self.counters[id].log.end())).collect()
    }

    /// The nodes in a counter's domains that changed since a position, or None if the log no longer reaches back that
    /// far.
    pub fn touched(&self, counter: CounterId, since: u64) -> Option<impl Iterator<Item = NodeId>> {
        let counter = &self.counters[counter];
        let domains = &self.keys[counter.key].domains;
        let changed = counter.log.since(since)?;
        Some(changed.filter_map(|domain| domains.get(domain)).flat_map(|domain| domain.nodes.iter().copied()))
    }
}

/// The minimum count. Below `minDomains`, missing domains count as empty.
fn fewest(counter: &Counter, hard: &HardSpread) -> i64 {
    let has_too_few_domains = (counter.domains.len() as i64) < hard.min_domains;
    if has_too_few_domains { 0 } else { i64::from(counter.domains.fewest()) }
}

/// The weight of one pod, in thousandths. As in kube-scheduler it grows with the number of domains, or else zones with
/// their high counts would always outweigh hostnames.
fn weight(counter: &Counter) -> i64 {
    (((counter.domains.len() + 2) as f64).ln() * 1000.0) as i64
}

/// A node's domains for these keys, for grouping.
pub fn domains_of(node: &Node, keys: &[KeyId]) -> Vec<Option<DomainId>> {
    keys.iter().map(|key| node.value(*key)).collect()
}
