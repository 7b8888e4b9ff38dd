//! Decides when a change of a ConfigMap or Secret rolls the pods that use it.
//!
//! The workload records a hash of each source. Opting in only writes that record, so it restarts nothing.

use super::cause;
use sha2::{Digest as _, Sha256};
use skiff_json::{Value, json};
use skiff_objects::state_annotations::{CONFIG_HASHES, ROLLBACK};
use skiff_types::meta;
use std::collections::{BTreeMap, BTreeSet};

/// The annotation with which a workload opts in.
pub const ANNOTATION: &str = "skiff.dev/roll-on-config-change";
/// The annotation of the pod template whose change starts the rollout.
pub(super) const STAMP: &str = "skiff.dev/config-hash";
/// An entry of the record, `DIGEST:STAMP`, for a configuration whose stamp was not its digest, as at opt-in.
/// When that configuration returns, so does its template, and the pods that a failed deploy has left keep running.
const ORIGIN: &str = "origin";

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
    let stored: BTreeMap<String, String> =
        CONFIG_HASHES.get(workload).and_then(|text| skiff_json::from_str(text).ok()).unwrap_or_default();
    let mut recorded = stored.clone();
    let origin = recorded.remove(ORIGIN);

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

    let template = &workload["spec"]["template"];
    let stamp = meta::annotation(template, STAMP).unwrap_or_default();
    let old_digest = hash(&json!(recorded).to_string());
    let new_digest = hash(&json!(hashes).to_string());

    let mut next = workload.clone();
    let origin = if changed.is_empty() {
        // If another client has replaced the stamp, pods may have started with any configuration.
        origin.filter(|_| stamp == new_digest)
    } else {
        let (new_stamp, origin) = restamp(stamp, origin, &old_digest, new_digest);
        if new_stamp != stamp {
            set_stamp(&mut next["spec"]["template"], &new_stamp);
            cause::set(&mut next, &format!("{} changed", changed.join(", ")));
        }
        ROLLBACK.remove(&mut next);
        origin
    };

    hashes.extend(origin.map(|origin| (ORIGIN.to_owned(), origin)));
    if hashes == stored {
        return None;
    }

    CONFIG_HASHES.set(&mut next, &json!(hashes).to_string());
    Some(next)
}

/// The stamp and the [`ORIGIN`] after a change of the configuration. An empty stamp is none.
fn restamp(stamp: &str, origin: Option<String>, old_digest: &str, new_digest: String) -> (String, Option<String>) {
    match origin.as_deref().and_then(|origin| origin.split_once(':')) {
        Some((digest, first_stamp)) if digest == new_digest => (first_stamp.to_owned(), None),
        _ if stamp == old_digest => (new_digest, origin),
        _ => (new_digest, Some(format!("{old_digest}:{stamp}"))),
    }
}

fn set_stamp(template: &mut Value, stamp: &str) {
    if stamp.is_empty() {
        meta::remove_annotation(template, STAMP);
    } else {
        meta::set_annotation(template, STAMP, stamp);
    }
}
