//! Admission check of the Secrets that a pod references: none for a mirror pod, and only the listed ones if its
//! ServiceAccount enforces mountable Secrets.

use super::Admission;
use super::pod::MIRROR;
use crate::storage::keys;
use crate::storage::read::Consistency;
use skiff_api::status::Status;
use skiff_json::Value;
use skiff_objects::reads;
use skiff_types::meta;

const ENFORCE: &str = "kubernetes.io/enforce-mountable-secrets";

/// Checks a new pod, or new ephemeral containers. It runs after all mutations, so a webhook cannot add a Secret
/// unchecked.
pub async fn check(admission: &Admission<'_>, pod: &Value) -> Result<(), Status> {
    let is_checked = match admission.call.info.subresource.as_str() {
        "" => admission.old.is_none(),
        subresource => subresource == "ephemeralcontainers",
    };
    if !admission.call.kind.is("", "Pod") || !is_checked {
        return Ok(());
    }

    let account = meta::str_at(pod, &["spec", "serviceAccountName"]);
    let problem = if meta::annotation(pod, MIRROR).is_some() {
        mirror_problem(pod).map(String::from)
    } else {
        let key = keys::object_of("", "serviceaccounts", admission.call.namespace(), account);
        let mut stored = admission.chain.context.read_key(&key, Consistency::Local).await?;
        if stored.is_none() {
            stored = admission.chain.context.read_key(&key, Consistency::Linearizable).await?;
        }
        stored.and_then(|account| unlisted_secret(pod, &account.decode()))
    };

    problem.map_or(Ok(()), |reason| Err(admission.forbidden(meta::name(pod), &reason)))
}

/// A mirror pod skips the service account's admission, so it may have no credentials.
fn mirror_problem(pod: &Value) -> Option<&'static str> {
    let mut sources = meta::list_at(pod, &["spec", "volumes"])
        .iter()
        .flat_map(|volume| meta::list_at(volume, &["projected", "sources"]));
    if !meta::str_at(pod, &["spec", "serviceAccountName"]).is_empty() {
        Some("mirror pods cannot use a service account")
    } else if reads::of_pod(pod).iter().any(|(resource, _)| *resource == "secrets") {
        Some("mirror pods cannot use Secrets")
    } else if sources.any(|source| source["serviceAccountToken"].is_object()) {
        Some("mirror pods cannot mount a service account token")
    } else {
        None
    }
}

fn unlisted_secret(pod: &Value, account: &Value) -> Option<String> {
    // The spellings of true in Go's `ParseBool`.
    if !matches!(meta::annotation(account, ENFORCE), Some("1" | "t" | "T" | "true" | "TRUE" | "True")) {
        return None;
    }

    let mut references: Vec<(&str, &str, &str)> = Vec::new();
    for volume in meta::list_at(pod, &["spec", "volumes"]) {
        references.push(("volume with secret.secretName", meta::str_at(volume, &["secret", "secretName"]), "secrets"));
        for source in meta::list_at(volume, &["projected", "sources"]) {
            references.push((
                "projected volume with secret.name",
                meta::str_at(source, &["secret", "name"]),
                "secrets",
            ));
        }
    }
    for list in ["initContainers", "containers", "ephemeralContainers"] {
        for container in meta::list_at(pod, &["spec", list]) {
            for variable in meta::list_at(container, &["env"]) {
                let name = meta::str_at(variable, &["valueFrom", "secretKeyRef", "name"]);
                references.push(("env with secretKeyRef.name", name, "secrets"));
            }
            for source in meta::list_at(container, &["envFrom"]) {
                references.push((
                    "envFrom with secretRef.name",
                    meta::str_at(source, &["secretRef", "name"]),
                    "secrets",
                ));
            }
        }
    }
    for secret in meta::list_at(pod, &["spec", "imagePullSecrets"]) {
        references.push(("imagePullSecrets with name", meta::str_at(secret, &["name"]), "imagePullSecrets"));
    }

    let listed: std::collections::HashSet<(&str, &str)> = ["secrets", "imagePullSecrets"]
        .into_iter()
        .flat_map(|list| {
            meta::list_at(account, &[list]).iter().map(move |entry| (list, meta::str_at(entry, &["name"])))
        })
        .collect();
    let (usage, name, _) =
        references.into_iter().find(|(_, name, list)| !name.is_empty() && !listed.contains(&(*list, *name)))?;
    let account = meta::name(account);
    Some(format!("{usage}={name:?} is not allowed because service account {account} does not reference that secret"))
}
