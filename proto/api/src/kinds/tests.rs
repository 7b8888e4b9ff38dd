//! Tests of the built-in kinds against a reference table, and of registry lookups.

use super::*;
use crate::registry::{Kind, storage_version_hash};

/// One line per kind: version and kind, plural and singular, scope, short names, categories, verbs, hash, storage
/// location, subresources.
const FACTS: &str = include_str!("builtin.txt");

fn list(names: &[String]) -> String {
    match names.join(",").as_str() {
        "" => "-".into(),
        "create,delete,deletecollection,get,list,patch,update,watch" => "all".into(),
        "get,patch,update" => "rw".into(),
        other => other.into(),
    }
}

fn facts(kind: &Kind) -> String {
    let or_dash = |text: &str| if text.is_empty() { "-".to_string() } else { text.to_string() };
    let subresources: Vec<String> = kind
        .subresources
        .iter()
        .map(|sub| {
            let own = sub.group.is_empty() && sub.version.is_empty();
            let target_kind =
                if own { sub.kind.clone() } else { format!("{}/{}.{}", sub.group, sub.version, sub.kind) };
            format!("{}:{target_kind}:{}", sub.name, list(&sub.verbs))
        })
        .collect();
    let stored = kind.stored_as.as_ref().map(|(group, plural)| format!("{group}/{plural}")).unwrap_or_default();
    let columns = [
        kind.api_version(),
        kind.kind.clone(),
        kind.plural.clone(),
        kind.singular.clone(),
        if kind.namespaced { "namespaced" } else { "cluster" }.into(),
        list(&kind.short_names),
        list(&kind.categories),
        list(&kind.verbs),
        or_dash(&kind.storage_version_hash),
        or_dash(&stored),
    ];
    columns.into_iter().chain(subresources).collect::<Vec<_>>().join(" ")
}

#[test]
fn builtin_kinds_match_reference_table() {
    let expected: Vec<&str> = FACTS.lines().filter(|line| !line.starts_with('#')).collect();
    let found: Vec<String> = builtin().served().iter().map(|kind| facts(kind)).collect();

    for (found, expected) in found.iter().zip(&expected) {
        assert_eq!(found, expected);
    }
    assert_eq!(found.len(), expected.len());
    assert!(builtin().served().iter().all(|kind| kind.list_kind == format!("{}List", kind.kind)));
}

#[test]
fn storage_hashes_are_the_published_ones() {
    for (group, version, kind, hash) in [
        ("", "v1", "Pod", "xPOwRZ+Yhw8="),
        ("apps", "v1", "Deployment", "8aSe+NMegvE="),
        ("", "v1", "Event", "r2yiGXH7wu8="),
    ] {
        assert_eq!(storage_version_hash(group, version, kind), hash, "{kind}");
    }
}

#[test]
fn every_kind_is_found_by_its_names() {
    let all = builtin();
    for kind in all.served() {
        assert_eq!(all.by_resource(&kind.group, &kind.version, &kind.plural).as_ref(), Some(kind));
        assert_eq!(all.by_kind(&kind.group, &kind.version, &kind.kind).as_ref(), Some(kind));
        let (group, plural) = kind.store_resource();
        assert_eq!(all.stored(group, plural).is_some(), kind.is_stored(), "{kind:?}");
    }

    let events = all.stored("", "events").expect("events are stored");
    assert_eq!(events.group, "");
    for (group, version, kind) in
        [("autoscaling", "v1", "Scale"), ("policy", "v1", "Eviction"), ("authentication.k8s.io", "v1", "TokenRequest")]
    {
        assert!(all.by_kind(group, version, kind).is_none(), "{kind} must not have an API path");
        assert!(all.for_subresource(group, version, kind).is_some_and(|k| k.schema().is_some()), "{kind}");
    }
}

#[test]
fn a_registry_grows_and_shrinks() {
    let boat = |version: &str| Kind::new("boats.example.com", version, "Boat");
    let more = builtin().with(boat("v1")).with(boat("v1beta1"));
    assert_eq!(more.served().len(), builtin().served().len() + 2);
    assert!(builtin().by_kind("boats.example.com", "v1", "Boat").is_none(), "the old one stays as it is");
    assert_eq!(more.stored("boats.example.com", "boats").map(|k| k.version.clone()), Some("v1".into()));

    // Adding the same kind again replaces it.
    let other = more.with(boat("v1").short("bt"));
    assert_eq!(other.served().len(), more.served().len());
    let found = other.by_resource("boats.example.com", "v1", "boats").expect("boats");
    assert_eq!(found.short_names, ["bt"]);

    let fewer = other.without("boats.example.com", "v1", "Boat");
    assert!(fewer.by_resource("boats.example.com", "v1", "boats").is_none());
    assert_eq!(fewer.stored("boats.example.com", "boats").map(|k| k.version.clone()), Some("v1beta1".into()));
}

/// A kind in another group does not inherit the rules of a built-in kind with the same name.
#[test]
fn same_name_in_other_group_gets_no_rules() {
    for (group, name) in [("apps.example.com", "Deployment"), ("example.com", "Event"), ("core.example.com", "Pod")] {
        let kind = Kind::new(group, "v1", name);
        assert!(
            kind.schema().is_none() && !kind.rules.has_other_versions() && kind.rules.pod_template().is_none(),
            "{kind:?}"
        );
        assert!(crate::schema::Schema::builtin(group, "v1", name).is_none(), "{kind:?}");
        assert!(!kind.openapi_name().starts_with("io.k8s."), "{kind:?}");
        let mut object = skiff_json::json!({"metadata": {"name": "x"}, "spec": {"template": {}}});
        crate::defaults::apply_defaults(&kind, &mut object);
        assert_eq!(object, skiff_json::json!({"metadata": {"name": "x"}, "spec": {"template": {}}}));
    }
}

/// Kind-specific behaviour belongs in `Rules`, so no other code may branch on the kind.
#[test]
fn generic_code_does_not_branch_on_kind() {
    fn files(folder: &std::path::Path, found: &mut Vec<std::path::PathBuf>) {
        for entry in std::fs::read_dir(folder).into_iter().flatten().flatten() {
            match entry.path() {
                path if path.is_dir() && path.file_name().is_some_and(|name| name != "kinds") => files(&path, found),
                path if path.extension().is_some_and(|ending| ending == "rs") => found.push(path),
                _ => {}
            }
        }
    }

    let mut all = Vec::new();
    files(&std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("src"), &mut all);
    assert!(all.len() > 50, "{all:?}");

    for path in all {
        let text = std::fs::read_to_string(&path).unwrap_or_default();
        for pattern in ["kind.is(\"", "kind.kind.as_str()", "kind.kind ==", "kind.kind !="] {
            assert!(!text.contains(pattern), "{} tests {pattern}: make it a method of Rules", path.display());
        }
    }
}
