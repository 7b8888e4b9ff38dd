//! API warnings for valid objects: deprecated fields and surprising values.
//!
//! Source: the Kubernetes API reference and its deprecation guide. Tools display these texts, so they are part of the
//! interface.

use skiff_json::{Map, Value};
use skiff_types::meta::{self, names};
use skiff_types::quantity::Quantity;
use std::collections::{HashMap, HashSet};

/// Warns about a pod name that is not a DNS label.
pub(crate) fn hostname(out: &mut Vec<String>, pod: &Value) {
    let problems = names::dns1123_label(meta::name(pod));
    if !problems.is_empty() {
        out.push(format!(
            "metadata.name: this is used in the Pod's hostname, which can result in surprising behavior; a DNS \
             label is recommended: [{}]",
            problems.join(" ")
        ));
    }
}

/// Warns about a workload name that is not a DNS label.
pub(crate) fn name_of_pods(out: &mut Vec<String>, object: &Value) {
    let problems = names::dns1123_label(meta::name(object));
    if !problems.is_empty() {
        out.push(format!(
            "metadata.name: this is used in Pod names and hostnames, which can result in surprising behavior; a \
             DNS label is recommended: [{}]",
            problems.join(" ")
        ));
    }
}

/// Warns about a StatefulSet name that is too long for its pods' revision label, which adds a dash and ten characters.
pub(crate) fn name_in_label(out: &mut Vec<String>, object: &Value) {
    const LENGTH_MAX: usize = 63 - 11;
    if meta::name(object).len() > LENGTH_MAX {
        out.push(format!(
            "metadata.name: the pod label controller-revision-hash cannot hold a name of more than {LENGTH_MAX} characters, so no pod can be created"
        ));
    }
}

/// Warnings for the pod template at `path`.
pub(crate) fn template(out: &mut Vec<String>, object: &Value, path: &[&str]) {
    pod(out, meta::at(object, path).unwrap_or(&Value::Null), &format!("{}.", path.join(".")));
}

/// Deprecated node labels, with their release and replacement.
fn renamed_label(key: &str) -> Option<(&'static str, &'static str)> {
    Some(match key {
        "beta.kubernetes.io/arch" => ("v1.14", "kubernetes.io/arch"),
        "beta.kubernetes.io/os" => ("v1.14", "kubernetes.io/os"),
        "failure-domain.beta.kubernetes.io/region" => ("v1.17", "topology.kubernetes.io/region"),
        "failure-domain.beta.kubernetes.io/zone" => ("v1.17", "topology.kubernetes.io/zone"),
        "beta.kubernetes.io/instance-type" => ("v1.17", "node.kubernetes.io/instance-type"),
        _ => return None,
    })
}

/// Deprecated or non-functional volume types.
const VOLUMES: [(&str, &str); 10] = [
    ("gitRepo", "Kubernetes turned this volume type off in 1.33"),
    ("photonPersistentDisk", "Kubernetes removed this volume type in 1.16"),
    ("scaleIO", "deprecated in v1.16, non-functional in v1.22+"),
    ("storageos", "Kubernetes removed this volume type in 1.25"),
    ("flocker", "Kubernetes removed this volume type in 1.25"),
    ("quobyte", "Kubernetes removed this volume type in 1.25"),
    ("glusterfs", "Kubernetes removed this volume type in 1.26"),
    ("cephfs", "deprecated in v1.28, non-functional in v1.31+"),
    ("rbd", "deprecated in v1.28, non-functional in v1.31+"),
    ("awsElasticBlockStore", "deprecated in v1.17, non-functional in v1.27+"),
];

