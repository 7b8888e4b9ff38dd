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
pub(crate) fn volumes(errs: &mut Errors, context: &Context, path: &Path) -> HashMap<String, bool> {
    let mut valid = HashMap::new();
    let ephemeral = list(context.spec, "volumes").iter().filter(|volume| some(volume, "ephemeral").is_some());
    let generated: HashSet<String> =
        ephemeral.map(|volume| format!("{}-{}", context.name, text(volume, "name"))).collect();

    for (i, volume) in list(context.spec, "volumes").iter().enumerate() {
        let at = path.index(i);
        let mut volume_errors = Errors::new();
        source(&mut volume_errors, volume, context, &at);

        let name = text(volume, "name");
        if name.is_empty() {
            volume_errors.push(FieldError::required(at.child("name"), ""));
        } else {
            invalid_all(&mut volume_errors, &at.child("name"), name, names::dns1123_label(name));
        }
        if valid.contains_key(name) {
            volume_errors.push(FieldError::duplicate(at.child("name"), name));
        }

        if volume_errors.is_empty() {
            generated_claim(errs, volume, context, &generated, &at);
            let supports_block = some(volume, "persistentVolumeClaim").is_some() || some(volume, "ephemeral").is_some();
            valid.insert(name.to_string(), supports_block);
        }
        errs.extend(volume_errors);
    }
    valid
}

fn source(errs: &mut Errors, volume: &Value, context: &Context, path: &Path) {
    let mut found = 0;
    for kind in SOURCES {
        let Some(source) = some(volume, kind) else { continue };
        let at = path.child(kind);
        found += 1;
        if found > 1 {
            errs.push(sources::extra_source_error(kind, path));
            continue;
        }

        match kind {
            "emptyDir" => empty_dir(errs, source, &at),
            "secret" => {
                required(errs, source, "secretName", &at);
                mode(errs, source, "defaultMode", &at);
                items(errs, source, &at.child("items"));
            }
            "configMap" => {
                required(errs, source, "name", &at);
                mode(errs, source, "defaultMode", &at);
                items(errs, source, &at.child("items"));
            }
            "downwardAPI" => {
                mode(errs, source, "defaultMode", &at);
                for item in list(source, "items") {
                    downward_item(errs, item, &at);
                }
            }
            "projected" => projected(errs, source, &at),
            "persistentVolumeClaim" => {
                required(errs, source, "claimName", &at);
            }
            "ephemeral" => ephemeral(errs, source, &at),
            "image" => {
                // A workload's template may leave the image to an admission plugin.
                if !context.name.is_empty() {
                    required(errs, source, "reference", &at);
                }
                one_of_if_set(errs, source, "pullPolicy", &at, &["Always", "IfNotPresent", "Never"]);
            }
            "csi" => csi(errs, source, &at),
            _ => sources::plain_source(errs, kind, source, path, false),
        }
    }

    if some(volume, "iscsi").is_some_and(|iscsi| sources::is_iscsi_name_too_long(text(volume, "name"), iscsi)) {
        errs.push(FieldError::invalid(path.child("name"), text(volume, "name"), sources::ISCSI_NAME_TOO_LONG));
    }
    if found == 0 {
        errs.push(FieldError::required(path, "must specify a volume type"));
    }
}

fn empty_dir(errs: &mut Errors, source: &Value, at: &Path) {
    let limit = some(source, "sizeLimit").and_then(Quantity::from_value);
    if limit.is_some_and(|quantity| quantity.sign() == Ordering::Less) {
        let detail = "SizeLimit field must be a valid resource quantity";
        errs.push(FieldError::forbidden(at.child("sizeLimit"), detail));
    }
}

fn mode(errs: &mut Errors, source: &Value, key: &str, at: &Path) {
    if let Some(mode) = int(source, key).filter(|mode| !(0..=0o777).contains(mode)) {
        let detail = "must be a number between 0 and 0777 (octal), both inclusive";
        errs.push(FieldError::invalid(at.child(key), mode, detail));
    }
}

fn items(errs: &mut Errors, source: &Value, path: &Path) {
    for (i, item) in list(source, "items").iter().enumerate() {
        let at = path.index(i);
        required(errs, item, "key", &at);
        if required(errs, item, "path", &at) {
            local_non_reserved_path(errs, text(item, "path"), &at.child("path"));
        }
        mode(errs, item, "mode", &at);
    }
}

