//! Validation of pod affinity, tolerations, topology spread, scheduling gates and DNS settings.

use crate::common::check::{self, Errors, Path, entries, int, invalid_all, list, one_of_if_set, some, strings, text};
use crate::field_error::FieldError;
use crate::validate::selectors::{label_selector, node_selector, node_selector_term};
use skiff_json::Value;
use skiff_types::meta::names;
use std::collections::{HashMap, HashSet};

const REQUIRED: &str = "requiredDuringSchedulingIgnoredDuringExecution";
const PREFERRED: &str = "preferredDuringSchedulingIgnoredDuringExecution";

pub(crate) fn affinity(errors: &mut Errors, spec: &Value, path: &Path) {
    let Some(affinity) = some(spec, "affinity") else { return };
    if let Some(node_affinity) = some(affinity, "nodeAffinity") {
        let node_affinity_path = path.child("nodeAffinity");
        if let Some(selector) = some(node_affinity, REQUIRED) {
            node_selector(errors, selector, &node_affinity_path.child(REQUIRED));
        }
        for (i, term) in list(node_affinity, PREFERRED).iter().enumerate() {
            let term_path = node_affinity_path.child(PREFERRED).index(i);
            weight(errors, term, &term_path);
            node_selector_term(errors, term.get("preference").unwrap_or(&Value::Null), &term_path.child("preference"));
        }
    }

    for kind in ["podAffinity", "podAntiAffinity"] {
        let Some(pod_affinity) = some(affinity, kind) else { continue };
        let affinity_path = path.child(kind);
        for (i, term) in list(pod_affinity, REQUIRED).iter().enumerate() {
            pod_term(errors, term, &affinity_path.child(REQUIRED).index(i));
        }
        for (i, weighted) in list(pod_affinity, PREFERRED).iter().enumerate() {
            let term_path = affinity_path.child(PREFERRED).index(i);
            weight(errors, weighted, &term_path);
            pod_term(
                errors,
                weighted.get("podAffinityTerm").unwrap_or(&Value::Null),
                &term_path.child("podAffinityTerm"),
            );
        }
    }
}

fn weight(errors: &mut Errors, term: &Value, path: &Path) {
    let weight = int(term, "weight").unwrap_or(0);
    if !(1..=100).contains(&weight) {
        errors.push(FieldError::invalid(path.child("weight"), weight, "must be in the range 1-100"));
    }
}

fn pod_term(errors: &mut Errors, term: &Value, path: &Path) {
    for key in ["labelSelector", "namespaceSelector"] {
        if let Some(selector) = some(term, key) {
            label_selector(errors, selector, &path.child(key));
        }
    }
    for namespace in list(term, "namespaces") {
        let namespace = namespace.as_str().unwrap_or_default();
        invalid_all(errors, &path.child("namespace"), namespace, names::dns1123_label(namespace));
    }
    match_label_keys(errors, term, path);

    let key = text(term, "topologyKey");
    if key.is_empty() {
        errors.push(FieldError::required(path.child("topologyKey"), "can not be empty"));
    }
    invalid_all(errors, &path.child("topologyKey"), key, names::qualified_name(key));
}

fn match_label_keys(errors: &mut Errors, term: &Value, path: &Path) {
    let selector = some(term, "labelSelector");
    for name in ["matchLabelKeys", "mismatchLabelKeys"].into_iter().filter(|name| !list(term, name).is_empty()) {
        if selector.is_none() {
            errors.push(FieldError::forbidden(path.child(name), "applies only together with a labelSelector"));
            continue;
        }
        for (i, key) in strings(term, name).enumerate() {
            invalid_all(errors, &path.child(name).index(i), key, names::qualified_name(key));
        }
    }

    // The server adds one requirement per key, so only a second one can come from the client.
    let keys: HashMap<&str, usize> = strings(term, "matchLabelKeys").zip(0..).collect();
    let selector = selector.unwrap_or(&Value::Null);
    let mut seen: HashSet<&str> = entries(selector, "matchLabels").map(|(key, _)| key).collect();
    for key in list(selector, "matchExpressions").iter().map(|requirement| text(requirement, "key")) {
        let is_repeated = !seen.insert(key);
        if is_repeated && let Some(i) = keys.get(key) {
            errors.push(FieldError::invalid(path.index(*i), key, "the labelSelector already has this key"));
        }
    }

    let mismatched: HashSet<&str> = strings(term, "mismatchLabelKeys").collect();
    for (i, key) in strings(term, "matchLabelKeys").enumerate().filter(|(_, key)| mismatched.contains(key)) {
        let detail = "mismatchLabelKeys also has this key";
        errors.push(FieldError::invalid(path.child("matchLabelKeys").index(i), key, detail));
    }
}

pub(crate) fn tolerations(errors: &mut Errors, tolerations: &[Value], path: &Path) {
    for (i, toleration) in tolerations.iter().enumerate() {
        let toleration_path = path.index(i);
        let key = text(toleration, "key");
        let operator = text(toleration, "operator");
        let value = text(toleration, "value");
        let effect = text(toleration, "effect");
        if !key.is_empty() {
            invalid_all(errors, &toleration_path.child("key"), key, names::qualified_name(key));
        }
        if key.is_empty() && operator != "Exists" {
            let detail = "operator must be Exists when `key` is empty, which means \"match all values and all keys\"";
            errors.push(FieldError::invalid(toleration_path.child("operator"), operator, detail));
        }
        if some(toleration, "tolerationSeconds").is_some() && effect != "NoExecute" {
            let detail = "effect must be 'NoExecute' when `tolerationSeconds` is set";
            errors.push(FieldError::invalid(toleration_path.child("effect"), effect, detail));
        }

        match operator {
            "" | "Equal" => {
                let problems = names::label_value(value);
                if !problems.is_empty() {
                    errors.push(FieldError::invalid(toleration_path.child("operator"), value, problems.join(";")));
                }
            }
            "Exists" => {
                if !value.is_empty() {
                    let detail = "value must be empty when `operator` is 'Exists'";
                    errors.push(FieldError::invalid(toleration_path.child("operator"), value, detail));
                }
            }
            other => {
                errors.push(FieldError::not_supported(toleration_path.child("operator"), other, &["Equal", "Exists"]))
            }
        }
        if !effect.is_empty() {
            check::one_of(
                errors,
                toleration,
                "effect",
                &toleration_path,
                &["NoSchedule", "PreferNoSchedule", "NoExecute"],
            );
        }
    }
}

