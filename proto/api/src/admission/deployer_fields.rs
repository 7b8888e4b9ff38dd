//! Checks an object against the list of fields that a project's credential may set, `schema/deployer.txt`.

use crate::schema::{Shape, TypeDef};
use skiff_json::Value;
use std::collections::HashMap;
use std::sync::LazyLock;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Class {
    Allowed,
    /// Another rule checks its value.
    Ruled,
    Denied,
}

/// By the names of the type and of the field.
type Classes<'t> = HashMap<(&'t str, &'t str), Class>;

const LIST: &str = include_str!("../../schema/deployer.txt");
static CLASSES: LazyLock<Classes<'static>> = LazyLock::new(|| parse(LIST));

fn parse(text: &str) -> Classes<'_> {
    let mut classes = Classes::new();
    let mut type_name = "";

    for word in text.lines().filter(|line| !line.starts_with('#')).flat_map(str::split_whitespace) {
        if word.contains('.') {
            type_name = word;
        } else if let Some(field) = word.strip_prefix('-') {
            classes.insert((type_name, field), Class::Denied);
        } else if let Some(field) = word.strip_prefix('?') {
            classes.insert((type_name, field), Class::Ruled);
        } else {
            classes.insert((type_name, word), Class::Allowed);
        }
    }
    classes
}

/// Whether the list has an entry for the type of a kind.
pub fn is_listed(schema: &TypeDef) -> bool {
    CLASSES.contains_key(&(&*schema.name, "metadata"))
}

/// The path of the first field that is set and not allowed, such as `spec.volumes[0].iscsi`.
pub fn first_denied(schema: &TypeDef, object: &Value) -> Option<String> {
    for field in &schema.fields {
        let value = &object[&*field.name];
        if value.is_null() || value.as_array().is_some_and(Vec::is_empty) {
            continue;
        }

        let below = match CLASSES.get(&(&*schema.name, &*field.name)) {
            Some(Class::Allowed) => denied_in(&field.shape, value),
            Some(Class::Ruled) => None,
            Some(Class::Denied) | None => Some(String::new()),
        };
        if let Some(below) = below {
            return Some(format!("{}{below}", field.name));
        }
    }
    None
}

fn denied_in(shape: &Shape, value: &Value) -> Option<String> {
    match shape {
        Shape::Object(schema) => first_denied(schema.get(), value).map(|path| format!(".{path}")),
        Shape::List(list) => {
            let mut items = value.as_array()?.iter().enumerate();
            items.find_map(|(index, item)| Some(format!("[{index}]{}", denied_in(&list.item, item)?)))
        }
        Shape::Map(map) => {
            let mut members = value.as_object()?.iter();
            members.find_map(|(key, member)| Some(format!("[{key}]{}", denied_in(&map.value, member)?)))
        }
        _ => None,
    }
}

/// The fields that the list does not classify, among those that objects of this type can reach.
pub fn unclassified(schema: &TypeDef) -> Vec<String> {
    let mut missing = Vec::new();
    for field in &schema.fields {
        let inner = match &field.shape {
            Shape::Map(map) => map.value.item(),
            shape => shape.item(),
        };

        match CLASSES.get(&(&*schema.name, &*field.name)) {
            Some(Class::Allowed) => missing.extend(inner.object().into_iter().flat_map(unclassified)),
            Some(Class::Ruled | Class::Denied) => {}
            None => missing.push(format!("{}.{}", schema.name, field.name)),
        }
    }
    missing
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::schema::{Field, Schema};
    use skiff_json::json;

    #[test]
    fn the_list_names_only_fields_that_exist() {
        for (type_name, field) in CLASSES.keys() {
            assert!(Schema::by_name(type_name).and_then(|schema| schema.field(field)).is_some(), "{type_name}.{field}");
        }
    }

    #[test]
    fn a_new_field_is_denied_until_it_is_classified() {
        let mut schema = Schema::by_name("core.v1.PodSpec").unwrap().clone();
        schema.fields.push(Field { name: "hostEverything".into(), ..schema.field("hostPID").unwrap().clone() });

        assert_eq!(unclassified(&schema), ["core.v1.PodSpec.hostEverything"]);
        assert_eq!(first_denied(&schema, &json!({"hostEverything": true})).as_deref(), Some("hostEverything"));
    }
}
