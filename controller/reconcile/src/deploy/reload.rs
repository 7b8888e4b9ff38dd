//! Decides when a change of a ConfigMap or Secret rolls the pods that use it.
//!
//! The workload records a hash of each source. Opting in only writes that record, so it restarts nothing.

use super::cause;
use sha2::{Digest as _, Sha256};
use skiff_json::{Value, json};
use skiff_types::meta;
use skiff_types::state_annotations::{CONFIG_HASHES, ROLLBACK};
use std::collections::{BTreeMap, BTreeSet};

/// The annotation with which a workload opts in.
pub const ANNOTATION: &str = "skiff.dev/roll-on-config-change";
/// The annotation of the pod template whose change starts the rollout.
pub(super) const STAMP: &str = "skiff.dev/config-hash";

/// A kind, `ConfigMap` or `Secret`, and a name.
pub type Source = (&'static str, String);

/// The ConfigMaps and Secrets in the volumes and variables of a workload. Empty unless it has opted in.
pub fn sources(workload: &Value) -> BTreeSet<Source> {
    let mut found = BTreeSet::new();
    if meta::annotation(workload, ANNOTATION) != Some("true") {
        return found;
    }

    let mut add = |holder: &Value, config_map: &str, secret: &str| {
        for (kind, reference) in [("ConfigMap", &holder[config_map]), ("Secret", &holder[secret])] {
            let name = reference["name"].as_str().or(reference["secretName"].as_str());
            found.extend(name.filter(|name| !name.is_empty()).map(|name| (kind, name.to_owned())));
        }
    };

    let spec = &workload["spec"]["template"]["spec"];
    for volume in meta::list_at(spec, &["volumes"]) {
        add(volume, "configMap", "secret");
        for source in meta::list_at(volume, &["projected", "sources"]) {
            add(source, "configMap", "secret");
        }
    }
    for container in ["initContainers", "containers"].into_iter().flat_map(|list| meta::list_at(spec, &[list])) {
        for source in meta::list_at(container, &["envFrom"]) {
            add(source, "configMapRef", "secretRef");
        }
        for variable in meta::list_at(container, &["env"]) {
            add(&variable["valueFrom"], "configMapKeyRef", "secretKeyRef");
        }
    }
    found
}

fn hash(text: &str) -> String {
    let digest = Sha256::digest(text);
    format!("{:016x}", digest.iter().take(8).fold(0, |sum, byte| (sum << 8) | u64::from(*byte)))
}

/// A Secret's UID is the salt, so that a reader of the workload cannot test guesses of its values.
pub fn content_hash(kind: &str, object: &Value) -> String {
    let entries = ["data", "binaryData"].into_iter().filter_map(|field| object[field].as_object()).flatten();
    let sorted: BTreeMap<_, _> = entries.map(|(key, value)| (key.as_str(), value)).collect();
    let salt = if kind == "Secret" { meta::uid(object) } else { "" };
    hash(&format!("{salt}{}", json!(sorted)))
}

/// The workload to write, if any, given each of its sources with its [`content_hash`]. A deleted source rolls nothing,
/// because new pods might not start without it.
pub fn plan(workload: &Value, sources: &[(Source, Option<String>)]) -> Option<Value> {
    let recorded: BTreeMap<String, String> =
        CONFIG_HASHES.get(workload).and_then(|text| skiff_json::from_str(text).ok()).unwrap_or_default();

    let mut hashes = BTreeMap::new();
    let mut changed = Vec::new();
    for ((kind, name), content) in sources {
        let key = format!("{}/{name}", kind.to_lowercase());
        let before = recorded.get(&key);
        let current = content.as_ref().or(before).cloned().unwrap_or_default();
        if before.is_some_and(|before| *before != current) {
            changed.push(key.clone());
        }
        hashes.insert(key, current);
    }

    if hashes == recorded {
        return None;
    }

    let record = json!(hashes).to_string();
    let mut next = workload.clone();
    CONFIG_HASHES.set(&mut next, &record);
    if !changed.is_empty() {
        meta::set_annotation(&mut next["spec"]["template"], STAMP, &hash(&record));
        cause::set(&mut next, &format!("{} changed", changed.join(", ")));
        ROLLBACK.remove(&mut next);
    }
    Some(next)
}
