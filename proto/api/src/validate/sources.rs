//! Validation of the volume sources shared by pods and PersistentVolumes.

use crate::common::check::{
    Errors, Path, entries, flag, formatted_if_set, formatted_or_empty, in_range, invalid_all, list,
    local_descending_path, no_backsteps, one_of_if_set, required, some, text,
};
use crate::field_error::FieldError;
use regex::Regex;
use skiff_json::Value;
use skiff_types::meta::names;
use std::sync::LazyLock;

const HOST_PATH_TYPES: [&str; 8] =
    ["", "BlockDevice", "CharDevice", "Directory", "DirectoryOrCreate", "File", "FileOrCreate", "Socket"];

/// The error for a second source in the volume at `path`.
pub(crate) fn extra_source_error(kind: &str, path: &Path) -> FieldError {
    // The misspelled field name matches upstream.
    let name = match kind {
        "cephfs" => "cephFS",
        "downwardAPI" => "downwarAPI",
        other => other,
    };
    FieldError::forbidden(path.child(name), "may not specify more than 1 volume type")
}

/// A source that both pods and PersistentVolumes can have. `path` is that of the volume.
pub(crate) fn plain_source(errors: &mut Errors, kind: &str, source: &Value, path: &Path, is_persistent: bool) {
    let source_path = &path.child(if kind == "gcePersistentDisk" { "persistentDisk" } else { kind });
    for key in required_fields(kind) {
        required(errors, source, key, source_path);
    }
    if matches!(kind, "rbd" | "cephfs") && list(source, "monitors").is_empty() {
        errors.push(FieldError::required(source_path.child("monitors"), ""));
    }
    if let ("cinder" | "storageos", Some(secret)) = (kind, some(source, "secretRef")) {
        for key in &["name", "namespace"][..1 + usize::from(is_persistent)] {
            required(errors, secret, key, &source_path.child("secretRef"));
        }
    }

    match kind {
        "hostPath" if !text(source, "path").is_empty() => {
            no_backsteps(errors, text(source, "path"), &source_path.child("path"));
            one_of_if_set(errors, source, "type", source_path, &HOST_PATH_TYPES);
        }
        "nfs" if text(source, "path").starts_with(|first| first != '/') => {
            errors.push(FieldError::invalid(
                source_path.child("path"),
                text(source, "path"),
                "must be an absolute path",
            ));
        }
        "gitRepo" => local_descending_path(errors, text(source, "directory"), &source_path.child("directory")),
        "gcePersistentDisk" | "awsElasticBlockStore" => in_range(errors, source, "partition", source_path, 0..=255),
        "iscsi" => iscsi(errors, source, source_path, is_persistent),
        "fc" => fibre_channel(errors, source, source_path),
        "flocker" => flocker(errors, source, source_path),
        "quobyte" => quobyte(errors, source, source_path),
        "azureDisk" => azure_disk(errors, source, source_path),
        "glusterfs" => formatted_if_set(errors, source, "endpointsNamespace", source_path, names::dns1123_label),
        "azureFile" if some(source, "secretNamespace").is_some() => {
            required(errors, source, "secretNamespace", source_path);
        }
        "storageos" => {
            formatted_or_empty(errors, source, "volumeName", source_path, names::dns1123_label);
            formatted_or_empty(errors, source, "volumeNamespace", source_path, names::dns1123_label);
        }
        "flexVolume" => {
            for (key, _) in entries(source, "options") {
                let domain = format!(".{}", key.split('/').next().unwrap_or_default().to_lowercase());
                if domain.ends_with(".kubernetes.io") || domain.ends_with(".k8s.io") {
                    let detail = "keys in the domains kubernetes.io and k8s.io belong to Kubernetes";
                    errors.push(FieldError::invalid(source_path.child("options").key(key), key, detail));
                }
            }
        }
        _ => {}
    }
}

fn required_fields(kind: &str) -> &'static [&'static str] {
    match kind {
        "hostPath" => &["path"],
        "nfs" => &["server", "path"],
        "gitRepo" => &["repository"],
        "gcePersistentDisk" => &["pdName"],
        "awsElasticBlockStore" | "cinder" | "portworxVolume" => &["volumeID"],
        "iscsi" => &["targetPortal", "iqn"],
        "glusterfs" => &["endpoints", "path"],
        "rbd" => &["image"],
        "quobyte" => &["registry", "volume"],
        "azureFile" => &["secretName", "shareName"],
        "azureDisk" => &["diskName", "diskURI"],
        "vsphereVolume" => &["volumePath"],
        "photonPersistentDisk" => &["pdID"],
        "flexVolume" => &["driver"],
        "storageos" => &["volumeName"],
        "scaleIO" => &["gateway", "system", "volumeName"],
        _ => &[],
    }
}

