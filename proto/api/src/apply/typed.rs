//! Walks over typed values: which paths a value sets, and how one merges into another.
//!
//! Granular maps and keyed lists are walked into; scalars, atomic values and values of any form are leaves.

use super::path::{Known, PathElement};
use super::set::{Branch, FieldSet};
use crate::schema::{Absent, ListOwnership, ListShape, Shape};
use serde_json::{Map, Value};
use std::collections::{HashMap, HashSet};

/// How a place is treated.
pub(super) enum Form<'a> {
    Leaf,
    Map,
    List(&'a ListShape),
}

/// `one` and `other` are the values of the place, before and after, where it has them.
pub(super) fn form<'k>(known: Known<'k>, one: Option<&Value>, other: Option<&Value>) -> Form<'k> {
    match known {
        Known::Open if [one, other].into_iter().flatten().all(Value::is_object) => Form::Map,
        Known::Open => Form::Leaf,
        Known::Type(def) if def.atomic => Form::Leaf,
        Known::Type(_) => Form::Map,
        Known::Shape(Shape::Map(map)) if map.atomic => Form::Leaf,
        Known::Shape(Shape::Map(_)) => Form::Map,
        Known::Shape(Shape::List(list)) if list.ownership == ListOwnership::Atomic => Form::Leaf,
        Known::Shape(Shape::List(list)) => Form::List(list),
        Known::Shape(_) => Form::Leaf,
    }
}

/// The element that names an item of a list.
pub(super) fn element(list: &ListShape, item: &Value) -> PathElement {
    match &list.ownership {
        ListOwnership::Map(keys) => {
            let mut pairs: Vec<(String, Value)> = Vec::with_capacity(keys.len());
            for key in keys {
                let found = item.get(key.as_ref()).filter(|v| !v.is_null()).cloned();
                if let Some(value) = found.or_else(|| key_default(&list.item, key)) {
                    pairs.push((key.to_string(), value));
                }
            }
            pairs.sort_by(|a, b| a.0.cmp(&b.0));
            PathElement::Key(pairs)
        }
        _ => PathElement::Value(item.clone().into()),
    }
}

/// A key that is left out counts with its default.
fn key_default(item: &Shape, key: &str) -> Option<Value> {
    let field = item.object()?.field(key)?;
    match (&field.absent, &field.shape) {
        (Absent::Default(value) | Absent::Kept { default: Some(value), .. }, _) => Some(value.clone()),
        (Absent::Zero, Shape::String) => Some("".into()),
        (Absent::Zero, Shape::Int32 | Shape::Int64) => Some(0.into()),
        _ => None,
    }
}

pub(super) fn members(value: Option<&Value>) -> Option<&Map<String, Value>> {
    value.and_then(Value::as_object)
}

pub(super) fn items(value: Option<&Value>) -> Option<&Vec<Value>> {
    value.and_then(Value::as_array)
}

fn is_empty_map(value: &Value) -> bool {
    value.as_object().is_some_and(Map::is_empty)
}

/// What an applied configuration gets wrong, as paths and reasons.
pub(super) fn check(known: Known, value: &Value) -> Vec<String> {
    let mut found = Vec::new();
    check_at(known, value, &mut Vec::new(), &mut found);
    found
}

