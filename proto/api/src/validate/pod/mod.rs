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

pub(crate) fn create(errs: &mut Errors, pod: &Value) {
    metadata::create(errs, true, pod, metadata::subdomain);
    common_rules(errs, pod);
    annotations::match_fields(errs, pod, &Path::new("spec"));
    let spec = pod.get("spec").unwrap_or(&Value::Null);
    let path = Path::new("spec");
    if !list(spec, "ephemeralContainers").is_empty() {
        errs.push(FieldError::forbidden(path.child("ephemeralContainers"), "cannot be set on create"));
    }
    if !text(spec, "nodeName").is_empty() && !list(spec, "schedulingGates").is_empty() {
        let detail = "cannot be set until all schedulingGates have been cleared";
        errs.push(FieldError::forbidden(path.child("nodeName"), detail));
    }
}

/// Metadata and spec rules that apply to every write of a pod.
pub(crate) fn common_rules(errs: &mut Errors, pod: &Value) {
    let spec = pod.get("spec").unwrap_or(&Value::Null);
    let path = Path::new("spec");
    annotations::values(errs, pod, &Path::new("metadata.annotations"));
    pod_spec(errs, spec, meta::name(pod), &path);

    if meta::annotation(pod, annotations::MIRROR).is_some() && !list(spec, "resourceClaims").is_empty() {
        errs.push(FieldError::forbidden(path.child("resourceClaims"), "static pods do not support ResourceClaims"));
    }
    if text(spec, "serviceAccountName").is_empty() {
        for (i, volume) in list(spec, "volumes").iter().enumerate() {
            for (source_index, source) in meta::list_at(volume, &["projected", "sources"]).iter().enumerate() {
                if some(source, "serviceAccountToken").is_some() {
                    let at = path.child("volumes").index(i).child("projected").child("sources").index(source_index);
                    let detail = "must not be specified when serviceAccountName is not set";
                    errs.push(FieldError::forbidden(at.child("serviceAccountToken"), detail));
                }
            }
        }
    }

    for name in CONTAINER_LISTS {
        for (i, container) in list(spec, name).iter().enumerate() {
            let image = text(container, "image");
            if image != image.trim() {
                let at = path.child(name).index(i).child("image");
                errs.push(FieldError::invalid(at, image, "must not have leading or trailing whitespace"));
            }
        }
    }
}

/// A pod template inside a workload.
pub(crate) fn template(errs: &mut Errors, template: &Value, path: &Path) {
    // Upstream omits `metadata` from these paths.
    metadata::labels(errs, meta::labels(template), &path.child("labels"));
    metadata::annotations(errs, meta::annotations(template), &path.child("annotations"));
    annotations::values(errs, template, &path.child("annotations"));
    let spec = template.get("spec").unwrap_or(&Value::Null);
    pod_spec(errs, spec, "", &path.child("spec"));
    annotations::match_fields(errs, template, &path.child("spec"));
    if !list(spec, "ephemeralContainers").is_empty() {
        let at = path.child("spec").child("ephemeralContainers");
        errs.push(FieldError::forbidden(at, "ephemeral containers not allowed in pod template"));
    }
}