pub(crate) const ISCSI_NAME_TOO_LONG: &str =
    "<volume name>:<iscsi.targetPortal> must be at most 64 characters if iscsi.initiatorName is specified";

pub(crate) fn is_iscsi_name_too_long(volume: &str, source: &Value) -> bool {
    some(source, "initiatorName").is_some() && volume.len() + 1 + text(source, "targetPortal").len() > 64
}

/// An iSCSI name (RFC 3720, section 3.2.6.3, and RFC 3980).
fn iscsi_name(name: &str) -> Vec<String> {
    static FORM: LazyLock<Option<Regex>> = LazyLock::new(|| {
        Regex::new(
            r"^(iqn\.[0-9]{4}-[0-9]{2}\.[[:alnum:].-]+:[^,;*&$|[:space:]]+|eui.[[:alnum:]]{16}|naa.[[:alnum:]]{32})$",
        )
        .ok()
    });
    let is_valid = FORM.as_ref().is_some_and(|form| form.is_match(name));
    if is_valid { Vec::new() } else { vec!["must be an iSCSI name, which starts with iqn, eui or naa".into()] }
}

fn iscsi(errors: &mut Errors, source: &Value, path: &Path, is_persistent: bool) {
    formatted_or_empty(errors, source, "iqn", path, iscsi_name);
    in_range(errors, source, "lun", path, 0..=255);
    match some(source, "secretRef") {
        None if flag(source, "chapAuthDiscovery") || flag(source, "chapAuthSession") => {
            errors.push(FieldError::required(path.child("secretRef"), ""));
        }
        Some(secret) if is_persistent => {
            required(errors, secret, "name", &path.child("secretRef"));
        }
        _ => {}
    }
    if let Some(name) = some(source, "initiatorName").and_then(Value::as_str) {
        invalid_all(errors, &path.child("initiatorname"), name, iscsi_name(name));
    }
}

fn fibre_channel(errors: &mut Errors, source: &Value, path: &Path) {
    let has_targets = !list(source, "targetWWNs").is_empty();
    if has_targets != list(source, "wwids").is_empty() {
        let detail = "set targetWWNs or wwids, not both";
        errors.push(FieldError::required(path.child("targetWWNs"), detail));
    }
    if has_targets && some(source, "lun").is_none() {
        errors.push(FieldError::required(path.child("lun"), "targetWWNs needs a lun"));
    } else if has_targets {
        in_range(errors, source, "lun", path, 0..=255);
    }
}

fn flocker(errors: &mut Errors, source: &Value, path: &Path) {
    let name = text(source, "datasetName");
    if name.is_empty() == text(source, "datasetUUID").is_empty() {
        errors.push(FieldError::required(path, "exactly one of datasetName and datasetUUID is required"));
    }
    if name.contains('/') {
        errors.push(FieldError::invalid(path.child("datasetName"), name, "must not contain '/'"));
    }
}

fn quobyte(errors: &mut Errors, source: &Value, path: &Path) {
    let registry = text(source, "registry");
    if registry.is_empty() {
        return;
    }

    let has_port =
        |pair: &str| pair.rsplit_once(':').is_some_and(|(host, _)| !host.contains(':') || host.ends_with(']'));
    if text(source, "tenant").len() > 64 {
        errors.push(FieldError::too_long(path.child("tenant"), 64));
    } else if !registry.split(',').all(has_port) {
        let detail = "must be a comma-separated list of HOST:PORT";
        errors.push(FieldError::invalid(path.child("registry"), registry, detail));
    }
}

fn azure_disk(errors: &mut Errors, source: &Value, path: &Path) {
    one_of_if_set(errors, source, "cachingMode", path, &["None", "ReadOnly", "ReadWrite"]);
    one_of_if_set(errors, source, "kind", path, &["Dedicated", "Managed", "Shared"]);
    let uri = text(source, "diskURI");
    let prefix = if text(source, "kind") == "Managed" { "/subscriptions/" } else { "https://" };
    if !uri.is_empty() && !uri.starts_with(prefix) {
        let detail = format!("must start with {prefix} for this kind of disk");
        errors.push(FieldError::invalid(path.child("diskURI"), uri, detail));
    }
}

/// A CSI driver's name: a domain of at most 63 characters, in any case.
pub(crate) fn driver_name(errors: &mut Errors, name: &str, path: &Path) {
    if name.len() > 63 {
        errors.push(FieldError::too_long(path, 63));
    }
    invalid_all(errors, path, name, names::dns1123_subdomain(&name.to_lowercase()));
}
