//! The admission steps of the optional plugins AlwaysPullImages and PodNodeSelector.

use super::optional::{CONTAINERS, NODE_SELECTOR, brings_image, labels, select_nodes};
use super::{Admission, Operation};
use crate::storage::keys;
use crate::storage::read::Fresh;
use serde_json::Value;
use skiff_api::meta;
use skiff_api::status::Status;

/// Completes a pod on its own path.
pub async fn complete(admission: &Admission<'_>, pod: &mut Value) -> Result<(), Status> {
    let rules = &admission.chain.optional;
    rules.complete(pod, admission.old);
    let Some(selectors) = rules.node_selectors.as_ref().filter(|_| admission.operation == Operation::Create) else {
        return Ok(());
    };
    let refuse = |why: &str| admission.forbidden(meta::name(pod), why);
    let name = admission.call.namespace();
    let key = keys::object_of("", "namespaces", "", name);
    let namespace = admission.chain.context.read_key(&key, Fresh::Linearizable).await?.map(|found| found.decode());
    let said = namespace.as_ref().and_then(|namespace| meta::annotation(namespace, NODE_SELECTOR));
    let of = |name: &str| selectors.get(name).cloned().unwrap_or_default();
    let demanded = match said {
        Some(text) => labels(text).map_err(|why| refuse(&why))?,
        None => of("clusterDefaultNodeSelector"),
    };
    let selector = select_nodes(pod, &demanded, &of(name)).map_err(refuse)?;
    if !selector.is_empty() && pod["spec"].is_object() {
        pod["spec"]["nodeSelector"] = Value::Object(selector);
    }
    Ok(())
}

/// Refuses what somebody else changed after it was completed.
pub fn check(admission: &Admission<'_>, pod: &Value) -> Result<(), Status> {
    let is_own = admission.call.kind.is("", "Pod") && admission.call.info.subresource.is_empty();
    let is_asked = admission.chain.optional.pulls_always && is_own && admission.operation != Operation::Delete;
    if !is_asked || !brings_image(pod, admission.old) {
        return Ok(());
    }
    for list in CONTAINERS {
        for (index, container) in meta::list_at(pod, &["spec", list]).iter().enumerate() {
            let policy = meta::str_at(container, &["imagePullPolicy"]);
            if policy != "Always" {
                let why = format!(
                    "spec.{list}[{index}].imagePullPolicy: Unsupported value: {policy:?}: supported values: \"Always\""
                );
                return Err(admission.forbidden(meta::name(pod), &why));
            }
        }
    }
    Ok(())
}
