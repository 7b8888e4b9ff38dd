//! Built-in mutations of new pods: service account and token, default tolerations, and priority.

use super::Admission;
use crate::components::auth::pod_graph::used_by;
use crate::components::call::metadata::random_suffix;
use crate::config::environment::Environment;
use crate::storage::keys;
use crate::storage::read::Consistency;
use skiff_api::kinds;
use skiff_api::status::Status;
use skiff_json::{Value, json};
use skiff_objects::messages::NO_SERVICE_ACCOUNT;
use skiff_types::meta;

/// Where a pod's token is mounted.
const TOKEN_PATH: &str = "/var/run/secrets/kubernetes.io/serviceaccount";
pub(super) const MIRROR: &str = "kubernetes.io/config.mirror";
/// A little over an hour: the kubelet's rotation works on the hour.
const TOKEN_SECONDS: i64 = 3607;

/// Requires the pod's service account to exist, and mounts its token unless the pod or the account opts out.
pub async fn service_account(admission: &mut Admission<'_>, pod: &mut Value) -> Result<(), Status> {
    if meta::annotation(pod, MIRROR).is_some() {
        // The node restriction has stricter rules for a node's own mirror pods.
        let Some(credentials) = credentials_of(pod).filter(|_| admission.call.user.node().is_none()) else {
            return Ok(());
        };
        return Err(admission.forbidden(meta::name(pod), &format!("mirror pods cannot use {credentials}")));
    }

    let name = meta::name(pod).to_string();
    let account_name = match meta::str_at(pod, &["spec", "serviceAccountName"]) {
        "" => "default".to_string(),
        name => name.to_string(),
    };
    if !pod["spec"].is_object() {
        return Ok(());
    }
    pod["spec"]["serviceAccountName"] = json!(account_name);
    pod["spec"]["serviceAccount"] = json!(account_name);

    let namespace = admission.call.namespace().to_string();
    let Some(kind) = kinds::by_resource("", "v1", "serviceaccounts") else { return Ok(()) };
    let mut account = admission.chain.context.read(&kind, &namespace, &account_name, Consistency::Local).await?;
    if account.is_none() {
        account = admission.chain.context.read(&kind, &namespace, &account_name, Consistency::Linearizable).await?;
    }
    let Some(account) = account else {
        let reason =
            format!("{NO_SERVICE_ACCOUNT}{namespace}/{account_name}: serviceaccount {account_name:?} not found");
        return Err(admission.forbidden(&name, &reason));
    };

    let account = account.decode();
    let flag_at = |object: &Value, path: &[&str]| meta::at(object, path).and_then(Value::as_bool);
    let automount = flag_at(pod, &["spec", "automountServiceAccountToken"])
        .or_else(|| flag_at(&account, &["automountServiceAccountToken"]))
        .unwrap_or(true);
    if automount {
        mount_token(pod, &admission.chain.context.config.outside);
    }

    let pull_secrets = meta::list_at(&account, &["imagePullSecrets"]);
    if meta::list_at(pod, &["spec", "imagePullSecrets"]).is_empty() && !pull_secrets.is_empty() {
        pod["spec"]["imagePullSecrets"] = json!(pull_secrets);
    }
    Ok(())
}

/// Adds the volume with token, CA and namespace, and mounts it where nothing is mounted yet.
fn mount_token(pod: &mut Value, environment: &Environment) {
    let volumes = meta::list_at(pod, &["spec", "volumes"]).to_vec();
    let existing = volumes
        .iter()
        .map(|volume| meta::str_at(volume, &["name"]))
        .find(|name| name.starts_with("kube-api-access-"))
        .map(String::from);
    let name = existing.clone().unwrap_or_else(|| format!("kube-api-access-{}", random_suffix(environment)));

    let mut is_needed = false;
    for list in ["initContainers", "containers"] {
        let Some(containers) = pod["spec"].get_mut(list).and_then(Value::as_array_mut) else { continue };
        for container in containers {
            let mounts = meta::list_at(container, &["volumeMounts"]);
            if mounts.iter().any(|mount| meta::str_at(mount, &["mountPath"]) == TOKEN_PATH) {
                continue;
            }
            is_needed = true;
            let mut mounts = mounts.to_vec();
            mounts.push(json!({"name": name, "readOnly": true, "mountPath": TOKEN_PATH}));
            container["volumeMounts"] = Value::Array(mounts);
        }
    }

    if !is_needed || existing.is_some() {
        return;
    }
    let mut volumes = volumes;
    volumes.push(json!({"name": name, "projected": {
        "sources": [
            {"serviceAccountToken": {"expirationSeconds": TOKEN_SECONDS, "path": "token"}},
            {"configMap": {"name": "kube-root-ca.crt", "items": [{"key": "ca.crt", "path": "ca.crt"}]}},
            {"downwardAPI": {"items": [{"path": "namespace", "fieldRef": {"apiVersion": "v1", "fieldPath": "metadata.namespace"}}]}},
        ],
        "defaultMode": 420,
    }}));
    pod["spec"]["volumes"] = Value::Array(volumes);
}