fn downward_item(errs: &mut Errors, item: &Value, at: &Path) {
    if required(errs, item, "path", at) {
        local_non_reserved_path(errs, text(item, "path"), &at.child("path"));
    }
    match (some(item, "fieldRef"), some(item, "resourceFieldRef")) {
        (Some(field), resource) => {
            env::object_field(errs, field, &env::VOLUME_FIELDS, &at.child("fieldRef"));
            if resource.is_some() {
                let detail = "fieldRef and resourceFieldRef can not be specified simultaneously";
                errs.push(FieldError::invalid(at, "resource", detail));
            }
        }
        (None, Some(resource)) => env::resource_field(errs, resource, true, &at.child("resourceFieldRef")),
        (None, None) => errs.push(FieldError::required(at, "one of fieldRef and resourceFieldRef is required")),
    }
    mode(errs, item, "mode", at);
}

fn projected(errs: &mut Errors, source: &Value, path: &Path) {
    mode(errs, source, "defaultMode", path);
    let mut paths = HashSet::new();
    for (i, part) in list(source, "sources").iter().enumerate() {
        let at = path.child("sources").index(i);
        let mut found = 0;
        for kind in
            ["secret", "configMap", "downwardAPI", "serviceAccountToken", "clusterTrustBundle", "podCertificate"]
        {
            let Some(inner) = some(part, kind) else { continue };
            let inner_at = at.child(kind);
            found += 1;
            if found == 2 {
                errs.push(FieldError::forbidden(&at, "may not specify more than 1 volume type per source"));
            }

            let mut claim = |errs: &mut Errors, target: &str, source_name: &str| {
                if target.is_empty() {
                    return;
                }
                if !paths.insert(target.to_string()) {
                    errs.push(FieldError::invalid(path, source_name, "conflicting duplicate paths"));
                }
            };
            match kind {
                "secret" | "configMap" => {
                    required(errs, inner, "name", &inner_at);
                    items(errs, inner, &inner_at.child("items"));
                    let source_name = text(inner, "name");
                    for item in list(inner, "items") {
                        claim(errs, text(item, "path"), source_name);
                    }
                }
                "downwardAPI" => {
                    for item in list(inner, "items") {
                        downward_item(errs, item, &inner_at);
                        claim(errs, text(item, "path"), "downwardAPI");
                    }
                }
                "serviceAccountToken" => token(errs, inner, &inner_at, path),
                _ => {
                    let key = if kind == "podCertificate" { "credentialBundlePath" } else { "path" };
                    claim(errs, text(inner, key), kind);
                }
            }
        }
    }
}

fn token(errs: &mut Errors, source: &Value, at: &Path, projected: &Path) {
    let seconds = int(source, "expirationSeconds").unwrap_or(3600);
    if seconds < 600 {
        let detail = "may not specify a duration less than 10 minutes";
        errs.push(FieldError::invalid(at.child("expirationSeconds"), seconds, detail));
    }
    if seconds > 1 << 32 {
        let detail = "may not specify a duration larger than 2^32 seconds";
        errs.push(FieldError::invalid(at.child("expirationSeconds"), seconds, detail));
    }
    let target = text(source, "path");
    if target.is_empty() {
        errs.push(FieldError::required(projected.child("path"), ""));
    } else {
        local_non_reserved_path(errs, target, &projected.child("path"));
    }
}

fn csi(errs: &mut Errors, source: &Value, at: &Path) {
    if required(errs, source, "driver", at) {
        sources::driver_name(errs, text(source, "driver"), &at.child("driver"));
    }
    if let Some(secret) = some(source, "nodePublishSecretRef") {
        required(errs, secret, "name", &at.child("nodePublishSecretRef"));
        formatted_or_empty(errs, secret, "name", at, names::dns1123_subdomain);
    }
}

fn ephemeral(errs: &mut Errors, source: &Value, at: &Path) {
    let at = at.child("volumeClaimTemplate");
    let Some(template) = some(source, "volumeClaimTemplate") else {
        errs.push(FieldError::required(at, ""));
        return;
    };
    metadata::of_template(errs, template, &at);
    storage::claim_spec(errs, field(template, "spec"), &at.child("spec"));
}

/// The PVC of an ephemeral volume is named after pod and volume. That must be a valid name, and no other volume may use
/// it.
fn generated_claim(errs: &mut Errors, volume: &Value, context: &Context, generated: &HashSet<String>, at: &Path) {
    if context.name.is_empty() {
        return;
    }
    if some(volume, "ephemeral").is_some() {
        let name = text(volume, "name");
        let claim = format!("{}-{name}", context.name);
        for problem in names::dns1123_subdomain(&claim) {
            errs.push(FieldError::invalid(at.child("name"), name, format!("PVC name \"{claim}\": {problem}")));
        }
    }
    let claim = meta::str_at(volume, &["persistentVolumeClaim", "claimName"]);
    if generated.contains(claim) {
        let detail = "must not reference a PVC that gets created for an ephemeral volume";
        errs.push(FieldError::invalid(at.child("persistentVolumeClaim.claimName"), claim, detail));
    }
}
