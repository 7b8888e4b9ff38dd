//! Finds the lists and maps of a seed and of its schema, and builds objects in which some of them are long.
//!
//! `seeds.yaml` describes the placeholders.

use skiff_api::schema::{Shape, TypeDef};
use skiff_json::{Map, Value, json};
use std::collections::{BTreeMap, BTreeSet};

#[derive(Clone)]
pub struct List {
    /// A JSON pointer into the seed's objects.
    pub path: String,
    /// For a list that the seed lacks: the first missing field on its path, and a value for that field.
    addition: Option<(String, Value)>,
}

impl List {
    pub fn is_in_seed(&self) -> bool {
        self.addition.is_none()
    }
}

/// The lists that a seed spells out.
pub fn of_seed(value: &Value, path: &str, found: &mut Vec<List>) {
    let is_list = match value {
        Value::Array(_) => !path.is_empty(),
        Value::Object(members) => members.keys().any(|key| key.contains('$')),
        Value::String(text) => text.ends_with(','),
        _ => false,
    };
    if is_list {
        found.push(List { path: path.into(), addition: None });
    }

    for (index, item) in value.as_array().into_iter().flatten().enumerate() {
        of_seed(item, &format!("{path}/{index}"), found);
    }
    for (key, member) in value.as_object().into_iter().flatten() {
        of_seed(member, &format!("{path}/{key}"), found);
    }
}

/// The other lists of a seed's first object. A type's list counts once, and a pod spec's only in a pod.
pub fn of_schema(schema: &TypeDef, objects: &Value) -> Vec<List> {
    let mut lists = Vec::new();
    for (path, sample) in samples(schema, &mut BTreeSet::new()) {
        let mut prefixes = (1..=path.len()).map(|length| format!("/{}", path[..length].join("/")));
        let Some(missing) = prefixes.find(|prefix| objects[0].pointer(prefix).is_none()) else { continue };

        let value = sample.pointer(&missing).expect("a sample has its list").clone();
        lists.push(List { path: format!("/0/{}", path.join("/")), addition: Some((format!("/0{missing}"), value)) });
    }
    lists
}

/// The path of each list below a type, with the smallest object that has an item there.
fn samples(schema: &TypeDef, visited: &mut BTreeSet<String>) -> Vec<(Vec<String>, Value)> {
    let mut found = Vec::new();
    if schema.name.ends_with(".PodTemplateSpec") || !visited.insert(schema.name.to_string()) {
        return found;
    }

    // An editor cannot write a status, and validation has always allowed only two IP families.
    for field in schema.fields.iter().filter(|field| field.name != "status" && field.name != "ipFamilies") {
        let name = field.name.to_string();
        let mut add = |rest: Vec<String>, value: Value| {
            let mut object = required_fields(schema);
            object[name.as_str()] = value;
            if name == "values" {
                object["operator"] = json!("In");
            }
            found.push(([vec![name.clone()], rest].concat(), object));
        };

        if matches!(field.shape, Shape::List(_) | Shape::Map(_)) {
            add(Vec::new(), sample(&name, &field.shape));
        }
        for (path, value) in field.shape.item().object().map(|inner| samples(inner, visited)).unwrap_or_default() {
            match field.shape {
                Shape::List(_) => add([vec!["0".into()], path].concat(), json!([value])),
                _ => add(path, value),
            }
        }
    }
    found
}

fn required_fields(schema: &TypeDef) -> Value {
    let fields = schema.fields.iter().filter(|field| field.required || field.name == "name");
    Value::Object(fields.map(|field| (field.name.to_string(), sample(&field.name, &field.shape))).collect())
}

