//! Lint that finds import cycles among the files of a crate. Files in a cycle cannot be read or tested separately.
//!
//! A file imports another through a `use` or a path that starts with `crate`, `super` or `self`. A re-export counts as
//! an import of the defining file. Test-only code is ignored.

use super::source;
use super::tree::{Modules, Tree};
use std::collections::{BTreeMap, BTreeSet};

/// Maps each file to the files that it imports.
pub type Imports = BTreeMap<String, BTreeSet<String>>;

pub fn imports(tree: &Tree, modules: &Modules) -> Imports {
    let code: BTreeMap<&str, String> = modules
        .values()
        .map(|place| (place.file.as_str(), source::without_tests(&tree.files[&place.file].code)))
        .collect();
    let crate_ = Crate {
        modules,
        imported_names: modules
            .iter()
            .map(|(module, place)| (module.as_slice(), imported_names(&code[place.file.as_str()])))
            .collect(),
    };
    let mut imports = Imports::new();
    for (module, place) in modules.iter().filter(|(_, place)| !place.test) {
        let code = &code[place.file.as_str()];
        let children: Vec<&str> = modules
            .keys()
            .filter(|child| child.len() == module.len() + 1 && child.starts_with(module))
            .map(|child| child[module.len()].as_str())
            .collect();
        // A re-export from a child module is not a dependency unless the file also uses it.
        let own = (!children.is_empty()).then(|| without_declarations(code));
        let is_used = |path: &Vec<String>| match (&own, path.last()) {
            (Some(own), Some(name)) => source::words(own, name).next().is_some(),
            _ => true,
        };
        let found = paths(code, &children).into_iter().filter(is_used);
        let found = found.filter_map(|path| crate_.resolve(module, &path)).filter(|file| *file != place.file);
        imports.insert(place.file.clone(), found.collect());
    }
    imports
}

/// Maps each name that a file imports with `use` to its path.
fn imported_names(code: &str) -> BTreeMap<String, Vec<String>> {
    let mut found = Vec::new();
    for at in source::words(code, "use") {
        branch(code, at + "use".len(), &mut Vec::new(), &mut found);
    }
    found.into_iter().filter_map(|path| Some((path.last()?.clone(), path))).collect()
}

/// Returns the code without its `use` and `mod` declarations.
fn without_declarations(code: &str) -> String {
    let mut kept = code.to_owned();
    for at in source::words(code, "use").chain(source::words(code, "mod")) {
        let end = code[at..].find([';', '{']).map_or(code.len(), |length| at + length);
        let end = if code[end..].starts_with('{') && code[at..].starts_with("use") {
            source::closing(code, end)
        } else {
            end
        };
        kept.replace_range(at..end, &" ".repeat(end - at));
    }
    kept
}

/// Returns the cycles, each as an ordered list of files. Overlapping cycles are merged.
pub fn cycles(imports: &Imports) -> Vec<Vec<&str>> {
    let mut left: BTreeSet<&str> = imports.keys().map(String::as_str).collect();
    let mut found = Vec::new();
    while let Some(first) = left.pop_first() {
        let cycle: Vec<&str> = std::iter::once(first)
            .chain(
                left.iter().copied().filter(|other| reaches(imports, first, other) && reaches(imports, other, first)),
            )
            .collect();
        left.retain(|file| !cycle.contains(file));
        if cycle.len() > 1 {
            found.push(cycle);
        }
    }
    found
}

/// Merges the files of each module directly in `folder`, and keeps the imports between those modules.
///
/// Two folders can import each other although no two of their files do.
pub fn between_children(imports: &Imports, folder: &str) -> Imports {
    let child = |file: &str| {
        let name = file.strip_prefix(folder)?.split('/').next()?.trim_end_matches(".rs");
        (!["mod", "lib"].contains(&name)).then(|| name.to_owned())
    };

    let mut merged = Imports::new();
    for (file, imported) in imports {
        let Some(from) = child(file) else { continue };
        let others = imported.iter().filter_map(|file| child(file)).filter(|to| *to != from);
        merged.entry(from.clone()).or_default().extend(others);
    }
    merged
}

