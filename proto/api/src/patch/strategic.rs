//! Strategic merge patch, following the Kubernetes documentation and, for ordering, its design notes.
//!
//! In a merged list, items in the patch follow the patch's order and all others follow the server's order. The two
//! sequences are interleaved by server position, with patch items first on ties.

use crate::schema::{ListMerge, Shape, TypeDef};
use crate::status::Status;
use skiff_json::{Map, Value};
use skiff_objects::quote::go_quote;
use std::collections::{HashMap, HashSet};

/// Removes all members that the patch sets to null in one pass, because each single removal shifts the later members.
pub(super) fn remove_nulled(map: &mut Map, patch: &Map) {
    if patch.values().any(Value::is_null) {
        map.retain(|key, _| !patch.get(key).is_some_and(Value::is_null));
    }
}

const DIRECTIVE: &str = "$patch";
const RETAIN_KEYS: &str = "$retainKeys";
const SET_ORDER: &str = "$setElementOrder/";
const DELETE_FROM: &str = "$deleteFromPrimitiveList/";

/// How often one list of a patch may repeat a merge key. Each repetition merges the lists inside that item again.
const REPEATS_MAX: usize = 32;

/// The schema of a map's members: a type's fields, one shape for all members, or unknown.
#[derive(Clone, Copy)]
enum MemberSchema<'a> {
    Type(&'a TypeDef),
    Members(&'a Shape),
    Unknown,
}

impl<'a> MemberSchema<'a> {
    fn of(shape: Option<&'a Shape>) -> Self {
        match shape {
            Some(Shape::Object(def)) => MemberSchema::Type(def.get()),
            Some(Shape::Map(map)) => MemberSchema::Members(&map.value),
            _ => MemberSchema::Unknown,
        }
    }

    fn member(self, key: &str) -> Option<&'a Shape> {
        match self {
            MemberSchema::Type(def) => def.field(key).map(|field| &field.shape),
            MemberSchema::Members(shape) => Some(shape),
            MemberSchema::Unknown => None,
        }
    }

    /// Whether a member is replaced instead of merged.
    fn replaces(self, key: &str) -> bool {
        matches!(self, MemberSchema::Type(def) if def.field(key).is_some_and(|field| field.replaces))
    }
}

/// Merges `patch` into `map`.
pub(super) fn merge_map(map: &mut Map, patch: &Map, def: Option<&TypeDef>) -> Result<(), Status> {
    merge_with_schema(map, patch, def.map_or(MemberSchema::Unknown, MemberSchema::Type))
}

fn merge_with_schema(map: &mut Map, patch: &Map, schema: MemberSchema) -> Result<(), Status> {
    match patch.get(DIRECTIVE) {
        Some(Value::String(directive)) if directive == "replace" => {
            *map = patch.clone();
            map.shift_remove(DIRECTIVE);
            return Ok(());
        }
        Some(Value::String(directive)) if directive == "delete" => {
            map.clear();
            return Ok(());
        }
        Some(Value::String(directive)) if directive == "merge" => {}
        Some(other) => return Err(Status::generic(format!("unknown patch type found: {other}"))),
        None => {}
    }

    retain_keys(map, patch)?;
    remove_nulled(map, patch);
    for (key, value) in patch {
        if key == DIRECTIVE || key == RETAIN_KEYS || key.starts_with(SET_ORDER) {
            continue;
        }
        if let Some(list) = key.strip_prefix(DELETE_FROM) {
            delete_from(map, list, value)?;
            continue;
        }
        // Lists with `$setElementOrder` are merged below.
        if patch.contains_key(&format!("{SET_ORDER}{key}")) {
            continue;
        }
        merge_member(map, key, value, schema)?;
    }

    for (key, order) in patch {
        if let Some(list) = key.strip_prefix(SET_ORDER) {
            merge_ordered(map, list, patch.get(list), order, schema)?;
        }
    }
    Ok(())
}

fn merge_member(map: &mut Map, key: &str, value: &Value, schema: MemberSchema) -> Result<(), Status> {
    if value.is_null() {
        return Ok(());
    }

    let shape = schema.member(key);
    match (map.get_mut(key), value) {
        (Some(Value::Object(current)), Value::Object(patch)) if !schema.replaces(key) => {
            merge_with_schema(current, patch, MemberSchema::of(shape))
        }
        (Some(Value::Array(current)), Value::Array(patch)) => {
            let merged = merge_list(current, patch, shape)?;
            *current = merged;
            Ok(())
        }
        _ => {
            if let Some(stripped) = without_directives(value) {
                map.insert(key.to_string(), stripped);
            } else {
                map.shift_remove(key);
            }
            Ok(())
        }
    }
}

