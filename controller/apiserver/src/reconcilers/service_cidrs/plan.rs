//! Pure decisions of the ServiceCIDR controller and the IPAddress repair loop. The parent module carries them out.

use crate::components::service_ranges::{READY, is_ready, ranges};
use crate::config::service_cidr::ServiceCidr;
use jiff::Timestamp;
use skiff_json::{Value, json};
use skiff_types::meta;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

/// Blocks deletion of a ServiceCIDR while it is the only range that covers an allocated IP.
pub const FINALIZER: &str = "networking.k8s.io/service-cidr-finalizer";
/// Grace period in which all servers stop allocating from a terminating range, as upstream.
const DELETION_GRACE_SECONDS: i64 = 10;

#[derive(Debug, PartialEq)]
pub enum Step {
    Nothing,
    /// Add the finalizer.
    AddFinalizer,
    /// Set this condition.
    SetCondition(Value),
    /// Remove the finalizer.
    RemoveFinalizer,
    /// Wait for the grace period.
    Wait,
}

fn set_ready(object: &Value, status: &str, reason: &str, message: &str, now: Timestamp) -> Step {
    let conditions = meta::list_at(object, &["status", "conditions"]);
    let is_set = conditions.iter().any(|condition| {
        [("type", READY), ("status", status), ("reason", reason)]
            .iter()
            .all(|(key, text)| meta::str_at(condition, &[key]) == *text)
    });
    let time = meta::format_time(now);
    let condition =
        json!({"type": READY, "status": status, "lastTransitionTime": time, "reason": reason, "message": message});
    if is_set { Step::Nothing } else { Step::SetCondition(condition) }
}

/// The next step for one of `all_cidrs`. `allocated` are the IPs in use.
pub fn step(object: &Value, all_cidrs: &[Value], allocated: &[IpAddr], now: Timestamp) -> Step {
    let has_finalizer = meta::finalizers(object).contains(&FINALIZER);
    let Some(deleted_at) = meta::deletion_timestamp(object) else {
        if !has_finalizer {
            return Step::AddFinalizer;
        }
        return if is_ready(object) {
            Step::Nothing
        } else {
            set_ready(object, "True", "", "Kubernetes Service CIDR is ready", now)
        };
    };
    if !has_finalizer {
        return Step::Nothing;
    }

    let others =
        all_cidrs.iter().filter(|other| meta::name(other) != meta::name(object) && !meta::is_being_deleted(other));
    let other_ranges: Vec<ServiceCidr> = others.flat_map(ranges).collect();
    let contains = |cidrs: &[ServiceCidr], address: IpAddr| cidrs.iter().any(|range| range.offset(address).is_some());
    let own_ranges = ranges(object);
    if allocated.iter().any(|address| contains(&own_ranges, *address) && !contains(&other_ranges, *address)) {
        let message =
            "There are still IPAddresses referencing the ServiceCIDR, please remove them or create a new ServiceCIDR";
        return set_ready(object, "False", "Terminating", message, now);
    }

    if now.as_second() - deleted_at.as_second() >= DELETION_GRACE_SECONDS { Step::RemoveFinalizer } else { Step::Wait }
}

