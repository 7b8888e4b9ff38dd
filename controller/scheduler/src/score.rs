//! Node scoring. Scores are compared field by field, with the node's name as the last tiebreaker, so decisions are
//! reproducible and explainable.

use crate::class::PodClass;
use crate::node::{Node, Outline};
use std::cmp::Reverse;

/// Lower is better. Explicit preferences come first: the pod's affinities (`affinity`), the node's taints
/// (`soft_taints`), and spread constraints (`crowding`). Next is limiting the impact of losing a node or zone
/// (`siblings`, `neighbours`), and last is balancing load.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Score {
    /// The total weight of satisfied preferred node and pod affinities, both this pod's and those of existing pods.
    pub affinity: Reverse<i64>,
    /// Soft taints that the pod does not tolerate.
    pub soft_taints: u32,
    /// The weighted count of pods that `ScheduleAnyway` constraints match in the node's domains.
    pub crowding: i64,
    /// Pods of the same owner on this node.
    pub siblings: u32,
    /// Pods of the same owner in the node's zone.
    pub neighbours: i64,
    /// The higher of CPU and memory utilization after placement, in thousandths.
    pub load: i64,
    pub pods: u32,
    /// The pod's large images already on the node. With a higher priority, one node would attract all pods of an image.
    pub images: Reverse<u32>,
    /// The node's rank by name.
    pub rank: u32,
}

/// The score from the node alone. [`Score::plus`] adds the topology part.
pub fn score(node: &Node, outline: &Outline, class: &PodClass, siblings: u32) -> Score {
    let mut affinity = 0;
    let mut soft_taints = 0;
    if let Some(facts) = node.facts.as_ref().filter(|_| !node.is_unrestricted || !class.preferred.is_empty()) {
        let matching = class.preferred.iter().filter(|(_, term)| term.matches(&node.name, &facts.labels));
        affinity = matching.map(|(weight, _)| weight).sum();
        let soft = facts.taints.iter().filter(|taint| taint.effect == "PreferNoSchedule").chain(&facts.shortages);
        soft_taints = soft.filter(|taint| !class.tolerations.tolerate(taint)).count() as u32;
    }

    let with_images = node.facts.as_ref().filter(|_| class.images.max_count_in(outline.images) > 0);
    Score {
        affinity: Reverse(affinity),
        soft_taints,
        crowding: 0,
        siblings,
        neighbours: 0,
        load: outline.load(&class.requests),
        pods: outline.pods,
        images: Reverse(with_images.map_or(0, |facts| class.images.count_in(&facts.images))),
        rank: outline.rank,
    }
}

impl Score {
    /// The best possible score of a node without affinity bonuses, from its outline alone.
    pub fn best_case(outline: &Outline, class: &PodClass) -> Score {
        let load = outline.load(&class.requests);
        let images = Reverse(class.images.max_count_in(outline.images));
        Score {
            affinity: Reverse(0),
            soft_taints: 0,
            crowding: 0,
            siblings: 0,
            neighbours: 0,
            load,
            pods: outline.pods,
            images,
            rank: outline.rank,
        }
    }

    pub fn plus(self, topology: TopologyScore) -> Score {
        Score {
            affinity: Reverse(self.affinity.0 + topology.affinity),
            crowding: self.crowding + topology.crowding,
            neighbours: self.neighbours + topology.neighbours,
            ..self
        }
    }
}

/// The contribution of other pods to a node's score.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TopologyScore {
    pub affinity: i64,
    pub crowding: i64,
    pub neighbours: i64,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn compares_fields_in_priority_order() {
        let baseline = Score {
            affinity: Reverse(0),
            soft_taints: 1,
            crowding: 1,
            siblings: 1,
            neighbours: 1,
            load: 1,
            pods: 1,
            images: Reverse(1),
            rank: 1,
        };
        let penalties: [fn(&mut Score); 9] = [
            |s| s.affinity.0 -= 1,
            |s| s.soft_taints += 1,
            |s| s.crowding += 1,
            |s| s.siblings += 1,
            |s| s.neighbours += 1,
            |s| s.load += 1,
            |s| s.pods += 1,
            |s| s.images.0 -= 1,
            |s| s.rank += 1,
        ];

        // A worse field outweighs all later fields.
        for (i, worsen) in penalties.iter().enumerate() {
            let mut score = baseline;
            worsen(&mut score);

            if i < 1 {
                score.soft_taints = 0
            }

            if i < 2 {
                score.crowding = 0
            }

            if i < 3 {
                score.siblings = 0
            }

            if i < 4 {
                score.neighbours = 0
            }

            if i < 5 {
                score.load = 0
            }

            if i < 6 {
                score.pods = 0
            }

            if i < 7 {
                score.images.0 = 2
            }

            if i < 8 {
                score.rank = 0
            }

            assert!(baseline < score, "field {i}: {score:?}");
        }

        assert!(baseline.plus(TopologyScore { affinity: 1, crowding: 5, neighbours: 5 }) < baseline);
        assert!(baseline.plus(TopologyScore { neighbours: 1, ..TopologyScore::default() }) > baseline);
    }
}
