//! Finds Kubernetes field paths written as strings, such as `str_at(pod, &["spec", "nodeName"])`,
//! `pod["spec"]["nodeName"]` or `pod.pointer("/spec/nodeName")`. The compiler cannot check them and a misspelled field
//! reads as absent, so each must exist in the published schemas.
//!
//! A path may start at any type, because it may be applied to any part of an object.

use super::source;
use skiff_api::schema::{Schema, Shape, TypeDef};
use std::collections::BTreeSet;
use std::path::Path;

/// One path segment; `None` if it is not a literal.
pub type Step = Option<String>;

/// Returns the functions that take a field path parameter.
pub fn readers(code: &str) -> BTreeSet<String> {
    let declared = source::words(code, "fn").filter_map(|at| source::name_at(code, at + 2));
    let takes_path = declared.filter(|(_, end)| {
        let open = *end + code[*end..].find('(').unwrap_or_default();
        code[open..source::closing(code, open)].contains("path: &[&str]")
    });
    takes_path.map(|(name, _)| name.to_owned()).collect()
}

/// Returns the field paths in a source file, with their offsets. `code` is `text` with comments and literals blanked.
pub fn named(text: &str, code: &str, readers: &BTreeSet<String>) -> Vec<(usize, Vec<Step>)> {
    let calls = readers.iter().flat_map(|reader| source::words(code, reader)).flat_map(|at| given(text, code, at));
    let mut found: Vec<_> = calls.chain(indexed(text, code)).chain(pointers(text, code)).collect();
    found.sort();
    found.dedup();
    found
}

/// Returns the string lists passed to the call at `at`.
fn given(text: &str, code: &str, at: usize) -> Vec<(usize, Vec<Step>)> {
    let Some((_, open)) = source::name_at(code, at) else { return Vec::new() };
    if !code[open..].starts_with('(') {
        return Vec::new();
    }
    let mut found = Vec::new();
    let mut next = open + 1;
    let end = source::closing(code, open);
    while next < end {
        let list = code[next..].starts_with("&[");
        match code.as_bytes()[next] {
            _ if list => {
                let close = source::closing(code, next + 1);
                let steps = text[next + 2..close].split(',').map(str::trim).filter(|step| !step.is_empty());
                found.push((next, steps.map(literal).collect()));
                next = close + 1;
            }
            // Skip the arguments of nested calls.
            b'(' | b'[' | b'{' => next = source::closing(code, next) + 1,
            _ => next += 1,
        }
    }
    found
}

/// `["a"]["b"]` after a value.
fn indexed(text: &str, code: &str) -> Vec<(usize, Vec<Step>)> {
    let mut found = Vec::new();
    let mut next = 0;
    while let Some(open) = code[next..].find('[').map(|open| next + open) {
        next = open + 1;
        let after_value =
            open > 0 && matches!(code.as_bytes()[open - 1], b')' | b']' | b'_' | b'a'..=b'z' | b'0'..=b'9');
        let mut steps = Vec::new();
        let mut at = open;
        while after_value && code[at..].starts_with('[') {
            let close = source::closing(code, at);
            let Some(step) = literal(text[at + 1..close].trim()) else { break };
            steps.push(Some(step));
            at = close + 1;
        }
        if !steps.is_empty() {
            found.push((open, steps));
            next = at;
        }
    }
    found
}

/// JSON pointers (RFC 6901); list indexes are skipped.
fn pointers(text: &str, code: &str) -> Vec<(usize, Vec<Step>)> {
    let calls = ["pointer", "pointer_mut"].iter().flat_map(|name| source::words(code, name).map(|at| at + name.len()));
    let pointer = |open: usize| {
        let inside = text[open..source::closing(code, open)].strip_prefix('(')?;
        let steps = literal(inside)?.replace("~1", "/");
        let steps = steps.split('/').skip(1).filter(|step| step.parse::<usize>().is_err());
        Some((open, steps.map(|step| Some(step.to_owned())).collect()))
    };
    calls.filter_map(pointer).collect()
}

fn literal(text: &str) -> Step {
    text.strip_prefix('"')?.strip_suffix('"').map(str::to_owned)
}

/// The published types.
pub fn types(root: &Path) -> Vec<&'static TypeDef> {
    let list = std::fs::read_to_string(root.join("proto/api/schema/types.txt")).expect("the list of types");
    let names = list.lines().filter_map(|line| line.strip_prefix('@')?.split_whitespace().next());
    names.map(|name| Schema::by_name(name).unwrap_or_else(|| panic!("{name} is in the list of types"))).collect()
}

/// Whether `path` exists in the type `from`.
pub fn leads(from: &TypeDef, path: &[Step]) -> bool {
    let Some((first, rest)) = path.split_first() else { return true };
    let named = from.fields.iter().filter(|field| first.as_ref().is_none_or(|name| *name == field.name));
    named.into_iter().any(|field| leads_on(&field.shape, rest))
}

fn leads_on(shape: &Shape, path: &[Step]) -> bool {
    match shape.item() {
        _ if path.is_empty() => true,
        Shape::Object(def) => leads(def.get(), path),
        Shape::Map(map) => leads_on(&map.value, &path[1..]),
        Shape::Any => true,
        _ => false,
    }
}
