//! Validation of pod volumes, each of which must have exactly one source.

use super::{Context, env};
use crate::common::check::{
    Errors, Path, field, formatted_or_empty, int, invalid_all, list, local_non_reserved_path, one_of_if_set, required,
    some, text,
};
use crate::common::metadata;
use crate::field_error::FieldError;
use crate::validate::{sources, storage};
use skiff_json::Value;
use skiff_types::meta::{self, names};
use skiff_types::quantity::Quantity;
use std::cmp::Ordering;
use std::collections::{HashMap, HashSet};

/// Sources in validation order. If two are set, the later one is reported.
const SOURCES: [&str; 30] = [
    "emptyDir",
    "hostPath",
    "gitRepo",
    "gcePersistentDisk",
    "awsElasticBlockStore",
    "secret",
    "nfs",
    "iscsi",
    "glusterfs",
    "flocker",
    "persistentVolumeClaim",
    "rbd",
    "cinder",
    "cephfs",
    "quobyte",
    "downwardAPI",
    "fc",
    "flexVolume",
    "configMap",
    "azureFile",
    "vsphereVolume",
    "photonPersistentDisk",
    "portworxVolume",
    "azureDisk",
    "storageos",
    "projected",
    "scaleIO",
    "csi",
    "ephemeral",
    "image",
];

/// Checks all volumes; returns the names of the valid ones and whether each can be a block device.
pub(crate) fn volumes(errors: &mut Errors, context: &Context, path: &Path) -> HashMap<String, bool> {
    let mut valid = HashMap::new();
    let ephemeral = list(context.spec, "volumes").iter().filter(|volume| some(volume, "ephemeral").is_some());
    let generated_claims: HashSet<String> =
        ephemeral.map(|volume| format!("{}-{}", context.name, text(volume, "name"))).collect();

    for (i, volume) in list(context.spec, "volumes").iter().enumerate() {
        let volume_path = path.index(i);
        let mut volume_errors = Errors::new();
        source(&mut volume_errors, volume, context, &volume_path);

        let name = text(volume, "name");
        if name.is_empty() {
            volume_errors.push(FieldError::required(volume_path.child("name"), ""));
        } else {
            invalid_all(&mut volume_errors, &volume_path.child("name"), name, names::dns1123_label(name));
        }
        if valid.contains_key(name) {
            volume_errors.push(FieldError::duplicate(volume_path.child("name"), name));
        }

        if volume_errors.is_empty() {
            generated_claim(errors, volume, context, &generated_claims, &volume_path);
            let supports_block = some(volume, "persistentVolumeClaim").is_some() || some(volume, "ephemeral").is_some();
            valid.insert(name.to_string(), supports_block);
        }
        errors.extend(volume_errors);
    }
    valid
}

fn source(errors: &mut Errors, volume: &Value, context: &Context, path: &Path) {
    let mut source_count = 0;
    for kind in SOURCES {
        let Some(source) = some(volume, kind) else { continue };
        let source_path = path.child(kind);
        source_count += 1;
        if source_count > 1 {
            errors.push(sources::extra_source_error(kind, path));
            continue;
        }

        match kind {
            "emptyDir" => empty_dir(errors, source, &source_path),
            "secret" => {
                required(errors, source, "secretName", &source_path);
                mode(errors, source, "defaultMode", &source_path);
                items(errors, source, &source_path.child("items"));
            }
            "configMap" => {
                required(errors, source, "name", &source_path);
                mode(errors, source, "defaultMode", &source_path);
                items(errors, source, &source_path.child("items"));
            }
            "downwardAPI" => {
                mode(errors, source, "defaultMode", &source_path);
                for item in list(source, "items") {
                    downward_item(errors, item, &source_path);
                }
            }
            "projected" => projected(errors, source, &source_path),
            "persistentVolumeClaim" => {
                required(errors, source, "claimName", &source_path);
            }
            "ephemeral" => ephemeral(errors, source, &source_path),
            "image" => {
                // A workload's template may leave the image to an admission plugin.
                if !context.name.is_empty() {
                    required(errors, source, "reference", &source_path);
                }
                one_of_if_set(errors, source, "pullPolicy", &source_path, &["Always", "IfNotPresent", "Never"]);
            }
            "csi" => csi(errors, source, &source_path),
            _ => sources::plain_source(errors, kind, source, path, false),
        }
    }

    if some(volume, "iscsi").is_some_and(|iscsi| sources::is_iscsi_name_too_long(text(volume, "name"), iscsi)) {
        errors.push(FieldError::invalid(path.child("name"), text(volume, "name"), sources::ISCSI_NAME_TOO_LONG));
    }
    if source_count == 0 {
        errors.push(FieldError::required(path, "needs a source, such as emptyDir, configMap or persistentVolumeClaim"));
    }
}

fn empty_dir(errors: &mut Errors, source: &Value, path: &Path) {
    let limit = some(source, "sizeLimit").and_then(Quantity::from_value);
    if limit.is_some_and(|quantity| quantity.sign() == Ordering::Less) {
        let detail = "SizeLimit field must be a valid resource quantity";
        errors.push(FieldError::forbidden(path.child("sizeLimit"), detail));
    }
}

fn mode(errors: &mut Errors, source: &Value, key: &str, path: &Path) {
    if let Some(mode) = int(source, key).filter(|mode| !(0..=0o777).contains(mode)) {
        let detail = "must be a number between 0 and 0777 (octal), both inclusive";
        errors.push(FieldError::invalid(path.child(key), mode, detail));
    }
}

