//! Checks the conventions that clippy cannot: crate edges, import cycles, module headers, line width, dead files,
//! field names, and the declarations of annotations and labels.
//!
//! The lists in `exceptions.rs` may only shrink: an entry that no longer applies fails too.

mod commands;
mod cycles;
mod edges;
mod exceptions;
mod field_paths;
mod keys;
mod self_tests;
mod source;
mod tree;

use std::collections::BTreeSet;
use tree::Tree;

/// The crates whose modules are layers, in every folder.
const LAYERED_CRATES: [&str; 10] = [
    "agent/pods",
    "cli/cluster",
    "cli/machine",
    "cli/operations",
    "cli/projects",
    "cli/restore",
    "controller/apiserver",
    "controller/server",
    "controller/store",
    "proto/api",
];

/// Fails with every fault at once.
fn assert_no_faults(faults: Vec<String>) {
    assert!(faults.is_empty(), "\n  {}\n", faults.join("\n  "));
}

#[test]
fn files_of_a_crate_have_no_import_cycle() {
    let tree = Tree::read();
    let mut faults = Vec::new();
    let mut seen = BTreeSet::new();
    for root in tree.packages.iter().flat_map(|package| tree.roots(package)).filter(|root| root.contains("src/")) {
        let imports = cycles::imports(&tree, &tree.modules(&root));
        for cycle in cycles::cycles(&imports) {
            let known = exceptions::CYCLES.iter().position(|known| cycle.iter().all(|file| known.contains(file)));
            if let Some(known) = known {
                seen.insert(known);
                continue;
            }
            let lines = cycle.iter().map(|file| {
                let to: Vec<_> =
                    imports[*file].iter().filter(|file| cycle.contains(&file.as_str())).map(String::as_str).collect();
                format!("      {file} needs {}", to.join(", "))
            });
            let lines: Vec<_> = lines.collect();
            faults.push(format!(
                "a cycle of {} files: move the shared code into a separate file, or pass it as a parameter\n{}",
                cycle.len(),
                lines.join("\n")
            ));
        }
    }
    for (index, cycle) in exceptions::CYCLES.iter().enumerate().filter(|(index, _)| !seen.contains(index)) {
        faults.push(format!(
            "known cycle {index} ({}, ...) is no more: take it out of tests/tidy/exceptions.rs",
            cycle[0]
        ));
    }
    assert_no_faults(faults);
}

#[test]
fn folders_of_the_large_crates_have_no_import_cycle() {
    let tree = Tree::read();
    let mut faults = Vec::new();

    for root in LAYERED_CRATES {
        let imports = cycles::imports(&tree, &tree.modules(&format!("{root}/src/lib.rs")));
        let folders: BTreeSet<_> = imports.keys().filter_map(|file| Some(&file[..=file.rfind('/')?])).collect();
        assert!(folders.len() > 1, "{root} has no folders");

        for folder in folders {
            for cycle in cycles::cycles(&cycles::between_children(&imports, folder)) {
                let modules = cycle.join(", ");
                faults.push(format!("in {folder}, {modules} import each other: move what they share below them"));
            }
        }
    }
    assert_no_faults(faults);
}

#[test]
fn every_file_has_a_module_header() {
    let faults = Tree::read().files.into_values().filter(|file| !has_module_header(&file.text));
    assert_no_faults(
        faults.map(|file| format!("{}: start it with a `//!` header of more than three words", file.path)).collect(),
    );
}

fn has_module_header(text: &str) -> bool {
    let docs: Vec<_> = text.lines().map_while(|line| line.strip_prefix("//!")).collect();
    docs.iter().flat_map(|line| line.split_whitespace()).count() > 3
}

/// Rustdoc takes half a second for each library, even to find no example.
#[test]
fn libraries_have_no_doctests() {
    let tree = Tree::read();
    let mut faults = Vec::new();

    for package in &tree.packages {
        if package.folder.join("src/lib.rs").exists() && !package.manifest.contains("doctest = false") {
            faults.push(format!("{}: set `doctest = false` under [lib]", package.folder.display()));
        }
    }

    for file in tree.files.values() {
        let lines = file.text.lines().map(str::trim_start);
        let fences = lines.filter_map(|line| line.strip_prefix("/// ```").or(line.strip_prefix("//! ```")));
        if fences.step_by(2).any(|language| language != "text") {
            faults.push(format!("{}: no test runs its example: make it a unit test, or mark it as `text`", file.path));
        }
    }

    assert_no_faults(faults);
}

