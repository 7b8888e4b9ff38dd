//! Finds the nodes whose pods would lose each other without a relay (docs/decisions/0063-nat-and-relays.md).

use skiff_proto::tunnels::TunnelReport;
use skiff_view::View;
use std::collections::BTreeMap;

pub const ADD_RELAY: &str = "add another node that both reach on 51830/udp";

/// Returns two nodes for which `relay` is the only one, if there are any.
pub fn dependent_pair<'v>(view: &'v View, relay: &str) -> Option<(&'v str, &'v str)> {
    let reports = view.nodes.iter().filter_map(|(key, node)| {
        let report = TunnelReport::of(node.metadata.annotations.as_ref())?;
        Some((key.name.as_str(), report))
    });
    find_pair(&reports.collect(), relay)
}

fn find_pair<'n>(reports: &BTreeMap<&'n str, TunnelReport>, relay: &str) -> Option<(&'n str, &'n str)> {
    let lists = |from: &str, to: &str| reports.get(from).is_some_and(|report| report.peers.contains_key(to));
    let is_linked = |one: &str, other: &str| lists(one, other) && lists(other, one);
    let has_other_path = |one: &str, other: &str| {
        let mut third_nodes = reports.keys().filter(|name| **name != relay);
        is_linked(one, other) || third_nodes.any(|third| is_linked(one, third) && is_linked(third, other))
    };

    let peers: Vec<_> = reports.keys().copied().filter(|name| is_linked(relay, name)).collect();
    let mut pairs = peers.iter().flat_map(|one| peers.iter().map(move |other| (*one, *other)));
    pairs.find(|(one, other)| one < other && !has_other_path(one, other))
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_proto::tunnels::Endpoint;

    /// `a:bc` is the node a, which reports tunnels to b and c.
    #[test]
    fn only_the_last_working_relay_is_needed() {
        for (case, nodes, expected) in [
            ("the only relay", "r:ab a:r b:r", Some(("a", "b"))),
            ("a direct tunnel", "r:ab a:rb b:ra", None),
            ("a second relay", "r:abs s:abr a:rs b:rs", None),
            ("the second has died", "r:ab s:abr a:r b:r", Some(("a", "b"))),
            ("the second reaches one", "r:abs s:ar a:rs b:r", Some(("a", "b"))),
            ("the relay has died", "r:ab a: b:", None),
            ("one home has died", "r:a a:r b:r", None),
            ("no NAT", "", None),
        ] {
            let report = |peers: &str| TunnelReport {
                peers: peers.chars().map(|peer| (peer.into(), Endpoint::Nat)).collect(),
                ..TunnelReport::default()
            };
            let nodes = nodes.split(' ').filter_map(|node| node.split_once(':'));
            let reports = nodes.map(|(name, peers)| (name, report(peers))).collect();

            assert_eq!(find_pair(&reports, "r"), expected, "{case}");
        }
    }
}
