//! Validation of Windows pod options. Skiff has no Windows nodes, but manifests for mixed clusters contain them.

use super::all_containers;
use crate::common::check::{Errors, Path, flag, formatted_if_set, max_bytes, required, some};
use crate::field_error::FieldError;
use skiff_json::Value;
use skiff_types::meta::{self, names};

const CREDENTIAL_SPEC_BYTES_MAX: usize = 64 * 1024;
const DOMAIN_BYTES_MAX: usize = 255;
const USER_BYTES_MAX: usize = 104;

/// The `windowsOptions` of the security context at `path`.
pub(super) fn options(errors: &mut Errors, context: &Value, path: &Path) {
    let Some(options) = some(context, "windowsOptions") else { return };
    let options_path = path.child("windowsOptions");
    formatted_if_set(errors, options, "gmsaCredentialSpecName", &options_path, names::dns1123_subdomain);
    if some(options, "gmsaCredentialSpec").is_some() && required(errors, options, "gmsaCredentialSpec", &options_path) {
        max_bytes(errors, options, "gmsaCredentialSpec", &options_path, CREDENTIAL_SPEC_BYTES_MAX);
    }
    formatted_if_set(errors, options, "runAsUserName", &options_path, user_name);
}

fn user_name(name: &str) -> Vec<String> {
    let (domain, user) = name.split_once('\\').map_or((None, name), |(domain, user)| (Some(domain), user));
    let is_domain = |domain: &str| {
        let is_netbios = (1..=15).contains(&domain.len())
            && !domain.starts_with('.')
            && !domain.contains(['/', ':', '*', '?', '"', '<', '>', '|']);
        is_netbios || domain.len() <= DOMAIN_BYTES_MAX && names::dns1123_subdomain(&domain.to_lowercase()).is_empty()
    };

    let problem = if name.contains(|character: char| character.is_ascii_control()) {
        "has a control character"
    } else if !domain.is_none_or(is_domain) {
        "the domain must be a NetBIOS or DNS name"
    } else if user.len() > USER_BYTES_MAX || user.chars().all(|character| character == '.' || character == ' ') {
        "the user must have 1 to 104 characters, and not only periods or spaces"
    } else if user.contains(|character| r#""/\:;|=,+*?<>@[]"#.contains(character)) {
        r#"the user must not contain any of "/\:;|=,+*?<>@[]"#
    } else {
        return Vec::new();
    };
    vec![problem.into()]
}

/// Either all containers are host processes, on the host's network, or none is.
pub(super) fn host_process(errors: &mut Errors, spec: &Value, path: &Path) {
    const FIELD: [&str; 3] = ["securityContext", "windowsOptions", "hostProcess"];
    let host_process = |parent: &Value| meta::at(parent, &FIELD).and_then(Value::as_bool);
    let mut container_count = 0;
    let mut host_process_count = 0;

    for (container, container_path) in all_containers(spec, path) {
        if let (Some(pod_value), Some(container_value)) = (host_process(spec), host_process(container))
            && pod_value != container_value
        {
            let detail = "must be the same as the pod's hostProcess";
            errors.push(FieldError::invalid(container_path.child(&FIELD.join(".")), container_value, detail));
        }
        container_count += 1;
        host_process_count += usize::from(host_process(container).or(host_process(spec)) == Some(true));
    }

    if host_process_count > 0 && host_process_count < container_count {
        errors.push(FieldError::invalid(path, "", "if any container is a hostProcess container, all must be"));
    }
    if host_process_count > 0 && !flag(spec, "hostNetwork") {
        let detail = "must be true if the pod has hostProcess containers";
        errors.push(FieldError::invalid(path.child("hostNetwork"), false, detail));
    }
}
