//! Tests of the tidy checks on small sample sources.

use super::{cycles, field_paths, has_module_header, source, tree};
use std::collections::BTreeSet;

#[test]
fn blanks_comments_and_strings() {
    // Blanking preserves length; the comparison ignores the exact spacing.
    let check = |text: &str, expect: &str| {
        let found = source::code(text);
        assert_eq!(found.len(), text.len(), "{text}");
        assert_eq!(found.matches('\n').count(), text.matches('\n').count(), "{text}");
        assert_eq!(found.split_whitespace().collect::<Vec<_>>().join(" "), expect, "{text}");
    };
    check("a // {\nb", "a b");
    check("a /* { /* } */ { */ b", "a b");
    check("f(\"{\\\"}\", x)", "f( , x)");
    check("r#\"a\"b\"# c", "c");
    check("br\"\\\" c", "b c");
    check("for r in r", "for r in r");
    check("'{' 'a '\\'' '\\u{7d}' 'ü'", "'a");
    check("fn f<'a>(x: &'a str) {}", "fn f<'a>(x: &'a str) {}");
    check("r#type", "r#type");
}

#[test]
fn strips_test_only_items() {
    let check = |text: &str, expect: &str| {
        assert_eq!(source::without_tests(text).split_whitespace().collect::<Vec<_>>().join(" "), expect, "{text}")
    };
    check("a; #[cfg(test)] mod tests { fn f() { x } } b;", "a; b;");
    check("#[cfg(test)]\nmod tests; b;", "b;");
    check("#[cfg(test)] #[allow(x)] fn f(a: A, b: B) { x } b;", "b;");
    check("struct S { #[cfg(test)] a: A, b: B }", "struct S { b: B }");
    check("#[cfg(feature = \"x\")] mod a;", "#[cfg(feature = \"x\")] mod a;");
}

#[test]
fn modules_are_found_with_their_paths() {
    let check = |text: &str, expect: &[(&str, Option<&str>)]| {
        let found = tree::declared(text, &source::code(text));
        let found: Vec<_> = found.iter().map(|(name, path, _)| (name.as_str(), path.as_deref())).collect();
        assert_eq!(found, expect, "{text}");
    };
    check("mod a;\npub(crate) mod b;", &[("a", None), ("b", None)]);
    check("mod a { x }", &[]);
    check("// mod a;\n\"mod b;\"", &[]);
    check("#[path = \"../x/a.rs\"]\nmod a; mod b;", &[("a", Some("../x/a.rs")), ("b", None)]);
}

#[test]
fn paths_are_read_leaf_by_leaf() {
    let check = |text: &str, expect: &[&str]| {
        let found: BTreeSet<String> =
            cycles::paths(&source::code(text), &["child"]).iter().map(|path| path.join("::")).collect();
        assert_eq!(found, expect.iter().map(|path| path.to_string()).collect(), "{text}");
    };
    check("use crate::a::B;", &["crate::a::B"]);
    check("use crate::{a::{B, c::D as E}, f, g::*};", &["crate::a::B", "crate::a::c::D", "crate::f", "crate::g"]);
    check("use super::super::a::{self, B};", &["super::super::a::self", "super::super::a::B"]);
    check("let x = crate::a::b(self.c, self::d());", &["crate::a::b", "self::d"]);
    check("use std::a; pub(crate) fn f() {} pub(super) x", &[]);
    check("use child::{a, b::C}; child::d(); my_child::e()", &["child::a", "child::b::C", "child::d"]);
    check("use crate::{\n    a::B,\n};", &["crate::a::B"]);
}

#[test]
fn resolves_reexports_to_the_defining_file() {
    let check = |files: &[(&str, &str)], expect: &[&[&str]]| {
        let file = |(path, text): &(&str, &str)| {
            (path.to_string(), tree::File { path: path.to_string(), text: text.to_string(), code: source::code(text) })
        };
        let tree =
            tree::Tree { root: Default::default(), packages: Vec::new(), files: files.iter().map(file).collect() };
        let imports = cycles::imports(&tree, &tree.modules("src/lib.rs"));
        assert_eq!(cycles::cycles(&imports), expect, "{files:?}");
    };
    let lib = ("src/lib.rs", "mod a; mod b;");
    // A re-export counts as an import of the defining file.
    check(
        &[
            lib,
            ("src/a.rs", "use crate::b::C;"),
            ("src/b/mod.rs", "mod c; pub use c::C;"),
            ("src/b/c.rs", "use crate::a::A;"),
        ],
        &[&["src/a.rs", "src/b/c.rs"]],
    );
    // Code in `mod.rs` counts like that of any other file.
    check(
        &[lib, ("src/a.rs", "use crate::b::B;"), ("src/b/mod.rs", "pub struct B; fn f() { crate::a::g() }")],
        &[&["src/a.rs", "src/b/mod.rs"]],
    );
    // A `mod.rs` and its child that import each other are a cycle too.
    check(
        &[
            lib,
            ("src/a.rs", ""),
            ("src/b/mod.rs", "mod c; struct B; fn f() { c::g() }"),
            ("src/b/c.rs", "use super::B;"),
        ],
        &[&["src/b/c.rs", "src/b/mod.rs"]],
    );
}

