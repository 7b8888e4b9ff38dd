//! Admission for IngressClass, StorageClass, PriorityClass and RuntimeClass: default classes and the settings that they
//! imply.

use super::{Admission, Operation};
use crate::context::Context;
use crate::storage::keys;
use crate::storage::read::Consistency;
use skiff_api::status::Status;
use skiff_json::{Value, json};
use skiff_types::meta;
use skiff_types::quantity::Quantity;

/// All objects of a cluster-scoped kind.
pub(super) async fn list_all(context: &Context, group: &str, resource: &str) -> Result<Vec<Value>, Status> {
    let response = context.scan(&keys::prefix_of(group, resource)).await?;
    Ok(response.kvs.iter().filter_map(|kv| skiff_json::from_slice(&kv.value).ok()).collect())
}

pub(super) async fn list_in(
    context: &Context,
    group: &str,
    resource: &str,
    namespace: &str,
) -> Result<Vec<Value>, Status> {
    let response = context.scan(&format!("{}{namespace}/", keys::prefix_of(group, resource))).await?;
    Ok(response.kvs.iter().filter_map(|kv| skiff_json::from_slice(&kv.value).ok()).collect())
}

/// The class that is marked as the default: the newest, where there are several.
async fn default_class_name(
    context: &Context,
    group: &str,
    resource: &str,
    annotation: &str,
) -> Result<Option<String>, Status> {
    let mut defaults = list_all(context, group, resource).await?;
    defaults.retain(|class| meta::annotation(class, annotation) == Some("true"));
    defaults.sort_by(|a, b| {
        let by_age = meta::creation_timestamp(b).cmp(&meta::creation_timestamp(a));
        by_age.then_with(|| meta::name(a).cmp(meta::name(b)))
    });
    Ok(defaults.first().map(|class| meta::name(class).to_string()))
}

/// Assigns the default class to Ingresses and PVCs that specify none.
pub async fn default_class(admission: &Admission<'_>, object: &mut Value) -> Result<(), Status> {
    let kind = &admission.call.kind;
    let (group, resource, default_annotation, field, legacy_annotation) =
        match (kind.group.as_str(), kind.kind.as_str()) {
            ("networking.k8s.io", "Ingress") => (
                "networking.k8s.io",
                "ingressclasses",
                "ingressclass.kubernetes.io/is-default-class",
                "ingressClassName",
                "kubernetes.io/ingress.class",
            ),
            ("", "PersistentVolumeClaim") => (
                "storage.k8s.io",
                "storageclasses",
                "storageclass.kubernetes.io/is-default-class",
                "storageClassName",
                "volume.beta.kubernetes.io/storage-class",
            ),
            _ => return Ok(()),
        };

    let has_class =
        meta::at(object, &["spec", field]).is_some() || meta::annotation(object, legacy_annotation).is_some();
    if has_class || !object["spec"].is_object() || !admission.call.info.subresource.is_empty() {
        return Ok(());
    }

    if let Some(name) = default_class_name(&admission.chain.context, group, resource, default_annotation).await? {
        object["spec"][field] = json!(name);
    }
    Ok(())
}

/// A PVC can only be expanded if it is bound and its StorageClass allows expansion (`PersistentVolumeClaimResize`).
pub async fn check_expansion(admission: &Admission<'_>, object: &Value) -> Result<(), Status> {
    let is_update = admission.operation == Operation::Update && admission.call.info.subresource.is_empty();
    let Some(old) = admission.old.filter(|_| is_update && admission.call.kind.is("", "PersistentVolumeClaim")) else {
        return Ok(());
    };

    let size = |claim: &Value| {
        let size = meta::at(claim, &["spec", "resources", "requests", "storage"]);
        size.and_then(Quantity::from_value).map_or(0, |size| size.value())
    };
    if size(object) <= size(old) {
        return Ok(());
    }

    let reject = |reason: &str| Err(admission.forbidden(meta::name(object), reason));
    if meta::str_at(old, &["status", "phase"]) != "Bound" {
        return reject("the claim is not bound yet; wait for its volume, then resize it");
    }

    let key =
        keys::object_of("storage.k8s.io", "storageclasses", "", meta::str_at(object, &["spec", "storageClassName"]));
    let class = admission.chain.context.read_key(&key, Consistency::Linearizable).await?.map(|class| class.decode());
    if class.is_some_and(|class| meta::bool_at(&class, &["allowVolumeExpansion"])) {
        Ok(())
    } else {
        reject("the claim has no StorageClass with allowVolumeExpansion, so its size cannot change")
    }
}

/// The priority class for pods that do not specify one.
pub async fn default_priority(context: &Context) -> Result<Option<Value>, Status> {
    let mut defaults = list_all(context, "scheduling.k8s.io", "priorityclasses").await?;
    defaults.retain(|class| meta::bool_at(class, &["globalDefault"]));
    // If several are marked as default, the lowest priority wins.
    Ok(defaults.into_iter().min_by_key(|class| meta::i64_at(class, &["value"])))
}

