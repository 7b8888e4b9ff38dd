//! Validation of regular, init and ephemeral containers.

use super::{Context, env, probes, resources, restart, security};
use crate::common::check::{
    Errors, Path, flag, int, invalid_all, list, local_descending_path, one_of_if_set, required, required_one_of, some,
    text, texts,
};
use crate::field_error::FieldError;
use skiff_json::Value;
use skiff_types::meta::names;
use std::collections::HashSet;

pub(crate) fn containers(errs: &mut Errors, context: &Context, path: &Path) {
    let containers = list(context.spec, "containers");
    if containers.is_empty() {
        errs.push(FieldError::required(path, ""));
        return;
    }
    let mut seen = HashSet::new();
    for (i, container) in containers.iter().enumerate() {
        let at = path.index(i);
        common(errs, container, context, &at);
        unique_name(errs, container, &mut seen, &at);
        probes::lifecycle(errs, container, context, &at);
        probes::all(errs, container, context, &at);
        restart::policy(errs, container, &at);
    }
    host_port_conflicts(errs, containers, path);
}

fn unique_name<'a>(errs: &mut Errors, container: &'a Value, seen: &mut HashSet<&'a str>, at: &Path) {
    let name = text(container, "name");
    if !seen.insert(name) {
        errs.push(FieldError::duplicate(at.child("name"), name));
    }
}

pub(crate) fn init_containers(errs: &mut Errors, context: &Context, spec_path: &Path) {
    let path = spec_path.child("initContainers");
    let containers = list(context.spec, "initContainers");
    let mut seen = texts(list(context.spec, "containers"), "name");
    for (i, container) in containers.iter().enumerate() {
        let at = path.index(i);
        common(errs, container, context, &at);

        let is_sidecar = text(container, "restartPolicy") == "Always";
        // Sidecars are long-running, so they may have probes. Other init containers may not.
        if is_sidecar {
            probes::lifecycle(errs, container, context, &at);
            probes::all(errs, container, context, &at);
        }

        let name = text(container, "name");
        if !name.is_empty() {
            unique_name(errs, container, &mut seen, &at);
        }
        if !is_sidecar {
            if some(container, "lifecycle").is_some() {
                let detail = "may not be set for init containers without restartPolicy=Always";
                errs.push(FieldError::forbidden(at.child("lifecycle"), detail));
            }
            for probe in ["livenessProbe", "readinessProbe", "startupProbe"] {
                if some(container, probe).is_some() {
                    let detail = "may not be set for init containers without restartPolicy=Always";
                    errs.push(FieldError::forbidden(at.child(probe), detail));
                }
            }
        }

        restart::policy(errs, container, &at);
        // Init containers run sequentially, so ports conflict only within one container.
        host_port_conflicts(errs, std::slice::from_ref(container), &path);
    }
}

pub(crate) fn ephemeral_containers(errs: &mut Errors, context: &Context, spec_path: &Path) {
    const FORBIDDEN: [&str; 8] = [
        "restartPolicy",
        "restartPolicyRules",
        "ports",
        "livenessProbe",
        "readinessProbe",
        "startupProbe",
        "lifecycle",
        "resizePolicy",
    ];

    let path = spec_path.child("ephemeralContainers");
    let others = list(context.spec, "containers").iter().chain(list(context.spec, "initContainers"));
    let targets: HashSet<&str> = others.map(|container| text(container, "name")).collect();
    let mut seen = targets.clone();
    for (i, container) in list(context.spec, "ephemeralContainers").iter().enumerate() {
        let at = path.index(i);
        common(errs, container, context, &at);
        unique_name(errs, container, &mut seen, &at);

        let target = text(container, "targetContainerName");
        if !target.is_empty() && !targets.contains(&target) {
            errs.push(FieldError::not_found(at.child("targetContainerName"), target));
        }

        for field in FORBIDDEN {
            if some(container, field).is_some() {
                errs.push(FieldError::forbidden(at.child(field), "cannot be set for an Ephemeral Container"));
            }
        }
        let resources = some(container, "resources");
        if resources.is_some_and(|resources| resources.as_object().is_some_and(|members| !members.is_empty())) {
            errs.push(FieldError::forbidden(at.child("resources"), "cannot be set for an Ephemeral Container"));
        }
        for (mount_index, mount) in list(container, "volumeMounts").iter().enumerate() {
            for field in ["subPath", "subPathExpr"] {
                if !text(mount, field).is_empty() {
                    let at = at.child("volumeMounts").index(mount_index).child(field);
                    errs.push(FieldError::forbidden(at, "cannot be set for an Ephemeral Container"));
                }
            }
        }
    }
}