/// Strips nulls and directives from a value that is new to the object.
fn without_directives(value: &Value) -> Option<Value> {
    match value {
        Value::Object(members) => {
            if members.get(DIRECTIVE).and_then(Value::as_str) == Some("delete") {
                return None;
            }
            let mut out = Map::new();
            for (key, member) in members {
                let is_directive = key == DIRECTIVE
                    || key == RETAIN_KEYS
                    || key.starts_with(SET_ORDER)
                    || key.starts_with(DELETE_FROM);
                if !is_directive
                    && !member.is_null()
                    && let Some(stripped) = without_directives(member)
                {
                    out.insert(key.clone(), stripped);
                }
            }
            Some(Value::Object(out))
        }
        Value::Array(items) => {
            let is_replace_directive = |item: &Value| {
                item.as_object().is_some_and(|members| members.len() == 1 && members.contains_key(DIRECTIVE))
            };
            Some(Value::Array(
                items.iter().filter(|item| !is_replace_directive(item)).filter_map(without_directives).collect(),
            ))
        }
        other => Some(other.clone()),
    }
}

fn retain_keys(map: &mut Map, patch: &Map) -> Result<(), Status> {
    let Some(list) = patch.get(RETAIN_KEYS) else { return Ok(()) };
    let invalid_format = || Status::bad_request("$retainKeys must be a list that names every field of its patch");
    let retained_keys: HashSet<&str> =
        list.as_array().ok_or_else(invalid_format)?.iter().filter_map(Value::as_str).collect();
    let is_unlisted = |(key, value): (&String, &Value)| {
        !key.starts_with('$') && !value.is_null() && !retained_keys.contains(&key.as_str())
    };
    if patch.iter().any(is_unlisted) {
        return Err(invalid_format());
    }
    map.retain(|key, _| retained_keys.contains(&key.as_str()));
    Ok(())
}

fn delete_from(map: &mut Map, list: &str, deleted: &Value) -> Result<(), Status> {
    let Some(deleted) = deleted.as_array() else {
        return Err(Status::bad_request("$deleteFromPrimitiveList must be a list"));
    };
    if let Some(Value::Array(current)) = map.get_mut(list) {
        let deleted: HashSet<&Value> = deleted.iter().collect();
        current.retain(|item| !deleted.contains(item));
    }
    Ok(())
}

/// The merge strategy of a list, or `None` if it is replaced.
fn strategy(shape: Option<&Shape>) -> Option<(&ListMerge, &Shape)> {
    match shape {
        Some(Shape::List(list)) if list.merge != ListMerge::Replace => Some((&list.merge, &list.item)),
        _ => None,
    }
}

fn merge_list(current: &[Value], patch: &[Value], shape: Option<&Shape>) -> Result<Vec<Value>, Status> {
    match strategy(shape) {
        None => Ok(patch.iter().filter_map(without_directives).collect()),
        Some((ListMerge::Key(key), item)) => {
            let Some(rest) = apply_item_directives(current, patch, key)? else {
                return Ok(plain_items(patch));
            };

            let mut merged = rest;
            let mut patch_order = Vec::new();
            let mut repeats = HashMap::new();
            let key_and_index = |(index, item): (usize, &Value)| Some((item.get(key.as_ref())?.clone(), index));
            let mut positions: HashMap<Value, usize> =
                merged.iter().enumerate().rev().filter_map(key_and_index).collect();
            for part in patch.iter().filter(|item| item.get(DIRECTIVE).is_none()) {
                let part_map = part
                    .as_object()
                    .ok_or_else(|| Status::generic("a list that is merged by key can hold only objects"))?;
                let id = key_of(part, key)?;
                patch_order.push(id.clone());
                let index = *positions.entry(id).or_insert(merged.len());

                let count = repeats.entry(index).or_insert(0);
                *count += 1;
                if *count > REPEATS_MAX {
                    let detail = format!("a list in the patch has more than {REPEATS_MAX} items with the same {key}");
                    return Err(Status::too_large(&detail));
                }

                match merged.get_mut(index) {
                    Some(Value::Object(existing)) => {
                        merge_with_schema(existing, part_map, MemberSchema::of(Some(item)))?
                    }
                    _ => merged.extend(without_directives(part)),
                }
            }

            Ok(in_order(merged, &patch_order, &keys_of(current, key), |item| item.get(key.as_ref())))
        }
        Some(_) => {
            let mut seen: HashSet<&Value> = current.iter().collect();
            let merged = current.iter().chain(patch.iter().filter(|item| seen.insert(item))).cloned().collect();
            Ok(in_order(merged, patch, current, |item| Some(item)))
        }
    }
}

