//! Admission checks for Services, NetworkPolicies and Ingresses: size limits, external IPs that are assigned elsewhere,
//! and Ingress annotations that are ignored or close a route.
//!
//! Only what a write changes is checked, so an object that was stored before a limit can still be labelled, finalized
//! and deleted.

use super::Admission;
use super::host_claims::is_own_ingress;
use crate::storage::keys;
use skiff_api::status::Status;
use skiff_json::Value;
use skiff_objects::network_policy::NetworkPolicy;
use skiff_objects::size::Size;
use skiff_routing::SiteCheck;
use skiff_routing::annotations::{HOLD_TIMEOUT, Settings, hold_timeout};
use skiff_routing::restrictions::TRAEFIK_MIDDLEWARES;
use skiff_routing::service_limits;
use skiff_types::meta::{self, list_at, str_at};
use std::collections::BTreeSet;
use std::net::IpAddr;

const REPEATED_SELECTOR_BYTES_MAX: usize = 1 << 20;

pub async fn check(admission: &mut Admission<'_>, object: &Value) -> Result<(), Status> {
    if object.is_null() || !admission.call.info.subresource.is_empty() {
        return Ok(());
    }

    let kind = admission.call.kind.clone();
    let old = admission.old;
    let has_changed =
        |fields: &[&str]| old.is_none_or(|old| fields.iter().any(|field| old["spec"][field] != object["spec"][field]));
    let denial = match (kind.group.as_str(), kind.kind.as_str()) {
        ("", "Service") if has_changed(&["ports", "externalIPs", "loadBalancerSourceRanges"]) => {
            let count = |field| list_at(object, &["spec", field]).len();
            match service_limits::excess(count("ports"), count("externalIPs"), count("loadBalancerSourceRanges")) {
                None => foreign_address(admission, object).await?,
                excess => excess,
            }
        }
        ("networking.k8s.io", "NetworkPolicy") if has_changed(&["ingress", "egress", "policyTypes"]) => {
            NetworkPolicy::new("", &object["spec"]).excess().or_else(|| repeated_selectors(object))
        }
        ("networking.k8s.io", "Ingress") => {
            let warnings = ingress_warnings(admission.call.key_namespace(), object);
            if !warnings.is_empty() && is_own_ingress(&admission.chain.context, object).await? {
                for warning in warnings {
                    admission.call.warn(warning);
                }
            }
            None
        }
        ("gateway.networking.k8s.io", "HTTPRoute" | "GRPCRoute") => {
            if let Some(Err(reason)) = meta::annotation(object, HOLD_TIMEOUT).map(|text| hold_timeout(text.trim())) {
                admission.call.warn(format!("annotation {HOLD_TIMEOUT} is ignored: {reason}"));
            }
            if let Some(Err(reason)) = meta::annotation(object, SiteCheck::KEY).map(SiteCheck::parse) {
                admission.call.warn(format!("annotation {} is ignored: {reason}", SiteCheck::KEY));
            }
            None
        }
        _ => None,
    };

    denial.map_or(Ok(()), |reason| Err(admission.forbidden(meta::name(object), &reason)))
}

/// Servers and nodes keep a copy of an egress rule's selectors for each of its named ports.
fn repeated_selectors(policy: &Value) -> Option<String> {
    let mut bytes = 0;
    for rule in list_at(policy, &["spec", "egress"]) {
        let named_ports = list_at(rule, &["ports"]).iter().filter(|port| port["port"].is_string()).count();
        let selectors = list_at(rule, &["to"]).iter().filter(|peer| peer["ipBlock"].is_null());
        bytes += named_ports * selectors.map(|peer| Size::of(peer).bytes).sum::<usize>();
    }

    (bytes > REPEATED_SELECTOR_BYTES_MAX).then(|| {
        format!("the egress selectors times their named ports have {bytes} bytes, over the limit of {REPEATED_SELECTOR_BYTES_MAX}; use port numbers")
    })
}

