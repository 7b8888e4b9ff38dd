//! Table output for `kubectl get`: columns and cells.
//!
//! Column names, types and priorities are an API: scripts parse them and clients sort by them. A kind with no custom
//! columns shows its name and creation time. Cells are plain values, and ages are relative to `now`. Each kind defines
//! its columns in its own file, and this module holds the shared parts.

pub(crate) mod pods;
pub(crate) mod rbac;
pub(crate) mod storage;
pub(crate) mod workloads;

use crate::registry::Kind;
use jiff::Timestamp;
use skiff_json::Value;

pub use crate::common::cells::human_duration;
pub use crate::common::column::{AGE, Column, Spec, columns_from_specs};
pub(crate) use crate::common::column::{CONTAINERS, IMAGES, SELECTOR};

/// The columns of a kind, starting with the name column if it has one.
pub fn columns(kind: &Kind) -> Vec<Column> {
    let mut columns = kind.rules.columns();
    if kind.rules.name_cell(&Value::Null).is_some() {
        columns.splice(0..0, columns_from_specs(&[("Name", "string", 0, "Name of the object")]));
    }
    if let Some(name) = columns.iter_mut().find(|column| column.name == "Name") {
        name.format = "name".into();
    }
    columns
}

/// The cells of an object, one per column.
pub fn row(kind: &Kind, object: &Value, now: Timestamp) -> Vec<Value> {
    let name = kind.rules.name_cell(object).map(Value::from);
    name.into_iter().chain(kind.rules.cells(object, now)).collect()
}

/// The `conditions` of a row.
pub fn row_conditions(kind: &Kind, object: &Value) -> Option<Value> {
    kind.rules.row_conditions(object)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kinds;

    #[test]
    fn every_row_has_one_cell_per_column() {
        let now = Timestamp::UNIX_EPOCH;
        for kind in kinds::builtin().served() {
            let malformed = [skiff_json::json!({}), skiff_json::json!({"metadata": 1, "spec": [], "status": "x"})];
            for object in malformed {
                assert_eq!(columns(kind).len(), row(kind, &object, now).len(), "{}", kind.kind);
            }
        }
    }
}
