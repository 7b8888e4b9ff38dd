//! Which of the fitting nodes is best. A score is an ordered struct: the first field that differs decides, and the node's name decides last, so that
//! a decision can be repeated and explained.

use crate::class::PodClass;
use crate::node::{Node, Outline};
use std::cmp::Reverse;

/// Smaller is better. What somebody wrote down comes before what we think is good: first what is wished for this pod (`wishes`), then what is
/// wished for the node (`soft_taints`), then how its group shall spread (`crowding`). Then losing a node, and losing a zone, shall cost little (`siblings`,
/// `neighbours`), and only then load is evened out.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Score {
    /// Weights of preferred affinities that the node satisfies, of nodes and of pods together: this pod's, and those of pods that are there.
    pub wishes: Reverse<i64>,
    /// Soft taints that the pod does not tolerate.
    pub soft_taints: u32,
    /// Pods that `ScheduleAnyway` constraints count in the node's domains, weighed.
    pub crowding: i64,
    /// Pods of the same owner here: the fewer, the less is lost with the node.
    pub siblings: u32,
    /// Pods of the same owner in the node's zone.
    pub neighbours: i64,
    /// The larger share of CPU or memory that would be taken, in thousandths.
    pub load: i64,
    pub pods: u32,
    /// The pod's large images that are here already. Any earlier, and one node would draw all pods of an image.
    pub images: Reverse<u32>,
    /// The node's place among all by name.
    pub rank: u32,
}

/// The score by what the node itself says; where other pods are is added by [`Score::plus`].
pub fn score(node: &Node, outline: &Outline, class: &PodClass, siblings: u32) -> Score {
    let (mut wishes, mut soft_taints) = (0, 0);
    if let Some(facts) = node.facts.as_ref().filter(|_| !node.plain || !class.preferred.is_empty()) {
        let wished = class.preferred.iter().filter(|(_, term)| term.matches(&node.name, &facts.labels));
        wishes = wished.map(|(weight, _)| weight).sum();
        let soft = facts.taints.iter().filter(|t| t.effect == "PreferNoSchedule" && !class.tolerations.bear(t));
        soft_taints = soft.count() as u32;
    }
    let with_images = node.facts.as_ref().filter(|_| class.images.perhaps_among(outline.images) > 0);
    Score {
        wishes: Reverse(wishes),
        soft_taints,
        crowding: 0,
        siblings,
        neighbours: 0,
        load: outline.load(&class.requests),
        pods: outline.pods,
        images: Reverse(with_images.map_or(0, |facts| class.images.among(&facts.images))),
        rank: outline.rank,
    }
}

impl Score {
    /// The best that a node could have without anybody's wishes for it, known from its outline alone.
    pub fn at_best(outline: &Outline, class: &PodClass) -> Score {
        let (load, pods, rank) = (outline.load(&class.requests), outline.pods, outline.rank);
        let images = Reverse(class.images.perhaps_among(outline.images));
        Score { wishes: Reverse(0), soft_taints: 0, crowding: 0, siblings: 0, neighbours: 0, load, pods, images, rank }
    }

    pub fn plus(self, pull: Pull) -> Score {
        Score {
            wishes: Reverse(self.wishes.0 + pull.wishes),
            crowding: self.crowding + pull.crowding,
            neighbours: self.neighbours + pull.neighbours,
            ..self
        }
    }
}

/// What pods elsewhere add to a node's score.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Pull {
    pub wishes: i64,
    pub crowding: i64,
    pub neighbours: i64,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_comes_before_what() {
        let plain = Score {
            wishes: Reverse(0),
            soft_taints: 1,
            crowding: 1,
            siblings: 1,
            neighbours: 1,
            load: 1,
            pods: 1,
            images: Reverse(1),
            rank: 1,
        };
        let rising: [fn(&mut Score); 9] = [
            |s| s.wishes.0 -= 1,
            |s| s.soft_taints += 1,
            |s| s.crowding += 1,
            |s| s.siblings += 1,
            |s| s.neighbours += 1,
            |s| s.load += 1,
            |s| s.pods += 1,
            |s| s.images.0 -= 1,
            |s| s.rank += 1,
        ];
        // Worse in one field, and better in all that come after it, is worse.
        for (i, worsen) in rising.iter().enumerate() {
            let mut score = plain;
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
            assert!(plain < score, "field {i}: {score:?}");
        }
        assert!(plain.plus(Pull { wishes: 1, crowding: 5, neighbours: 5 }) < plain);
        assert!(plain.plus(Pull { neighbours: 1, ..Pull::default() }) > plain);
    }
}
