//! Defaults for pods and pod templates.

use super::{each, empty, or, storage, text, with};
use skiff_json::{Map, Value, json};
use skiff_types::meta;
use skiff_types::quantity::Quantity;
use std::collections::BTreeMap;

const CONTAINER_LISTS: [&str; 3] = ["initContainers", "containers", "ephemeralContainers"];
const HUGE_PAGES: &str = "hugepages-";
/// Default mode for files in volumes: 0644.
const FILE_MODE: i64 = 0o644;

/// Applies the template defaults and those specific to Pod objects.
pub(crate) fn pod(map: &mut Map, old: &Value) {
    pair_addresses(map);
    with(map, "spec", |spec| {
        if old["spec"].as_object().is_some_and(|old| old.is_copy_of(spec)) {
            return;
        }

        // Requests default to limits first, because later defaults depend on them.
        for list in ["initContainers", "containers"] {
            each(spec, list, |container| with(container, "resources", requests_from_limits));
        }
        pod_level_resources(spec);

        if spec.get("terminationGracePeriodSeconds").and_then(Value::as_i64).is_some_and(|seconds| seconds < 0) {
            spec.insert("terminationGracePeriodSeconds".into(), 1.into());
        }
        or(spec, "enableServiceLinks", true);
        if spec.get("hostNetwork").and_then(Value::as_bool).unwrap_or(false) {
            for list in ["initContainers", "containers"] {
                each(spec, list, |container| each(container, "ports", host_port));
            }
        }

        pod_spec(spec);
    });

    with(map, "status", |status| or(status, "phase", "Pending"));
}

/// An object with a `template`.
pub(crate) fn template(map: &mut Map) {
    with(map, "template", |template| with(template, "spec", pod_spec));
}

fn host_port(port: &mut Map) {
    if let Some(number) = port.get("containerPort").cloned() {
        or(port, "hostPort", number);
    }
}

fn requests_from_limits(resources: &mut Map) {
    let Some(limits) = resources.get("limits").and_then(Value::as_object).cloned() else { return };
    or(resources, "requests", empty());
    with(resources, "requests", |requests| {
        for (name, limit) in limits {
            or(requests, &name, limit);
        }
    });
}

/// `podIP` is the first of `podIPs`. A client may set either.
fn pair_addresses(pod: &mut Map) {
    let Some(status) = pod.get_mut("status").and_then(Value::as_object_mut) else { return };
    let pod_ip = text(status, "podIP").to_string();
    let first_ip = status
        .get("podIPs")
        .and_then(|addresses| addresses.pointer("/0/ip"))
        .and_then(Value::as_str)
        .unwrap_or("")
        .to_string();

    if !pod_ip.is_empty() && pod_ip != first_ip {
        status.insert("podIPs".into(), json!([{"ip": pod_ip}]));
    } else if pod_ip.is_empty() && !first_ip.is_empty() {
        status.insert("podIP".into(), first_ip.into());
    }
}

/// Whether a resource can be set at pod level.
pub(crate) fn is_pod_level(name: &str) -> bool {
    matches!(name, "cpu" | "memory") || name.starts_with(HUGE_PAGES)
}

/// The peak total of each resource over a pod's containers. `kind` is `requests` or `limits`.
pub(crate) fn container_totals(spec: Option<&Map>, kind: &str) -> BTreeMap<String, Quantity> {
    let containers = |list: &str| spec.and_then(|spec| spec.get(list)).and_then(Value::as_array).into_iter().flatten();
    // For each resource: the total of long-running containers, and the peak including an init container.
    let mut totals: BTreeMap<String, (Quantity, Quantity)> = BTreeMap::new();

    for list in ["initContainers", "containers"] {
        for container in containers(list) {
            let keeps_running = list == "containers" || meta::str_at(container, &["restartPolicy"]) == "Always";
            for (name, amount) in meta::map_at(container, &["resources", kind]).into_iter().flatten() {
                let (running, peak) = totals.entry(name.clone()).or_default();
                let amount = Quantity::from_value(amount).unwrap_or_default();
                let sum = if running.is_zero() { amount } else { *running + amount };
                *peak = sum.max(*peak);
                if keeps_running {
                    *running = sum;
                }
            }
        }
    }

    totals.into_iter().map(|(name, (_, peak))| (name, peak)).collect()
}

