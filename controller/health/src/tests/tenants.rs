//! Tests that a tenant's objects hide neither the machines' problems nor another tenant's sites.

use super::*;
use skiff_health::Kind;
use skiff_reconcile::sites::SITES_MAX;

#[test]
fn a_lost_machine_is_reported_without_a_new_evaluation_of_tenants() {
    let mut world = World::healthy();
    world.evaluate();
    let earlier = evaluate_tenants(&world.seen, &world.memory);
    world.power_off(&["a1"]);

    for (is_outdated, expected) in [(false, &[Kind::MachineLost][..]), (true, &[Kind::MachineLost, Kind::NotObserved])]
    {
        world.seen.are_tenants_outdated = is_outdated;
        let (report, _) = evaluate(&world.seen, &earlier, &world.memory);

        assert_eq!(Vec::from_iter(report.problems.iter().map(|problem| problem.kind)), expected);
        assert_eq!(report.sites.len(), 1);
    }
}

#[test]
fn a_namespace_with_too_many_sites_is_unknown_and_the_others_are_evaluated() {
    let add_hosts = |world: &mut World| {
        let rules: Value = (0..SITES_MAX + 10).map(|number| json!({"host": format!("h{number}.test")})).collect();
        let spec = json!({"ingressClassName": "skiff", "rules": rules});
        world.put("networking.k8s.io/ingresses", "crowded", "sites", json!({"spec": spec}));
    };
    let report = check(add_hosts, &["Unknown NotObserved Site crowded/(others)"]);

    assert_eq!(report.sites.len(), SITES_MAX + 1);
    assert_eq!(report.sites[SITES_MAX].address, "http://shop.example");
}
