//! Checks that the CPU cost of an API write is linear in object size, by enlarging every list and map of every built-in
//! kind and running each write step.
//!
//! `cargo run --release -p skiff-api --example wide`. A 3 MB body can hold hundreds of thousands of items, so a
//! quadratic rule would block a server thread for minutes. Prints each superlinear step, and fails if there is one.

use skiff_api::schema::{ListOwnership, Shape, TypeDef};
use skiff_api::warnings;
use skiff_api::{Kind, Status, apply, defaults, kinds, patch, strategy, validate};
use skiff_json::{Value, json};
use std::collections::HashSet;
use std::process::ExitCode;
use std::time::{Duration, Instant};

const FEW: usize = 1000;
const MANY: usize = 8 * FEW;
/// Eight times the items take 8 times as long if linear, and 64 times if quadratic.
const GROWTH_MAX: u32 = 28;
/// Shorter times are too noisy to measure.
const MEASURABLE_MIN: Duration = Duration::from_millis(30);

type Step = fn(&Kind, &TypeDef, &Value, Value);

/// Each step gets an old and a new object. The new list is reversed, with half its items replaced.
const STEPS: &[(&str, Step)] = &[
    ("create", |kind, _, _, mut new| {
        defaults::apply_defaults(kind, &mut new);
        strategy::prepare_for_create(kind, &mut new);
        drop(Status::invalid("", "", "", &validate::create(kind, &new)));
    }),
    ("update", |kind, _, old, mut new| {
        strategy::prepare_for_update(kind, &mut new, old);
        drop((validate::update(kind, &new, old), warnings::of(kind, &new, Some(old))));
    }),
    ("status", |kind, _, old, mut new| {
        strategy::prepare_for_status_update(kind, &mut new, old);
        drop(validate::status_update(kind, &new, old));
    }),
    ("patch", |_, schema, old, new| drop(patch::strategic(schema, old, &new))),
    ("apply", |kind, schema, old, new| {
        drop(apply::apply(kind, schema, Some(old), &new, "m", true, "", jiff::Timestamp::UNIX_EPOCH))
    }),
];

/// Collects the paths to lists and maps, visiting shared types only once.
fn collect_paths<'a>(def: &'a TypeDef, path: &[&'a str], seen: &mut HashSet<&'a str>, found: &mut Vec<Vec<&'a str>>) {
    if !seen.insert(&def.name) {
        return;
    }
    for field in &def.fields {
        let path = [path, &[&field.name]].concat();
        if let Some(below) = field.shape.item().object() {
            collect_paths(below, &path, seen, found);
        }
        if matches!(field.shape, Shape::List(_) | Shape::Map(_)) {
            found.push(path);
        }
    }
}

/// A value unique to `n`. Objects get their required fields and `keys`.
fn item(shape: &Shape, keys: &[&str], n: usize) -> Value {
    match shape {
        Shape::Object(def) => {
            let fields = def.get().fields.iter().filter(|f| f.required || f.name == "name" || keys.contains(&&*f.name));
            Value::Object(fields.map(|field| (field.name.to_string(), item(&field.shape, &[], n))).collect())
        }
        Shape::String | Shape::Bytes => format!("a{n:07}").into(),
        Shape::Int32 | Shape::Int64 | Shape::Number | Shape::IntOrString => n.into(),
        Shape::Quantity => n.to_string().into(),
        _ => Value::Null,
    }
}

/// A value with one item per number at the end of the path.
fn widened(shape: &Shape, path: &[&str], numbers: &[usize]) -> Value {
    match (shape, path) {
        (Shape::List(list), []) => {
            let keys = if let ListOwnership::Map(keys) = &list.ownership { &keys[..] } else { &[] };
            let keys: Vec<&str> = keys.iter().map(|key| &**key).collect();
            numbers.iter().map(|n| item(&list.item, &keys, *n)).collect()
        }
        (Shape::Map(map), []) => numbers.iter().map(|n| (format!("a{n}"), item(&map.value, &[], *n))).collect(),
        (Shape::List(list), _) => json!([widened(&list.item, path, numbers)]),
        (_, [name, rest @ ..]) => {
            let mut object = item(shape, &[], 1);
            object[name] = shape.child(name).map_or(Value::Null, |below| widened(below, rest, numbers));
            object
        }
        _ => Value::Null,
    }
}

fn time(kind: &Kind, schema: &TypeDef, path: &[&str], step: Step, count: usize) -> Duration {
    let object = |numbers: Vec<usize>| {
        let wide = schema.field(path[0]).map(|field| widened(&field.shape, &path[1..], &numbers));
        json!({"apiVersion": kind.api_version(), "kind": kind.kind, "metadata": {"name": "a"}, path[0]: wide})
    };
    let (old, new) = (object((1..=count).collect()), object((count / 2..count * 3 / 2).rev().collect()));
    let begun = Instant::now();
    step(kind, schema, &old, new);
    begun.elapsed()
}

fn main() -> ExitCode {
    let (mut seen, mut tried, mut steep) = (HashSet::new(), 0, 0);
    for (kind, schema) in kinds::builtin().served().iter().filter_map(|kind| Some((kind, kind.schema()?))) {
        let mut found = Vec::new();
        collect_paths(schema, &[], &mut seen, &mut found);
        tried += found.len();
        for (path, (name, step)) in found.iter().flat_map(|path| STEPS.iter().map(move |step| (path, step))) {
            let time = |count| time(kind, schema, path, *step, count);
            let is_steep = |many| many > MEASURABLE_MIN && many > time(FEW) * GROWTH_MAX;
            // The machine may be busy, so the result must repeat.
            if (0..3).all(|_| is_steep(time(MANY))) {
                println!("{} {} {name}: {:.0?}, then {:.0?}", kind.kind, path.join("."), time(FEW), time(MANY));
                steep += 1;
            }
        }
    }
    println!("{tried} lists and maps; {steep} steps grow faster than they do");
    ExitCode::from(u8::from(steep > 0))
}
