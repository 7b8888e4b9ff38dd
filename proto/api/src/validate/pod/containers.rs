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

pub(crate) fn containers(errors: &mut Errors, context: &Context, path: &Path) {
    let containers = list(context.spec, "containers");
    if containers.is_empty() {
        errors.push(FieldError::required(path, ""));
        return;
    }

    let mut seen = HashSet::new();
    for (i, container) in containers.iter().enumerate() {
        let container_path = path.index(i);
        common(errors, container, context, &container_path);
        unique_name(errors, container, &mut seen, &container_path);
        probes::lifecycle(errors, container, context, &container_path);
        probes::all(errors, container, context, &container_path);
        restart::policy(errors, container, &container_path);
    }

    host_port_conflicts(errors, containers, path);
}

fn unique_name<'a>(errors: &mut Errors, container: &'a Value, seen: &mut HashSet<&'a str>, path: &Path) {
    let name = text(container, "name");
    if !seen.insert(name) {
        errors.push(FieldError::duplicate(path.child("name"), name));
    }
}

pub(crate) fn init_containers(errors: &mut Errors, context: &Context, spec_path: &Path) {
    let path = spec_path.child("initContainers");
    let containers = list(context.spec, "initContainers");
    let mut seen = texts(list(context.spec, "containers"), "name");
    for (i, container) in containers.iter().enumerate() {
        let container_path = path.index(i);
        common(errors, container, context, &container_path);

        let is_sidecar = text(container, "restartPolicy") == "Always";
        // Sidecars are long-running, so they may have probes. Other init containers may not.
        if is_sidecar {
            probes::lifecycle(errors, container, context, &container_path);
            probes::all(errors, container, context, &container_path);
        }

        let name = text(container, "name");
        if !name.is_empty() {
            unique_name(errors, container, &mut seen, &container_path);
        }
        if !is_sidecar {
            if some(container, "lifecycle").is_some() {
                let detail = "an init container can have it only as a sidecar, with restartPolicy: Always";
                errors.push(FieldError::forbidden(container_path.child("lifecycle"), detail));
            }
            for probe in ["livenessProbe", "readinessProbe", "startupProbe"] {
                if some(container, probe).is_some() {
                    let detail = "an init container can have it only as a sidecar, with restartPolicy: Always";
                    errors.push(FieldError::forbidden(container_path.child(probe), detail));
                }
            }
        }

        restart::policy(errors, container, &container_path);
        // Init containers run sequentially, so ports conflict only within one container.
        host_port_conflicts(errors, std::slice::from_ref(container), &path);
    }
}

pub(crate) fn ephemeral_containers(errors: &mut Errors, context: &Context, spec_path: &Path) {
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
        let container_path = path.index(i);
        common(errors, container, context, &container_path);
        unique_name(errors, container, &mut seen, &container_path);

        let target = text(container, "targetContainerName");
        if !target.is_empty() && !targets.contains(&target) {
            errors.push(FieldError::not_found(container_path.child("targetContainerName"), target));
        }

        for field in FORBIDDEN {
            if some(container, field).is_some() {
                errors
                    .push(FieldError::forbidden(container_path.child(field), "does not apply to ephemeral containers"));
            }
        }
        let resources = some(container, "resources");
        if resources.is_some_and(|resources| resources.as_object().is_some_and(|members| !members.is_empty())) {
            errors.push(FieldError::forbidden(
                container_path.child("resources"),
                "does not apply to ephemeral containers",
            ));
        }
        for (mount_index, mount) in list(container, "volumeMounts").iter().enumerate() {
            for field in ["subPath", "subPathExpr"] {
                if !text(mount, field).is_empty() {
                    let mount_field_path = container_path.child("volumeMounts").index(mount_index).child(field);
                    errors.push(FieldError::forbidden(mount_field_path, "does not apply to ephemeral containers"));
                }
            }
        }
    }
}