fn check_at(known: Known, value: &Value, path: &mut Vec<PathElement>, found: &mut Vec<String>) {
    if value.is_null() {
        return;
    }
    let at = |path: &[PathElement]| path.iter().map(|e| e.to_string()).collect::<String>();
    let expected = |what: &str, path: &[PathElement]| format!("{}: expected {what}, got {}", at(path), go_value(value));
    match known {
        Known::Type(def) => match value {
            Value::Object(map) => {
                let mut keys: Vec<&String> = map.keys().collect();
                keys.sort();
                for key in keys {
                    path.push(PathElement::Field(key.clone()));
                    match def.field(key) {
                        Some(field) => check_at(Known::of(&field.shape), &map[key], path, found),
                        None if def.open => {}
                        None => found.push(format!("{}: field not declared in schema", at(path))),
                    }
                    path.pop();
                }
            }
            _ => found.push(expected("map", path)),
        },
        Known::Shape(Shape::Map(shape)) => match value {
            Value::Object(map) => {
                for (key, member) in map {
                    path.push(PathElement::Field(key.clone()));
                    check_at(Known::of(&shape.value), member, path, found);
                    path.pop();
                }
            }
            _ => found.push(expected("map", path)),
        },
        Known::Shape(Shape::List(shape)) => match value {
            Value::Array(list) => check_list(shape, list, path, found),
            _ => found.push(expected("list", path)),
        },
        Known::Open => {}
        Known::Shape(shape) => {
            let (what, ok) = match shape {
                Shape::String | Shape::Bytes | Shape::Time | Shape::MicroTime | Shape::Duration => {
                    ("string", value.is_string())
                }
                Shape::Int32 | Shape::Int64 | Shape::Number => ("numeric (int or float)", value.is_number()),
                Shape::Bool => ("boolean", value.is_boolean()),
                _ => ("", true),
            };
            if !ok {
                found.push(expected(what, path));
            }
        }
    }
}

fn check_list(shape: &ListShape, list: &[Value], path: &mut Vec<PathElement>, found: &mut Vec<String>) {
    let mut seen = HashSet::new();
    for (i, item) in list.iter().enumerate() {
        if shape.ownership == ListOwnership::Atomic {
            path.push(PathElement::Index(i));
        } else {
            let name = element(shape, item);
            if !seen.insert(name.clone()) {
                let at: String = path.iter().map(|e| e.to_string()).collect();
                found.push(format!("{at}: duplicate entries for key {name}"));
            }
            path.push(name);
        }
        check_at(Known::of(&shape.item), item, path, found);
        path.pop();
    }
}

/// A value as the reference implementation's messages show it.
fn go_value(value: &Value) -> String {
    let inner = match value {
        Value::String(s) => s.clone(),
        Value::Object(_) => "map[]".into(),
        Value::Array(_) => "[]".into(),
        other => other.to_string(),
    };
    format!("&value.valueUnstructured{{Value:{inner}}}")
}

/// The paths that a value sets.
pub(super) fn field_set(known: Known, value: &Value) -> FieldSet {
    match form(known, Some(value), None) {
        Form::Leaf => FieldSet::default(),
        Form::Map => {
            let branch = |(key, member): (&String, &Value)| {
                let below = known.field(key);
                let is_named = matches!(known, Known::Type(def) if def.field(key).is_some());
                let is_leaf = matches!(form(below, Some(member), None), Form::Leaf);
                let is_member = is_leaf || member.is_null() || is_empty_map(member) || !is_named;
                Branch { element: PathElement::Field(key.clone()), is_member, below: field_set(below, member) }
            };
            members(Some(value)).into_iter().flatten().map(branch).collect()
        }
        Form::List(list) => {
            let below = |item| field_set(Known::of(&list.item), item);
            let branch = |item| Branch { element: element(list, item), is_member: true, below: below(item) };
            items(Some(value)).into_iter().flatten().map(branch).collect()
        }
    }
}