#[test]
fn every_file_is_part_of_a_crate() {
    let tree = Tree::read();
    let roots = tree.packages.iter().flat_map(|package| tree.roots(package));
    let reached: BTreeSet<String> =
        roots.flat_map(|root| tree.modules(&root).into_values().map(|module| module.file)).collect();
    let dead = tree.files.keys().filter(|path| !reached.contains(*path));
    assert_no_faults(dead.map(|path| format!("{path} is reached by no `mod`: declare it, or delete it")).collect());
}

#[test]
fn every_named_field_is_in_the_published_schemas() {
    let tree = Tree::read();
    let types = field_paths::types(&tree.root);
    let readers: BTreeSet<String> = tree.files.values().flat_map(|file| field_paths::readers(&file.code)).collect();
    let tests = tree.test_files();
    let mut faults = Vec::new();
    let mut seen = BTreeSet::new();
    for file in tree.files.values().filter(|file| file.path.contains("src/") && !tests.contains(&file.path)) {
        let kept = source::without_tests(&file.code);
        for (at, path) in field_paths::named(&file.text, &kept, &readers) {
            if types.iter().any(|from| field_paths::leads(from, &path)) {
                continue;
            }
            let path = path.iter().map(|step| step.as_deref().unwrap_or("*")).collect::<Vec<_>>().join(".");
            let known = exceptions::NOT_KUBERNETES.iter().position(|(folder, known)| {
                file.path.starts_with(folder) && (known.is_empty() || known.contains(&path.as_str()))
            });
            match known {
                Some(known) => drop(seen.insert(known)),
                None => faults.push(format!(
                    "{}:{}: no Kubernetes kind has the field {path}: fix it, or list it in tests/tidy/exceptions.rs",
                    file.path,
                    source::line(&file.text, at)
                )),
            }
        }
    }
    for (_, (folder, paths)) in exceptions::NOT_KUBERNETES.iter().enumerate().filter(|(index, _)| !seen.contains(index))
    {
        faults.push(format!("{folder} no longer uses any of {paths:?}: remove it from tests/tidy/exceptions.rs"));
    }
    assert_no_faults(faults);
}

#[test]
fn nodes_delete_trees_without_recursion() {
    let tree = Tree::read();
    let tests = tree.test_files();
    let is_on_node = |path: &str| path.starts_with("runtime/") || path.starts_with("agent/");
    // That crate handles only Skiff's own files.
    let is_checked = |path: &String| path.contains("src/") && !tests.contains(path) && !path.starts_with("lib/daemon/");

    let files = tree.files.values().filter(|file| is_on_node(&file.path) && is_checked(&file.path));
    let faults = files.filter(|file| source::without_tests(&file.code).contains("fs::remove_dir_all"));
    assert_no_faults(faults.map(|file| format!("{}: use skiff_tree::remove_dir_all", file.path)).collect());
}

/// A poll function that wakes itself returns correct results, so only a count of its polls shows that it spins.
#[test]
fn files_with_a_poll_function_count_its_polls() {
    let tree = Tree::read();
    let tests = tree.test_files();
    let is_product = |path: &String| path.contains("src/") && !path.starts_with("tests/") && !tests.contains(path);
    let has_any = |code: &str, words: [&str; 2]| words.iter().any(|word| source::words(code, word).next().is_some());

    let mut faults = Vec::new();
    for file in tree.files.values().filter(|file| is_product(&file.path)) {
        // Long tests are in a file of their own.
        let tests_path = format!("{}/tests.rs", file.path.trim_end_matches("/mod.rs").trim_end_matches(".rs"));
        let mut tested_in = [file].into_iter().chain(tree.files.get(&tests_path));

        if has_any(&source::without_tests(&file.code), ["Poll", "poll_fn"])
            && !tested_in.any(|file| has_any(&file.code, ["count_polls", "assert_rests"]))
        {
            faults.push(format!("{}: test its poll functions with `count_polls` or `assert_rests`", file.path));
        }
    }
    assert_no_faults(faults);
}

#[test]
fn comments_fit_in_120_columns() {
    let is_too_wide = |line: &str| line.trim_start().starts_with("//") && line.chars().count() > 120;
    let mut faults = Vec::new();
    for file in Tree::read().files.values() {
        let lines = file.text.lines().zip(1..).filter(|(line, _)| is_too_wide(line));
        faults.extend(lines.map(|(_, number)| format!("{}:{number}: wrap this comment", file.path)));
    }
    assert_no_faults(faults);
}