fn common(errors: &mut Errors, container: &Value, context: &Context, path: &Path) {
    if required(errors, container, "name", path) {
        let name = text(container, "name");
        invalid_all(errors, &path.child("name"), name, names::dns1123_label(name));
    }
    required(errors, container, "image", path);
    required_one_of(errors, container, "terminationMessagePolicy", path, &["FallbackToLogsOnError", "File"]);

    ports(errors, container, &path.child("ports"));
    env::env(errors, container, &path.child("env"));
    env::env_from(errors, container, &path.child("envFrom"));
    mounts(errors, container, context, &path.child("volumeMounts"));
    devices(errors, container, context, &path.child("volumeDevices"));
    required_one_of(errors, container, "imagePullPolicy", path, &["Always", "IfNotPresent", "Never"]);

    if let Some(resources) = some(container, "resources") {
        resources::requirements(errors, resources, &path.child("resources"));
        resources::claim_references(errors, resources, &context.claims, &path.child("resources"));
    }
    resize_policy(errors, container, context, &path.child("resizePolicy"));
    if let Some(security) = some(container, "securityContext") {
        security::container(errors, security, context, &path.child("securityContext"));
    }
}

fn ports(errors: &mut Errors, container: &Value, path: &Path) {
    let mut seen = HashSet::new();
    for (i, port) in list(container, "ports").iter().enumerate() {
        let port_path = path.index(i);
        let name = text(port, "name");
        if !name.is_empty() {
            let problems = names::port_name(name);
            if !problems.is_empty() {
                invalid_all(errors, &port_path.child("name"), name, problems);
            } else if !seen.insert(name) {
                errors.push(FieldError::duplicate(port_path.child("name"), name));
            }
        }

        match int(port, "containerPort").unwrap_or(0) {
            0 => errors.push(FieldError::required(port_path.child("containerPort"), "")),
            number => invalid_all(errors, &port_path.child("containerPort"), number, names::port_number(number)),
        }
        if let Some(number) = int(port, "hostPort").filter(|number| *number != 0) {
            invalid_all(errors, &port_path.child("hostPort"), number, names::port_number(number));
        }
        required_one_of(errors, port, "protocol", &port_path, &["SCTP", "TCP", "UDP"]);
    }
}

fn host_port_conflicts(errors: &mut Errors, containers: &[Value], path: &Path) {
    let mut seen = HashSet::new();
    for (i, container) in containers.iter().enumerate() {
        for (port_index, port) in list(container, "ports").iter().enumerate() {
            let Some(number) = int(port, "hostPort").filter(|number| *number != 0) else { continue };
            let host_port = format!("{}/{}/{number}", text(port, "protocol"), text(port, "hostIP"));
            if seen.contains(&host_port) {
                let host_port_path = path.index(i).child("ports").index(port_index).child("hostPort");
                errors.push(FieldError::duplicate(host_port_path, host_port));
            } else {
                seen.insert(host_port);
            }
        }
    }
}

fn mounts(errors: &mut Errors, container: &Value, context: &Context, path: &Path) {
    let [device_names, device_paths] = ["name", "devicePath"].map(|key| texts(list(container, "volumeDevices"), key));
    let mut seen = HashSet::new();
    for (i, mount) in list(container, "volumeMounts").iter().enumerate() {
        let mount_path = path.index(i);
        let name = text(mount, "name");
        let target = text(mount, "mountPath");
        required(errors, mount, "name", &mount_path);
        if !context.volumes.contains_key(name) {
            errors.push(FieldError::not_found(mount_path.child("name"), name));
        }

        required(errors, mount, "mountPath", &mount_path);
        if !seen.insert(target) {
            errors.push(FieldError::invalid(mount_path.child("mountPath"), target, "must be unique"));
        }
        if device_names.contains(name) {
            errors.push(FieldError::invalid(mount_path.child("name"), name, "volumeDevices also uses this volume"));
        }
        if device_paths.contains(target) {
            let detail = "volumeDevices also uses this path";
            errors.push(FieldError::invalid(mount_path.child("mountPath"), target, detail));
        }

        let sub_path = text(mount, "subPath");
        let sub_path_expr = text(mount, "subPathExpr");
        if !sub_path.is_empty() {
            local_descending_path(errors, sub_path, &path.child("subPath"));
        }
        if !sub_path_expr.is_empty() {
            if !sub_path.is_empty() {
                let detail = "subPathExpr and subPath are mutually exclusive";
                errors.push(FieldError::invalid(mount_path.child("subPathExpr"), sub_path_expr, detail));
            }
            local_descending_path(errors, sub_path_expr, &path.child("subPathExpr"));
        }

        propagation(errors, mount, container, path);
        recursive_read_only(errors, mount, path);
    }
}

