//! The Service kind's API definition. The API server allocates its cluster IPs and node ports. Source: Kubernetes
//! documentation, "Service".

use crate::common::cells::balancer;
use crate::kinds::prelude::*;

pub(super) fn kind() -> Kind {
    Kind::builtin("", "v1", "Service", Service).short("svc").categories("all").status().sub_of(
        "proxy",
        "",
        "v1",
        "ServiceProxyOptions",
        PROXY,
    )
}

struct Service;

impl Rules for Service {
    fn revalidates_metadata(&self) -> bool {
        false
    }

    fn defaults(&self, object: &mut Map) {
        defaults::network::service(object);
    }

    fn prepare_create(&self, object: &mut Value) {
        strategy::service::create(object);
    }

    fn prepare_update(&self, new: &mut Value, old: &Value) {
        strategy::service::update(new, old);
    }

    fn allows_create_on_update(&self) -> bool {
        true
    }

    fn name_rule(&self) -> NameRule {
        metadata::label
    }

    fn validate(&self, errors: &mut Vec<FieldError>, object: &Value) {
        validate::service::service(errors, object);
    }

    fn validate_change(&self, errors: &mut Vec<FieldError>, new: &Value, old: &Value) {
        validate::service::update(errors, new, old);
    }

    fn validate_status(&self, errors: &mut Vec<FieldError>, new: &Value, _old: &Value) {
        validate::service::status(errors, new);
    }

    fn is_returned_by_deletion(&self) -> bool {
        true
    }

    fn selectable(&self) -> Option<Vec<&str>> {
        Some(vec!["spec.clusterIP", "spec.type"])
    }

    fn columns(&self) -> Vec<Column> {
        columns_from_specs(&[
            ("Type", "string", 0, "Type of the service"),
            ("Cluster-IP", "string", 0, "IP address inside the cluster"),
            ("External-IP", "string", 0, "External IP addresses of the service"),
            ("Port(s)", "string", 0, "Ports and node ports"),
            AGE,
            SELECTOR,
        ])
    }

    fn cells(&self, object: &Value, now: Timestamp) -> Vec<Value> {
        let cluster_ip = meta::list_at(object, &["spec", "clusterIPs"]).first().and_then(Value::as_str);
        let ports = meta::list_at(object, &["spec", "ports"]).iter().map(|port| {
            let number = meta::i64_at(port, &["port"]).unwrap_or(0);
            let protocol = meta::str_at(port, &["protocol"]);
            match meta::i64_at(port, &["nodePort"]).unwrap_or(0) {
                0 => format!("{number}/{protocol}"),
                node_port => format!("{number}:{node_port}/{protocol}"),
            }
        });
        vec![
            text(object, &["spec", "type"]),
            cluster_ip.unwrap_or(NONE).into(),
            external_addresses(object).into(),
            joined(ports).into(),
            age(object, now),
            labels(object, &["spec", "selector"]),
        ]
    }

    fn usage(&self, object: &Value, used: &mut Usage) {
        quota::count(used, "services");
        quota::service_usage(object, used);
    }

    fn usage_grows(&self) -> bool {
        true
    }
}

fn external_addresses(object: &Value) -> String {
    let external_ips =
        || meta::list_at(object, &["spec", "externalIPs"]).iter().filter_map(Value::as_str).map(str::to_string);
    match meta::str_at(object, &["spec", "type"]) {
        "ClusterIP" | "NodePort" => joined(external_ips()),
        "LoadBalancer" => {
            let load_balancer_addresses =
                meta::list_at(object, &["status", "loadBalancer", "ingress"]).iter().map(balancer);
            let mut addresses: Vec<String> = load_balancer_addresses.filter(|address| !address.is_empty()).collect();
            addresses.extend(external_ips());
            if addresses.is_empty() { "<pending>".into() } else { addresses.join(",") }
        }
        "ExternalName" => meta::str_at(object, &["spec", "externalName"]).to_string(),
        _ => "<unknown>".into(),
    }
}
