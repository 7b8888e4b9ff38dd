//! `docs/api.md` says what is served, made from the registry: this fails when the page says something else.
//!
//! `SKIFF_WRITE_PAGE=1 cargo test -p skiff-api --test page` writes it anew.

use serde_json::{Value, json};
use skiff_api::kinds::{self, Kind};
use skiff_api::openapi::openapi_v3;
use skiff_api::warnings::idle;
use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::path::Path;

const HEAD: &str = "# The API, kind by kind

What each server answers, beside the kinds that users define. This page is made from the registry of kinds; a test fails when it is out of date, and writes it anew with
`SKIFF_WRITE_PAGE=1 cargo test -p skiff-api --test page`.

- **acts**: something is done about it, as in Kubernetes.
- **stored**: it is checked, stored and read back; nothing acts on it yet, and the writer is warned.
- **answered**: it is a question; nothing is stored.

`all` verbs are create, delete, deletecollection, get, list, patch, update and watch; `rw` are get, patch and update. Every other verb is refused (405), every kind that is
not here, too (404). All of these are read and answered in JSON, YAML and protobuf; kinds that users define in JSON and YAML, their metadata in protobuf, too. Parts of a kind on which nothing acts (some volumes of pods) are told in a warning with the write.
";

fn verbs(verbs: &[String]) -> String {
    match verbs.join(", ").as_str() {
        "create, delete, deletecollection, get, list, patch, update, watch" => "all".into(),
        "get, patch, update" => "rw".into(),
        other => other.into(),
    }
}

/// What the published document says of the kind: its first sentence.
fn described(kind: &Kind, documents: &mut BTreeMap<String, Value>) -> String {
    let version = kind.api_version();
    let document = documents.entry(version.clone()).or_insert_with(|| openapi_v3(&version, kinds::builtin()));
    let text = document["components"]["schemas"][kind.openapi_name()]["description"].as_str().unwrap_or_default();
    text.split_once(". ").map_or(text, |(first, _)| first).trim_end_matches('.').to_owned()
}

/// What a write holds that has an effect wherever any write of the kind has.
fn sample() -> Value {
    json!({"spec": {"hostPath": {"path": "/data"}}, "provisioner": "kubernetes.io/no-provisioner"})
}

fn behind(kind: &Kind) -> String {
    if !kind.is_stored() {
        return "answered".into();
    }
    match skiff_api::warnings::without_effect(kind, "", &sample()).first() {
        Some(text) => format!("stored: {}", text.trim_start_matches(idle::PREFIX)),
        None => "acts".into(),
    }
}

fn page() -> String {
    let (mut out, mut documents, mut last) = (HEAD.to_owned(), BTreeMap::new(), String::new());
    for kind in kinds::builtin().served() {
        let version = kind.api_version();
        if version != last {
            let _ = write!(
                out,
                "\n## {version}\n\n| Kind | Verbs | Below it | Behind it | What it is |\n|---|---|---|---|---|\n"
            );
            last = version;
        }
        let below: Vec<String> =
            kind.subresources.iter().map(|sub| format!("`{}` ({})", sub.name, verbs(&sub.verbs))).collect();
        let scope = if kind.namespaced { "" } else { ", of the cluster" };
        let _ = writeln!(
            out,
            "| {} (`{}`{scope}) | {} | {} | {} | {} |",
            kind.kind,
            kind.plural,
            verbs(&kind.verbs),
            below.join(", "),
            behind(kind),
            described(kind, &mut documents),
        );
    }
    out
}

#[test]
fn the_page_says_what_is_served() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/api.md");
    let page = page();
    if std::env::var_os("SKIFF_WRITE_PAGE").is_some() {
        std::fs::write(&path, &page).unwrap();
    }
    let found = std::fs::read_to_string(&path).unwrap_or_default();
    let odd = page.lines().zip(found.lines()).find(|(new, old)| new != old);
    assert!(
        found == page,
        "docs/api.md is out of date, from {odd:?} on: SKIFF_WRITE_PAGE=1 cargo test -p skiff-api --test page"
    );
}