fn propagation(errors: &mut Errors, mount: &Value, container: &Value, path: &Path) {
    one_of_if_set(errors, mount, "mountPropagation", path, &["Bidirectional", "HostToContainer", "None"]);
    let is_privileged = some(container, "securityContext").is_some_and(|context| flag(context, "privileged"));
    if text(mount, "mountPropagation") == "Bidirectional" && !is_privileged {
        let detail = "Bidirectional mount propagation is available only to privileged containers";
        errors.push(FieldError::forbidden(path.child("mountPropagation"), detail));
    }
}

fn recursive_read_only(errors: &mut Errors, mount: &Value, path: &Path) {
    let option_path = path.child("recursiveReadOnly");
    match some(mount, "recursiveReadOnly").and_then(Value::as_str) {
        None | Some("Disabled") => {}
        Some("Enabled" | "IfPossible") => {
            if !flag(mount, "readOnly") {
                errors.push(FieldError::forbidden(&option_path, "may only be specified when readOnly is true"));
            }
            if some(mount, "mountPropagation").is_some_and(|propagation| propagation != "None") {
                let detail = "works only without mount propagation";
                errors.push(FieldError::forbidden(&option_path, detail));
            }
        }
        Some(other) => {
            errors.push(FieldError::not_supported(&option_path, other, &["Disabled", "Enabled", "IfPossible"]))
        }
    }
}

fn devices(errors: &mut Errors, container: &Value, context: &Context, path: &Path) {
    let [mount_names, mount_paths] = ["name", "mountPath"].map(|key| texts(list(container, "volumeMounts"), key));
    let mut seen_names = HashSet::new();
    let mut seen_paths = HashSet::new();
    for (i, device) in list(container, "volumeDevices").iter().enumerate() {
        let device_path = path.index(i);
        let name = text(device, "name");
        let target = text(device, "devicePath");
        required(errors, device, "name", &device_path);
        if seen_names.contains(&name) {
            errors.push(FieldError::invalid(device_path.child("name"), name, "must be unique"));
        }
        match context.volumes.get(name) {
            None => errors.push(FieldError::not_found(device_path.child("name"), name)),
            Some(false) => {
                let detail = "can only use volume source type of PersistentVolumeClaim or Ephemeral for block mode";
                errors.push(FieldError::invalid(device_path.child("name"), name, detail));
            }
            Some(_) => {}
        }

        required(errors, device, "devicePath", &device_path);
        if seen_paths.contains(&target) {
            errors.push(FieldError::invalid(device_path.child("devicePath"), target, "must be unique"));
        }
        if target.split('/').any(|segment| segment == "..") {
            errors.push(FieldError::invalid(
                device_path.child("devicePath"),
                target,
                "cannot have '..' as a part of the path",
            ));
        } else {
            seen_paths.insert(target);
        }

        if mount_names.contains(name) {
            errors.push(FieldError::invalid(device_path.child("name"), name, "volumeMounts also uses this volume"));
        }
        if mount_paths.contains(target) {
            let detail = "volumeMounts also uses this path";
            errors.push(FieldError::invalid(device_path.child("devicePath"), target, detail));
        }
        seen_names.insert(name);
    }
}

fn resize_policy(errors: &mut Errors, container: &Value, context: &Context, path: &Path) {
    let mut seen = HashSet::new();
    for (i, policy) in list(container, "resizePolicy").iter().enumerate() {
        let policy_path = path.index(i);
        let resource = text(policy, "resourceName");
        if !seen.insert(resource) {
            errors.push(FieldError::duplicate(&policy_path, resource));
        }
        match resource {
            "" => errors.push(FieldError::required(path, "")),
            "cpu" | "memory" => {}
            other => errors.push(FieldError::not_supported(path, other, &["cpu", "memory"])),
        }

        match text(policy, "restartPolicy") {
            "" => errors.push(FieldError::required(path, "")),
            "NotRequired" | "RestartContainer" => {}
            other => errors.push(FieldError::not_supported(path, other, &["NotRequired", "RestartContainer"])),
        }
        if text(context.spec, "restartPolicy") == "Never" && text(policy, "restartPolicy") != "NotRequired" {
            let detail = "a pod that never restarts can only have 'NotRequired'";
            errors.push(FieldError::invalid(path, text(policy, "restartPolicy"), detail));
        }
    }
}