fn items(errors: &mut Errors, source: &Value, path: &Path) {
    for (i, item) in list(source, "items").iter().enumerate() {
        let item_path = path.index(i);
        required(errors, item, "key", &item_path);
        if required(errors, item, "path", &item_path) {
            local_non_reserved_path(errors, text(item, "path"), &item_path.child("path"));
        }
        mode(errors, item, "mode", &item_path);
    }
}

fn downward_item(errors: &mut Errors, item: &Value, path: &Path) {
    if required(errors, item, "path", path) {
        local_non_reserved_path(errors, text(item, "path"), &path.child("path"));
    }
    match (some(item, "fieldRef"), some(item, "resourceFieldRef")) {
        (Some(field), resource) => {
            env::object_field(errors, field, &env::VOLUME_FIELDS, &path.child("fieldRef"));
            if resource.is_some() {
                let detail = "set fieldRef or resourceFieldRef, not both";
                errors.push(FieldError::invalid(path, "resource", detail));
            }
        }
        (None, Some(resource)) => env::resource_field(errors, resource, true, &path.child("resourceFieldRef")),
        (None, None) => errors.push(FieldError::required(path, "set fieldRef or resourceFieldRef")),
    }
    mode(errors, item, "mode", path);
}

fn projected(errors: &mut Errors, source: &Value, path: &Path) {
    mode(errors, source, "defaultMode", path);
    let mut paths = HashSet::new();
    for (i, entry) in list(source, "sources").iter().enumerate() {
        let entry_path = path.child("sources").index(i);
        let mut source_count = 0;
        for kind in
            ["secret", "configMap", "downwardAPI", "serviceAccountToken", "clusterTrustBundle", "podCertificate"]
        {
            let Some(projection) = some(entry, kind) else { continue };
            let projection_path = entry_path.child(kind);
            source_count += 1;
            if source_count == 2 {
                errors.push(FieldError::forbidden(&entry_path, "has several sources; give each an entry of its own"));
            }

            let mut reserve_path = |errors: &mut Errors, target: &str, source_name: &str| {
                if target.is_empty() {
                    return;
                }
                if !paths.insert(target.to_string()) {
                    errors.push(FieldError::invalid(path, source_name, "conflicting duplicate paths"));
                }
            };
            match kind {
                "secret" | "configMap" => {
                    required(errors, projection, "name", &projection_path);
                    items(errors, projection, &projection_path.child("items"));
                    let source_name = text(projection, "name");
                    for item in list(projection, "items") {
                        reserve_path(errors, text(item, "path"), source_name);
                    }
                }
                "downwardAPI" => {
                    for item in list(projection, "items") {
                        downward_item(errors, item, &projection_path);
                        reserve_path(errors, text(item, "path"), "downwardAPI");
                    }
                }
                "serviceAccountToken" => token(errors, projection, &projection_path, path),
                _ => {
                    let key = if kind == "podCertificate" { "credentialBundlePath" } else { "path" };
                    reserve_path(errors, text(projection, key), kind);
                }
            }
        }
    }
}

fn token(errors: &mut Errors, source: &Value, path: &Path, projected: &Path) {
    let seconds = int(source, "expirationSeconds").unwrap_or(3600);
    if seconds < 600 {
        let detail = "may not specify a duration less than 10 minutes";
        errors.push(FieldError::invalid(path.child("expirationSeconds"), seconds, detail));
    }
    if seconds > 1 << 32 {
        let detail = "a token can last at most 4294967296 seconds";
        errors.push(FieldError::invalid(path.child("expirationSeconds"), seconds, detail));
    }

    let target = text(source, "path");
    if target.is_empty() {
        errors.push(FieldError::required(projected.child("path"), ""));
    } else {
        local_non_reserved_path(errors, target, &projected.child("path"));
    }
}

fn csi(errors: &mut Errors, source: &Value, path: &Path) {
    if required(errors, source, "driver", path) {
        sources::driver_name(errors, text(source, "driver"), &path.child("driver"));
    }
    if let Some(secret) = some(source, "nodePublishSecretRef") {
        required(errors, secret, "name", &path.child("nodePublishSecretRef"));
        formatted_or_empty(errors, secret, "name", path, names::dns1123_subdomain);
    }
}

fn ephemeral(errors: &mut Errors, source: &Value, path: &Path) {
    let template_path = path.child("volumeClaimTemplate");
    let Some(template) = some(source, "volumeClaimTemplate") else {
        errors.push(FieldError::required(template_path, ""));
        return;
    };
    metadata::of_template(errors, template, &template_path);
    storage::claim_spec(errors, field(template, "spec"), &template_path.child("spec"));
}

/// The PVC of an ephemeral volume is named after pod and volume. That must be a valid name, and no other volume may use
/// it.
fn generated_claim(
    errors: &mut Errors,
    volume: &Value,
    context: &Context,
    generated_claims: &HashSet<String>,
    path: &Path,
) {
    if context.name.is_empty() {
        return;
    }

    if some(volume, "ephemeral").is_some() {
        let name = text(volume, "name");
        let claim = format!("{}-{name}", context.name);
        for problem in names::dns1123_subdomain(&claim) {
            errors.push(FieldError::invalid(path.child("name"), name, format!("PVC name \"{claim}\": {problem}")));
        }
    }

    let claim = meta::str_at(volume, &["persistentVolumeClaim", "claimName"]);
    if generated_claims.contains(claim) {
        let detail = "this claim belongs to one of the pod's ephemeral volumes";
        errors.push(FieldError::invalid(path.child("persistentVolumeClaim.claimName"), claim, detail));
    }
}
