//! Scenario tests for server-side apply and ownership tracking.

use super::*;
use crate::kinds;
use crate::schema::Schema;
use std::sync::Arc;

fn at(second: i64) -> Timestamp {
    Timestamp::from_second(1_700_000_000 + second).expect("a time")
}

fn config_map() -> (Arc<Kind>, &'static TypeDef) {
    let kind = kinds::by_resource("", "v1", "configmaps").expect("config maps");
    let schema = Schema::by_name("core.v1.ConfigMap").expect("a type");
    (kind, schema)
}

fn deployments() -> (Arc<Kind>, &'static TypeDef) {
    let kind = kinds::by_resource("apps", "v1", "deployments").expect("deployments");
    let schema = Schema::by_name("apps.v1.Deployment").expect("a type");
    (kind, schema)
}

fn data(pairs: Value) -> Value {
    json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "m"}, "data": pairs})
}

/// `manager/operation -> fieldsV1` of an object.
fn owners(object: &Value) -> Value {
    let mut out = Map::new();
    for entry in meta::list_at(object, &["metadata", "managedFields"]) {
        let key = format!("{}/{}", meta::str_at(entry, &["manager"]), meta::str_at(entry, &["operation"]));
        out.insert(key, entry["fieldsV1"].clone());
    }
    Value::Object(out)
}

#[test]
fn leaving_a_field_out_removes_it() {
    let (kind, schema) = config_map();
    let first =
        apply(&kind, schema, None, &data(json!({"a": "1", "b": "1"})), "one", false, "", at(0)).expect("applied");
    assert_eq!(owners(&first), json!({"one/Apply": {"f:data": {"f:a": {}, "f:b": {}}}}));

    let shared =
        apply(&kind, schema, Some(&first), &data(json!({"b": "1"})), "two", false, "", at(1)).expect("same value");
    let released = apply(&kind, schema, Some(&shared), &data(json!({})), "one", false, "", at(2)).expect("let go");
    assert_eq!(released["data"], json!({"b": "1"}), "the other manager keeps its field");

    let emptied = apply(&kind, schema, Some(&released), &data(json!({})), "two", false, "", at(3)).expect("let go");
    assert!(emptied.get("data").is_none_or(|d| d == &json!({})), "{emptied}");
}

#[test]
fn conflicts_are_reported_and_can_be_forced() {
    let (kind, schema) = deployments();
    let config = |replicas: i64| {
        json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "d"}, "spec": {"replicas": replicas,
            "template": {"spec": {"containers": [{"name": "c", "image": "x"}]}}}})
    };
    let applied = apply(&kind, schema, None, &config(1), "one", false, "", at(0)).expect("applied");

    let mut edited = applied.clone();
    edited["spec"]["replicas"] = json!(5);
    track_update(&kind, Some(&applied), &mut edited, "hand", Operation::Update, "", at(1));
    assert_eq!(owners(&edited)["hand/Update"], json!({"f:spec": {"f:replicas": {}}}));

    let rejected = apply(&kind, schema, Some(&edited), &config(1), "one", false, "", at(2)).expect_err("a conflict");
    assert_eq!(rejected.code(), 409);
    assert_eq!(rejected.message, "Apply failed with 1 conflict: conflict with \"hand\" using apps/v1: .spec.replicas");

    let forced = apply(&kind, schema, Some(&edited), &config(1), "one", true, "", at(3)).expect("forced");
    assert_eq!(forced["spec"]["replicas"], 1);
    assert_eq!(owners(&forced).get("hand/Update"), None);

    let left_out = json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "d"}});
    let gone = apply(&kind, schema, Some(&forced), &left_out, "one", false, "", at(4)).expect("let go");
    assert!(gone.pointer("/spec/template").is_none(), "{gone}");
}

#[test]
fn rejects_configuration_that_violates_schema() {
    let (kind, schema) = config_map();
    let check = |config: Value, message: &str| {
        let rejected = apply(&kind, schema, None, &config, "one", false, "", at(0)).expect_err("refused");
        assert_eq!(rejected.message, message);
    };

    let mut unknown = data(json!({}));
    unknown["nothing"] = json!(1);
    check(
        unknown,
        "failed to create typed patch object (/m; /v1, Kind=ConfigMap): .nothing: field not declared in schema",
    );

    let mut managed = data(json!({}));
    managed["metadata"]["managedFields"] = json!([]);
    check(managed, "metadata.managedFields must be nil");
}