/// Completes partial pod-level resources: huge page limits from the containers', then requests from the containers' or
/// else from the pod's limits.
fn pod_level_resources(spec: &mut Map) {
    let resources = spec.get("resources").and_then(Value::as_object);
    if resources.is_none_or(|amounts| !amounts.contains_key("limits") && !amounts.contains_key("requests")) {
        return;
    }

    let [requests, limits] = ["requests", "limits"].map(|kind| container_totals(Some(spec), kind));
    with(spec, "resources", |resources| {
        for (name, total) in limits.iter().filter(|(name, _)| name.starts_with(HUGE_PAGES)) {
            if resources.get("requests").is_none_or(|requests| requests.get(name).is_none()) {
                or(resources, "limits", empty());
                with(resources, "limits", |limits| or(limits, name, total.to_string()));
            }
        }

        let Some(limits) = resources.get("limits").and_then(Value::as_object) else { return };
        let container_requests = requests.iter().filter(|(name, _)| matches!(name.as_str(), "cpu" | "memory"));
        let pod_limits =
            limits.iter().filter(|(name, _)| is_pod_level(name)).map(|(name, limit)| (name.clone(), limit.clone()));
        let defaults: Vec<(String, Value)> = container_requests
            .map(|(name, total)| (name.clone(), total.to_string().into()))
            .chain(pod_limits)
            .collect();
        for (name, amount) in defaults {
            or(resources, "requests", empty());
            with(resources, "requests", |requests| or(requests, &name, amount));
        }
    });
}

pub(crate) fn pod_spec(spec: &mut Map) {
    for list in CONTAINER_LISTS {
        each(spec, list, container);
    }
    each(spec, "volumes", volume);
    with(spec, "resources", round_resources);
    with(spec, "overhead", round);

    or(spec, "restartPolicy", "Always");
    or(spec, "terminationGracePeriodSeconds", 30);
    or(spec, "dnsPolicy", "ClusterFirst");
    or(spec, "securityContext", empty());
    or(spec, "schedulerName", "default-scheduler");

    // The deprecated `serviceAccount` field mirrors `serviceAccountName`.
    let account = match (text(spec, "serviceAccountName"), text(spec, "serviceAccount")) {
        ("", deprecated_name) => deprecated_name.to_string(),
        (name, _) => name.to_string(),
    };
    if !account.is_empty() {
        spec.insert("serviceAccountName".into(), account.clone().into());
        spec.insert("serviceAccount".into(), account.into());
    }
}

fn container(container: &mut Map) {
    let policy = pull_policy(text(container, "image"));
    or(container, "imagePullPolicy", policy);
    or(container, "terminationMessagePath", "/dev/termination-log");
    or(container, "terminationMessagePolicy", "File");

    each(container, "ports", |port| or(port, "protocol", "TCP"));
    each(container, "env", |env| {
        with(env, "valueFrom", |value_from| {
            with(value_from, "fieldRef", |field| or(field, "apiVersion", "v1"));
            with(value_from, "fileKeyRef", |file| or(file, "optional", false));
        });
    });
    with(container, "resources", round_resources);

    for name in ["livenessProbe", "readinessProbe", "startupProbe"] {
        with(container, name, probe);
    }
    with(container, "lifecycle", |lifecycle| {
        for hook in ["postStart", "preStop"] {
            with(lifecycle, hook, |hook| with(hook, "httpGet", http_get));
        }
    });
}