pub(crate) fn gates(errors: &mut Errors, spec: &Value, path: &Path) {
    let mut seen = HashSet::new();
    for (i, gate) in list(spec, "schedulingGates").iter().enumerate() {
        let gate_path = path.index(i);
        let name = text(gate, "name");
        invalid_all(errors, &gate_path, name, names::qualified_name(name));
        if !seen.insert(name) {
            errors.push(FieldError::duplicate(&gate_path, name));
        }
    }
}

pub(crate) fn spread(errors: &mut Errors, spec: &Value, path: &Path) {
    let constraints = list(spec, "topologySpreadConstraints");
    let pair = |constraint| (text(constraint, "topologyKey"), text(constraint, "whenUnsatisfiable"));
    let last_indexes: HashMap<_, usize> = constraints.iter().map(pair).zip(0..).collect();
    for (i, constraint) in constraints.iter().enumerate() {
        let constraint_path = path.index(i);
        let skew = int(constraint, "maxSkew").unwrap_or(0);
        if skew <= 0 {
            errors.push(FieldError::invalid(constraint_path.child("maxSkew"), skew, "must be greater than zero"));
        }

        let (key, mode) = pair(constraint);
        if key.is_empty() {
            errors.push(FieldError::required(constraint_path.child("topologyKey"), "can not be empty"));
        }
        check::one_of(errors, constraint, "whenUnsatisfiable", &constraint_path, &["DoNotSchedule", "ScheduleAnyway"]);
        if last_indexes.get(&(key, mode)) != Some(&i) {
            let pair_path = constraint_path.child("{topologyKey, whenUnsatisfiable}");
            errors.push(FieldError::duplicate(pair_path, format!("{{{key}, {mode}}}")));
        }

        if let Some(domains) = int(constraint, "minDomains") {
            if domains <= 0 {
                errors.push(FieldError::invalid(
                    constraint_path.child("minDomains"),
                    domains,
                    "must be greater than zero",
                ));
            }
            if mode != "DoNotSchedule" {
                let detail = format!("can only use minDomains if whenUnsatisfiable=DoNotSchedule, not {mode}");
                errors.push(FieldError::invalid(constraint_path.child("minDomains"), domains, detail));
            }
        }

        one_of_if_set(errors, constraint, "nodeAffinityPolicy", &constraint_path, &["Honor", "Ignore"]);
        one_of_if_set(errors, constraint, "nodeTaintsPolicy", &constraint_path, &["Honor", "Ignore"]);
        match_label_keys(errors, constraint, &constraint_path);
        if let Some(selector) = some(constraint, "labelSelector") {
            label_selector(errors, selector, &constraint_path.child("labelSelector"));
        }
    }
}

/// Enforces the resolver's limits: three nameservers, and 32 search domains of 2048 characters in total.
pub(crate) fn dns_config(errors: &mut Errors, spec: &Value, spec_path: &Path) {
    let is_policy_none = text(spec, "dnsPolicy") == "None";
    let path = spec_path.child("dnsConfig");
    let Some(config) = some(spec, "dnsConfig") else {
        if is_policy_none {
            errors.push(FieldError::required(path, "must provide `dnsConfig` when `dnsPolicy` is None"));
        }
        return;
    };

    let servers = list(config, "nameservers");
    if is_policy_none && servers.is_empty() {
        let detail = "must provide at least one DNS nameserver when `dnsPolicy` is None";
        errors.push(FieldError::required(path.child("nameservers"), detail));
    }
    if servers.len() > 3 {
        let detail = "must not have more than 3 nameservers";
        errors.push(FieldError::invalid(path.child("nameservers"), Value::Array(servers.to_vec()), detail));
    }
    for (i, server) in servers.iter().enumerate() {
        let server = server.as_str().unwrap_or_default();
        invalid_all(errors, &path.child("nameservers").index(i), server, names::ip(server));
    }

    let searches = list(config, "searches");
    if searches.len() > 32 {
        let detail = "must not have more than 32 search paths";
        errors.push(FieldError::invalid(path.child("searches"), Value::Array(searches.to_vec()), detail));
    }
    let length: usize = searches.iter().filter_map(Value::as_str).map(|search| search.len() + 1).sum();
    if length > 2049 {
        let detail = "must not have more than 2048 characters (including spaces) in the search list";
        errors.push(FieldError::invalid(path.child("searches"), Value::Array(searches.to_vec()), detail));
    }
    for (i, search) in searches.iter().enumerate() {
        let search = search.as_str().unwrap_or_default();
        let domain = search.strip_suffix('.').filter(|search| !search.is_empty()).unwrap_or(search);
        if search != "." {
            invalid_all(
                errors,
                &path.child("searches").index(i),
                search,
                names::dns1123_subdomain_with_underscore(domain),
            );
        }
    }

    for (i, option) in list(config, "options").iter().enumerate() {
        if text(option, "name").is_empty() {
            errors.push(FieldError::required(path.child("options").index(i), "must not be empty"));
        }
    }
}
