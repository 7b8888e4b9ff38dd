//! `kubectl get` table cells for PVs and PVCs.

use crate::common::cells::text;
use skiff_json::Value;
use skiff_types::meta;
use skiff_types::quantity::Quantity;

pub(crate) fn access_modes(object: &Value, path: &[&str]) -> Value {
    let modes = meta::list_at(object, path).iter().filter_map(Value::as_str);
    let abbreviate = |mode| match mode {
        "ReadWriteOnce" => "RWO",
        "ReadOnlyMany" => "ROX",
        "ReadWriteMany" => "RWX",
        "ReadWriteOncePod" => "RWOP",
        other => other,
    };

    let mut abbreviations: Vec<&str> = Vec::new();
    for mode in modes.map(abbreviate) {
        if !abbreviations.contains(&mode) {
            abbreviations.push(mode);
        }
    }
    abbreviations.join(",").into()
}

pub(crate) fn size(object: &Value, path: &[&str]) -> Value {
    meta::at(object, path)
        .and_then(Quantity::from_value)
        .map(|quantity| quantity.to_string())
        .unwrap_or_default()
        .into()
}

pub(crate) fn phase(object: &Value) -> Value {
    if meta::is_being_deleted(object) { "Terminating".into() } else { text(object, &["status", "phase"]) }
}
