//! NamespaceLifecycle admission: rejects creation in missing or terminating namespaces, and protects system namespaces
//! from deletion.

use super::{Admission, Operation};
use crate::components::call::Body;
use crate::components::call::Call;
use crate::context::Context;
use crate::storage::keys;
use crate::storage::peek::peek_text;
use crate::storage::read::Consistency;
use skiff_api::status::Status;
use skiff_json::{Value, json};
use skiff_types::meta;

const IMMORTAL: &[&str] = &["default", "kube-system", "kube-public"];
const NAME_LABEL: &str = "kubernetes.io/metadata.name";

/// Checks the namespace of a new object. Returns its key and revision, which guard the write against concurrent
/// deletion.
pub async fn check_target_namespace(context: &Context, call: &Call) -> Result<Option<(String, u64)>, Status> {
    let namespace = call.key_namespace();
    if namespace.is_empty() || call.kind.is("", "Namespace") {
        return Ok(None);
    }

    let key = keys::object_of("", "namespaces", "", namespace);
    let mut stored = context.read_key(&key, Consistency::Local).await?;
    if stored.is_none() {
        stored = context.read_key(&key, Consistency::Linearizable).await?;
    }
    let stored = stored.ok_or_else(|| Status::not_found("", "namespaces", namespace))?;

    if meta::is_being_deleted(&stored.decode()) {
        let reason = format!("unable to create new content in namespace {namespace} because it is being terminated");
        let name = match &call.body {
            Body::Value(value) => meta::name(value).to_string(),
            Body::Raw { bytes, .. } => peek_text(bytes, &["metadata", "name"]).unwrap_or_default(),
            Body::Empty => String::new(),
        };
        let mut status = Status::forbidden(&call.kind.group, &call.kind.plural, &name, &reason);
        if let Some(details) = &mut status.details {
            details.causes.push(json!({
                "reason": "NamespaceTerminating",
                "message": format!("namespace {namespace} is being terminated"),
                "field": "metadata.namespace",
            }));
        }
        return Err(status);
    }

    Ok(Some((key, stored.revision)))
}

/// Every namespace carries its name as a label.
pub fn label(admission: &Admission<'_>, object: &mut Value) {
    if admission.call.kind.is("", "Namespace") && admission.operation != Operation::Delete {
        let name = match meta::name(object) {
            "" => return,
            name => name.to_string(),
        };
        meta::set_label(object, NAME_LABEL, &name);
    }
}

pub fn protect_system_namespaces(admission: &Admission<'_>) -> Result<(), Status> {
    let name = admission.call.name();
    if admission.operation == Operation::Delete && admission.call.kind.is("", "Namespace") && IMMORTAL.contains(&name) {
        return Err(admission.forbidden(name, "this namespace may not be deleted"));
    }
    Ok(())
}