#[test]
fn finds_strongly_connected_files() {
    let check = |imports: &[(&str, &[&str])], expect: &[&[&str]]| {
        let imports =
            imports.iter().map(|(from, to)| (from.to_string(), to.iter().map(|to| to.to_string()).collect())).collect();
        assert_eq!(cycles::cycles(&imports), expect, "{imports:?}");
    };
    check(&[("a", &["b"]), ("b", &["c"]), ("c", &[])], &[]);
    check(&[("a", &["b"]), ("b", &["a"])], &[&["a", "b"]]);
    check(&[("a", &["b"]), ("b", &["c"]), ("c", &["d"]), ("d", &["b"])], &[&["b", "c", "d"]]);
    check(&[("a", &["b"]), ("b", &["a", "c"]), ("c", &["d"]), ("d", &["c"])], &[&["a", "b"], &["c", "d"]]);
}

#[test]
fn finds_a_cycle_between_folders_whose_files_have_none() {
    let edges = [("src/a/x.rs", "src/b.rs"), ("src/b/y.rs", "src/a/z.rs"), ("src/c.rs", "src/a/x.rs")];
    let imports = edges.iter().map(|(from, to)| (from.to_string(), [to.to_string()].into())).collect();

    assert!(cycles::cycles(&imports).is_empty());
    assert_eq!(cycles::cycles(&cycles::between_children(&imports, "src/")), [["a", "b"]]);
}

#[test]
fn detects_missing_module_headers() {
    assert!(has_module_header("//! Why this file exists.\nmod a;"));
    assert!(has_module_header("//! Why this\n//! file exists.\n"));
    assert!(!has_module_header("//! Some things.\n"));
    assert!(!has_module_header("// Why this file exists.\n"));
    assert!(!has_module_header("use a;\n//! Why this file exists.\n"));
}

#[test]
fn named_fields_are_looked_up() {
    let types = field_paths::types(&tree::Tree::read().root);
    let check = |text: &str, expect: &[(&str, bool)]| {
        let found = field_paths::named(text, &source::code(text), &["str_at".to_owned()].into());
        let found = found.iter().map(|(_, path)| {
            let words: Vec<_> = path.iter().map(|step| step.as_deref().unwrap_or("*")).collect();
            (words.join("."), types.iter().any(|from| field_paths::leads(from, path)))
        });
        let expect: Vec<_> = expect.iter().map(|(path, known)| (path.to_string(), *known)).collect();
        assert_eq!(found.collect::<Vec<_>>(), expect, "{text}");
    };
    check("str_at(pod, &[\"spec\", \"nodeName\"])", &[("spec.nodeName", true)]);
    check("str_at(pod, &[\"spec\", \"nodeNam\"])", &[("spec.nodeNam", false)]);
    check("str_at(&pod[\"speck\"], &[\"nodeName\"])", &[("speck", false), ("nodeName", true)]);
    check("str_at(pod, &[\"status\", list, \"state\", \"waiting\"])", &[("status.*.state.waiting", true)]);
    check("str_at(pod, &[\"status\", list, \"state\", \"waitin\"])", &[("status.*.state.waitin", false)]);
    check("str_at(pod, &[\"metadata\", \"labels\", \"any\"])", &[("metadata.labels.any", true)]);
    check("pod[\"metadata\"][\"nam\"]; [\"nam\"]; json!({\"a\": [\"nam\"]})", &[("metadata.nam", false)]);
    check("pod.pointer(\"/spec/containers/0/imag\")", &[("spec.containers.imag", false)]);
    check("other(pod, &[\"nam\"])", &[]);
    let readers = field_paths::readers("fn a(x: &X, path: &[&str]) -> Y {} fn b(words: &[&str]) {}");
    assert_eq!(readers, ["a".to_owned()].into());
}
