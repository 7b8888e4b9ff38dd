//! Pod and pod template validation, in upstream's order.

mod annotations;
mod containers;
mod context;
mod env;
mod probes;
pub(crate) mod resources;
mod restart;
mod scheduling;
mod security;
mod status;
mod subresources;
mod update;
mod volumes;
mod windows;

use crate::common::check::{
    self, Errors, Path, flag, formatted, indexed, int, invalid_all, list, max_bytes, some, text, texts,
};
use crate::common::metadata;
use crate::field_error::FieldError;
use skiff_json::Value;
use skiff_types::meta::{self, names};
use std::collections::HashMap;

pub(crate) use context::Context;
use context::{CONTAINER_LISTS, all_containers};
pub(crate) use scheduling::tolerations;
pub(crate) use status::status_update;
pub(crate) use subresources::{ephemeral_containers, resize};
pub(crate) use update::update;

/// The kernel's hostname length limit.
const HOSTNAME_BYTES_MAX: usize = 64;

pub(crate) fn create(errors: &mut Errors, pod: &Value) {
    metadata::create(errors, true, pod, metadata::subdomain);
    common_rules(errors, pod);
    annotations::match_fields(errors, pod, &Path::new("spec"));

    let spec = pod.get("spec").unwrap_or(&Value::Null);
    let path = Path::new("spec");
    if !list(spec, "ephemeralContainers").is_empty() {
        errors.push(FieldError::forbidden(
            path.child("ephemeralContainers"),
            "can only be added to an existing pod, as `kubectl debug` does",
        ));
    }
    if !text(spec, "nodeName").is_empty() && !list(spec, "schedulingGates").is_empty() {
        let detail = "a pod with schedulingGates cannot have a node yet";
        errors.push(FieldError::forbidden(path.child("nodeName"), detail));
    }
}

/// Metadata and spec rules that apply to every write of a pod.
pub(crate) fn common_rules(errors: &mut Errors, pod: &Value) {
    let spec = pod.get("spec").unwrap_or(&Value::Null);
    let path = Path::new("spec");
    annotations::values(errors, pod, &Path::new("metadata.annotations"));
    pod_spec(errors, spec, meta::name(pod), &path);

    if meta::annotation(pod, annotations::MIRROR).is_some() && !list(spec, "resourceClaims").is_empty() {
        errors.push(FieldError::forbidden(path.child("resourceClaims"), "static pods do not support ResourceClaims"));
    }
    if text(spec, "serviceAccountName").is_empty() {
        for (i, volume) in list(spec, "volumes").iter().enumerate() {
            for (source_index, source) in meta::list_at(volume, &["projected", "sources"]).iter().enumerate() {
                if some(source, "serviceAccountToken").is_some() {
                    let source_path =
                        path.child("volumes").index(i).child("projected").child("sources").index(source_index);
                    let detail = "needs a serviceAccountName";
                    errors.push(FieldError::forbidden(source_path.child("serviceAccountToken"), detail));
                }
            }
        }
    }

    for name in CONTAINER_LISTS {
        for (i, container) in list(spec, name).iter().enumerate() {
            let image = text(container, "image");
            if image != image.trim() {
                let image_path = path.child(name).index(i).child("image");
                errors.push(FieldError::invalid(image_path, image, "remove the white space around the name"));
            }
        }
    }
}

/// A pod template inside a workload.
pub(crate) fn template(errors: &mut Errors, template: &Value, path: &Path) {
    // Upstream omits `metadata` from these paths.
    metadata::labels(errors, meta::labels(template), &path.child("labels"));
    metadata::annotations(errors, meta::annotations(template), &path.child("annotations"));
    annotations::values(errors, template, &path.child("annotations"));

    let spec = template.get("spec").unwrap_or(&Value::Null);
    pod_spec(errors, spec, "", &path.child("spec"));
    annotations::match_fields(errors, template, &path.child("spec"));
    if !list(spec, "ephemeralContainers").is_empty() {
        let ephemeral_path = path.child("spec").child("ephemeralContainers");
        errors.push(FieldError::forbidden(ephemeral_path, "a template cannot have ephemeral containers"));
    }
}

