//! Parser for `schema/types.txt`. The types borrow its text.

use super::{Absent, Field, ListMerge, ListOwnership, ListShape, MapShape, Shape, TypeDef, TypeRef};
use std::collections::HashMap;
use std::sync::Arc;

pub(super) struct Table {
    pub types: Vec<Arc<TypeDef>>,
    pub by_name: HashMap<&'static str, u16>,
}

/// Panics on a malformed line, because the text is compiled in. A test parses all of it.
pub(super) fn parse(text: &'static str) -> Table {
    let mut by_name = HashMap::new();
    for line in text.lines() {
        if let Some(header) = line.strip_prefix('@') {
            let index = u16::try_from(by_name.len()).expect("fewer than 65536 types");
            by_name.insert(header.split(' ').next().unwrap_or(header), index);
        }
    }

    let mut types: Vec<TypeDef> = Vec::with_capacity(by_name.len());
    for line in text.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
        match line.strip_prefix('@') {
            Some(header) => {
                let (name, flags) = header.split_once(' ').unwrap_or((header, ""));
                types.push(TypeDef { name: name.into(), atomic: flags == "atomic", ..TypeDef::default() });
            }
            None => types.last_mut().expect("a type before its fields").fields.push(parse_field(line, &by_name)),
        }
    }

    for def in &mut types {
        def.fields.shrink_to_fit();
    }
    Table { types: types.into_iter().map(Arc::new).collect(), by_name }
}

fn parse_field(line: &'static str, by_name: &HashMap<&'static str, u16>) -> Field {
    let mut tokens = line.split(' ');
    let name = tokens.next().unwrap_or_default();
    let shape_text = tokens.next().unwrap_or_default();
    let mut field = Field {
        name: name.into(),
        shape: parse_shape(shape_text, by_name),
        required: false,
        absent: Absent::Omitted,
        retain_keys: false,
        replaces: false,
    };

    for token in tokens {
        let (key, value) = token.split_once('=').unwrap_or((token, ""));
        match key {
            "req" => field.required = true,
            "zero" => field.absent = Absent::Zero,
            "opt" => field.absent = Absent::Optional,
            "null" => field.absent = Absent::Null,
            "default" => field.absent = Absent::Default(skiff_json::from_str(value).expect("a default is JSON")),
            "retain" => field.retain_keys = true,
            "replace" => field.replaces = true,
            _ => set_merge(&mut field.shape, key, value),
        }
    }

    // A required pointer field is serialized as null when absent.
    if field.required && field.absent == Absent::Omitted {
        field.absent = Absent::Null;
    }
    field
}

fn set_merge(shape: &mut Shape, key: &str, value: &'static str) {
    match (shape, key) {
        (Shape::List(list), "atomic") => list.ownership = ListOwnership::Atomic,
        (Shape::List(list), "set") => list.ownership = ListOwnership::Set,
        (Shape::List(list), "map") => list.ownership = ListOwnership::Map(value.split(',').map(Into::into).collect()),
        (Shape::List(list), "merge") if value.is_empty() => list.merge = ListMerge::Union,
        (Shape::List(list), "merge") => list.merge = ListMerge::Key(value.into()),
        (Shape::Map(map), "atomic") => map.atomic = true,
        // An object's atomicity is recorded on its type, and objects merge by default.
        _ => {}
    }
}

fn parse_shape(text: &'static str, by_name: &HashMap<&'static str, u16>) -> Shape {
    if let Some(inner) = text.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')) {
        let ownership = ListOwnership::Atomic;
        let merge = ListMerge::Replace;
        return Shape::List(Box::new(ListShape { item: parse_shape(inner, by_name), ownership, merge }));
    }
    if let Some(inner) = text.strip_prefix('{').and_then(|rest| rest.strip_suffix('}')) {
        return Shape::Map(Box::new(MapShape { value: parse_shape(inner, by_name), atomic: false, drops_null: false }));
    }

    match text {
        "any" => Shape::Any,
        "string" => Shape::String,
        "bytes" => Shape::Bytes,
        "int32" => Shape::Int32,
        "int64" => Shape::Int64,
        "number" => Shape::Number,
        "bool" => Shape::Bool,
        "time" => Shape::Time,
        "microtime" => Shape::MicroTime,
        "duration" => Shape::Duration,
        "quantity" => Shape::Quantity,
        "intorstring" => Shape::IntOrString,
        name => Shape::Object(TypeRef::Builtin(
            *by_name.get(name).unwrap_or_else(|| panic!("the type {name} is not in the table")),
        )),
    }
}
