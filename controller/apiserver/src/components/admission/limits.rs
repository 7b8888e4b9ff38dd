//! LimitRanger admission: applies a namespace's LimitRange defaults to new pods, and enforces its limits.

use super::{Admission, Operation};
use crate::context::Context;
use crate::storage::keys;
use skiff_api::admission::limits;
use skiff_api::status::{Status, aggregate};
use skiff_json::Value;
use skiff_objects::size::{self, Size, TooLarge};
use skiff_types::meta;

async fn ranges(context: &Context, namespace: &str) -> Result<Vec<Value>, Status> {
    let response = context.scan(&format!("{}{namespace}/", keys::prefix_of("", "limitranges"))).await?;
    Ok(response.kvs.iter().filter_map(|kv| skiff_json::from_slice(&kv.value).ok()).collect())
}

/// Whether LimitRanges apply to this write. A pod's resources only change through a resize.
fn applies_to(admission: &Admission<'_>) -> bool {
    let kind = &admission.call.kind;
    match (admission.operation, admission.call.info.subresource.as_str()) {
        (Operation::Create, "") => kind.is("", "Pod") || kind.is("", "PersistentVolumeClaim"),
        (Operation::Update, "") => kind.is("", "PersistentVolumeClaim"),
        (Operation::Update, "resize") => kind.is("", "Pod"),
        _ => false,
    }
}

pub async fn apply_defaults(admission: &Admission<'_>, object: &mut Value) -> Result<(), Status> {
    // Defaults are not applied to a resize.
    if applies_to(admission) && admission.call.kind.is("", "Pod") && admission.operation == Operation::Create {
        let containers: usize =
            ["containers", "initContainers"].iter().map(|list| meta::list_at(object, &["spec", list]).len()).sum();
        let mut added_bytes = 0;
        for range in ranges(&admission.chain.context, admission.call.namespace()).await? {
            added_bytes += containers * Size::of(&range["spec"]).bytes;
            if added_bytes > size::BYTES_MAX {
                return Err(TooLarge::Bytes.into());
            }
            limits::fill(object, &range);
        }
    }
    Ok(())
}

pub async fn check(admission: &Admission<'_>, object: &Value) -> Result<(), Status> {
    if !applies_to(admission) {
        return Ok(());
    }
    for range in ranges(&admission.chain.context, admission.call.namespace()).await? {
        if let Some(message) = aggregate(limits::violations(object, &range).into_iter()) {
            return Err(admission.forbidden(meta::name(object), &message));
        }
    }
    Ok(())
}
