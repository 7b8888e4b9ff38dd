//! Checks new address ranges against the addresses that the cluster already uses.

use crate::config::flags::{CLUSTER_CIDR, SERVICE_CIDR};
use anyhow::Context as _;
use skiff_api::kinds;
use skiff_apiserver::{Client, Select};
use skiff_json::Value;
use skiff_types::cidr::Cidr;
use skiff_types::meta;

/// Returns why `flag` cannot become `new`. `old` is `None` if the cluster's value is not known.
pub async fn objection(client: &Client, flag: &str, old: Option<&str>, new: &str) -> anyhow::Result<Option<String>> {
    let kind =
        |group, plural| kinds::by_resource(group, "v1", plural).with_context(|| format!("{plural} are not served"));
    match flag {
        CLUSTER_CIDR => {
            let nodes = client.list(&*kind("", "nodes")?, &Select::default()).await?.items;
            Ok(stranded_node(nodes, old.map(Cidr::list).transpose()?, &Cidr::list(new)?))
        }
        SERVICE_CIDR => {
            let api = client.find(&*kind("", "services")?, "default", "kubernetes").await?;
            let declared = client.list(&*kind("networking.k8s.io", "servicecidrs")?, &Select::default()).await?.items;
            let ranges = Cidr::list(new)?;
            Ok(api.zip(ranges.first()).and_then(|(api, first)| stranded_api(&api, &declared, *first)))
        }
        _ => Ok(None),
    }
}

fn ranges_in(object: &Value, field: &str) -> Vec<Cidr> {
    meta::list_at(object, &["spec", field]).iter().filter_map(Value::as_str).filter_map(Cidr::lenient).collect()
}

fn stranded_node(mut nodes: Vec<Value>, old: Option<Vec<Cidr>>, new: &[Cidr]) -> Option<String> {
    // COMPAT(0.2): those servers may have disagreed. The first node has its range from the cluster's first server.
    if old.is_none() {
        nodes.sort_by_key(|node| meta::str_at(node, &["metadata", "creationTimestamp"]).to_owned());
        nodes.truncate(1);
    }

    let covers = |ranges: &[Cidr], subnet: &Cidr| {
        ranges.iter().any(|range| range.contains(subnet.base()) && range.contains(subnet.last()))
    };
    let is_lost = |subnet: &Cidr| old.as_ref().is_none_or(|old| covers(old, subnet)) && !covers(new, subnet);
    nodes.iter().find_map(|node| {
        let range = ranges_in(node, "podCIDRs").into_iter().find(is_lost)?;
        Some(format!("node {} has the pod range {range}. List the new range beside the current one", meta::name(node)))
    })
}

/// A ServiceCIDR with the new range shows that the operator is renumbering deliberately.
fn stranded_api(api: &Value, declared: &[Value], first: Cidr) -> Option<String> {
    let address = api["spec"]["clusterIP"].as_str()?.parse().ok()?;
    let is_declared = declared.iter().any(|object| ranges_in(object, "cidrs").contains(&first));
    (first.nth(1) != Some(address) && !is_declared).then(|| {
        format!("pods reach the API at {address}. Restore the flag, and create a ServiceCIDR for more addresses")
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_json::json;

    #[test]
    fn pod_ranges_keep_covering_their_nodes() {
        let node = |created: &str, range: &str| json!({"metadata": {"creationTimestamp": created}, "spec": {"podCIDRs": [range]}});
        let list = |text| Cidr::list(text).unwrap();
        for (old, new, is_accepted) in [
            (Some("10.52.0.0/16"), "10.60.0.0/16,10.52.0.0/16", true),
            (Some("10.52.0.0/16,10.60.0.0/16"), "10.52.0.0/23", true),
            (Some("10.52.0.0/16"), "10.52.0.0/25", false),
            (Some("10.52.0.0/16"), "10.60.0.0/16", false),
            (None, "10.52.0.0/16", true),
            (None, "10.42.0.0/16", false),
        ] {
            let nodes = vec![node("2026-02", "10.42.0.0/24"), node("2026-01", "10.52.0.0/24")];
            assert_eq!(stranded_node(nodes, old.map(list), &list(new)).is_none(), is_accepted, "{old:?} to {new}");
        }
    }

    #[test]
    fn the_service_range_moves_only_to_a_declared_one() {
        let api = json!({"spec": {"clusterIP": "10.43.0.1"}});
        let declared = [json!({"spec": {"cidrs": ["10.97.0.0/16"]}})];
        for (new, is_accepted) in [("10.43.0.0/17", true), ("10.97.0.0/16", true), ("10.53.0.0/16", false)] {
            assert_eq!(stranded_api(&api, &declared, Cidr::lenient(new).unwrap()).is_none(), is_accepted, "{new}");
        }
    }
}
