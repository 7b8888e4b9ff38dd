//! Reports NetworkPolicies that are over the size limit. The API server rejects new ones, so these were stored before
//! the limit existed.

use crate::action::{Context, EventNote, Plan};
use crate::{Controller, Reads};
use skiff_view::{Change, Key, View};

pub(crate) struct NetworkPolicies;

impl Controller for NetworkPolicies {
    fn name(&self) -> &'static str {
        "networkpolicies"
    }

    fn reads(&self) -> Reads {
        Reads::Only(&[("networking.k8s.io", "networkpolicies")])
    }

    fn keys(&self, _: &View, change: &Change) -> Vec<Key> {
        vec![change.key.clone()]
    }

    fn all(&self, view: &View) -> Vec<Key> {
        view.network_policies.iter().map(|(key, _)| key.clone()).collect()
    }

    fn plan(&self, context: &Context<'_>, key: &Key) -> Plan {
        let event = context.view.network_policies.get(key).and_then(|policy| {
            let message = format!("this policy isolates its pods and allows nothing: {}", policy.compiled.excess()?);
            EventNote::warning(&policy.packed.identity, "NetworkPolicy", "TooLarge", message).once(context.view)
        });
        Plan { actions: event.into_iter().collect(), again_at: None }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{World, object};
    use skiff_json::json;

    #[test]
    fn oversized_policy_gets_an_event_and_selects_no_peers() {
        for (count, expected) in [(10, (false, 110)), (100, (true, 0))] {
            let to: Vec<_> =
                (0..count).map(|n| json!({"podSelector": {"matchLabels": {"n": n.to_string()}}})).collect();
            let ports: Vec<_> = (0..count).map(|n| json!({"port": format!("p{n}")})).collect();
            let spec = json!({"podSelector": {}, "policyTypes": ["Egress"], "egress": [{"to": to, "ports": ports}]});
            let world = World::of([object("networking.k8s.io/v1", "NetworkPolicy", "p", json!({"spec": spec}))]);
            let is_reported = world.lines(&world.plan(&NetworkPolicies, "d/p")).concat().contains("d/p TooLarge");
            let policy = &world.view.network_policies.get(&Key::new("d", "p")).unwrap().compiled;

            assert_eq!((is_reported, policy.selections().len()), expected);
            assert!(policy.egress.is_some());
        }
    }
}