fn probe(probe: &mut Map) {
    or(probe, "timeoutSeconds", 1);
    or(probe, "periodSeconds", 10);
    or(probe, "successThreshold", 1);
    or(probe, "failureThreshold", 3);
    with(probe, "httpGet", http_get);
    with(probe, "grpc", |grpc| or(grpc, "service", ""));
}

fn http_get(get: &mut Map) {
    or(get, "path", "/");
    or(get, "scheme", "HTTP");
}

/// `Always` for `latest` or no tag, and `IfNotPresent` for other tags and digests.
pub(crate) fn pull_policy(image: &str) -> &'static str {
    let (name, digest) = match image.split_once('@') {
        Some((name, digest)) => (name, Some(digest)),
        None => (image, None),
    };
    let last_component = name.rsplit('/').next().unwrap_or(name);

    let is_component = |part: &str| {
        let is_allowed_char = |character: char| character.is_ascii_alphanumeric() || "._-:[]".contains(character);
        part.starts_with(|character: char| character.is_ascii_alphanumeric() || character == '[')
            && !part.ends_with(['.', '_', '-', ':'])
            && part.chars().all(is_allowed_char)
    };
    let is_well_formed = name.split('/').all(is_component);

    // Only the registry and the tag may have uppercase letters.
    let parent = &name[..name.len() - last_component.len()];
    let repository_name = last_component.split(':').next().unwrap_or_default();
    let is_lowercase = !parent.chars().skip_while(|character| *character != '/').any(char::is_uppercase)
        && !repository_name.chars().any(char::is_uppercase);

    match last_component.rsplit_once(':') {
        _ if !is_well_formed || !is_lowercase => "IfNotPresent",
        Some((_, "latest")) => "Always",
        Some(_) => "IfNotPresent",
        None if digest.is_some() => "IfNotPresent",
        None => "Always",
    }
}

fn round_resources(resources: &mut Map) {
    for list in ["limits", "requests"] {
        with(resources, list, round);
    }
}

/// Rounds quantities up to milli-units.
pub(crate) fn round(list: &mut Map) {
    for amount in list.values_mut() {
        if let Some(quantity) = Quantity::from_value(amount) {
            *amount = quantity.rounded_to_millis().to_string().into();
        }
    }
}

fn volume(volume: &mut Map) {
    if !volume.keys().any(|key| key != "name") {
        or(volume, "emptyDir", empty());
    }

    for source in ["secret", "configMap", "downwardAPI", "projected"] {
        with(volume, source, |files| or(files, "defaultMode", FILE_MODE));
    }

    with(volume, "downwardAPI", downward_items);
    with(volume, "projected", |projected| {
        each(projected, "sources", |source| {
            with(source, "downwardAPI", downward_items);
            with(source, "serviceAccountToken", |token| or(token, "expirationSeconds", 3600));
            with(source, "podCertificate", |cert| or(cert, "maxExpirationSeconds", 86400));
        });
    });
    with(volume, "image", |image| {
        let policy = pull_policy(text(image, "reference"));
        or(image, "pullPolicy", policy);
    });
    with(volume, "ephemeral", |ephemeral| {
        with(ephemeral, "volumeClaimTemplate", |template| with(template, "spec", storage::claim_spec));
    });
    storage::volume_source(volume);
}

fn downward_items(source: &mut Map) {
    each(source, "items", |item| with(item, "fieldRef", |field| or(field, "apiVersion", "v1")));
}

#[cfg(test)]
mod tests {
    use super::pull_policy;

    #[test]
    fn default_pull_policy_depends_on_the_tag() {
        for (image, expected) in [
            ("nginx", "Always"),
            ("nginx:latest", "Always"),
            ("nginx:1.25", "IfNotPresent"),
            ("localhost:5000/a", "Always"),
            ("localhost:5000/a:1", "IfNotPresent"),
            ("a@sha256:0000000000000000000000000000000000000000000000000000000000000000", "IfNotPresent"),
            ("a:latest@sha256:00", "Always"),
        ] {
            assert_eq!(pull_policy(image), expected, "{image}");
        }
    }
}
