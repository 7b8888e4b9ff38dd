//! Service create and update strategy: preserves allocated IPs and ports, and drops fields that do not apply to the
//! Service type.
//!
//! IP families, addresses and ports depend on the cluster, so the API server fills in those that are still empty
//! afterwards.

use super::{set_member, set_or_remove};
use skiff_json::{Value, json};
use skiff_types::meta;
use std::collections::{HashMap, HashSet};

pub(crate) fn create(object: &mut Value) {
    set_or_remove(object, "status", None);
    pair_cluster_ips(object, None);
}

pub(crate) fn update(new: &mut Value, old: &Value) {
    keep_allocated(new, old);
    drop_fields_of_old_type(new, old);
    pair_cluster_ips(new, Some(old));
}

fn service_type(object: &Value) -> &str {
    meta::str_at(object, &["spec", "type"])
}

fn has_node_ports(object: &Value) -> bool {
    matches!(service_type(object), "NodePort" | "LoadBalancer")
}

fn has_cluster_ip(object: &Value) -> bool {
    service_type(object) != "ExternalName"
}

fn spec_text<'a>(object: &'a Value, key: &str) -> &'a str {
    meta::str_at(object, &["spec", key])
}

fn needs_health_port(object: &Value) -> bool {
    service_type(object) == "LoadBalancer" && spec_text(object, "externalTrafficPolicy") == "Local"
}

/// Preserves allocated values that the client omitted, so that a PUT of a plain manifest works.
fn keep_allocated(new: &mut Value, old: &Value) {
    if has_cluster_ip(old) && has_cluster_ip(new) {
        if spec_text(new, "clusterIP").is_empty() {
            set_member(new, "spec", "clusterIP", meta::at(old, &["spec", "clusterIP"]).cloned());
        }
        if meta::list_at(new, &["spec", "clusterIPs"]).is_empty()
            && spec_text(new, "clusterIP") == spec_text(old, "clusterIP")
        {
            set_member(new, "spec", "clusterIPs", meta::at(old, &["spec", "clusterIPs"]).cloned());
        }
    }

    if has_node_ports(old) && has_node_ports(new) {
        let old_ports = meta::list_at(old, &["spec", "ports"]).iter().map(|port| (meta::str_at(port, &["name"]), port));
        let old_ports: HashMap<&str, &Value> = old_ports.collect();
        for port in new.pointer_mut("/spec/ports").and_then(Value::as_array_mut).into_iter().flatten() {
            let is_unset = port.get("nodePort").and_then(Value::as_i64).unwrap_or(0) == 0;
            // Match by name, because any other field of the port may have changed.
            let old_node_port =
                old_ports.get(meta::str_at(port, &["name"])).and_then(|port| port.get("nodePort")).cloned();
            if is_unset && let (Some(number), Some(map)) = (old_node_port, port.as_object_mut()) {
                map.insert("nodePort".into(), number);
            }
        }
    }

    if needs_health_port(old)
        && needs_health_port(new)
        && meta::i64_at(new, &["spec", "healthCheckNodePort"]).unwrap_or(0) == 0
    {
        set_member(new, "spec", "healthCheckNodePort", meta::at(old, &["spec", "healthCheckNodePort"]).cloned());
    }
}

/// When the type changes, drops unmodified fields that only the old type supports.
fn drop_fields_of_old_type(new: &mut Value, old: &Value) {
    let is_untouched = |new: &Value, key: &str| meta::at(new, &["spec", key]) == meta::at(old, &["spec", key]);
    let needs_external_policy = |object: &Value| {
        has_node_ports(object)
            || service_type(object) == "ClusterIP" && !meta::list_at(object, &["spec", "externalIPs"]).is_empty()
    };

    if has_cluster_ip(old) && !has_cluster_ip(new) && is_untouched(new, "clusterIP") {
        for key in ["clusterIP", "clusterIPs", "ipFamilies", "ipFamilyPolicy"] {
            set_member(new, "spec", key, None);
        }
    }

    if has_node_ports(old) && !has_node_ports(new) {
        let old_node_ports: HashSet<Value> =
            meta::list_at(old, &["spec", "ports"]).iter().filter_map(|port| port.get("nodePort").cloned()).collect();
        for port in new.pointer_mut("/spec/ports").and_then(Value::as_array_mut).into_iter().flatten() {
            if let Some(map) = port.as_object_mut()
                && map.get("nodePort").is_some_and(|node_port| old_node_ports.contains(node_port))
            {
                map.shift_remove("nodePort");
            }
        }
    }

    if needs_health_port(old) && !needs_health_port(new) && is_untouched(new, "healthCheckNodePort") {
        set_member(new, "spec", "healthCheckNodePort", None);
    }
    if service_type(old) == "LoadBalancer" && service_type(new) != "LoadBalancer" {
        for key in ["allocateLoadBalancerNodePorts", "loadBalancerClass"] {
            if is_untouched(new, key) {
                set_member(new, "spec", key, None);
            }
        }
    }
    if needs_external_policy(old) && !needs_external_policy(new) && is_untouched(new, "externalTrafficPolicy") {
        set_member(new, "spec", "externalTrafficPolicy", None);
    }
    if service_type(new) == "ExternalName"
        && service_type(old) != "ExternalName"
        && is_untouched(new, "internalTrafficPolicy")
    {
        set_member(new, "spec", "internalTrafficPolicy", None);
    }

    // Only a LoadBalancer Service has a load balancer status.
    if service_type(new) != "LoadBalancer" && new.get("status").is_some() {
        set_member(new, "status", "loadBalancer", Some(json!({})));
        if let Some(conditions) = new.pointer_mut("/status/conditions").and_then(Value::as_array_mut) {
            conditions.retain(|condition| condition["type"] != skiff_objects::ingress::ANNOUNCED);
        }
    }
}

/// `clusterIP` is the first of `clusterIPs`. A client may set or clear either.
fn pair_cluster_ips(new: &mut Value, old: Option<&Value>) {
    let first_ip = |object: &Value| {
        meta::list_at(object, &["spec", "clusterIPs"]).first().and_then(Value::as_str).unwrap_or("").to_string()
    };
    let cluster_ip = spec_text(new, "clusterIP").to_string();
    let Some(old) = old else {
        if !cluster_ip.is_empty() && first_ip(new).is_empty() {
            set_member(new, "spec", "clusterIPs", Some(json!([cluster_ip])));
        }
        return;
    };

    if !has_cluster_ip(new) {
        return;
    }
    let is_same_list = meta::at(new, &["spec", "clusterIPs"]) == meta::at(old, &["spec", "clusterIPs"]);
    if cluster_ip != spec_text(old, "clusterIP") && is_same_list {
        // Only `clusterIP` changed, so update the list to match.
        let list = if cluster_ip.is_empty() { None } else { Some(json!([cluster_ip])) };
        set_member(new, "spec", "clusterIPs", list);
    }
}