/// Only one priority class may be the default.
pub async fn one_default_priority(admission: &Admission<'_>, object: &Value) -> Result<(), Status> {
    let is_delete = admission.operation == Operation::Delete;
    if is_delete
        || !admission.call.kind.is("scheduling.k8s.io", "PriorityClass")
        || !meta::bool_at(object, &["globalDefault"])
    {
        return Ok(());
    }
    match default_priority(&admission.chain.context).await? {
        Some(other) if meta::name(&other) != meta::name(object) => {
            let reason = format!(
                "PriorityClass {} is already marked as default. Only one default can exist",
                meta::name(&other)
            );
            Err(admission.forbidden(meta::name(object), &reason))
        }
        _ => Ok(()),
    }
}

/// Applies the scheduling constraints and overhead of a pod's RuntimeClass.
pub async fn runtime_class(admission: &Admission<'_>, pod: &mut Value) -> Result<(), Status> {
    let reject = |pod: &Value, reason: String| Err(admission.forbidden(meta::name(pod), &reason));
    let name = meta::str_at(pod, &["spec", "runtimeClassName"]).to_string();
    let pod_overhead = meta::at(pod, &["spec", "overhead"])
        .filter(|overhead| overhead.as_object().is_some_and(|amounts| !amounts.is_empty()))
        .cloned();
    if name.is_empty() {
        return Ok(());
    }

    let key = keys::object_of("node.k8s.io", "runtimeclasses", "", &name);
    let Some(class) = admission.chain.context.read_key(&key, Consistency::Linearizable).await? else {
        return reject(pod, format!("pod rejected: RuntimeClass {name:?} not found"));
    };
    let class = class.decode();

    let overhead = meta::at(&class, &["overhead", "podFixed"]).cloned();
    match (&pod_overhead, &overhead) {
        (Some(pod_overhead), Some(fixed)) if pod_overhead != fixed => {
            return reject(
                pod,
                "spec.overhead differs from the overhead of the pod's RuntimeClass; leave it out".into(),
            );
        }
        (None, Some(fixed)) => pod["spec"]["overhead"] = fixed.clone(),
        _ => {}
    }

    let mut selector = meta::map_at(pod, &["spec", "nodeSelector"]).cloned().unwrap_or_default();
    for (key, value) in meta::map_at(&class, &["scheduling", "nodeSelector"]).into_iter().flatten() {
        let text = |value: &Value| value.as_str().unwrap_or_default().to_string();
        if let Some(pod_value) = selector.get(key).filter(|pod_value| *pod_value != value) {
            let reason = format!(
                "conflict: runtimeClass.scheduling.nodeSelector[{key}] = {}; pod.spec.nodeSelector[{key}] = {}",
                text(value),
                text(pod_value)
            );
            return reject(pod, reason);
        }
        selector.insert(key.clone(), value.clone());
    }
    if !selector.is_empty() {
        pod["spec"]["nodeSelector"] = Value::Object(selector);
    }

    let mut tolerations = meta::list_at(pod, &["spec", "tolerations"]).to_vec();
    for toleration in meta::list_at(&class, &["scheduling", "tolerations"]) {
        if !tolerations.contains(toleration) {
            tolerations.push(toleration.clone());
        }
    }
    if !tolerations.is_empty() {
        pod["spec"]["tolerations"] = Value::Array(tolerations);
    }
    Ok(())
}

/// A new pod's overhead must be that of its RuntimeClass. This runs after the webhooks, which could set another.
pub async fn overhead(admission: &Admission<'_>, pod: &Value) -> Result<(), Status> {
    let call = &admission.call;
    let is_new_pod =
        admission.operation == Operation::Create && call.kind.is("", "Pod") && call.info.subresource.is_empty();
    let Some(pod_overhead) = meta::at(pod, &["spec", "overhead"]).filter(|_| is_new_pod) else { return Ok(()) };

    let class = match meta::str_at(pod, &["spec", "runtimeClassName"]) {
        "" => None,
        name => {
            let key = keys::object_of("node.k8s.io", "runtimeclasses", "", name);
            admission.chain.context.read_key(&key, Consistency::Linearizable).await?.map(|class| class.decode())
        }
    };

    let reason = match class.as_ref().and_then(|class| meta::at(class, &["overhead", "podFixed"])) {
        Some(fixed) if fixed == pod_overhead => return Ok(()),
        Some(_) => "spec.overhead differs from the overhead of the pod's RuntimeClass; leave it out",
        None => "pod rejected: Pod Overhead set without corresponding RuntimeClass defined Overhead",
    };
    Err(admission.forbidden(meta::name(pod), reason))
}