/// Merges a list that has a `$setElementOrder` directive.
fn merge_ordered(
    map: &mut Map,
    list: &str,
    patch: Option<&Value>,
    order: &Value,
    schema: MemberSchema,
) -> Result<(), Status> {
    let invalid_order = || Status::bad_request("$setElementOrder must be a list that fits the patched one");
    let order = order.as_array().ok_or_else(invalid_order)?;

    let shape = schema.member(list);
    let patch = patch.and_then(Value::as_array);
    let current = map.get(list).and_then(Value::as_array).cloned();
    let merged = match (&current, patch) {
        (None, None) => return Ok(()),
        (Some(current), None) => current.clone(),
        (None, Some(patch)) => merge_list(&[], patch, shape)?,
        (Some(current), Some(patch)) => merge_list(current, patch, shape)?,
    };

    let current = current.unwrap_or_default();
    let ordered = match strategy(shape) {
        Some((ListMerge::Key(key), _)) => {
            let patch_order: Vec<Value> = order.iter().map(|item| key_of(item, key)).collect::<Result<_, _>>()?;
            let positions = positions_of(&patch_order);
            let is_ordered = |item: &Value| {
                item.get(DIRECTIVE).is_some() || item.get(key.as_ref()).is_some_and(|id| positions.contains_key(id))
            };
            if !patch.into_iter().flatten().all(is_ordered) {
                return Err(out_of_order(patch, order, list));
            }
            in_order(merged, &patch_order, &keys_of(&current, key), |item| item.get(key.as_ref()))
        }
        _ => in_order(merged, order, &current, |item| Some(item)),
    };

    map.insert(list.to_string(), Value::Array(ordered));
    Ok(())
}

fn out_of_order(patch: Option<&Vec<Value>>, order: &[Value], list: &str) -> Status {
    let format_list = |items: &[Value]| Value::Array(items.to_vec()).to_string();
    Status::generic(format!(
        "The order in patch list:\n{}\n doesn't match {SET_ORDER}{list} list:\n{}\n",
        format_list(patch.map_or(&[], |items| items)),
        format_list(order)
    ))
}

fn key_of(item: &Value, key: &str) -> Result<Value, Status> {
    item.get(key).cloned().ok_or_else(|| {
        Status::generic(format!("the list item {item} lacks its merge key {}", go_quote(key).trim_matches('"')))
    })
}

fn keys_of(items: &[Value], key: &str) -> Vec<Value> {
    items.iter().filter_map(|item| item.get(key).cloned()).collect()
}

/// Removes the items marked `$patch: delete` from `current`. Returns `None` if there is a `$patch: replace` item.
fn apply_item_directives(current: &[Value], patch: &[Value], key: &str) -> Result<Option<Vec<Value>>, Status> {
    let mut deleted = HashSet::new();
    for item in patch {
        match item.get(DIRECTIVE) {
            None => {}
            Some(Value::String(directive)) if directive == "replace" => return Ok(None),
            Some(Value::String(directive)) if directive == "delete" => {
                deleted.insert(key_of(item, key)?);
            }
            Some(Value::String(directive)) if directive == "merge" => {
                return Err(Status::generic("merging list cannot yet be specified in the patch"));
            }
            Some(other) => return Err(Status::generic(format!("unknown patch type found: {other}"))),
        }
    }
    Ok(Some(current.iter().filter(|item| item.get(key).is_none_or(|id| !deleted.contains(id))).cloned().collect()))
}

/// The items of a replacement list, without directives.
fn plain_items(patch: &[Value]) -> Vec<Value> {
    patch.iter().filter(|item| item.get(DIRECTIVE).is_none()).filter_map(without_directives).collect()
}

/// The first index of each value.
fn positions_of(order: &[Value]) -> HashMap<&Value, usize> {
    order.iter().enumerate().rev().map(|(index, value)| (value, index)).collect()
}