pub(crate) fn pod_spec(errors: &mut Errors, spec: &Value, name: &str, path: &Path) {
    let mut context = Context {
        spec,
        name,
        grace_seconds: int(spec, "terminationGracePeriodSeconds").unwrap_or(30),
        volumes: HashMap::new(),
        claims: texts(list(spec, "resourceClaims"), "name"),
    };
    context.volumes = volumes::volumes(errors, &context, &path.child("volumes"));

    resources::claims(errors, spec, path);
    resources::pod_level(errors, spec, &context.claims, path);
    containers::containers(errors, &context, &path.child("containers"));
    containers::init_containers(errors, &context, path);
    containers::ephemeral_containers(errors, &context, path);

    check::required_one_of(errors, spec, "restartPolicy", path, &["Always", "Never", "OnFailure"]);
    check::required_one_of(
        errors,
        spec,
        "dnsPolicy",
        path,
        &["ClusterFirst", "ClusterFirstWithHostNet", "Default", "None"],
    );
    metadata::labels(errors, meta::map_at(spec, &["nodeSelector"]), &path.child("nodeSelector"));
    security::pod(errors, spec, path);
    scheduling::affinity(errors, spec, &path.child("affinity"));
    scheduling::dns_config(errors, spec, path);
    readiness_gates(errors, spec, &path.child("readinessGates"));
    scheduling::gates(errors, spec, &path.child("schedulingGates"));
    scheduling::spread(errors, spec, &path.child("topologySpreadConstraints"));

    windows::host_process(errors, spec, path);
    security::host_users(errors, spec, path);
    hostname_override(errors, spec, path);
    env::file_volumes(errors, spec, path);
    names_and_deadline(errors, spec, path);
    scheduling::tolerations(errors, list(spec, "tolerations"), &path.child("tolerations"));
    host_aliases(errors, spec, &path.child("hostAliases"));
    classes(errors, spec, path);
    check::one_of_if_set(errors, spec, "preemptionPolicy", path, &["PreemptLowerPriority", "Never"]);

    if let Some(overhead) = some(spec, "overhead") {
        resources::overhead(errors, overhead, &path.child("overhead"));
    }
    if let Some(os) = some(spec, "os") {
        match text(os, "name") {
            "" => errors.push(FieldError::required(path.child("os").child("name"), "")),
            name @ ("linux" | "windows") => security::os(errors, spec, name, path),
            other => errors.push(FieldError::not_supported(path.child("os"), other, &["linux", "windows"])),
        }
    }
}

fn readiness_gates(errors: &mut Errors, spec: &Value, path: &Path) {
    for (i, gate) in list(spec, "readinessGates").iter().enumerate() {
        let condition = text(gate, "conditionType");
        invalid_all(errors, &path.index(i).child("conditionType"), condition, names::qualified_name(condition));
    }
}

fn host_aliases(errors: &mut Errors, spec: &Value, path: &Path) {
    for (i, alias) in list(spec, "hostAliases").iter().enumerate() {
        let alias_path = path.index(i);
        let ip = text(alias, "ip");
        invalid_all(errors, &alias_path.child("ip"), ip, names::ip(ip));
        for (hostname, hostname_path) in indexed(alias, "hostnames", &alias_path) {
            let hostname = hostname.as_str().unwrap_or_default();
            invalid_all(errors, &hostname_path, hostname, names::dns1123_subdomain(hostname));
        }
    }
}

/// Validates the priority and runtime class names. An empty priority class name counts as unset.
fn classes(errors: &mut Errors, spec: &Value, path: &Path) {
    let priority = Some(text(spec, "priorityClassName")).filter(|class| !class.is_empty());
    let runtime = some(spec, "runtimeClassName").map(|class| class.as_str().unwrap_or_default());
    for (key, class) in [("priorityClassName", priority), ("runtimeClassName", runtime)] {
        if let Some(class) = class {
            invalid_all(errors, &path.child(key), class, names::dns1123_subdomain(class));
        }
    }
}

fn names_and_deadline(errors: &mut Errors, spec: &Value, path: &Path) {
    let check = |errors: &mut Errors, key: &str, rule: fn(&str) -> Vec<String>| {
        let value = text(spec, key);
        if !value.is_empty() {
            invalid_all(errors, &path.child(key), value, rule(value));
        }
    };

    check(errors, "serviceAccountName", names::dns1123_subdomain);
    check(errors, "nodeName", names::dns1123_subdomain);
    if let Some(seconds) =
        int(spec, "activeDeadlineSeconds").filter(|seconds| !(1..=i64::from(i32::MAX)).contains(seconds))
    {
        let detail = "must be between 1 and 2147483647, inclusive";
        errors.push(FieldError::invalid(path.child("activeDeadlineSeconds"), seconds, detail));
    }
    check(errors, "hostname", names::dns1123_label);
    check(errors, "subdomain", names::dns1123_label);
}

fn hostname_override(errors: &mut Errors, spec: &Value, path: &Path) {
    if some(spec, "hostnameOverride").is_none() {
        return;
    }
    for key in ["setHostnameAsFQDN", "hostNetwork"].into_iter().filter(|key| flag(spec, key)) {
        let detail = format!("may not be specified when {key} is true");
        errors.push(FieldError::forbidden(path.child("hostnameOverride"), detail));
    }
    max_bytes(errors, spec, "hostnameOverride", path, HOSTNAME_BYTES_MAX);
    formatted(errors, spec, "hostnameOverride", path, names::dns1123_subdomain);
}