/// Adds the default five-minute tolerations for not-ready and unreachable nodes.
pub fn default_tolerations(pod: &mut Value) {
    if !pod["spec"].is_object() {
        return;
    }

    let mut tolerations = meta::list_at(pod, &["spec", "tolerations"]).to_vec();
    let original_count = tolerations.len();
    for key in ["node.kubernetes.io/not-ready", "node.kubernetes.io/unreachable"] {
        let is_tolerated = tolerations.iter().any(|toleration| {
            let tolerated_key = meta::str_at(toleration, &["key"]);
            let effect = meta::str_at(toleration, &["effect"]);
            (tolerated_key == key || tolerated_key.is_empty()) && (effect == "NoExecute" || effect.is_empty())
        });
        if !is_tolerated {
            tolerations
                .push(json!({"key": key, "operator": "Exists", "effect": "NoExecute", "tolerationSeconds": 300}));
        }
    }

    if tolerations.len() > original_count {
        pod["spec"]["tolerations"] = Value::Array(tolerations);
    }
}

/// Sets the priority from the pod's PriorityClass. A conflicting value in the pod is rejected.
pub async fn priority(admission: &mut Admission<'_>, pod: &mut Value) -> Result<(), Status> {
    if !pod["spec"].is_object() {
        return Ok(());
    }

    let class = meta::str_at(pod, &["spec", "priorityClassName"]).to_string();
    let settings_of = |class: &Value| {
        let policy = match meta::str_at(class, &["preemptionPolicy"]) {
            "" => "PreemptLowerPriority",
            policy => policy,
        };
        (meta::i64_at(class, &["value"]).unwrap_or(0), policy.to_string())
    };
    let (value, policy) = match class.as_str() {
        "" => match super::classes::default_priority(&admission.chain.context).await? {
            Some(default) => {
                pod["spec"]["priorityClassName"] = json!(meta::name(&default));
                settings_of(&default)
            }
            None => (0, "PreemptLowerPriority".to_string()),
        },
        "system-node-critical" => (2_000_001_000, "PreemptLowerPriority".to_string()),
        "system-cluster-critical" => (2_000_000_000, "PreemptLowerPriority".to_string()),
        name => {
            let key = keys::object_of("scheduling.k8s.io", "priorityclasses", "", name);
            let Some(stored) = admission.chain.context.read_key(&key, Consistency::Linearizable).await? else {
                let reason = format!("no PriorityClass with name {name} was found");
                return Err(admission.forbidden(meta::name(pod), &reason));
            };
            settings_of(&stored.decode())
        }
    };

    if let Some(requested) = meta::i64_at(pod, &["spec", "priority"])
        && requested != value
    {
        let reason =
            format!("spec.priority is {requested}, but the pod's priority class gives {value}; remove spec.priority");
        return Err(admission.forbidden(meta::name(pod), &reason));
    }
    pod["spec"]["priority"] = json!(value);

    if let Some(requested) = meta::at(pod, &["spec", "preemptionPolicy"]).and_then(Value::as_str)
        && requested != policy
    {
        let reason = format!(
            "spec.preemptionPolicy is {requested}, but the pod's priority class gives {policy}; \
             remove spec.preemptionPolicy"
        );
        return Err(admission.forbidden(meta::name(pod), &reason));
    }
    pod["spec"]["preemptionPolicy"] = json!(policy);
    Ok(())
}

/// The kind of credentials that a pod refers to, if any.
fn credentials_of(pod: &Value) -> Option<&'static str> {
    // Leave out the mirror annotation, which would hide the pod's references.
    let spec_only = json!({"spec": pod["spec"]});
    let volumes = meta::list_at(pod, &["spec", "volumes"]).iter();
    let mut sources = volumes.flat_map(|volume| meta::list_at(volume, &["projected", "sources"]));

    if !meta::str_at(pod, &["spec", "serviceAccountName"]).is_empty() {
        Some("service accounts")
    } else if used_by("", &spec_only).into_iter().any(|(resource, ..)| resource == "secrets") {
        Some("secrets")
    } else {
        sources.any(|source| source.get("serviceAccountToken").is_some()).then_some("service account tokens")
    }
}
