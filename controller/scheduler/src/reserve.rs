//! Scheduling of pods with ResourceClaims. They go to the first node, in their strategy's order, that can satisfy all
//! claims. Other pods never use this path.

use crate::class::Strategy;
use crate::devices::{ClaimWrite, Search};
use crate::explain::{explain, unmet_message};
use crate::ids::{ClassId, NodeId, PodId};
use crate::storage::Unmet;
use crate::topology_rules::Part;
use crate::{Decision, Key, Scheduler, choice, pins};
use skiff_objects::devices::is_reserved;

impl Scheduler {
    pub(crate) fn choose_with_devices(
        &self,
        class: ClassId,
        random: &mut dyn FnMut() -> u64,
    ) -> Result<NodeId, String> {
        let state = &self.state;
        let class = &state.classes[class];
        let unschedulable = |reason: String| unmet_message(state.nodes.present.len(), &Unmet::Devices(reason));
        let mut search = Search::new(&self.devices, &class.facts.devices).map_err(unschedulable)?;

        let pinned_node = pins::pinned_node(state, class);
        let nodes = state.nodes.iter().filter(|(id, _)| pinned_node.is_none_or(|pinned_node| pinned_node == *id));
        let mut nodes: Vec<_> = nodes
            .filter_map(|(id, node)| Some((choice::evaluate(state, class, id, node, Part::All)?, id, node)))
            .collect();

        match class.facts.strategy {
            Strategy::Best => nodes.sort_by_key(|(score, ..)| *score),
            Strategy::RoundRobin => nodes.sort_by_key(|(.., node)| Some(&node.name) <= self.last_round_robin.as_ref()),
            Strategy::Random => nodes.sort_by_cached_key(|_| random()),
        }

        for (_, id, node) in nodes {
            if search.on(node).map_err(unschedulable)?.is_some() {
                return Ok(id);
            }
        }

        let sentences: Vec<_> = std::iter::once(explain(state, class)).chain(search.remarks()).collect();
        Err(sentences.join(" "))
    }

    /// Reserves the devices that a pod gets on its chosen node.
    pub(crate) fn reserve_devices(&mut self, pod: PodId, node: NodeId) {
        let pod = &self.pods[pod];
        let claims = &self.state.classes[pod.class].facts.devices;
        if claims.is_empty() {
            return;
        }
        let allocations =
            Search::new(&self.devices, claims).and_then(|mut search| search.on(&self.state.nodes.slab[node]));
        for (claim, allocation) in allocations.into_iter().flatten().flatten() {
            self.devices.assumed(&claim, &pod.key, allocation);
        }
    }

    /// The ResourceClaim writes for a decision of the last round. Before a binding, all the pod's claims are reserved
    /// for it. An unschedulable pod releases allocations from an earlier attempt, which may be tying it to a node.
    pub fn claim_writes(&self, decision: &Decision) -> Vec<ClaimWrite> {
        let (Decision::Bind { pod, uid, .. } | Decision::Unschedulable { pod, uid, .. }) = decision else {
            return Vec::new();
        };
        if self.devices.claims.is_empty() {
            return Vec::new();
        }

        let find = |key: &Key| self.by_key.get(key).map(|id| &self.pods[*id]);
        let is_binding = matches!(decision, Decision::Bind { .. });
        let write = |key: &Key| {
            let claim = self.devices.claims.get(key)?;
            let is_releasable =
                claim.assumed.as_ref().is_some_and(|(holder, _)| holder == pod || find(holder).is_none());
            let allocation = is_binding.then(|| claim.allocation().clone());
            (is_binding || is_releasable || is_reserved(&claim.object.json, uid))
                .then(|| ClaimWrite { claim: claim.object.identity.clone(), allocation })
        };
        find(pod).into_iter().flat_map(|pod| &self.state.classes[pod.class].facts.devices).filter_map(write).collect()
    }
}