/// Warnings for a pod or template. `prefix` is its field path with a trailing dot, or empty.
pub(crate) fn pod(out: &mut Vec<String>, pod: &Value, prefix: &str) {
    let Some(spec) = pod.get("spec") else { return };
    let path = format!("{prefix}spec");

    for (key, _) in sorted_entries(meta::map_at(spec, &["nodeSelector"])) {
        if let Some((since, new)) = renamed_label(key) {
            out.push(format!("{path}.nodeSelector[{key}]: deprecated since {since}; use \"{new}\" instead"));
        }
    }
    for (i, constraint) in meta::list_at(spec, &["topologySpreadConstraints"]).iter().enumerate() {
        let key = meta::str_at(constraint, &["topologyKey"]);
        if let Some((since, new)) = renamed_label(key) {
            out.push(format!(
                "{path}.topologySpreadConstraints[{i}].topologyKey: {key} is deprecated since {since}; use \"{new}\" instead"
            ));
        }
    }

    annotations(out, pod, prefix);
    for (i, secret) in meta::list_at(spec, &["imagePullSecrets"]).iter().enumerate() {
        if meta::str_at(secret, &["name"]).is_empty() {
            out.push(format!("{path}.imagePullSecrets[{i}].name: invalid empty name \"\""));
        }
    }

    for (i, volume) in meta::list_at(spec, &["volumes"]).iter().enumerate() {
        for (kind, warning) in VOLUMES.iter().filter(|(kind, _)| volume.get(kind).is_some_and(|spec| !spec.is_null())) {
            out.push(format!("{path}.volumes[{i}].{kind}: {warning}"));
        }
        let sources = meta::list_at(volume, &["projected", "sources"]);
        let is_empty = |source: &Value| source.as_object().is_none_or(|members| members.values().all(Value::is_null));
        if volume.get("projected").is_some_and(Value::is_object) && sources.iter().all(is_empty) {
            out.push(format!("volume {:?} (Projected) has no sources provided", meta::str_at(volume, &["name"])));
        }
    }

    containers(out, spec, &path);
    fractions(out, meta::map_at(spec, &["overhead"]), &format!("{path}.overhead"));
    if meta::i64_at(spec, &["terminationGracePeriodSeconds"]).is_some_and(|seconds| seconds < 0) {
        out.push(format!(
            "{path}.terminationGracePeriodSeconds: must be >= 0; negative values are invalid and will be treated as 1"
        ));
    }
}

pub(crate) fn annotations(out: &mut Vec<String>, pod: &Value, prefix: &str) {
    for (key, _) in sorted_entries(meta::annotations(pod)) {
        let path = format!("{prefix}metadata.annotations[{key}]");
        if key == "seccomp.security.alpha.kubernetes.io/pod"
            || key.starts_with("container.seccomp.security.alpha.kubernetes.io/")
        {
            out.push(format!("{path}: has no effect; set the field \"seccompProfile\""));
        } else if key.starts_with("container.apparmor.security.beta.kubernetes.io/") {
            out.push(format!("{path}: is deprecated; set the field \"appArmorProfile\""));
        } else if key == "security.alpha.kubernetes.io/sysctls" || key == "security.alpha.kubernetes.io/unsafe-sysctls"
        {
            out.push(format!("{path}: non-functional in v1.11+; use the \"sysctls\" field instead"));
        }
    }
}

fn containers(out: &mut Vec<String>, spec: &Value, path: &str) {
    for list in ["initContainers", "containers"] {
        for (i, container) in meta::list_at(spec, &[list]).iter().enumerate() {
            let container_path = format!("{path}.{list}[{i}]");
            for key in ["limits", "requests"] {
                fractions(
                    out,
                    meta::map_at(container, &["resources", key]),
                    &format!("{container_path}.resources.{key}"),
                );
            }

            let mut seen = HashSet::new();
            for (nth, env) in meta::list_at(container, &["env"]).iter().enumerate() {
                let name = meta::str_at(env, &["name"]);
                // A value that references the previous definition does not hide it.
                let builds_on = || meta::str_at(env, &["value"]).contains(&format!("$({name})"));
                if !seen.insert(name) && !builds_on() {
                    out.push(format!(
                        "{container_path}.env[{nth}]: hides previous definition of {name:?}, which may be dropped when using apply"
                    ));
                }
            }

            // Where each number and protocol was first defined.
            let mut ports = HashMap::new();
            for (port_index, port) in meta::list_at(container, &["ports"]).iter().enumerate() {
                let number = meta::i64_at(port, &["containerPort"]).unwrap_or(0);
                let first = *ports.entry((number, meta::str_at(port, &["protocol"]))).or_insert(port_index);
                if first != port_index {
                    out.push(format!(
                        "{container_path}.ports[{port_index}]: duplicate port definition with {container_path}.ports[{first}]"
                    ));
                }
            }
        }
    }
}

/// Warns about fractional byte quantities.
fn fractions(out: &mut Vec<String>, amounts: Option<&Map>, path: &str) {
    for (name, value) in sorted_entries(amounts) {
        let is_bytes = name == "memory" || name == "ephemeral-storage" || name.starts_with("hugepages-");
        if is_bytes && Quantity::from_value(value).is_some_and(|quantity| !quantity.is_integer()) {
            let shown = value.as_str().map_or_else(|| value.to_string(), str::to_string);
            out.push(format!("{path}[{name}]: fractional byte value {shown:?} is invalid, must be an integer"));
        }
    }
}

fn sorted_entries(map: Option<&Map>) -> Vec<(&String, &Value)> {
    let mut sorted: Vec<_> = map.into_iter().flatten().collect();
    sorted.sort_by_key(|(key, _)| *key);
    sorted
}