#[test]
fn ordinary_writes_own_what_they_change() {
    let (kind, _) = config_map();
    let mut created = data(json!({"a": "1", "b": "1"}));
    track_update(&kind, None, &mut created, "creator", Operation::Update, "", at(0));
    assert_eq!(owners(&created), json!({"creator/Update": {"f:data": {".": {}, "f:a": {}, "f:b": {}}}}));

    let mut put = data(json!({"a": "2", "c": "1"}));
    track_update(&kind, Some(&created), &mut put, "putter", Operation::Update, "", at(1));
    assert_eq!(
        owners(&put),
        json!({"creator/Update": {"f:data": {}}, "putter/Update": {"f:data": {"f:a": {}, "f:c": {}}}})
    );

    let mut reset = data(json!({"a": "2"}));
    reset["metadata"]["managedFields"] = json!([{}]);
    track_update(&kind, Some(&put), &mut reset, "x", Operation::Update, "", at(2));
    assert_eq!(owners(&reset), json!({}), "managed fields are reset, and an untracked object stays untracked");
}

#[test]
fn kubectl_takes_over_client_side_apply() {
    let (kind, schema) = config_map();
    let mut created = data(json!({"a": "1", "b": "1"}));
    meta::set_annotation(&mut created, LAST_APPLIED, &format!("{}\n", data(json!({"a": "1", "b": "1"}))));
    track_update(&kind, None, &mut created, "kubectl-client-side-apply", Operation::Update, "", at(0));

    let rejected = apply(&kind, schema, Some(&created), &data(json!({"a": "2"})), "other", false, "", at(1));
    assert!(rejected.is_err());

    let taken = apply(&kind, schema, Some(&created), &data(json!({"a": "2"})), "kubectl", false, "", at(1))
        .expect("taken over");
    assert_eq!(taken["data"], json!({"a": "2", "b": "1"}));
    assert_eq!(owners(&taken)["kubectl/Apply"], json!({"f:data": {"f:a": {}}}));
}

/// Each pod differs from the one before it in something that the cached fields of a create depend on, or in a value.
#[test]
fn creates_of_similar_objects_own_their_own_fields() {
    let kind = crate::kinds::by_kind("", "v1", "Pod").expect("a kind");
    let owned = |labels: Value, container: Value| {
        let mut pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "p", "labels": labels},
            "spec": {"containers": [container]}});
        track_update(&kind, None, &mut pod, "m", Operation::Update, "", Timestamp::UNIX_EPOCH);
        pod["metadata"]["managedFields"][0]["fieldsV1"].to_string()
    };

    let first = owned(json!({"a": "1"}), json!({"name": "web", "image": "i"}));
    let expected = r#"{"f:metadata":{"f:labels":{".":{},"f:a":{}}},"f:spec":{"f:containers":{"k:{\"name\":\"web\"}":{".":{},"f:image":{},"f:name":{}}}}}"#;
    assert_eq!(first, expected);
    assert_eq!(owned(json!({"a": "2"}), json!({"name": "web", "image": "j"})), first);
    assert_eq!(owned(json!({"b": "2"}), json!({"name": "web", "image": "j"})), first.replace("f:a\"", "f:b\""));
    assert_eq!(owned(json!({"a": "2"}), json!({"name": "db", "image": "j"})), first.replace("web", "db"));
    assert_eq!(owned(json!({"a": "2"}), json!({"name": "web"})), first.replace("\"f:image\":{},", ""));
}

#[test]
fn a_timestamp_that_reorders_the_managers_is_no_change() {
    let entry = |manager: &str, time: &str| json!({"manager": manager, "operation": "Apply", "time": time});
    let object = |entries: [Value; 2]| json!({"metadata": {"managedFields": Value::from_iter(entries)}});
    let old = object([entry("one", "1"), entry("two", "1")]);

    for (second, is_restored) in [("one", true), ("three", false)] {
        let mut new = object([entry("two", "1"), entry(second, "2")]);
        restore_times_if_unchanged(&old, &mut new);

        assert_eq!(new == old, is_restored, "{second}");
    }
}
