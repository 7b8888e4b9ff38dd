//! ResourceQuota admission: usage is charged in the same transaction as the write, or the write is rejected.

use crate::components::call::Call;
use crate::context::Context;
use crate::storage::encode::Stored;
use crate::storage::keys;
use crate::storage::objects::Put;
use skiff_api::admission::quota;
use skiff_api::status::Status;
use skiff_json::Value;
use skiff_types::meta;
use std::borrow::Cow;

/// The object as it is charged. A pending condition from an earlier resize does not apply to this one.
fn chargeable<'o>(call: &Call, new: &'o Value) -> Cow<'o, Value> {
    let mut new = Cow::Borrowed(new);
    if call.info.subresource == "resize"
        && let Some(Value::Array(conditions)) = new.to_mut().pointer_mut("/status/conditions")
    {
        conditions.retain(|condition| meta::str_at(condition, &["type"]) != "PodResizePending");
    }
    new
}

/// The quotas as they are after this write; `old` is None for a create.
pub async fn charge(context: &Context, call: &Call, new: &Value, old: Option<&Value>) -> Result<Vec<Put>, Status> {
    let namespace = call.key_namespace();
    let is_chargeable = matches!(call.info.subresource.as_str(), "" | "resize");
    // An update only matters for kinds whose usage can grow.
    if namespace.is_empty() || !is_chargeable || old.is_some() && !call.kind.rules.usage_grows() {
        return Ok(Vec::new());
    }

    let quotas = context.scan(&format!("{}{namespace}/", keys::prefix_of("", "resourcequotas"))).await?;
    let new = &*chargeable(call, new);
    let mut puts = Vec::new();
    for kv in &quotas.kvs {
        let Ok(current) = skiff_json::from_slice::<Value>(&kv.value) else { continue };
        let charged = quota::charge(&current, &call.kind, new, old)
            .map_err(|error| Status::forbidden(&call.kind.group, &call.kind.plural, meta::name(new), &error.0))?;
        if let Some(charged) = charged.filter(|_| !skiff_types::bug!("quota_not_charged")) {
            puts.push(Put {
                key: String::from_utf8_lossy(&kv.key).into_owned(),
                expected: kv.mod_revision,
                value: Stored::encode(&charged, "ResourceQuota", "v1"),
            });
        }
    }

    Ok(puts)
}