/// `config` merged into `live`; what both have is as in `config`.
pub(super) fn merge(known: Known, live: Option<&Value>, config: Option<&Value>) -> Option<Value> {
    let leaf = || config.or(live).cloned();
    match form(known, live, config) {
        _ if live.is_none() || config.is_none() => leaf(),
        Form::Leaf => leaf(),
        Form::Map => {
            let (a, b) = (members(live), members(config));
            if a.is_none_or(Map::is_empty) && b.is_none_or(Map::is_empty) {
                return leaf();
            }
            let mut out = Map::new();
            let keys = a.into_iter().flatten().map(|(k, _)| k);
            let more = b.into_iter().flatten().map(|(k, _)| k).filter(|k| a.is_none_or(|a| !a.contains_key(*k)));
            for key in keys.chain(more) {
                let below = known.field(key);
                if let Some(merged) = merge(below, a.and_then(|m| m.get(key)), b.and_then(|m| m.get(key))) {
                    out.insert(key.clone(), merged);
                }
            }
            Some(Value::Object(out))
        }
        Form::List(list) => {
            let (a, b) = (items(live), items(config));
            if a.is_none_or(Vec::is_empty) && b.is_none_or(Vec::is_empty) {
                return leaf();
            }
            let empty = Vec::new();
            Some(Value::Array(merge_lists(list, a.unwrap_or(&empty), b.unwrap_or(&empty))))
        }
    }
}

/// Items keep the order of `live`; items that `config` names keep the order they have there.
fn merge_lists(list: &ListShape, live: &[Value], config: &[Value]) -> Vec<Value> {
    let left: Vec<PathElement> = live.iter().map(|i| element(list, i)).collect();
    let right: Vec<PathElement> = config.iter().map(|i| element(list, i)).collect();
    let item = Known::of(&list.item);
    // Backwards: of several with one name the first counts.
    let in_live: HashMap<&PathElement, &Value> = left.iter().zip(live).rev().collect();
    let in_config: HashSet<&PathElement> = right.iter().collect();
    let mut shared = right.iter().filter(|name| in_live.contains_key(name));
    let mut next_shared = shared.next();
    let mut done = HashSet::new();
    let mut out = Vec::with_capacity(left.len().max(right.len()));
    let (mut l, mut r) = (0, 0);
    while l < left.len() || r < right.len() {
        if l < left.len() && r < right.len() {
            let name = &left[l];
            if *name == right[r] {
                done.insert(&right[r]);
                out.extend(merge(item, in_live.get(name).copied(), config.get(r)));
                l += 1;
                r += 1;
                next_shared = shared.next();
                continue;
            }
            if in_config.contains(name) && next_shared.is_some_and(|next| next != name) {
                l += 1;
                continue;
            }
        }
        if l < left.len() {
            let name = &left[l];
            if !in_config.contains(name) {
                out.push(live[l].clone());
                l += 1;
                continue;
            }
            if done.contains(&name) {
                l += 1;
            }
        }
        if r < right.len() {
            let name = &right[r];
            done.insert(name);
            out.extend(merge(item, in_live.get(name).copied(), config.get(r)));
            r += 1;
            if next_shared == Some(name) {
                next_shared = shared.next();
            }
        }
    }
    out
}

/// `value` without the paths in `gone`. None when nothing is left of a map or a list.
pub(super) fn remove(known: Known, value: &Value, gone: &FieldSet) -> Option<Value> {
    match form(known, Some(value), None) {
        Form::Leaf => Some(value.clone()),
        Form::Map => {
            let map = members(Some(value))?;
            if map.is_empty() {
                return Some(value.clone());
            }
            let mut out = Map::new();
            for (key, member) in map {
                let left = remove_at(known.field(key), member, gone.branch(&PathElement::Field(key.clone())));
                if let Some(left) = left {
                    out.insert(key.clone(), left);
                }
            }
            (!out.is_empty()).then_some(Value::Object(out))
        }
        Form::List(list) => {
            let all = items(Some(value))?;
            if all.is_empty() {
                return Some(value.clone());
            }
            let left = |item| remove_at(Known::of(&list.item), item, gone.branch(&element(list, item)));
            let out: Vec<Value> = all.iter().filter_map(left).collect();
            (!out.is_empty()).then_some(Value::Array(out))
        }
    }
}

/// What is left of one member or item.
fn remove_at(known: Known, value: &Value, gone: Option<&Branch>) -> Option<Value> {
    match gone {
        Some(branch) if branch.is_member => None,
        Some(branch) => remove(known, value, &branch.below),
        None => Some(value.clone()),
    }
}
