//! What `kubectl get` prints: columns and cells of each kind.
//!
//! The names, types and priorities of columns are an interface: scripts cut them, clients sort by them. A kind without
//! columns of its own shows its name and when it was made. Cells are plain values; ages are counted to `now`. The columns of a kind stand in its
//! file; here is what several share.

pub mod cells;
mod column;
pub(crate) mod pods;
pub(crate) mod rbac;
pub(crate) mod storage;
pub(crate) mod workloads;

use crate::kinds::Kind;
use jiff::Timestamp;
use serde_json::Value;

pub use cells::human_duration;
pub use column::{AGE, Column, Spec, heads};
pub(crate) use column::{CONTAINERS, IMAGES, SELECTOR};

/// The columns of a kind, the name first where it has a column of its own.
pub fn columns(kind: &Kind) -> Vec<Column> {
    let mut columns = kind.rules.columns();
    if kind.rules.name_cell(&Value::Null).is_some() {
        columns.splice(0..0, heads(&[("Name", "string", 0, "Name of the object")]));
    }
    if let Some(name) = columns.iter_mut().find(|c| c.name == "Name") {
        name.format = "name".into();
    }
    columns
}

/// The cells of one object, one a column.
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
    fn cells_fit_columns() {
        let now = Timestamp::UNIX_EPOCH;
        for kind in kinds::builtin().served() {
            let odd = [serde_json::json!({}), serde_json::json!({"metadata": 1, "spec": [], "status": "x"})];
            for obj in odd {
                assert_eq!(columns(kind).len(), row(kind, &obj, now).len(), "{}", kind.kind);
            }
        }
    }
}
