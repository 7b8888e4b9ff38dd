//! Pod CIDR allocation for nodes. One plan allocates for all nodes without a CIDR, because concurrent plans could pick
//! the same subnet.

use super::{TTL, event, name, resource};
use crate::action::{Action, Context, Plan, PodRange};
use crate::{Controller, Reads};
use k8s_openapi::api::core::v1::Node;
use skiff_view::{Change, Key, View};
use std::net::IpAddr;

pub(crate) struct Subnets;

/// Maximum allocations in one plan. Further nodes wait for its writes.
const NODES_MAX: usize = 500;

impl Controller for Subnets {
    fn name(&self) -> &'static str {
        "subnets"
    }

    fn reads(&self) -> Reads {
        Reads::Only(&[("", "nodes")])
    }

    /// A single key represents all ranges.
    fn keys(&self, view: &View, change: &Change) -> Vec<Key> {
        let is_relevant = change.gone || view.nodes.get(&change.key).is_some_and(|node| pod_cidr(node).is_none());
        is_relevant.then(Key::default).into_iter().collect()
    }

    fn all(&self, _: &View) -> Vec<Key> {
        vec![Key::default()]
    }

    fn plan(&self, context: &Context<'_>, _: &Key) -> Plan {
        let mut plan = Plan::default();
        let mut unassigned =
            context.view.nodes.values().filter(|node| pod_cidr(node).is_none()).take(NODES_MAX).peekable();
        if unassigned.peek().is_none() || capacity(context) == 0 {
            return plan;
        }

        let subnets_of =
            |ranges: Vec<PodRange>| ranges.into_iter().flat_map(|range| free_subnets(range, context.view)).peekable();
        let mut free: Vec<_> = families(context).map(subnets_of).collect();
        for node in unassigned {
            let is_stuck = skiff_types::bug!("subnets_taken_at_once");
            let cidrs: Option<Vec<_>> =
                free.iter_mut().map(|free| if is_stuck { free.peek().cloned() } else { free.next() }).collect();
            plan.push(match cidrs {
                Some(cidrs) => assign(node, &cidrs),
                None => {
                    let message = "No pod CIDR is available for this node; add a range to --cluster-cidr";
                    event(node, true, "CIDRNotAvailable", message.into())
                }
            });
        }
        plan
    }
}

fn pod_cidr(node: &Node) -> Option<&str> {
    node.spec.as_ref()?.pod_cidr.as_deref()
}

/// The number of nodes that the ranges can hold. A range smaller than one node subnet holds none.
fn capacity(context: &Context<'_>) -> u32 {
    families(context).map(|ranges| ranges.iter().map(subnet_count).fold(0, u32::saturating_add)).min().unwrap_or(0)
}

/// The ranges grouped by IP family, primary family first.
fn families(context: &Context<'_>) -> impl Iterator<Item = Vec<PodRange>> + use<> {
    let ranges = &context.settings.pod_ranges;
    let (primary, secondary): (Vec<PodRange>, _) =
        ranges.iter().partition(|range| range.base.is_ipv4() == ranges[0].base.is_ipv4());
    [primary, secondary].into_iter().filter(|ranges| !ranges.is_empty())
}

fn subnet_count(range: &PodRange) -> u32 {
    range.node_prefix.checked_sub(range.prefix).map_or(0, |bits| 1u32.checked_shl(bits.into()).unwrap_or(u32::MAX))
}

/// The subnets that overlap no node's CIDR, in order. Existing CIDRs may have another size, from an earlier
/// configuration.
fn free_subnets(range: PodRange, view: &View) -> impl Iterator<Item = String> + use<> {
    // Addresses of both families are left-aligned in a u128, and a subnet is numbered by its prefix bits.
    let left_aligned = |ip| match ip {
        IpAddr::V4(ip) => u128::from(ip.to_bits()) << 96,
        IpAddr::V6(ip) => ip.to_bits(),
    };
    let host_bits = 128_u32.saturating_sub(range.node_prefix.into());
    let span = |text: &String| {
        let cidr = skiff_types::cidr::Cidr::lenient(text).filter(|cidr| cidr.is_of_family(range.base))?;
        let first = left_aligned(cidr.base());
        let host_mask = u128::MAX.unbounded_shr(cidr.prefix().into());
        Some((first.unbounded_shr(host_bits), (first | host_mask).unbounded_shr(host_bits)))
    };

    let specs = view.nodes.values().filter_map(|node| node.spec.as_ref());
    let mut allocated: Vec<_> =
        specs.flat_map(|spec| spec.pod_cidr.iter().chain(spec.pod_cidrs.iter().flatten())).filter_map(span).collect();

    let mut next = left_aligned(range.base).unbounded_shr(host_bits);
    let end = next.saturating_add(subnet_count(&range).into());
    allocated.push((end, end));
    allocated.sort_unstable();

    let gaps = allocated.into_iter().flat_map(move |(first, last)| {
        let gap = next..first.min(end);
        next = next.max(last.saturating_add(1));
        gap
    });
    gaps.map(move |subnet_number| {
        let bits = subnet_number.unbounded_shl(host_bits);
        let base =
            if range.base.is_ipv4() { IpAddr::V4(((bits >> 96) as u32).into()) } else { IpAddr::V6(bits.into()) };
        format!("{base}/{}", range.node_prefix)
    })
}