fn ingress_warnings(namespace: &str, ingress: &Value) -> Vec<String> {
    let annotations = meta::annotations(ingress).into_iter().flatten();
    // The Middleware objects decide, and they may be applied after the Ingress.
    let annotations = annotations.filter(|(key, _)| key.as_str() != TRAEFIK_MIDDLEWARES);
    let middlewares = meta::annotation(ingress, TRAEFIK_MIDDLEWARES).filter(|names| !names.trim().is_empty()).map(|_| {
        format!("annotation {TRAEFIK_MIDDLEWARES} is not enforced: if one of its middlewares can restrict access, requests for this Ingress's paths get 403; the Ingress's events show the result")
    });

    let settings =
        Settings::new(namespace, annotations.filter_map(|(key, value)| Some((key.as_str(), value.as_str()?))));
    let paths = list_at(ingress, &["spec", "rules"]).iter().flat_map(|rule| list_at(rule, &["http", "paths"]));
    let paths = paths.filter_map(|path| settings.path_problem(str_at(path, &["path"]), str_at(path, &["pathType"])));
    let denial = settings.denial.iter().map(|denial| denial.message.clone());
    denial.chain(middlewares).chain(settings.ignored.iter().cloned()).chain(paths).collect()
}

pub(super) fn external_ips(service: &Value) -> BTreeSet<IpAddr> {
    list_at(service, &["spec", "externalIPs"]).iter().filter_map(|ip| ip.as_str()?.parse().ok()).collect()
}

fn ports(service: &Value) -> BTreeSet<(Option<u64>, &str)> {
    list_at(service, &["spec", "ports"])
        .iter()
        .map(|port| (port["port"].as_u64(), str_at(port, &["protocol"])))
        .collect()
}

/// A load balancer's own addresses. Those with a list of ports are nodes' addresses, which all load balancers share.
fn assigned_ips(service: &Value) -> impl Iterator<Item = IpAddr> {
    let balancer_ips =
        list_at(service, &["status", "loadBalancer", "ingress"]).iter().filter(|ingress| ingress["ports"].is_null());
    balancer_ips.filter_map(|ingress| ingress["ip"].as_str()?.parse().ok())
}

/// Why a Service may not have an external IP, or a port on one, that this write adds.
async fn foreign_address(admission: &Admission<'_>, service: &Value) -> Result<Option<String>, Status> {
    let old = admission.old.unwrap_or(&Value::Null);
    let ips = external_ips(service);
    let old_ips = external_ips(old);
    let own_ports = ports(service);
    let old_ports = ports(old);
    if ips.is_empty() {
        return Ok(None);
    }

    let added: BTreeSet<_> = ips.difference(&old_ips).copied().collect();
    let virtual_ip = *admission.chain.context.config.virtual_ip.borrow();
    if let Some(ip) = virtual_ip.filter(|ip| added.contains(ip)) {
        return Ok(Some(format!(
            "externalIP {ip} is the cluster's virtual IP; use type LoadBalancer to get a port on it"
        )));
    }

    let mut pooled: BTreeSet<_> =
        admission.chain.context.config.balancer_pool.iter().filter(|ip| added.contains(ip)).collect();
    let services = admission.chain.context.scan(&keys::prefix_of("", "services")).await?;
    for other in services.kvs.iter().filter_map(|kv| skiff_json::from_slice::<Value>(&kv.value).ok()) {
        if meta::namespace(&other) == admission.call.key_namespace() {
            for ip in assigned_ips(&other) {
                pooled.retain(|pooled_ip| **pooled_ip != ip);
            }
            continue;
        }

        let shared_ports: Vec<_> = ports(&other).intersection(&own_ports).copied().collect();
        let has_new_port = shared_ports.iter().any(|port| !old_ports.contains(port));
        let collides =
            |ip: &IpAddr| !shared_ports.is_empty() && ips.contains(ip) && (has_new_port || added.contains(ip));
        let assigned = assigned_ips(&other).find(|ip| added.contains(ip));
        if let Some(ip) = assigned.or_else(|| external_ips(&other).into_iter().find(collides)) {
            return Ok(Some(format!(
                "externalIP {ip} is used by a Service in another namespace; choose another address"
            )));
        }
    }

    Ok(pooled.first().map(|ip| {
        format!("externalIP {ip} is in the load balancer pool; request it with loadBalancerClass skiff.dev/pool and loadBalancerIP")
    }))
}
