//! Rejects storage machines that NAT separates. Ceph's daemons dial each other at the machines' own addresses.

use super::machines::{internal_ip, is_live};
use crate::ServerState;
use anyhow::{Result, bail};
use k8s_openapi::api::core::v1::Node;
use skiff_proto::tunnels::TunnelReport;
use skiff_view::Key;

/// Machines that are down are skipped, because no tunnel reaches them wherever they are.
pub fn check<'a>(server: &ServerState, names: impl Iterator<Item = &'a String>) -> Result<()> {
    let view = server.view.read();
    let live = names.filter(|name| is_live(server, name));
    let nodes: Vec<_> = live.filter_map(|name| Some((name, view.nodes.get(&Key::new("", name))?))).collect();

    for (name, node) in &nodes {
        let mut later = nodes.iter().filter(|(other_name, _)| other_name > name);
        if let Some((other_name, _)) = later.find(|(_, other)| !share_network(node, other)) {
            bail!(
                "nothing was changed: the nodes {name} and {other_name} do not share a network, and Ceph cannot cross NAT; \
                 name machines that reach each other at their own addresses, or use local volumes with backups"
            );
        }
    }
    Ok(())
}

/// Nodes that report no tunnels are in a cluster without NAT.
fn share_network(one: &Node, other: &Node) -> bool {
    let is_on_lan = |from: &Node, to: &Node| {
        let report = TunnelReport::of(from.metadata.annotations.as_ref());
        report.is_none_or(|report| report.is_on_lan(to.metadata.name.as_deref().unwrap_or_default()))
    };

    internal_ip(one) != internal_ip(other) && is_on_lan(one, other) && is_on_lan(other, one)
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_json::json;
    use skiff_proto::tunnels::TUNNELS;

    #[test]
    fn both_nodes_must_reach_each_other_untranslated() {
        let node = |name: &str, address: &str, report: Option<&str>| {
            let status = json!({"addresses": [{"type": "InternalIP", "address": address}]});
            let metadata = json!({"name": name, "annotations": report.map(|report| json!({TUNNELS: report}))});
            skiff_json::from_value::<Node>(json!({"metadata": metadata, "status": status})).unwrap()
        };

        for (report_of_a, address_of_b, report_of_b, expected) in [
            (None, "192.0.2.2", None, true),
            (None, "192.0.2.1", None, false),
            (Some("b=lan"), "192.0.2.2", Some("a=lan,c=nat"), true),
            (Some("b=lan"), "192.0.2.2", Some("a=nat"), false),
            (Some("c=lan"), "192.0.2.2", Some("c=lan"), false),
        ] {
            let shares = share_network(&node("a", "192.0.2.1", report_of_a), &node("b", address_of_b, report_of_b));
            assert_eq!(shares, expected, "{report_of_a:?} {address_of_b} {report_of_b:?}");
        }
    }
}
