//! Schema-aware diff of two objects for server-side apply, as sets of changed and removed field paths.

use super::path::{PathElement, SchemaRef};
use super::set::{Branch, FieldSet};
use super::typed::{NodeKind, element, items, members, node_kind};
use crate::schema::ListShape;
use skiff_json::{Map, Value};
use std::collections::HashMap;

/// The paths that differ between two values.
#[derive(Debug, Default)]
pub(super) struct Comparison {
    /// Added or modified paths.
    pub written: FieldSet,
    pub removed: FieldSet,
}

/// Compares two values, skipping the `ignored` paths and their descendants.
pub(super) fn compare(schema: SchemaRef, old: &Value, new: &Value, ignored: &FieldSet) -> Comparison {
    let Comparison { written, removed } = diff_node(schema, Some(old), Some(new)).below;
    Comparison { written: written.without_below(ignored), removed: removed.without_below(ignored) }
}

/// The change at one path.
#[derive(Default)]
struct NodeDiff {
    is_written: bool,
    is_removed: bool,
    below: Comparison,
}

impl NodeDiff {
    /// Derives the change from the old and new presence, and whether the values differ.
    fn new(was_present: bool, is_present: bool, differs: bool, below: Comparison) -> NodeDiff {
        NodeDiff { is_written: is_present && (!was_present || differs), is_removed: was_present && !is_present, below }
    }
}

/// The changed children of one map or list.
#[derive(Default)]
struct ChildDiffs {
    written: Vec<Branch>,
    removed: Vec<Branch>,
}

impl ChildDiffs {
    fn record(&mut self, element: impl Fn() -> PathElement, diff: NodeDiff) {
        let NodeDiff { is_written, is_removed, below: Comparison { written, removed } } = diff;
        if is_written || !written.is_empty() {
            self.written.push(Branch { element: element(), is_member: is_written, below: written });
        }
        if is_removed || !removed.is_empty() {
            self.removed.push(Branch { element: element(), is_member: is_removed, below: removed });
        }
    }

    fn finish(self) -> Comparison {
        Comparison { written: self.written.into(), removed: self.removed.into() }
    }
}

fn diff_node(schema: SchemaRef, old: Option<&Value>, new: Option<&Value>) -> NodeDiff {
    // Fast path: most of an object is unchanged.
    if old == new {
        return NodeDiff::default();
    }

    let has_members = |value| members(value).is_some_and(|members| !members.is_empty());
    let has_items = |value| items(value).is_some_and(|items| !items.is_empty());
    let (differs, below) = match node_kind(schema, old, new) {
        NodeKind::Map if has_members(old) || has_members(new) => {
            (false, diff_members(schema, members(old), members(new)))
        }
        NodeKind::List(list) if has_items(old) || has_items(new) => (false, diff_items(list, [items(old), items(new)])),
        // A container that is empty on both sides is a leaf.
        _ => (!is_same_value(old, new), Comparison::default()),
    };

    NodeDiff::new(old.is_some(), new.is_some(), differs, below)
}

pub(super) fn is_same_value(old: Option<&Value>, new: Option<&Value>) -> bool {
    old.zip(new).is_some_and(|(old, new)| crate::patch::same_value(old, new))
}

fn diff_members(schema: SchemaRef, old: Option<&Map>, new: Option<&Map>) -> Comparison {
    let mut diffs = ChildDiffs::default();
    for (key, old_value) in old.into_iter().flatten() {
        let new_value = new.and_then(|new| new.get(key));
        diffs.record(|| PathElement::Field(key.clone()), diff_node(schema.field(key), Some(old_value), new_value));
    }
    for (key, new_value) in new.into_iter().flatten() {
        if old.is_none_or(|old| !old.contains_key(key)) {
            diffs.record(|| PathElement::Field(key.clone()), diff_node(schema.field(key), None, Some(new_value)));
        }
    }
    diffs.finish()
}

fn diff_items(list: &ListShape, old_and_new: [Option<&Vec<Value>>; 2]) -> Comparison {
    let mut items_by_element: HashMap<PathElement, [Vec<&Value>; 2]> = HashMap::new();
    for (side, items) in old_and_new.into_iter().enumerate() {
        for item in items.into_iter().flatten() {
            items_by_element.entry(element(list, item)).or_default()[side].push(item);
        }
    }

    let mut diffs = ChildDiffs::default();
    for (name, [old_items, new_items]) in items_by_element {
        let diff = if old_items.len() > 1 || new_items.len() > 1 {
            // Items with duplicate keys are owned as a unit.
            NodeDiff::new(!old_items.is_empty(), !new_items.is_empty(), old_items != new_items, Comparison::default())
        } else {
            diff_node(SchemaRef::of(&list.item), old_items.first().copied(), new_items.first().copied())
        };
        diffs.record(|| name.clone(), diff);
    }
    diffs.finish()
}