fn reaches(imports: &Imports, from: &str, to: &str) -> bool {
    let mut seen = BTreeSet::from([from]);
    let mut open = vec![from];
    while let Some(file) = open.pop() {
        for next in imports.get(file).into_iter().flatten() {
            if next == to {
                return true;
            }
            if seen.insert(next) {
                open.push(next);
            }
        }
    }
    false
}

/// Returns the paths that start with `crate`, `super`, `self` or a child module. A `use` tree yields one path per leaf.
pub fn paths(code: &str, children: &[&str]) -> Vec<Vec<String>> {
    let mut found = Vec::new();
    for first in ["crate", "super", "self"].iter().chain(children) {
        for at in source::words(code, first) {
            // `super::super::x` is parsed only from its first segment.
            if !code[..at].trim_end().ends_with("::") && code[at + first.len()..].trim_start().starts_with("::") {
                branch(code, at, &mut Vec::new(), &mut found);
            }
        }
    }
    found
}

/// Parses one branch of a `use` tree from `at` and returns its end offset.
fn branch(code: &str, at: usize, prefix: &mut Vec<String>, found: &mut Vec<Vec<String>>) -> usize {
    let depth = prefix.len();
    let mut at = at;
    loop {
        let spaces = code[at..].len() - code[at..].trim_start().len();
        if code[at + spaces..].starts_with('{') {
            at = leaves(code, at + spaces, prefix, found);
            break;
        }
        let Some((name, end)) = source::name_at(code, at) else {
            found.push(prefix.clone());
            break;
        };
        prefix.push(name.to_owned());
        at = end;
        let rest = code[at..].trim_start();
        if !rest.starts_with("::") {
            found.push(prefix.clone());
            break;
        }
        at += code[at..].len() - rest.len() + 2;
    }
    prefix.truncate(depth);
    at
}

fn leaves(code: &str, open: usize, prefix: &mut Vec<String>, found: &mut Vec<Vec<String>>) -> usize {
    let end = source::closing(code, open);
    let mut at = open + 1;
    while at < end {
        at = branch(code, at, prefix, found).max(at);
        // A glob or an `as` alias after a leaf does not affect which file defines it.
        at = code[at..end].find(',').map_or(end, |comma| at + comma + 1);
        if code[at..end].trim().is_empty() {
            break;
        }
    }
    (end + 1).min(code.len())
}

/// A crate's modules and their imports.
struct Crate<'a> {
    modules: &'a Modules,
    imported_names: BTreeMap<&'a [String], BTreeMap<String, Vec<String>>>,
}

impl Crate<'_> {
    /// Resolves a path in `module` to the defining file: that of the longest module prefix, following re-exports.
    /// Returns `None` for an item of the directory module itself or of another crate.
    fn resolve(&self, module: &[String], path: &[String]) -> Option<String> {
        let mut from = module.to_vec();
        let mut path = path.to_vec();
        // Re-export chains are short.
        for _ in 0..8 {
            let full = full(&from, &path)?;
            let length = (0..=full.len()).rev().find(|length| self.modules.contains_key(&full[..*length]))?;
            let found = &full[..length];
            match full.get(length).and_then(|name| self.imported_names[found].get(name)) {
                Some(next) => (from, path) = (found.to_vec(), next.clone()),
                None => return Some(self.modules[found].file.clone()),
            }
        }
        None
    }
}

/// Makes a path relative to the crate root; `None` if it has nothing after `crate`.
fn full(module: &[String], path: &[String]) -> Option<Vec<String>> {
    let mut rest = path;
    let mut full: Vec<String> = if rest.first()? == "crate" { Vec::new() } else { module.to_vec() };
    while let Some(first) = rest.first() {
        match first.as_str() {
            "crate" | "self" => {}
            "super" => drop(full.pop()),
            _ => break,
        }
        rest = &rest[1..];
    }
    full.extend_from_slice(rest);
    Some(full)
}
