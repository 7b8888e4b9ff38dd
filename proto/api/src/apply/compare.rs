//! What differs between two typed values, as sets of paths.

use super::path::{Known, PathElement};
use super::set::{Branch, FieldSet};
use super::typed::{Form, element, form, items, members};
use crate::meta;
use crate::schema::ListShape;
use serde_json::{Map, Value};
use std::collections::HashMap;

/// What differs between two values.
#[derive(Debug, Default)]
pub(super) struct Comparison {
    /// What is new, or has another value.
    pub written: FieldSet,
    pub removed: FieldSet,
}

/// What differs, but for the `ignored` paths and all below them.
pub(super) fn compare(known: Known, old: &Value, new: &Value, ignored: &FieldSet) -> Comparison {
    let Comparison { written, removed } = at(known, Some(old), Some(new)).below;
    Comparison { written: written.without_below(ignored), removed: removed.without_below(ignored) }
}

/// What became of one place.
#[derive(Default)]
struct Place {
    is_written: bool,
    is_removed: bool,
    below: Comparison,
}

impl Place {
    /// By whether something was and is there, and whether that differs.
    fn new(was: bool, is: bool, differs: bool, below: Comparison) -> Place {
        Place { is_written: is && (!was || differs), is_removed: was && !is, below }
    }
}

/// The places of one map or list that changed.
#[derive(Default)]
struct Places {
    written: Vec<Branch>,
    removed: Vec<Branch>,
}

impl Places {
    fn note(&mut self, element: impl Fn() -> PathElement, place: Place) {
        let Place { is_written, is_removed, below: Comparison { written, removed } } = place;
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

fn at(known: Known, old: Option<&Value>, new: Option<&Value>) -> Place {
    // Most of an object stays as it was.
    if old.zip(new).is_some_and(|(old, new)| meta::equal(old, new)) {
        return Place::default();
    }
    let has_members = |value| members(value).is_some_and(|members| !members.is_empty());
    let has_items = |value| items(value).is_some_and(|items| !items.is_empty());
    let (differs, below) = match form(known, old, new) {
        Form::Map if has_members(old) || has_members(new) => (false, of_members(known, members(old), members(new))),
        Form::List(list) if has_items(old) || has_items(new) => (false, of_items(list, [items(old), items(new)])),
        // What is empty in both is a leaf, whatever it could hold.
        _ => (!is_same_number(old, new), Comparison::default()),
    };
    Place::new(old.is_some(), new.is_some(), differs, below)
}

fn is_same_number(old: Option<&Value>, new: Option<&Value>) -> bool {
    matches!((old, new), (Some(Value::Number(a)), Some(Value::Number(b))) if a.as_f64() == b.as_f64())
}

fn of_members(known: Known, old: Option<&Map<String, Value>>, new: Option<&Map<String, Value>>) -> Comparison {
    let mut places = Places::default();
    for (key, was) in old.into_iter().flatten() {
        let is = new.and_then(|new| meta::member(new, key));
        places.note(|| PathElement::Field(key.clone()), at(known.field(key), Some(was), is));
    }
    for (key, is) in new.into_iter().flatten() {
        if old.and_then(|old| meta::member(old, key)).is_none() {
            places.note(|| PathElement::Field(key.clone()), at(known.field(key), None, Some(is)));
        }
    }
    places.finish()
}

fn of_items(list: &ListShape, old_and_new: [Option<&Vec<Value>>; 2]) -> Comparison {
    let mut named: HashMap<PathElement, [Vec<&Value>; 2]> = HashMap::new();
    for (side, items) in old_and_new.into_iter().enumerate() {
        items.into_iter().flatten().for_each(|item| named.entry(element(list, item)).or_default()[side].push(item));
    }
    let mut places = Places::default();
    for (name, [was, is]) in named {
        let place = match was.len() > 1 || is.len() > 1 {
            // Items that cannot be told apart are owned as one.
            true => Place::new(!was.is_empty(), !is.is_empty(), was != is, Comparison::default()),
            false => at(Known::of(&list.item), was.first().copied(), is.first().copied()),
        };
        places.note(|| name.clone(), place);
    }
    places.finish()
}