/// Returns the Service IPs that lack an IPAddress, and the IPAddresses that no Service uses.
pub fn mismatches(services: &[Value], addresses: &[Value], manager: &str) -> (Vec<(String, Value)>, Vec<String>) {
    let cluster_ips = |service: &Value| {
        let ips = meta::list_at(service, &["spec", "clusterIPs"]).iter().filter_map(Value::as_str);
        ips.filter_map(|ip| Some(ip.parse::<IpAddr>().ok()?.to_string())).collect::<Vec<_>>()
    };
    let services_by_ip: BTreeMap<String, &Value> =
        services.iter().flat_map(|service| cluster_ips(service).into_iter().map(move |ip| (ip, service))).collect();

    let existing: BTreeSet<&str> = addresses.iter().map(meta::name).collect();
    let missing = services_by_ip.iter().filter(|(ip, _)| !existing.contains(ip.as_str()));

    let is_managed = |address: &&Value| meta::label(address, "ipaddress.kubernetes.io/managed-by") == Some(manager);
    let unused = addresses.iter().filter(is_managed).map(meta::name).filter(|ip| !services_by_ip.contains_key(*ip));

    (missing.map(|(ip, service)| (ip.clone(), (*service).clone())).collect(), unused.map(String::from).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn service_cidr_is_released_only_when_no_address_needs_it() {
        let now: Timestamp = "2026-01-02T03:04:15Z".parse().unwrap();
        let range = |name: &str, cidr: &str, has_finalizer: bool, deleted_second: &str, ready: &str| {
            let mut object = json!({"metadata": {"name": name}, "spec": {"cidrs": [cidr]}});
            if has_finalizer {
                object["metadata"]["finalizers"] = json!([FINALIZER]);
            }

            if !deleted_second.is_empty() {
                object["metadata"]["deletionTimestamp"] = json!(format!("2026-01-02T03:04:{deleted_second}Z"));
            }

            if !ready.is_empty() {
                let reason = if ready == "False" { "Terminating" } else { "" };
                object["status"]["conditions"] = json!([{"type": "Ready", "status": ready, "reason": reason}]);
            }

            object
        };

        let check = |object: &Value, others: &[Value], allocated: &[&str], expected: &str| {
            let allocated: Vec<IpAddr> = allocated.iter().map(|ip| ip.parse().unwrap()).collect();
            let cidr_objects: Vec<Value> = others.iter().chain([object]).cloned().collect();
            let found = match step(object, &cidr_objects, &allocated, now) {
                Step::SetCondition(condition) => format!("say {}", condition["status"].as_str().unwrap()),
                other => format!("{other:?}"),
            };
            assert_eq!(found, expected, "{object} {others:?} {allocated:?}");
        };

        let small = "10.9.0.0/28";
        check(&range("a", small, false, "", ""), &[], &[], "AddFinalizer");
        check(&range("a", small, true, "", ""), &[], &[], "say True");
        check(&range("a", small, true, "", "True"), &[], &["10.9.0.1"], "Nothing");
        check(&range("a", small, true, "00", "True"), &[], &["10.9.0.1"], "say False");
        check(&range("a", small, true, "00", "False"), &[], &["10.9.0.1"], "Nothing");
        check(&range("a", small, true, "00", "False"), &[], &["10.8.0.1"], "RemoveFinalizer");
        check(&range("a", small, true, "10", "False"), &[], &[], "Wait");
        check(&range("a", small, false, "00", "False"), &[], &[], "Nothing");

        let larger = range("b", "10.9.0.0/16", true, "", "True");
        check(&range("a", small, true, "00", "True"), std::slice::from_ref(&larger), &["10.9.0.1"], "RemoveFinalizer");

        let also_terminating = range("b", "10.9.0.0/16", true, "01", "True");
        check(&range("a", small, true, "00", "True"), &[also_terminating], &["10.9.0.1"], "say False");
    }

    #[test]
    fn finds_missing_and_leaked_addresses() {
        let service = |ip: &str| json!({"metadata": {"name": "s"}, "spec": {"clusterIPs": [ip]}});
        let address = |ip: &str, manager: &str| json!({"metadata": {"name": ip, "labels": {"ipaddress.kubernetes.io/managed-by": manager}}});
        let services = [service("10.0.0.1"), service("10.0.0.2"), service("None"), json!({})];
        let addresses = [address("10.0.0.2", "us"), address("10.0.0.3", "us"), address("10.0.0.4", "them")];
        let (missing, leaked) = mismatches(&services, &addresses, "us");

        assert_eq!(missing.iter().map(|(ip, _)| ip.as_str()).collect::<Vec<_>>(), ["10.0.0.1"]);
        assert_eq!(leaked, ["10.0.0.3"]);
    }
}
