//! Lists the stored networking objects that this release does not serve as written, for the check before an upgrade.

use super::{gateway, ingresses};
use skiff_routing::service_limits;
use skiff_view::{Key, View};

/// The Ingress events that follow from a release's rules, and not from a missing object or the state of a node.
const REASONS: [&str; 4] = ["RestrictionNotEnforced", "HostTaken", "PathNotServed", "CanaryNotServed"];

/// The kind, the key and the cause for each such object.
pub fn unserved(view: &View) -> Vec<(&'static str, &Key, String)> {
    let mut found = Vec::new();
    for (key, ingress) in view.served_ingresses() {
        let problems = ingresses::problems(view, key, ingress, &[]).into_iter();
        found.extend(problems.filter(|(reason, _)| REASONS.contains(reason)).map(|(_, cause)| ("Ingress", key, cause)));
    }

    for route in gateway::evaluate(view).1 {
        let causes = route.foreign_hosts.keys().map(|host| gateway::hosts::taken_message(host));
        found.extend(causes.map(|cause| (route.kind, &*route.object.identity.key, cause)));
    }

    for (key, service) in view.services.iter() {
        let Some(spec) = &service.spec else { continue };
        let excess = service_limits::excess(
            spec.ports.as_ref().map_or(0, Vec::len),
            spec.external_ips.as_ref().map_or(0, Vec::len),
            spec.load_balancer_source_ranges.as_ref().map_or(0, Vec::len),
        );
        found.extend(excess.map(|cause| ("Service", key, cause)));
    }

    for (key, policy) in view.network_policies.iter() {
        found.extend(policy.compiled.excess().map(|cause| ("NetworkPolicy", key, cause)));
    }
    found
}
