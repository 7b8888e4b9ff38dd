//! What the quota controller needs to know about a kind, and the amounts that it counts.

use skiff_json::Value;
use skiff_types::quantity::Quantity;
use std::collections::BTreeMap;

/// An object's quota usage, keyed by ResourceQuota resource name.
pub type Usage = BTreeMap<String, Quantity>;

/// How the objects of one kind count against a ResourceQuota.
pub trait QuotaRules: Send + Sync {
    /// An object's usage: its count, plus kind-specific resources.
    fn usage(&self, object: &Value) -> Usage;

    /// Whether an object matches the scopes of `quota`.
    fn is_in_scope(&self, quota: &Value, object: &Value) -> bool;
}

pub fn as_value(amounts: &Usage) -> Value {
    Value::Object(amounts.iter().map(|(name, amount)| (name.clone(), amount.to_string().into())).collect())
}
