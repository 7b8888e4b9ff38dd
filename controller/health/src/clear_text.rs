//! The problem of pod traffic that crosses a public network without encryption.

use crate::findings::Findings;
use crate::observations::Observations;
use skiff_health::text::names;
use skiff_health::{Kind, Problem, Severity, Subject};
use skiff_routing::encryption::Order;
use skiff_types::cidr::is_public;
use skiff_view::Key;

const NEXT_STEP: &str = "allow UDP port 51830 between the machines, and run `skiff cluster encrypt`. To accept the \
                         risk: skiff cluster encrypt --off";

pub(crate) fn evaluate(seen: &Observations, findings: &mut Findings<'_>) {
    // A CNI plugin may encrypt by itself. The last report of a lost node counts, so that the problem does not flap.
    let clear = seen.nodes.iter().filter(|(_, node)| {
        let health = node.health.as_ref().filter(|health| !health.uses_cni);
        health.and_then(|health| health.placement.as_ref()).is_some_and(|placement| !placement.uses_wireguard)
    });
    let exposed: Vec<_> = clear.map(|(name, _)| name.as_str()).filter(|name| has_public_address(seen, name)).collect();
    if exposed.len() < 2 || Order::of_cluster(seen.view.nodes.values().map(|node| &**node)) == Some(Order::Off) {
        return;
    }

    let summary = format!("pod traffic between the public addresses of {} is not encrypted", names(exposed));
    findings.add(Problem::new(Kind::Unencrypted, Subject::cluster(), Severity::Warning, seen.now, summary, NEXT_STEP));
}

/// Pod traffic uses the first internal address.
fn has_public_address(seen: &Observations, name: &str) -> bool {
    let node = seen.view.nodes.get(&Key::new("", name));
    let mut addresses = node.and_then(|node| node.status.as_ref()?.addresses.as_ref()).into_iter().flatten();
    addresses.find(|entry| entry.type_ == "InternalIP").is_some_and(|entry| entry.address.parse().is_ok_and(is_public))
}