pub(crate) fn pod_spec(errs: &mut Errors, spec: &Value, name: &str, path: &Path) {
    let mut context = Context {
        spec,
        name,
        grace_seconds: int(spec, "terminationGracePeriodSeconds").unwrap_or(30),
        volumes: HashMap::new(),
        claims: texts(list(spec, "resourceClaims"), "name"),
    };
    context.volumes = volumes::volumes(errs, &context, &path.child("volumes"));

    resources::claims(errs, spec, path);
    resources::pod_level(errs, spec, &context.claims, path);
    containers::containers(errs, &context, &path.child("containers"));
    containers::init_containers(errs, &context, path);
    containers::ephemeral_containers(errs, &context, path);

    check::required_one_of(errs, spec, "restartPolicy", path, &["Always", "Never", "OnFailure"]);
    check::required_one_of(
        errs,
        spec,
        "dnsPolicy",
        path,
        &["ClusterFirst", "ClusterFirstWithHostNet", "Default", "None"],
    );
    metadata::labels(errs, meta::map_at(spec, &["nodeSelector"]), &path.child("nodeSelector"));
    security::pod(errs, spec, path);
    scheduling::affinity(errs, spec, &path.child("affinity"));
    scheduling::dns_config(errs, spec, path);
    readiness_gates(errs, spec, &path.child("readinessGates"));
    scheduling::gates(errs, spec, &path.child("schedulingGates"));
    scheduling::spread(errs, spec, &path.child("topologySpreadConstraints"));

    windows::host_process(errs, spec, path);
    security::host_users(errs, spec, path);
    hostname_override(errs, spec, path);
    env::file_volumes(errs, spec, path);
    names_of(errs, spec, path);
    scheduling::tolerations(errs, list(spec, "tolerations"), &path.child("tolerations"));
    host_aliases(errs, spec, &path.child("hostAliases"));
    classes(errs, spec, path);
    check::one_of_if_set(errs, spec, "preemptionPolicy", path, &["PreemptLowerPriority", "Never"]);

    if let Some(overhead) = some(spec, "overhead") {
        resources::overhead(errs, overhead, &path.child("overhead"));
    }
    if let Some(os) = some(spec, "os") {
        match text(os, "name") {
            "" => errs.push(FieldError::required(path.child("os").child("name"), "")),
            name @ ("linux" | "windows") => security::os(errs, spec, name, path),
            other => errs.push(FieldError::not_supported(path.child("os"), other, &["linux", "windows"])),
        }
    }
}

fn readiness_gates(errs: &mut Errors, spec: &Value, path: &Path) {
    for (i, gate) in list(spec, "readinessGates").iter().enumerate() {
        let condition = text(gate, "conditionType");
        invalid_all(errs, &path.index(i).child("conditionType"), condition, names::qualified_name(condition));
    }
}

fn host_aliases(errs: &mut Errors, spec: &Value, path: &Path) {
    for (i, alias) in list(spec, "hostAliases").iter().enumerate() {
        let at = path.index(i);
        let ip = text(alias, "ip");
        invalid_all(errs, &at.child("ip"), ip, names::ip(ip));
        for (hostname, at) in indexed(alias, "hostnames", &at) {
            let hostname = hostname.as_str().unwrap_or_default();
            invalid_all(errs, &at, hostname, names::dns1123_subdomain(hostname));
        }
    }
}

/// Validates the priority and runtime class names. An empty priority class name counts as unset.
fn classes(errs: &mut Errors, spec: &Value, path: &Path) {
    let priority = Some(text(spec, "priorityClassName")).filter(|class| !class.is_empty());
    let runtime = some(spec, "runtimeClassName").map(|class| class.as_str().unwrap_or_default());
    for (key, class) in [("priorityClassName", priority), ("runtimeClassName", runtime)] {
        if let Some(class) = class {
            invalid_all(errs, &path.child(key), class, names::dns1123_subdomain(class));
        }
    }
}

fn names_of(errs: &mut Errors, spec: &Value, path: &Path) {
    let check = |errs: &mut Errors, key: &str, rule: fn(&str) -> Vec<String>| {
        let value = text(spec, key);
        if !value.is_empty() {
            invalid_all(errs, &path.child(key), value, rule(value));
        }
    };
    check(errs, "serviceAccountName", names::dns1123_subdomain);
    check(errs, "nodeName", names::dns1123_subdomain);
    if let Some(seconds) =
        int(spec, "activeDeadlineSeconds").filter(|seconds| !(1..=i64::from(i32::MAX)).contains(seconds))
    {
        let detail = "must be between 1 and 2147483647, inclusive";
        errs.push(FieldError::invalid(path.child("activeDeadlineSeconds"), seconds, detail));
    }
    check(errs, "hostname", names::dns1123_label);
    check(errs, "subdomain", names::dns1123_label);
}

fn hostname_override(errs: &mut Errors, spec: &Value, path: &Path) {
    if some(spec, "hostnameOverride").is_none() {
        return;
    }
    for key in ["setHostnameAsFQDN", "hostNetwork"].into_iter().filter(|key| flag(spec, key)) {
        let detail = format!("may not be specified when {key} is true");
        errs.push(FieldError::forbidden(path.child("hostnameOverride"), detail));
    }
    max_bytes(errs, spec, "hostnameOverride", path, HOSTNAME_BYTES_MAX);
    formatted(errs, spec, "hostnameOverride", path, names::dns1123_subdomain);
}
