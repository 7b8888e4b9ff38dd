//! Default values of Service fields.

use super::{each, empty, or, text, with};
use skiff_json::{Map, Value, json};

/// Default session affinity timeout: three hours.
const AFFINITY_SECONDS: i64 = 10_800;

pub(crate) fn service(map: &mut Map) {
    with(map, "spec", |spec| {
        or(spec, "sessionAffinity", "None");
        if text(spec, "sessionAffinity") == "None" {
            spec.shift_remove("sessionAffinityConfig");
        } else if text(spec, "sessionAffinity") == "ClientIP" {
            or(spec, "sessionAffinityConfig", empty());
            with(spec, "sessionAffinityConfig", |config| {
                or(config, "clientIP", empty());
                with(config, "clientIP", |ip| or(ip, "timeoutSeconds", AFFINITY_SECONDS));
            });
        }

        or(spec, "type", "ClusterIP");
        each(spec, "ports", |port| {
            or(port, "protocol", "TCP");
            let target = port.get("targetPort");
            if target.is_none_or(|target| *target == json!(0) || *target == json!(""))
                && let Some(number) = port.get("port").cloned()
            {
                port.insert("targetPort".into(), number);
            }
        });

        let service_type = text(spec, "type").to_string();
        let has_node_ports = matches!(service_type.as_str(), "NodePort" | "LoadBalancer");
        let has_external_ips = service_type == "ClusterIP"
            && spec.get("externalIPs").and_then(Value::as_array).is_some_and(|addresses| !addresses.is_empty());
        if has_node_ports || has_external_ips {
            or(spec, "externalTrafficPolicy", "Cluster");
        }
        if has_node_ports || service_type == "ClusterIP" {
            or(spec, "internalTrafficPolicy", "Cluster");
        }
        if service_type == "LoadBalancer" {
            or(spec, "allocateLoadBalancerNodePorts", true);
        }
    });

    let is_load_balancer =
        map.get("spec").is_some_and(|spec| spec.get("type").and_then(Value::as_str) == Some("LoadBalancer"));
    if is_load_balancer {
        with(map, "status", |status| {
            with(status, "loadBalancer", |load_balancer| {
                each(load_balancer, "ingress", |ingress| {
                    if !text(ingress, "ip").is_empty() {
                        or(ingress, "ipMode", "VIP");
                    }
                });
            });
        });
    }
}
