//! Validation of pod and container security contexts.

use super::{Context, all_containers, windows};
use crate::common::check::{Errors, Path, flag, int, list, local_descending_path, one_of_if_set, shown, some, text};
use crate::field_error::FieldError;
use skiff_json::{Map, Value, json};
use std::collections::HashSet;

const INVALID_SYSCTL: &str = "must have at most 253 characters and match regex ^([a-z0-9]([-_a-z0-9]*[a-z0-9])?[\\./])*[a-z0-9]([-_a-z0-9]*[a-z0-9])?$";

fn id(errors: &mut Errors, value: Option<i64>, path: Path) {
    if let Some(id) = value.filter(|id| !(0..=i64::from(i32::MAX)).contains(id)) {
        errors.push(FieldError::invalid(path, id, "must be between 0 and 2147483647, inclusive"));
    }
}

pub(crate) fn pod(errors: &mut Errors, spec: &Value, spec_path: &Path) {
    if flag(spec, "hostNetwork") {
        host_network(errors, spec, spec_path);
    }

    let empty = json!({});
    let context = some(spec, "securityContext").unwrap_or(&empty);
    let path = spec_path.child("securityContext");
    for key in ["fsGroup", "runAsUser", "runAsGroup"] {
        id(errors, int(context, key), path.child(key));
    }
    for (i, group) in list(context, "supplementalGroups").iter().enumerate() {
        id(errors, group.as_i64(), path.child("supplementalGroups").index(i));
    }

    if flag(spec, "shareProcessNamespace") && flag(spec, "hostPID") {
        let detail = "ShareProcessNamespace and HostPID cannot both be enabled";
        errors.push(FieldError::invalid(path.child("shareProcessNamespace"), true, detail));
    }

    sysctls(errors, context, spec, &path.child("sysctls"));
    windows::options(errors, context, &path);
    one_of_if_set(errors, context, "fsGroupChangePolicy", &path, &["Always", "OnRootMismatch"]);
    seccomp(errors, context, &path);
    app_armor(errors, context, &path);
    one_of_if_set(errors, context, "supplementalGroupsPolicy", &path, &["Merge", "Strict"]);
    one_of_if_set(errors, context, "seLinuxChangePolicy", &path, &["MountOption", "Recursive"]);
}

fn host_network(errors: &mut Errors, spec: &Value, spec_path: &Path) {
    for (i, container) in list(spec, "containers").iter().enumerate() {
        for (port_index, port) in list(container, "ports").iter().enumerate() {
            let container_port = int(port, "containerPort").unwrap_or(0);
            let host_port = int(port, "hostPort").unwrap_or(0);
            // `hostPort` may be unset in a template. In a pod it has been defaulted.
            if host_port != 0 && container_port != host_port {
                let path = spec_path.child("containers").index(i).child("ports").index(port_index).child("hostPort");
                errors.push(FieldError::invalid(
                    path,
                    host_port,
                    "must match `containerPort` when `hostNetwork` is true",
                ));
            }
        }
    }
}

fn sysctls(errors: &mut Errors, context: &Value, spec: &Value, path: &Path) {
    let mut seen = HashSet::new();
    for (i, sysctl) in list(context, "sysctls").iter().enumerate() {
        let name_path = path.index(i).child("name");
        let name = text(sysctl, "name");
        if name.is_empty() {
            errors.push(FieldError::required(&name_path, ""));
        } else if !is_sysctl(name) {
            errors.push(FieldError::invalid(&name_path, name, INVALID_SYSCTL));
        } else if !seen.insert(name) {
            errors.push(FieldError::duplicate(&name_path, name));
        }
        if let Some(host_field) = host_namespace(name).filter(|host_field| flag(spec, host_field)) {
            errors.push(FieldError::invalid(
                &name_path,
                name,
                format!("would change the node's own setting, because '{host_field}' is true"),
            ));
        }
    }
}

/// The pod field that would put this sysctl in a host namespace.
fn host_namespace(name: &str) -> Option<&'static str> {
    const IPC: [&str; 10] =
        ["sem", "shm", "shmall", "shmmax", "shmmni", "shm_rmid_forced", "msg", "msgmax", "msgmnb", "msgmni"];
    match name.split(['.', '/']).collect::<Vec<_>>()[..] {
        ["net", _, ..] => Some("hostNetwork"),
        ["fs", "mqueue", _, ..] => Some("hostIPC"),
        ["kernel", name] if IPC.contains(&name) => Some("hostIPC"),
        _ => None,
    }
}