/// Interleaves the patch's items (in patch order) with the others (in server order).
fn in_order(
    items: Vec<Value>,
    patch_order: &[Value],
    server_order: &[Value],
    id: impl Fn(&Value) -> Option<&Value>,
) -> Vec<Value> {
    let patch_order = &positions_of(patch_order);
    let server_order = &positions_of(server_order);
    let position = |order: &HashMap<&Value, usize>, item: &Value| order.get(id(item)?).copied();
    let (mut patched, mut others): (Vec<Value>, Vec<Value>) =
        items.into_iter().partition(|item| position(patch_order, item).is_some());
    patched.sort_by_cached_key(|item| position(patch_order, item));
    others.sort_by_cached_key(|item| position(server_order, item));

    let mut out = Vec::with_capacity(patched.len() + others.len());
    let mut patched = patched.into_iter().peekable();
    let mut others = others.into_iter().peekable();
    while let (Some(other), Some(patched_item)) = (others.peek(), patched.peek()) {
        let is_other_first = match (position(server_order, other), position(server_order, patched_item)) {
            (Some(other_position), Some(patched_position)) => other_position < patched_position,
            _ => false,
        };
        out.extend(if is_other_first { others.next() } else { patched.next() });
    }

    out.extend(others);
    out.extend(patched);
    out
}

#[cfg(test)]
mod tests {
    use crate::patch::strategic;
    use crate::schema::Schema;
    use skiff_json::{Value, json};

    fn check(kind: &str, doc: Value, patch: Value, expected: Value) {
        let group = if kind == "PodDisruptionBudget" { "policy" } else { "" };
        let def = Schema::builtin(group, "v1", kind).expect("a type");
        assert_eq!(strategic(&def, &doc, &patch), Ok(expected), "{patch}");
    }

    fn ports(list: Value) -> Value {
        json!({"spec": {"ports": list}})
    }

    #[test]
    fn lists_are_merged_by_key() {
        let doc = || ports(json!([{"name": "a", "port": 80}, {"name": "b", "port": 53}]));
        check(
            "Service",
            doc(),
            ports(json!([{"port": 80, "targetPort": 1}])),
            ports(json!([{"name": "a", "port": 80, "targetPort": 1}, {"name": "b", "port": 53}])),
        );
        check(
            "Service",
            doc(),
            ports(json!([{"port": 443}])),
            ports(json!([{"port": 443}, {"name": "a", "port": 80}, {"name": "b", "port": 53}])),
        );
        check(
            "Service",
            doc(),
            ports(json!([{"port": 80, "$patch": "delete"}])),
            ports(json!([{"name": "b", "port": 53}])),
        );
        check("Service", doc(), ports(json!([{"port": 1}, {"$patch": "replace"}])), ports(json!([{"port": 1}])));
        check(
            "Service",
            doc(),
            json!({"spec": {"$setElementOrder/ports": [{"port": 53}, {"port": 80}]}}),
            ports(json!([{"name": "b", "port": 53}, {"name": "a", "port": 80}])),
        );
    }

    #[test]
    fn directives_and_patch_strategies_are_honoured() {
        check(
            "ConfigMap",
            json!({"data": {"a": "1", "b": "2"}}),
            json!({"data": {"a": null, "c": "3"}}),
            json!({"data": {"b": "2", "c": "3"}}),
        );
        check(
            "ConfigMap",
            json!({"data": {"a": "1"}}),
            json!({"data": {"$patch": "replace", "c": "3"}}),
            json!({"data": {"c": "3"}}),
        );
        check("ConfigMap", json!({"data": {"a": "1"}}), json!({"data": {"$patch": "delete"}}), json!({"data": {}}));
        check(
            "ConfigMap",
            json!({"metadata": {"finalizers": ["a", "b"]}}),
            json!({"metadata": {"$deleteFromPrimitiveList/finalizers": ["a"], "finalizers": ["c"]}}),
            json!({"metadata": {"finalizers": ["c", "b"]}}),
        );
        check(
            "Pod",
            json!({"spec": {"volumes": [{"name": "v", "emptyDir": {}}]}}),
            json!({"spec": {"volumes": [{"$retainKeys": ["name", "hostPath"], "name": "v", "hostPath": {"path": "/"}}]}}),
            json!({"spec": {"volumes": [{"name": "v", "hostPath": {"path": "/"}}]}}),
        );
        check(
            "Pod",
            json!({"spec": {"tolerations": [{"key": "a"}]}}),
            json!({"spec": {"tolerations": [{"key": "b"}]}}),
            json!({"spec": {"tolerations": [{"key": "b"}]}}),
        );
        check(
            "PodDisruptionBudget",
            json!({"spec": {"selector": {"matchLabels": {"a": "b"}}, "minAvailable": 1}}),
            json!({"spec": {"selector": {"matchLabels": {"c": "d"}}}}),
            json!({"spec": {"selector": {"matchLabels": {"c": "d"}}, "minAvailable": 1}}),
        );
    }
}
