//! Confines the credentials of `skiff compose access`, whatever the namespace's Pod Security level is by now.
//!
//! RBAC cannot express this: the right to create pods includes every ServiceAccount of the namespace, and the right to
//! exec includes every pod. Templates are checked too, because controllers create their pods.

use super::request::Admission;
use crate::storage::keys;
use crate::storage::read::Consistency;
use skiff_api::admission::deployer::{GROUP, excess_of_pod, excess_of_secret};
use skiff_api::status::Status;
use skiff_json::Value;
use skiff_types::meta;

pub fn check_write(admission: &Admission<'_>, object: &Value) -> Result<(), Status> {
    if object.is_null() || !admission.call.user.is_in(GROUP) {
        return Ok(());
    }

    let kind = &admission.call.kind;
    let excess = if kind.is("", "Secret") {
        excess_of_secret(object)
    } else if kind.is("", "Pod") {
        excess_of_pod(object)
    } else {
        kind.rules.pod_template().and_then(|path| meta::at(object, path)).and_then(excess_of_pod)
    };
    deny(admission, meta::name(object), excess)
}

/// Checks exec, attach and port-forward.
pub async fn check_stream(admission: &Admission<'_>) -> Result<(), Status> {
    let call = &*admission.call;
    if !call.user.is_in(GROUP) || !call.kind.is("", "Pod") {
        return Ok(());
    }

    let key = keys::object_of("", "pods", call.namespace(), call.name());
    let stored = admission.chain.context.read_key(&key, Consistency::Linearizable).await?;
    let pod = stored.ok_or_else(|| Status::not_found("", "pods", call.name()))?.decode();
    deny(admission, call.name(), excess_of_pod(&pod))
}

fn deny(admission: &Admission<'_>, name: &str, excess: Option<String>) -> Result<(), Status> {
    let Some(excess) = excess else { return Ok(()) };
    let kind = &admission.call.kind;

    let reason =
        format!("it {excess}, which a project's credential does not allow; remove that, or ask an administrator");
    Err(Status::forbidden(&kind.group, &kind.plural, name, &reason))
}