fn is_sysctl(name: &str) -> bool {
    let is_alphanumeric = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit();
    let is_segment = |segment: &str| match (segment.bytes().next(), segment.bytes().last()) {
        (Some(first), Some(last)) => {
            is_alphanumeric(first)
                && is_alphanumeric(last)
                && segment.bytes().all(|byte| is_alphanumeric(byte) || byte == b'-' || byte == b'_')
        }
        _ => false,
    };
    name.len() <= 253 && name.split(['.', '/']).all(is_segment)
}

fn seccomp(errors: &mut Errors, context: &Value, path: &Path) {
    let Some(profile) = some(context, "seccompProfile") else { return };
    let profile_path = path.child("seccompProfile");
    match text(profile, "type") {
        "" => {
            errors.push(FieldError::required(profile_path.child("type"), "use RuntimeDefault, Localhost or Unconfined"))
        }
        "Localhost" | "RuntimeDefault" | "Unconfined" => {}
        other => {
            errors.push(FieldError::not_supported(
                profile_path.child("type"),
                other,
                &["Localhost", "RuntimeDefault", "Unconfined"],
            ));
        }
    }

    let localhost_profile = some(profile, "localhostProfile");
    match (text(profile, "type"), localhost_profile) {
        ("Localhost", None) => {
            errors.push(FieldError::required(
                profile_path.child("localhostProfile"),
                "must be set when seccomp type is Localhost",
            ));
        }
        ("Localhost", Some(file)) => {
            local_descending_path(errors, file.as_str().unwrap_or_default(), &profile_path.child("localhostProfile"));
        }
        (_, Some(file)) => {
            let detail = "applies only to the type Localhost";
            errors.push(FieldError::invalid(profile_path.child("localhostProfile"), file.clone(), detail));
        }
        _ => {}
    }
}

fn app_armor(errors: &mut Errors, context: &Value, path: &Path) {
    let Some(profile) = some(context, "appArmorProfile") else { return };
    let profile_path = path.child("appArmorProfile");
    let localhost_profile = some(profile, "localhostProfile");

    match text(profile, "type") {
        "Localhost" => match localhost_profile.and_then(Value::as_str) {
            None => {
                let detail = "must be set when AppArmor type is Localhost";
                errors.push(FieldError::required(profile_path.child("localhostProfile"), detail));
            }
            Some(name) if name.trim() != name => {
                let detail = "remove the white space around the name";
                errors.push(FieldError::invalid(profile_path.child("localhostProfile"), name, detail));
            }
            Some("") => {
                let detail = "is empty; name an AppArmor profile that is loaded on the node";
                errors.push(FieldError::required(profile_path.child("localhostProfile"), detail));
            }
            Some(_) => {}
        },
        "RuntimeDefault" | "Unconfined" => {
            if let Some(name) = localhost_profile {
                let detail = "applies only to the type Localhost";
                errors.push(FieldError::invalid(profile_path.child("localhostProfile"), name.clone(), detail));
            }
        }
        "" => {
            errors.push(FieldError::required(profile_path.child("type"), "use RuntimeDefault, Localhost or Unconfined"))
        }
        other => {
            errors.push(FieldError::not_supported(
                profile_path.child("type"),
                other,
                &["Localhost", "RuntimeDefault", "Unconfined"],
            ));
        }
    }
}

pub(crate) fn container(errors: &mut Errors, context: &Value, pod: &Context, path: &Path) {
    for key in ["runAsUser", "runAsGroup"] {
        id(errors, int(context, key), path.child(key));
    }

    one_of_if_set(errors, context, "procMount", path, &["Default", "Unmasked"]);
    let uses_host_users = some(pod.spec, "hostUsers").and_then(Value::as_bool).unwrap_or(true);
    if uses_host_users && text(context, "procMount") == "Unmasked" {
        let detail = "`Unmasked` needs `hostUsers: false`";
        errors.push(FieldError::invalid(path.child("procMount"), "Unmasked", detail));
    }

    seccomp(errors, context, path);
    windows::options(errors, context, path);
    if some(context, "allowPrivilegeEscalation").and_then(Value::as_bool) == Some(false) {
        if flag(context, "privileged") {
            let detail = "cannot set `allowPrivilegeEscalation` to false and `privileged` to true";
            errors.push(FieldError::invalid(path, internal_form(context), detail));
        }
        let added = some(context, "capabilities").map(|capabilities| list(capabilities, "add")).unwrap_or_default();
        if added.iter().any(|capability| capability == "CAP_SYS_ADMIN") {
            let detail = "cannot set `allowPrivilegeEscalation` to false and `capabilities.Add` CAP_SYS_ADMIN";
            errors.push(FieldError::invalid(path, internal_form(context), detail));
        }
    }
    app_armor(errors, context, path);
}

