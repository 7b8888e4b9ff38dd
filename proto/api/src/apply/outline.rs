//! Caches the fields that a create owns. They depend only on the object's outline, which is its keys and the keys of
//! its list items, and the pods of one template and most events have the same.

use super::compare::is_same_value;
use super::path::SchemaRef;
use super::set::FieldSet;
use super::typed::{NodeKind, node_kind};
use crate::schema::ListOwnership;
use skiff_json::{Value, write_string};
use std::cell::RefCell;
use std::collections::HashMap;

/// A full cache is emptied.
const OUTLINES_MAX: usize = 32;
/// Larger objects are not cached.
const OUTLINE_BYTES_MAX: usize = 8 << 10;

thread_local! {
    /// `fieldsV1` by outline.
    static CACHE: RefCell<HashMap<Vec<u8>, Value>> = RefCell::default();
}

/// The result of `compute`, which compares `new` with the `empty` object of the built-in type `name`.
pub(super) fn cached(
    name: &str,
    schema: SchemaRef,
    [empty, new]: [&Value; 2],
    compute: impl FnOnce() -> FieldSet,
) -> FieldSet {
    let mut outline = Vec::with_capacity(2048);
    write_string(&mut outline, name);
    write(&mut outline, schema, Some(empty), new);
    if outline.len() > OUTLINE_BYTES_MAX {
        return compute();
    }

    if let Some(cached) = CACHE.with_borrow(|cache| FieldSet::from_fields_v1(cache.get(&outline)?)) {
        return cached;
    }

    let owned = compute();
    // As text, which each object then copies.
    if let Some(fields) = skiff_json::parse_lazily(owned.to_fields_v1().to_string().as_bytes()) {
        CACHE.with_borrow_mut(|cache| {
            if cache.len() == OUTLINES_MAX {
                cache.clear();
            }
            cache.insert(outline, fields);
        });
    }
    owned
}

/// Writes everything about `new` that its comparison with `empty` depends on.
fn write(out: &mut Vec<u8>, schema: SchemaRef, empty: Option<&Value>, new: &Value) {
    match (node_kind(schema, empty, Some(new)), new) {
        _ if out.len() > OUTLINE_BYTES_MAX => {}
        _ if is_same_value(empty, Some(new)) => out.push(b'='),
        (NodeKind::Map, Value::Object(members)) if !members.is_empty() => {
            out.push(b'{');
            for (key, member) in members {
                write_string(out, key);
                write(out, schema.field(key), empty.and_then(|empty| empty.get(key)), member);
            }
            out.push(b'}');
        }
        (NodeKind::List(list), Value::Array(items)) if !items.is_empty() => {
            out.push(b'[');
            for item in items {
                match &list.ownership {
                    ListOwnership::Map(keys) => {
                        for key in keys.iter() {
                            write_value(out, &item[&**key]);
                        }
                    }
                    _ => write_value(out, item),
                }
                write(out, SchemaRef::of(&list.item), None, item);
            }
            out.push(b']');
        }
        _ => out.push(b'!'),
    }
}

fn write_value(out: &mut Vec<u8>, value: &Value) {
    value.write_to(out);
    out.push(b',');
}