fn common(errs: &mut Errors, container: &Value, context: &Context, at: &Path) {
    if required(errs, container, "name", at) {
        let name = text(container, "name");
        invalid_all(errs, &at.child("name"), name, names::dns1123_label(name));
    }
    required(errs, container, "image", at);
    required_one_of(errs, container, "terminationMessagePolicy", at, &["FallbackToLogsOnError", "File"]);

    ports(errs, container, &at.child("ports"));
    env::env(errs, container, &at.child("env"));
    env::env_from(errs, container, &at.child("envFrom"));
    mounts(errs, container, context, &at.child("volumeMounts"));
    devices(errs, container, context, &at.child("volumeDevices"));
    required_one_of(errs, container, "imagePullPolicy", at, &["Always", "IfNotPresent", "Never"]);

    if let Some(resources) = some(container, "resources") {
        resources::requirements(errs, resources, &at.child("resources"));
        resources::claim_references(errs, resources, &context.claims, &at.child("resources"));
    }
    resize_policy(errs, container, context, &at.child("resizePolicy"));
    if let Some(security) = some(container, "securityContext") {
        security::container(errs, security, context, &at.child("securityContext"));
    }
}

fn ports(errs: &mut Errors, container: &Value, path: &Path) {
    let mut seen = HashSet::new();
    for (i, port) in list(container, "ports").iter().enumerate() {
        let at = path.index(i);
        let name = text(port, "name");
        if !name.is_empty() {
            let problems = names::port_name(name);
            if !problems.is_empty() {
                invalid_all(errs, &at.child("name"), name, problems);
            } else if !seen.insert(name) {
                errs.push(FieldError::duplicate(at.child("name"), name));
            }
        }

        match int(port, "containerPort").unwrap_or(0) {
            0 => errs.push(FieldError::required(at.child("containerPort"), "")),
            number => invalid_all(errs, &at.child("containerPort"), number, names::port_number(number)),
        }
        if let Some(number) = int(port, "hostPort").filter(|number| *number != 0) {
            invalid_all(errs, &at.child("hostPort"), number, names::port_number(number));
        }
        required_one_of(errs, port, "protocol", &at, &["SCTP", "TCP", "UDP"]);
    }
}

fn host_port_conflicts(errs: &mut Errors, containers: &[Value], path: &Path) {
    let mut seen = HashSet::new();
    for (i, container) in containers.iter().enumerate() {
        for (port_index, port) in list(container, "ports").iter().enumerate() {
            let Some(number) = int(port, "hostPort").filter(|number| *number != 0) else { continue };
            let host_port = format!("{}/{}/{number}", text(port, "protocol"), text(port, "hostIP"));
            if seen.contains(&host_port) {
                let at = path.index(i).child("ports").index(port_index).child("hostPort");
                errs.push(FieldError::duplicate(at, host_port));
            } else {
                seen.insert(host_port);
            }
        }
    }
}

fn mounts(errs: &mut Errors, container: &Value, context: &Context, path: &Path) {
    let [device_names, device_paths] = ["name", "devicePath"].map(|key| texts(list(container, "volumeDevices"), key));
    let mut seen = HashSet::new();
    for (i, mount) in list(container, "volumeMounts").iter().enumerate() {
        let at = path.index(i);
        let name = text(mount, "name");
        let target = text(mount, "mountPath");
        required(errs, mount, "name", &at);
        if !context.volumes.contains_key(name) {
            errs.push(FieldError::not_found(at.child("name"), name));
        }

        required(errs, mount, "mountPath", &at);
        if !seen.insert(target) {
            errs.push(FieldError::invalid(at.child("mountPath"), target, "must be unique"));
        }
        if device_names.contains(name) {
            errs.push(FieldError::invalid(at.child("name"), name, "must not already exist in volumeDevices"));
        }
        if device_paths.contains(target) {
            let detail = "must not already exist as a path in volumeDevices";
            errs.push(FieldError::invalid(at.child("mountPath"), target, detail));
        }

        let sub = text(mount, "subPath");
        let expr = text(mount, "subPathExpr");
        if !sub.is_empty() {
            local_descending_path(errs, sub, &path.child("subPath"));
        }
        if !expr.is_empty() {
            if !sub.is_empty() {
                let detail = "subPathExpr and subPath are mutually exclusive";
                errs.push(FieldError::invalid(at.child("subPathExpr"), expr, detail));
            }
            local_descending_path(errs, expr, &path.child("subPathExpr"));
        }

        propagation(errs, mount, container, path);
        recursive_read_only(errs, mount, path);
    }
}