/// Formats a container's security context for error messages, with upstream's internal field names.
fn internal_form(context: &Value) -> Value {
    let mut fields = Map::new();
    let capabilities = some(context, "capabilities").map_or(
        Value::Null,
        |capabilities| json!({"Add": shown(capabilities, "add"), "Drop": shown(capabilities, "drop")}),
    );
    fields.insert("Capabilities".into(), capabilities);

    for (name, key) in [
        ("Privileged", "privileged"),
        ("SELinuxOptions", "seLinuxOptions"),
        ("WindowsOptions", "windowsOptions"),
        ("RunAsUser", "runAsUser"),
        ("RunAsGroup", "runAsGroup"),
        ("RunAsNonRoot", "runAsNonRoot"),
        ("ReadOnlyRootFilesystem", "readOnlyRootFilesystem"),
        ("AllowPrivilegeEscalation", "allowPrivilegeEscalation"),
        ("ProcMount", "procMount"),
        ("SeccompProfile", "seccompProfile"),
        ("AppArmorProfile", "appArmorProfile"),
    ] {
        fields.insert(name.into(), shown(context, key));
    }
    Value::Object(fields)
}

/// A user namespace excludes sharing the host's other namespaces.
pub(crate) fn host_users(errors: &mut Errors, spec: &Value, path: &Path) {
    if some(spec, "hostUsers").and_then(Value::as_bool) != Some(false) {
        return;
    }
    // Upstream's paths use the names of two Go fields.
    for (key, go_name) in [("hostNetwork", "hostNetwork"), ("hostPID", "HostPID"), ("hostIPC", "HostIPC")] {
        if flag(spec, key) {
            errors.push(FieldError::forbidden(path.child(go_name), "when `hostUsers` is false"));
        }
    }
    for (_, container_path) in
        all_containers(spec, path).filter(|(container, _)| !list(container, "volumeDevices").is_empty())
    {
        errors.push(FieldError::forbidden(container_path.child("volumeDevices"), "when `hostUsers` is false"));
    }
}

const LINUX_ONLY_CONTAINER: [&str; 10] = [
    "seLinuxOptions",
    "seccompProfile",
    "appArmorProfile",
    "capabilities",
    "readOnlyRootFilesystem",
    "privileged",
    "allowPrivilegeEscalation",
    "procMount",
    "runAsUser",
    "runAsGroup",
];

/// Rejects fields that only the other operating system supports.
pub(crate) fn os(errors: &mut Errors, spec: &Value, name: &str, path: &Path) {
    let contexts = all_containers(spec, path)
        .map(|(container, container_path)| (container_path.child("securityContext"), container.get("securityContext")));
    let pod_path = path.child("securityContext");
    let pod = some(spec, "securityContext");

    if name == "linux" {
        let all_contexts = std::iter::once((pod_path, pod)).chain(contexts);
        for (context_path, context) in all_contexts {
            if context.is_some_and(|context| some(context, "windowsOptions").is_some()) {
                let detail = "windows options cannot be set for a linux pod";
                errors.push(FieldError::forbidden(context_path.child("windowsOptions"), detail));
            }
        }
        return;
    }

    let detail = "cannot be set for a windows pod";
    const POD: [&str; 11] = [
        "appArmorProfile",
        "seLinuxOptions",
        "seccompProfile",
        "fsGroup",
        "fsGroupChangePolicy",
        "sysctls",
        "runAsUser",
        "runAsGroup",
        "supplementalGroups",
        "supplementalGroupsPolicy",
        "seLinuxChangePolicy",
    ];

    for key in ["hostPID", "hostIPC"] {
        if flag(spec, key) {
            errors.push(FieldError::forbidden(path.child(key), detail));
        }
    }
    for key in ["hostUsers", "resources"].into_iter().filter(|key| some(spec, key).is_some()) {
        errors.push(FieldError::forbidden(path.child(key), detail));
    }
    for key in POD {
        if pod.is_some_and(|pod| some(pod, key).is_some()) {
            errors.push(FieldError::forbidden(pod_path.child(key), detail));
        }
    }
    if some(spec, "shareProcessNamespace").is_some() {
        errors.push(FieldError::forbidden(path.child("shareProcessNamespace"), detail));
    }

    for (context_path, context) in contexts {
        for key in LINUX_ONLY_CONTAINER {
            if context.is_some_and(|context| some(context, key).is_some()) {
                errors.push(FieldError::forbidden(context_path.child(key), detail));
            }
        }
    }
}
