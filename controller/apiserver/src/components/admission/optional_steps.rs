//! The admission steps of the optional plugins AlwaysPullImages and PodNodeSelector.

use super::optional::{CONTAINERS, NODE_SELECTOR, adds_image, labels, select_nodes};
use super::{Admission, Operation};
use crate::storage::keys;
use crate::storage::read::Consistency;
use skiff_api::status::Status;
use skiff_json::Value;
use skiff_types::meta;

/// Applies the optional mutations to a write of the pod's main resource.
pub async fn mutate(admission: &Admission<'_>, pod: &mut Value) -> Result<(), Status> {
    let plugins = &admission.chain.optional;
    plugins.mutate(pod, admission.old);
    let Some(selectors) = plugins.node_selectors.as_ref().filter(|_| admission.operation == Operation::Create) else {
        return Ok(());
    };

    let reject = |reason: &str| admission.forbidden(meta::name(pod), reason);
    let name = admission.call.namespace();
    let key = keys::object_of("", "namespaces", "", name);
    let namespace =
        admission.chain.context.read_key(&key, Consistency::Linearizable).await?.map(|stored| stored.decode());
    let annotation = namespace.as_ref().and_then(|namespace| meta::annotation(namespace, NODE_SELECTOR));

    let configured = |name: &str| selectors.get(name).cloned().unwrap_or_default();
    let required = match annotation {
        Some(text) => labels(text).map_err(|reason| reject(&reason))?,
        None => configured("clusterDefaultNodeSelector"),
    };

    let selector = select_nodes(pod, &required, &configured(name)).map_err(reject)?;
    if !selector.is_empty() && pod["spec"].is_object() {
        pod["spec"]["nodeSelector"] = Value::Object(selector);
    }
    Ok(())
}

/// Rejects a pull policy that a webhook or policy changed after mutation.
pub fn check(admission: &Admission<'_>, pod: &Value) -> Result<(), Status> {
    let is_pod_write = admission.call.kind.is("", "Pod") && admission.call.info.subresource.is_empty();
    let is_enforced = admission.chain.optional.pulls_always && is_pod_write && admission.operation != Operation::Delete;
    if !is_enforced || !adds_image(pod, admission.old) {
        return Ok(());
    }

    for list in CONTAINERS {
        for (index, container) in meta::list_at(pod, &["spec", list]).iter().enumerate() {
            let policy = meta::str_at(container, &["imagePullPolicy"]);
            if policy != "Always" {
                let reason = format!(
                    "spec.{list}[{index}].imagePullPolicy: Unsupported value: {policy:?}: supported values: \"Always\""
                );
                return Err(admission.forbidden(meta::name(pod), &reason));
            }
        }
    }

    Ok(())
}