fn propagation(errs: &mut Errors, mount: &Value, container: &Value, path: &Path) {
    one_of_if_set(errs, mount, "mountPropagation", path, &["Bidirectional", "HostToContainer", "None"]);
    let is_privileged = some(container, "securityContext").is_some_and(|context| flag(context, "privileged"));
    if text(mount, "mountPropagation") == "Bidirectional" && !is_privileged {
        let detail = "Bidirectional mount propagation is available only to privileged containers";
        errs.push(FieldError::forbidden(path.child("mountPropagation"), detail));
    }
}

fn recursive_read_only(errs: &mut Errors, mount: &Value, path: &Path) {
    let at = path.child("recursiveReadOnly");
    match some(mount, "recursiveReadOnly").and_then(Value::as_str) {
        None | Some("Disabled") => {}
        Some("Enabled" | "IfPossible") => {
            if !flag(mount, "readOnly") {
                errs.push(FieldError::forbidden(&at, "may only be specified when readOnly is true"));
            }
            if some(mount, "mountPropagation").is_some_and(|propagation| propagation != "None") {
                let detail = "may only be specified when mountPropagation is None or not specified";
                errs.push(FieldError::forbidden(&at, detail));
            }
        }
        Some(other) => errs.push(FieldError::not_supported(&at, other, &["Disabled", "Enabled", "IfPossible"])),
    }
}

fn devices(errs: &mut Errors, container: &Value, context: &Context, path: &Path) {
    let [mount_names, mount_paths] = ["name", "mountPath"].map(|key| texts(list(container, "volumeMounts"), key));
    let mut seen_names = HashSet::new();
    let mut seen_paths = HashSet::new();
    for (i, device) in list(container, "volumeDevices").iter().enumerate() {
        let at = path.index(i);
        let name = text(device, "name");
        let target = text(device, "devicePath");
        required(errs, device, "name", &at);
        if seen_names.contains(&name) {
            errs.push(FieldError::invalid(at.child("name"), name, "must be unique"));
        }
        match context.volumes.get(name) {
            None => errs.push(FieldError::not_found(at.child("name"), name)),
            Some(false) => {
                let detail = "can only use volume source type of PersistentVolumeClaim or Ephemeral for block mode";
                errs.push(FieldError::invalid(at.child("name"), name, detail));
            }
            Some(_) => {}
        }

        required(errs, device, "devicePath", &at);
        if seen_paths.contains(&target) {
            errs.push(FieldError::invalid(at.child("devicePath"), target, "must be unique"));
        }
        if target.split('/').any(|segment| segment == "..") {
            errs.push(FieldError::invalid(at.child("devicePath"), target, "can not contain backsteps ('..')"));
        } else {
            seen_paths.insert(target);
        }

        if mount_names.contains(name) {
            errs.push(FieldError::invalid(at.child("name"), name, "must not already exist in volumeMounts"));
        }
        if mount_paths.contains(target) {
            let detail = "must not already exist as a path in volumeMounts";
            errs.push(FieldError::invalid(at.child("devicePath"), target, detail));
        }
        seen_names.insert(name);
    }
}

fn resize_policy(errs: &mut Errors, container: &Value, context: &Context, path: &Path) {
    let mut seen = HashSet::new();
    for (i, policy) in list(container, "resizePolicy").iter().enumerate() {
        let at = path.index(i);
        let resource = text(policy, "resourceName");
        if !seen.insert(resource) {
            errs.push(FieldError::duplicate(&at, resource));
        }
        match resource {
            "" => errs.push(FieldError::required(path, "")),
            "cpu" | "memory" => {}
            other => errs.push(FieldError::not_supported(path, other, &["cpu", "memory"])),
        }

        match text(policy, "restartPolicy") {
            "" => errs.push(FieldError::required(path, "")),
            "NotRequired" | "RestartContainer" => {}
            other => errs.push(FieldError::not_supported(path, other, &["NotRequired", "RestartContainer"])),
        }
        if text(context.spec, "restartPolicy") == "Never" && text(policy, "restartPolicy") != "NotRequired" {
            let detail = "must be 'NotRequired' when `restartPolicy` is 'Never'";
            errs.push(FieldError::invalid(path, text(policy, "restartPolicy"), detail));
        }
    }
}