fn sample(name: &str, shape: &Shape) -> Value {
    match shape {
        Shape::String | Shape::Any => json!(match name {
            "operator" => "Exists",
            "apiVersion" => "v1",
            "ip" | "nameservers" => "$ip",
            "finalizers" => "example.org/n$",
            _ => "n$",
        }),
        Shape::Int32 | Shape::Int64 | Shape::Number | Shape::IntOrString => json!(1),
        Shape::Quantity => json!("1"),
        Shape::Bytes => json!("YQ=="),
        Shape::Bool => json!(false),
        Shape::Duration => json!("1s"),
        Shape::Time | Shape::MicroTime => json!("2026-01-01T00:00:00.000000Z"),
        Shape::Object(inner) => required_fields(inner.get()),
        Shape::Map(map) => json!({"n$": sample(name, &map.value)}),
        Shape::List(list) => json!([sample(name, &list.item)]),
    }
}

/// The seed's objects, with each of these lists repeated as often as `lengths` says.
pub fn grow(objects: &Value, lists: &[&List], lengths: [usize; 2]) -> Vec<Value> {
    let mut template = objects.clone();
    for (path, value) in lists.iter().filter_map(|list| list.addition.as_ref()) {
        let (parent, field) = path.rsplit_once('/').expect("a pointer");
        merge(&mut template.pointer_mut(parent).expect("a field of the seed")[field], value);
    }

    let mut by_path = BTreeMap::new();
    for (list, length) in lists.iter().zip(lengths) {
        by_path.insert(list.path.clone(), length);
        // A workload is valid only if its template has the labels of its selector.
        by_path.insert(list.path.replace("/spec/selector/matchLabels", "/spec/template/metadata/labels"), length);
    }

    let grown = Growth { lengths: by_path }.expand(&template, "", 0);
    grown.as_array().cloned().unwrap_or_default()
}

fn merge(into: &mut Value, from: &Value) {
    match (into, from) {
        (Value::Array(into), Value::Array(from)) => merge(&mut into[0], &from[0]),
        (into @ Value::Object(_), Value::Object(from)) => {
            from.iter().for_each(|(key, value)| merge(&mut into[key.as_str()], value));
        }
        (into, from) => *into = from.clone(),
    }
}

/// An inner list grows in only one item of an outer one, with numbers of its own, so the object grows linearly.
struct Growth {
    lengths: BTreeMap<String, usize>,
}

impl Growth {
    /// The item with the number 0 comes last, since other objects refer to it and a search then takes longest.
    fn expand(&self, value: &Value, path: &str, offset: usize) -> Value {
        let length = self.lengths.get(path).copied().unwrap_or(1);
        let numbers = offset + 1..offset + length;
        let inner = |step: &str, value| self.expand(value, &format!("{path}/{step}"), offset + length - 1);

        match value {
            Value::Array(items) => {
                let copies = numbers.flat_map(|number| items.iter().map(move |item| numbered(item, number)));
                copies.chain(items.iter().enumerate().map(|(index, item)| inner(&index.to_string(), item))).collect()
            }
            Value::Object(members) => {
                let mut object = Map::new();
                for (key, member) in members {
                    for number in numbers.clone().take_while(|_| key.contains('$')) {
                        object.insert(fill(key, number), numbered(member, number));
                    }
                    object.insert(fill(key, 0), inner(key, member));
                }
                Value::Object(object)
            }
            Value::String(text) if text.ends_with(',') => {
                Vec::from_iter(numbers.chain([0]).map(|number| fill(text, number))).join(",").into()
            }
            _ => numbered(value, 0),
        }
    }
}

fn numbered(value: &Value, number: usize) -> Value {
    match value {
        Value::Array(items) => items.iter().map(|item| numbered(item, number)).collect(),
        Value::Object(members) => {
            members.iter().map(|(key, member)| (fill(key, number), numbered(member, number))).collect()
        }
        Value::String(text) if text == "$port" => json!(11_000 + number % 54_000),
        Value::String(text) => fill(text, number).into(),
        _ => value.clone(),
    }
}

fn fill(text: &str, number: usize) -> String {
    let Some((before, after)) = text.trim_end_matches(',').split_once('$') else { return text.into() };

    match after.strip_prefix("ip") {
        // Adjacent addresses would merge into one range.
        Some(after) => format!("{before}{}{after}", std::net::Ipv4Addr::from(0xC612_0001 + 2 * number as u32)),
        None => format!("{before}{number}{after}"),
    }
}
