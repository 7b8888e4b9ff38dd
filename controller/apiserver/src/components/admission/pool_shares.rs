//! Keeps one namespace from taking all node ports, all ports of the nodes, or all addresses of the load balancer pool.
//!
//! A ResourceQuota on such Services replaces the share, and administrators are not limited. Writes that run at the same
//! time can exceed a share a little.

use super::Admission;
use super::classes::list_in;
use crate::components::auth::user::MASTERS;
use crate::config::Config;
use crate::context::Context;
use skiff_api::status::Status;
use skiff_json::Value;
use skiff_objects::ingress::{POOL, pool_share, reservation_name};
use skiff_types::meta::{self, list_at};

#[derive(Clone, Copy, Debug, PartialEq)]
enum Pool {
    NodePorts,
    Ports,
    Ipv4Addresses,
    Ipv6Addresses,
}

const POOLS: [Pool; 4] = [Pool::NodePorts, Pool::Ports, Pool::Ipv4Addresses, Pool::Ipv6Addresses];

impl Pool {
    /// What a Service has or will get. Its IP family may still be open, and then counts as both.
    fn used_by(self, service: &Value) -> usize {
        let spec = &service["spec"];
        let ports = list_at(spec, &["ports"]);
        let is_balancer = spec["type"] == "LoadBalancer";
        let has_address = |family: &str| {
            let families = list_at(spec, &["ipFamilies"]);
            let has_family = families.is_empty() || families.iter().any(|listed| listed == family);
            usize::from(is_balancer && spec["loadBalancerClass"] == POOL && has_family)
        };

        match self {
            Pool::NodePorts if spec["type"] == "NodePort" => ports.len(),
            Pool::NodePorts if is_balancer && spec["allocateLoadBalancerNodePorts"] != false => ports.len(),
            Pool::NodePorts => ports.iter().filter(|port| port["nodePort"].as_u64() > Some(0)).count(),
            Pool::Ports if is_balancer && spec["loadBalancerClass"].is_null() => ports.len(),
            Pool::Ports => 0,
            Pool::Ipv4Addresses => has_address("IPv4"),
            Pool::Ipv6Addresses => has_address("IPv6"),
        }
    }

    fn size(self, config: &Config) -> usize {
        match self {
            Pool::NodePorts => (config.node_port_range.0..=config.node_port_range.1).len(),
            Pool::Ports => u16::MAX.into(),
            Pool::Ipv4Addresses => config.balancer_pool.iter().filter(|ip| ip.is_ipv4()).count(),
            Pool::Ipv6Addresses => config.balancer_pool.iter().filter(|ip| ip.is_ipv6()).count(),
        }
    }

    /// Its name in a message, and the quota that replaces its share.
    fn names(self) -> (&'static str, &'static str) {
        match self {
            Pool::NodePorts => ("node ports", "services.nodeports"),
            Pool::Ports => ("published ports", "services.loadbalancers"),
            Pool::Ipv4Addresses | Pool::Ipv6Addresses => ("addresses of the pool", "services.loadbalancers"),
        }
    }
}

pub async fn check(admission: &Admission<'_>, service: &Value) -> Result<(), Status> {
    let call = &admission.call;
    if !call.kind.is("", "Service") || call.is_in_process() || call.user.is_in(MASTERS) {
        return Ok(());
    }

    let context = &admission.chain.context;
    let namespace = call.key_namespace();
    for pool in POOLS {
        let before = admission.old.map_or(0, |old| pool.used_by(old));
        let added = pool.used_by(service).saturating_sub(before);
        let size = pool.size(&context.config);
        if added == 0 || size == 0 {
            continue;
        }

        let share = pool_share(size);
        let (name, quota) = pool.names();
        if usage(context, namespace, pool).await? + added > share && !has_quota(context, namespace, quota).await? {
            let reason = format!(
                "a namespace may have {share} of the cluster's {size} {name}; use fewer, or ask an administrator for a \
                 ResourceQuota on {quota}"
            );
            return Err(admission.forbidden(meta::name(service), &reason));
        }
    }
    Ok(())
}

async fn usage(context: &Context, namespace: &str, pool: Pool) -> Result<usize, Status> {
    let mut used = list_in(context, "", "services", namespace).await?.iter().map(|service| pool.used_by(service)).sum();

    if matches!(pool, Pool::Ipv4Addresses | Pool::Ipv6Addresses) {
        let gateways = list_in(context, "gateway.networking.k8s.io", "gateways", namespace).await?;
        let is_ipv6 = pool == Pool::Ipv6Addresses;
        let names: Vec<_> = gateways.iter().map(|gateway| reservation_name(meta::uid(gateway), is_ipv6)).collect();

        let of_system = list_in(context, "", "services", "kube-system").await?;
        used += of_system.iter().filter(|service| names.iter().any(|name| name == meta::name(service))).count();
    }
    Ok(used)
}

async fn has_quota(context: &Context, namespace: &str, name: &str) -> Result<bool, Status> {
    let quotas = list_in(context, "", "resourcequotas", namespace).await?;
    Ok(quotas.iter().any(|quota| !quota["spec"]["hard"][name].is_null()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_json::json;

    #[test]
    fn a_service_counts_for_what_it_will_get() {
        for (mut spec, expected) in [
            (json!({"type": "ClusterIP"}), [1, 0, 0, 0]),
            (json!({"type": "NodePort"}), [2, 0, 0, 0]),
            (json!({"type": "LoadBalancer"}), [2, 2, 0, 0]),
            (json!({"type": "LoadBalancer", "allocateLoadBalancerNodePorts": false}), [1, 2, 0, 0]),
            (json!({"type": "LoadBalancer", "loadBalancerClass": POOL}), [2, 0, 1, 1]),
            (json!({"type": "LoadBalancer", "loadBalancerClass": POOL, "ipFamilies": ["IPv4"]}), [2, 0, 1, 0]),
        ] {
            spec["ports"] = json!([{"port": 80}, {"port": 81, "nodePort": 30081}]);
            assert_eq!(POOLS.map(|pool| pool.used_by(&json!({"spec": spec}))), expected, "{spec}");
        }
    }
}
