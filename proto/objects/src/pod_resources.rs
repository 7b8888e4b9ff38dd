//! The total resources and the QoS class of a pod, which admission, quotas and nodes must compute alike.

use skiff_json::{Map, Value};
use skiff_types::meta;
use skiff_types::quantity::Quantity;
use std::collections::BTreeMap;

pub type Amounts = BTreeMap<String, Quantity>;

/// A pod's effective requests or limits: the sum of its containers and sidecars, or the largest init container if
/// greater. Pod-level resources override both.
pub fn pod_total(pod: &Value, key: &str) -> BTreeMap<String, Quantity> {
    let spec = pod.get("spec").unwrap_or(&Value::Null);
    let amounts_of = |holder: &Value| amounts(holder.get("resources").unwrap_or(&Value::Null), key);
    let mut total = Amounts::new();
    for container in meta::list_at(spec, &["containers"]) {
        add(&mut total, amounts_of(container));
    }

    let mut sidecars = Amounts::new();
    let mut largest = Amounts::new();
    for container in meta::list_at(spec, &["initContainers"]) {
        if meta::str_at(container, &["restartPolicy"]) == "Always" {
            add(&mut total, amounts_of(container));
            add(&mut sidecars, amounts_of(container));
        } else {
            // The total already covers the resources that only sidecars have.
            let mut with_sidecars = amounts_of(container);
            let shared = with_sidecars.keys().filter_map(|name| Some((name.clone(), *sidecars.get(name)?))).collect();
            add(&mut with_sidecars, shared);
            merge_max(&mut largest, with_sidecars);
        }
    }

    merge_max(&mut total, largest);
    total.extend(amounts_of(spec));
    total
}

pub fn amounts(holder: &Value, key: &str) -> Amounts {
    let map = meta::map_at(holder, &[key]).into_iter().flat_map(Map::iter);
    map.filter_map(|(name, value)| Some((name.clone(), Quantity::from_value(value)?))).collect()
}

fn add(total: &mut Amounts, amounts: Amounts) {
    for (name, amount) in amounts {
        let sum = match total.remove(&name) {
            Some(old) => old + amount,
            None => amount,
        };
        total.insert(name, sum);
    }
}

fn merge_max(total: &mut Amounts, other: Amounts) {
    for (name, amount) in other {
        if total.get(&name).is_none_or(|old| *old < amount) {
            total.insert(name, amount);
        }
    }
}

/// `Guaranteed` if every container has CPU and memory limits equal to its requests, `BestEffort` if none has requests
/// or limits, and `Burstable` otherwise. Pod-level resources, if set, are used instead of the containers'.
pub fn qos_class(pod: &Value) -> &'static str {
    let amounts = |holder: &Value, list: &str| -> Vec<(String, Quantity)> {
        let found = meta::map_at(holder, &["resources", list]).into_iter().flatten();
        let counted = found.filter(|(name, _)| matches!(name.as_str(), "cpu" | "memory"));
        let parsed = counted.filter_map(|(name, value)| Some((name.clone(), Quantity::from_value(value)?)));
        parsed.filter(|(_, quantity)| !quantity.is_zero()).collect()
    };

    let spec = pod.get("spec").unwrap_or(&Value::Null);
    let has_pod_level = spec
        .get("resources")
        .is_some_and(|resources| resources.get("requests").is_some() || resources.get("limits").is_some());
    let holders: Vec<&Value> = if has_pod_level {
        vec![spec]
    } else {
        meta::list_at(spec, &["containers"]).iter().chain(meta::list_at(spec, &["initContainers"])).collect()
    };

    let mut has_amounts = false;
    let mut is_guaranteed = !holders.is_empty();
    for holder in holders {
        let requests = amounts(holder, "requests");
        let limits = amounts(holder, "limits");
        has_amounts |= !requests.is_empty() || !limits.is_empty();
        let requests_equal_limits = limits.len() == 2
            && limits.iter().all(|(name, limit)| {
                requests.iter().any(|(requested_name, request)| requested_name == name && request == limit)
            });
        is_guaranteed &= requests_equal_limits;
    }

    match (has_amounts, is_guaranteed) {
        (false, _) => "BestEffort",
        (true, true) => "Guaranteed",
        (true, false) => "Burstable",
    }
}