/// Whether the node is about to get a CIDR. Other writes to it wait until then.
pub(super) fn awaits_cidr(context: &Context<'_>, node: &Node) -> bool {
    pod_cidr(node).is_none() && context.view.nodes.len() <= capacity(context) as usize
}

/// No precondition is needed: only this controller writes the field, and it is immutable once set.
fn assign(node: &Node, cidrs: &[String]) -> Action {
    let mut patch = skiff_json::json!({"spec": {"podCIDR": cidrs.first(), "podCIDRs": cidrs}});
    if !node.metadata.annotations.as_ref().is_some_and(|annotations| annotations.contains_key(TTL)) {
        // Initialize a new node in one write.
        patch["metadata"] = skiff_json::json!({"annotations": {TTL: "0"}});
    }
    Action::Patch { resource: resource(), key: Key::new("", name(node)), subresource: None, patch }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{World, check, object};
    use skiff_json::{Value, json};

    /// A node with or without a pod CIDR.
    fn node(name: &str, cidr: Option<&str>) -> Value {
        object("v1", "Node", name, json!({"spec": {"podCIDR": cidr}, "metadata": {"annotations": {TTL: "0"}}}))
    }

    #[test]
    fn assigns_first_free_subnet() {
        let check_subnets = |case: &str, nodes: &[Value], expected: &[&str]| {
            let patch_line = |assignment: &&str| {
                let (name, n) = assignment.split_once(' ').expect("a node and a number");
                format!("patch nodes {name} spec.podCIDR=10.42.{n}.0/24 spec.podCIDRs=[\"10.42.{n}.0/24\"]")
            };
            let expected: Vec<String> = expected.iter().map(patch_line).collect();
            check(case, &World::of(nodes.to_vec()), &Subnets, "", &expected.iter().map(|l| &**l).collect::<Vec<_>>());
        };

        check_subnets("the first node", &[node("n", None)], &["n 0"]);
        check_subnets("every node has a subnet", &[node("n", Some("10.42.0.0/24"))], &[]);
        check_subnets(
            "several at once",
            &[node("a", None), node("b", None), node("c", Some("10.42.0.0/24"))],
            &["a 1", "b 2"],
        );

        let hole = [node("a", Some("10.42.0.0/24")), node("b", Some("10.42.2.0/24")), node("c", None), node("d", None)];
        check_subnets("a gap between subnets", &hole, &["c 1", "d 3"]);
        check_subnets(
            "subnets of other sizes",
            &[node("a", Some("10.42.0.0/23")), node("b", Some("10.42.2.128/25")), node("c", None)],
            &["c 3"],
        );
    }

    #[test]
    fn assigns_one_subnet_per_family() {
        let mut world = World::of([node("a", Some("fd42::/64")), node("b", None)]);
        world.settings.pod_ranges[0].node_prefix = 22;
        world.settings.pod_ranges.insert(0, PodRange { base: "fd42::".parse().unwrap(), prefix: 56, node_prefix: 64 });
        let line = r#"patch nodes b spec.podCIDR=fd42:0:0:1::/64 spec.podCIDRs=["fd42:0:0:1::/64","10.42.0.0/22"]"#;

        check("dual-stack", &world, &Subnets, "", &[line]);
    }

    #[test]
    fn uses_next_range_when_full() {
        let mut world = World::of([node("a", Some("10.42.0.0/24")), node("b", None), node("c", None)]);
        world.settings.pod_ranges = vec![PodRange::of([10, 42, 0, 0], 23), PodRange::of([10, 9, 0, 0], 16)];
        let patch_line =
            |name, subnet| format!(r#"patch nodes {name} spec.podCIDR={subnet} spec.podCIDRs=["{subnet}"]"#);

        check("two ranges", &world, &Subnets, "", &[&patch_line("b", "10.42.1.0/24"), &patch_line("c", "10.9.0.0/24")]);
    }

    #[test]
    fn initializes_new_node_in_one_write() {
        let new = object("v1", "Node", "n", json!({}));
        let line = format!(
            "patch nodes n spec.podCIDR=10.42.0.0/24 spec.podCIDRs=[\"10.42.0.0/24\"] metadata.annotations.{TTL}=0"
        );

        check("a new node", &World::of([new]), &Subnets, "", &[&line]);
    }

    #[test]
    fn exhausted_range_emits_node_event() {
        let mut full = World::of([node("n", None), node("a", Some("10.42.0.0/24"))]);
        full.settings.pod_ranges = vec![crate::PodRange::of([10, 42, 0, 0], 24)];
        let first = full.lines(&full.plan(&Subnets, "")).swap_remove(0);
        assert!(first.starts_with("warning Node n CIDRNotAvailable: "), "{first}");
    }

    #[test]
    fn only_unassigned_or_deleted_nodes_trigger_allocation() {
        let mut world = World::of([]);
        let unassigned = node("a", None);
        let assigned = node("b", Some("10.42.0.0/24"));
        let triggers_allocation = |world: &World, change: &Change| !Subnets.keys(&world.view, change).is_empty();
        let change = world.put(unassigned);

        assert!(triggers_allocation(&world, &change));
        let change = world.put(assigned.clone());
        assert!(!triggers_allocation(&world, &change));

        let change = world.remove(&assigned);
        assert!(triggers_allocation(&world, &change));
    }
}
