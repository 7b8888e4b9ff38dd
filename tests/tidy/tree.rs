//! The workspace's packages, source files and module tree, as input to the tidy checks.

use super::source;
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

pub struct File {
    /// Relative to the workspace root.
    pub path: String,
    pub text: String,
    /// `text` with comments and literals blanked; see [`source::code`].
    pub code: String,
}

/// A package: its folder and its manifest.
pub struct Package {
    pub folder: PathBuf,
    pub manifest: String,
}

/// The modules of a binary or library, keyed by path without `crate`. The root module has the empty path.
pub type Modules = BTreeMap<Vec<String>, Module>;

pub struct Module {
    pub file: String,
    /// Whether this module or an ancestor is test-only.
    pub test: bool,
}

pub struct Tree {
    pub root: PathBuf,
    pub packages: Vec<Package>,
    pub files: BTreeMap<String, File>,
}

impl Tree {
    pub fn read() -> Tree {
        let root = PathBuf::from(env!("CARGO_MANIFEST_DIR"));
        let mut tree = Tree { root: root.clone(), packages: Vec::new(), files: BTreeMap::new() };
        tree.walk(&root);
        assert!(
            tree.files.len() > 100,
            "{} holds {} source files: this is not the workspace",
            root.display(),
            tree.files.len()
        );
        tree
    }

    fn walk(&mut self, folder: &Path) {
        let entries = fs::read_dir(folder).unwrap_or_else(|error| panic!("cannot list {}: {error}", folder.display()));
        let mut paths: Vec<_> = entries.map(|entry| entry.expect("an entry of a folder").path()).collect();
        paths.sort();
        for path in paths {
            let name = path.file_name().and_then(|name| name.to_str()).unwrap_or_default();
            if path.is_dir() {
                // Skip build output and hidden directories. A `target` directory that cargo did not create has no
                // `CACHEDIR.TAG`.
                if !name.starts_with('.')
                    && name != "target"
                    && name != "node_modules"
                    && !path.join("CACHEDIR.TAG").exists()
                {
                    self.walk(&path);
                }
            } else if name == "Cargo.toml" {
                self.packages.push(Package { folder: folder.to_owned(), manifest: read(&path) });
            } else if name.ends_with(".rs") {
                let text = read(&path);
                let path = self.relative(&path);
                self.files.insert(path.clone(), File { path, code: source::code(&text), text });
            }
        }
    }

    pub fn relative(&self, path: &Path) -> String {
        path.strip_prefix(&self.root).unwrap_or(path).display().to_string()
    }

    /// Returns the crate root files that cargo auto-discovers in a package.
    pub fn roots(&self, package: &Package) -> Vec<String> {
        let folder = self.relative(&package.folder);
        let inside = |path: &str| -> Option<String> {
            if folder.is_empty() {
                Some(path.to_owned())
            } else {
                path.strip_prefix(&folder)?.strip_prefix('/').map(str::to_owned)
            }
        };
        let is_root = |path: &str| {
            let parts: Vec<_> = path.split('/').collect();
            matches!(
                parts[..],
                ["build.rs"]
                    | ["src", "lib.rs" | "main.rs"]
                    | ["src", "bin", _]
                    | ["tests" | "examples" | "benches", _]
                    | ["tests" | "examples" | "benches", _, "main.rs"]
            )
        };
        self.files.keys().filter(|path| inside(path).is_some_and(|path| is_root(&path))).cloned().collect()
    }

    /// The files that are compiled for tests only.
    pub fn test_files(&self) -> BTreeSet<String> {
        let roots = self.packages.iter().flat_map(|package| self.roots(package));
        let modules = roots.flat_map(|root| self.modules(&root).into_values());
        modules.filter(|module| module.test).map(|module| module.file).collect()
    }

    /// Returns the modules reachable from a root file through `mod` declarations.
    pub fn modules(&self, root: &str) -> Modules {
        let mut found = Modules::new();
        self.reach(root, Vec::new(), false, &mut found);
        found
    }

    fn reach(&self, path: &str, module: Vec<String>, test: bool, found: &mut Modules) {
        let Some(file) = self.files.get(path) else { return };
        let is_root = module.is_empty();
        found.insert(module.clone(), Module { file: path.to_owned(), test });
        let kept = source::without_tests(&file.code);
        for (name, given, at) in declared(&file.text, &file.code) {
            let child = candidates(path, is_root, &name, given.as_deref())
                .into_iter()
                .find(|path| self.files.contains_key(path));
            let Some(child) = child else { continue };
            let mut module = module.clone();
            module.push(name);
            let for_tests = kept[at..].starts_with(' ');
            if !found.contains_key(&module) {
                self.reach(&child, module, test || for_tests, found);
            }
        }
    }
}

/// Returns each `mod name;` declaration in a file, with its `#[path]` value and the offset of `mod`.
pub fn declared(text: &str, code: &str) -> Vec<(String, Option<String>, usize)> {
    let mut found = Vec::new();
    for at in source::words(code, "mod") {
        let Some((name, end)) = source::name_at(code, at + 3) else { continue };
        if !code[end..].trim_start().starts_with(';') {
            continue;
        }
        // The attribute belongs to this item if no other item ends in between.
        let before = &code[..at];
        let start = before.rfind([';', '{', '}']).map_or(0, |at| at + 1);
        let given = code[start..at].find("#[path").map(|found| &text[start + found..at]);
        let given = given.and_then(|attribute| attribute.split('"').nth(1)).map(str::to_owned);
        found.push((name.to_owned(), given, at));
    }
    found
}

/// Returns the paths at which rustc looks for a module's file.
fn candidates(path: &str, is_root: bool, name: &str, given: Option<&str>) -> Vec<String> {
    let (folder, file) = path.rsplit_once('/').unwrap_or(("", path));
    if let Some(given) = given {
        return vec![joined(folder, given)];
    }
    let folder = if is_root || file == "mod.rs" { folder.to_owned() } else { path.trim_end_matches(".rs").to_owned() };
    vec![joined(&folder, &format!("{name}.rs")), joined(&folder, &format!("{name}/mod.rs"))]
}

fn joined(folder: &str, path: &str) -> String {
    let mut parts: Vec<_> = folder.split('/').filter(|part| !part.is_empty()).collect();
    for part in path.split('/') {
        match part {
            ".." => drop(parts.pop()),
            part => parts.push(part),
        }
    }
    parts.join("/")
}

fn read(path: &Path) -> String {
    fs::read_to_string(path).unwrap_or_else(|error| panic!("cannot read {}: {error}", path.display()))
}
