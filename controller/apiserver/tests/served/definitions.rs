//! CRD lifecycle tests: serving, name conflicts, schemas, multiple versions and deletion.

use crate::support::Cluster;
use crate::support::request::{TestRequest, TestResponse};
use skiff_apiserver::{Event, Select, WatchStream, next_event};
use skiff_json::{Value, json};

const DEFINITIONS: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
const SHIPS: &str = "/apis/sea.example.com/v1/namespaces/default/ships";

async fn admin_request(cluster: &Cluster, method: &str, path: &str, body: Value) -> anyhow::Result<TestResponse> {
    let pair = cluster.user("root", Some("system:masters"))?;
    let body = if body.is_null() { String::new() } else { body.to_string() };
    TestRequest { pair: Some(&pair), method, path, body, ..Default::default() }.execute(cluster).await
}

fn version(name: &str, storage: bool) -> Value {
    let spec = json!({"type": "object", "properties": {"masts": {"type": "integer", "maximum": 3}}});
    let schema = json!({"type": "object", "properties": {"spec": spec}});
    json!({"name": name, "served": true, "storage": storage, "schema": {"openAPIV3Schema": schema}})
}

fn definition(plural: &str, kind: &str) -> Value {
    json!({"apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition", "metadata": {"name": format!("{plural}.sea.example.com")},
        "spec": {"group": "sea.example.com", "scope": "Namespaced", "names": {"plural": plural, "kind": kind},
            "versions": [version("v1beta1", false), version("v1", true)]}})
}

fn ship(version: &str, name: &str, masts: i64) -> Value {
    let metadata = json!({"name": name});
    json!({"apiVersion": format!("sea.example.com/{version}"), "kind": "Ship", "metadata": metadata, "spec": {"masts": masts}})
}

/// Polls until the response satisfies the predicate.
async fn until(cluster: &Cluster, path: &str, wanted: impl Fn(&TestResponse) -> bool) -> anyhow::Result<TestResponse> {
    skiff_test_support::until(path, || async {
        let response = admin_request(cluster, "GET", path, Value::Null).await?;
        anyhow::ensure!(wanted(&response), "{}", response.text);
        Ok(Some(response))
    })
    .await
}

fn condition(reply: &TestResponse, name: &str) -> String {
    let conditions = reply.json()["status"]["conditions"].clone();
    let found = conditions.as_array().into_iter().flatten().find(|c| c["type"] == name).cloned().unwrap_or_default();
    format!("{} {}", found["status"].as_str().unwrap_or_default(), found["reason"].as_str().unwrap_or_default())
}

async fn define_ships(cluster: &Cluster) -> anyhow::Result<()> {
    let created = admin_request(cluster, "POST", DEFINITIONS, definition("ships", "Ship")).await?;
    assert_eq!(created.code, 201, "{}", created.text);
    let is_established = |reply: &TestResponse| condition(reply, "Established").starts_with("True");
    until(cluster, &format!("{DEFINITIONS}/ships.sea.example.com"), is_established).await.map(drop)
}

#[tokio::test]
async fn established_crd_is_served_immediately() -> anyhow::Result<()> {
    let cluster = Cluster::start().await?;
    assert_eq!(admin_request(&cluster, "GET", SHIPS, Value::Null).await?.code, 404);
    define_ships(&cluster).await?;
    // No waiting: an established CRD is usable immediately.
    assert_eq!(admin_request(&cluster, "POST", SHIPS, ship("v1", "brig", 2)).await?.code, 201);

    let rejected = admin_request(&cluster, "POST", SHIPS, ship("v1", "bark", 4)).await?;
    assert!(
        rejected
            .message()
            .contains("spec.masts: Invalid value: 4: spec.masts in body should be less than or equal to 3"),
        "{}",
        rejected.text
    );

    // The other version shows the same object, and discovery prefers the stable one.
    let other =
        admin_request(&cluster, "GET", &format!("{}/brig", SHIPS.replace("v1", "v1beta1")), Value::Null).await?.json();
    assert_eq!((&other["apiVersion"], &other["spec"]["masts"]), (&json!("sea.example.com/v1beta1"), &json!(2)));
    let group = admin_request(&cluster, "GET", "/apis/sea.example.com", Value::Null).await?.json();
    assert_eq!(group["preferredVersion"]["version"], "v1");
    Ok(())
}

/// A second CRD with a conflicting name reports the conflict and is not served.
#[tokio::test]
async fn a_name_belongs_to_one_definition() -> anyhow::Result<()> {
    let cluster = Cluster::start().await?;
    define_ships(&cluster).await?;

    assert_eq!(admin_request(&cluster, "POST", DEFINITIONS, definition("vessels", "Ship")).await?.code, 201);
    let path = format!("{DEFINITIONS}/vessels.sea.example.com");
    let conflicting = until(&cluster, &path, |reply| !condition(reply, "NamesAccepted").trim().is_empty()).await?;
    assert_eq!(
        (condition(&conflicting, "NamesAccepted"), condition(&conflicting, "Established")),
        ("False SingularConflict".into(), "False NotAccepted".into())
    );
    assert_eq!(
        admin_request(&cluster, "GET", "/apis/sea.example.com/v1/namespaces/default/vessels", Value::Null).await?.code,
        404
    );

    // When the first is gone, the name is free.
    assert_eq!(
        admin_request(&cluster, "DELETE", &format!("{DEFINITIONS}/ships.sea.example.com"), Value::Null).await?.code,
        200
    );
    until(&cluster, &path, |reply| condition(reply, "Established").starts_with("True")).await.map(drop)
}

#[tokio::test]
async fn crd_deletion_waits_for_its_objects() -> anyhow::Result<()> {
    let cluster = Cluster::start().await?;
    define_ships(&cluster).await?;

    let mut held = ship("v1", "held", 1);
    held["metadata"]["finalizers"] = json!(["example.com/anchor"]);
    for object in [held, ship("v1", "free", 1)] {
        assert_eq!(admin_request(&cluster, "POST", SHIPS, object).await?.code, 201);
    }

    let path = format!("{DEFINITIONS}/ships.sea.example.com");
    assert_eq!(
        condition(&admin_request(&cluster, "DELETE", &path, Value::Null).await?, "Terminating"),
        "True InstanceDeletionPending"
    );
    until(&cluster, &format!("{SHIPS}/free"), |reply| reply.code == 404).await?;

    // A running operator would otherwise recreate them forever.
    for (method, path) in [("POST", SHIPS.to_owned()), ("PATCH", format!("{SHIPS}/new?fieldManager=me"))] {
        let media = if method == "PATCH" { "application/apply-patch+yaml" } else { "" };
        let pair = cluster.user("root", Some("system:masters"))?;
        let body = ship("v1", "new", 1).to_string();
        let request = TestRequest { pair: Some(&pair), method, path: &path, media, body, ..Default::default() };
        let rejected = request.execute(&cluster).await?;
        let message = "create not allowed while custom resource definition is terminating";
        assert_eq!((rejected.code, rejected.message().as_str()), (405, message), "{method}");
    }

    // The kind stays served so that finalizers can be removed, and the CRD's status shows what it waits for.
    until(&cluster, &path, |reply| condition(reply, "Terminating") == "True InstanceDeletionCheck").await?;
    let remove_finalizers = json!({"metadata": {"finalizers": null}});
    assert_eq!(admin_request(&cluster, "PATCH", &format!("{SHIPS}/held"), remove_finalizers).await?.code, 200);
    until(&cluster, &path, |reply| reply.code == 404).await?;
    until(&cluster, SHIPS, |reply| reply.code == 404).await.map(drop)
}

/// A CRD cannot take a built-in kind's name, and deleting it does not delete built-in objects.
#[tokio::test]
async fn crd_cannot_take_over_built_in_kind() -> anyhow::Result<()> {
    let cluster = Cluster::start().await?;
    let lease = "/apis/coordination.k8s.io/v1/namespaces/default/leases/mine";
    let new_lease = json!({"metadata": {"name": "mine"}, "spec": {"holderIdentity": "me"}});
    assert_eq!(admin_request(&cluster, "POST", lease.trim_end_matches("/mine"), new_lease).await?.code, 201);

    let mut impostor = definition("leases", "Lease");
    let annotations = json!({"api-approved.kubernetes.io": "unapproved, to see what happens"});
    impostor["metadata"] = json!({"name": "leases.coordination.k8s.io", "annotations": annotations});
    impostor["spec"]["group"] = "coordination.k8s.io".into();
    let created = admin_request(&cluster, "POST", DEFINITIONS, impostor).await?;
    assert_eq!(created.code, 201, "{}", created.text);
    let path = format!("{DEFINITIONS}/leases.coordination.k8s.io");
    until(&cluster, &path, |reply| condition(reply, "Established") == "False NotAccepted").await?;

    assert_eq!(admin_request(&cluster, "DELETE", &path, Value::Null).await?.code, 200);
    until(&cluster, &path, |reply| reply.code == 404).await?;
    let remaining = admin_request(&cluster, "GET", lease, Value::Null).await?;
    assert_eq!(
        (remaining.code, &remaining.json()["spec"]["holderIdentity"]),
        (200, &json!("me")),
        "{}",
        remaining.text
    );
    Ok(())
}

#[tokio::test]
async fn rejects_invalid_crd() -> anyhow::Result<()> {
    let cluster = Cluster::start().await?;
    let check = async |what: &str, pointer: &str, value: Value, expect: &str| -> anyhow::Result<()> {
        let mut object = definition("ships", "Ship");
        *object.pointer_mut(pointer).ok_or_else(|| anyhow::anyhow!("no {pointer}"))? = value;
        let reply = admin_request(&cluster, "POST", &format!("{DEFINITIONS}?dryRun=All"), object).await?;
        assert!(reply.code == 422 && reply.message().contains(expect), "{what}: {}", reply.text);
        Ok(())
    };

    check("its name", "/metadata/name", json!("boats.sea.example.com"), "must be spec.names.plural+\".\"+spec.group")
        .await?;
    check(
        "a group without a dot",
        "/spec/group",
        json!("sea"),
        "spec.group: Invalid value: \"sea\": needs a domain with a dot",
    )
    .await?;
    check("no such scope", "/spec/scope", json!("World"), "spec.scope: Unsupported value: \"World\"").await?;
    check(
        "two stored versions",
        "/spec/versions/0/storage",
        json!(true),
        "set `storage` to true on one version and to false on all others",
    )
    .await?;
    check("one version twice", "/spec/versions/0/name", json!("v1"), "two versions have the same name").await?;
    check("no schema", "/spec/versions/1/schema", json!({}), "spec.versions[1].schema.openAPIV3Schema: Required value")
        .await?;
    check(
        "an odd kind",
        "/spec/names/kind",
        json!("a ship"),
        "spec.names.kind: Invalid value: \"a ship\": is not a valid name",
    )
    .await?;

    let schema = "/spec/versions/1/schema/openAPIV3Schema/properties/spec";
    check("a field without a type", schema, json!({}), "each property needs a type").await?;
    let rules = json!([{"rule": "self.sails > 1"}]);
    check(
        "a rule about a field that is not there",
        schema,
        json!({"type": "object", "properties": {"masts": {"type": "integer"}}, "x-kubernetes-validations": rules}),
        "properties[spec].x-kubernetes-validations[0].rule: Invalid value: {\"Rule\":\"self.sails > 1\",",
    )
    .await
}

/// Merge-patches a CRD and expects success.
async fn redefine(cluster: &Cluster, below: &str, patch: Value) -> anyhow::Result<()> {
    let path = format!("{DEFINITIONS}/ships.sea.example.com{below}");
    let changed = admin_request(cluster, "PATCH", &path, patch).await?;
    anyhow::ensure!(changed.code == 200, "{}", changed.text);
    Ok(())
}

/// A default that is added later also applies to older objects on read.
#[tokio::test]
async fn new_default_applies_to_old_objects() -> anyhow::Result<()> {
    let cluster = Cluster::start().await?;
    define_ships(&cluster).await?;
    assert_eq!(admin_request(&cluster, "POST", SHIPS, ship("v1", "brig", 2)).await?.code, 201);

    let mut newer = version("v1", true);
    let sail = json!({"type": "string", "default": "white"});
    newer["schema"]["openAPIV3Schema"]["properties"]["spec"]["properties"]["sail"] = sail;
    newer["selectableFields"] = json!([{"jsonPath": ".spec.sail"}]);
    redefine(&cluster, "", json!({"spec": {"versions": [version("v1beta1", false), newer]}})).await?;

    let path = format!("{SHIPS}/brig");
    let defaulted = json!({"masts": 2, "sail": "white"});
    until(&cluster, &path, |reply| reply.json()["spec"] == defaulted).await?;
    for path in [SHIPS.to_owned(), format!("{SHIPS}?fieldSelector=spec.sail%3Dwhite")] {
        assert_eq!(
            admin_request(&cluster, "GET", &path, Value::Null).await?.json()["items"][0]["spec"],
            defaulted,
            "{path}"
        );
    }

    let watched = admin_request(&cluster, "GET", &format!("{SHIPS}?watch=true&timeoutSeconds=1"), Value::Null).await?;
    assert!(watched.text.contains(r#""spec":{"masts":2,"sail":"white"}"#), "{}", watched.text);
    // Defaulting does not bump the generation.
    assert_eq!(admin_request(&cluster, "GET", &path, Value::Null).await?.json()["metadata"]["generation"], 1);
    Ok(())
}

/// Objects stored in a removed version are readable in a served one.
#[tokio::test]
async fn objects_outlive_their_version() -> anyhow::Result<()> {
    let cluster = Cluster::start().await?;
    define_ships(&cluster).await?;
    let old = SHIPS.replace("v1", "v1beta1");
    let created = admin_request(&cluster, "POST", &old, ship("v1beta1", "brig", 2)).await?;
    assert_eq!((created.code, &created.json()["apiVersion"]), (201, &json!("sea.example.com/v1beta1")));

    redefine(&cluster, "", json!({"spec": {"versions": [version("v1", true)]}})).await?;
    until(&cluster, &old, |reply| reply.code == 404).await?;

    let found = admin_request(&cluster, "GET", &format!("{SHIPS}/brig"), Value::Null).await?.json();
    assert_eq!((&found["apiVersion"], &found["spec"]["masts"]), (&json!("sea.example.com/v1"), &json!(2)));
    assert_eq!(
        admin_request(&cluster, "GET", SHIPS, Value::Null).await?.json()["items"][0]["apiVersion"],
        "sea.example.com/v1"
    );
    Ok(())
}

/// Selectable fields are defined per version.
#[tokio::test]
async fn a_version_has_its_own_selectable_fields() -> anyhow::Result<()> {
    let cluster = Cluster::start().await?;
    define_ships(&cluster).await?;
    let mut old = version("v1beta1", false);
    old["selectableFields"] = json!([{"jsonPath": ".spec.masts"}]);
    redefine(&cluster, "", json!({"spec": {"versions": [old, version("v1", true)]}})).await?;

    for (name, masts) in [("brig", 2), ("bark", 3)] {
        assert_eq!(admin_request(&cluster, "POST", SHIPS, ship("v1", name, masts)).await?.code, 201);
    }

    let by_masts = |version: &str| format!("{}?fieldSelector=spec.masts%3D3", SHIPS.replace("v1", version));
    let found = until(&cluster, &by_masts("v1beta1"), |reply| reply.code == 200).await?.json();
    let names: Vec<_> = found["items"].as_array().into_iter().flatten().map(|item| &item["metadata"]["name"]).collect();
    assert_eq!(names, ["bark"]);
    assert_eq!(admin_request(&cluster, "GET", &by_masts("v1"), Value::Null).await?.code, 400);
    Ok(())
}

/// A watch ends when its kind changes, but not on other CRD updates.
#[tokio::test]
async fn a_watch_ends_with_its_definition() -> anyhow::Result<()> {
    let cluster = Cluster::start().await?;
    define_ships(&cluster).await?;
    let ships = skiff_api::Kind::new("sea.example.com", "v1", "Ship");

    let watch = async || {
        let watch = cluster.admin().watch(&ships, &Select::all(), 0).await;
        watch.map_err(|status| anyhow::anyhow!(status.message))
    };
    let until_closed = async |mut watch: WatchStream| {
        let end = async { while next_event(&mut watch).await.is_some() {} };
        tokio::time::timeout(skiff_test_support::TIMEOUT, end).await
    };

    let mut first = watch().await?;
    let added = json!([{"type": "Odd", "status": "True", "reason": "Test", "message": "", "lastTransitionTime": "2026-01-01T00:00:00Z"}]);
    let current =
        admin_request(&cluster, "GET", &format!("{DEFINITIONS}/ships.sea.example.com"), Value::Null).await?.json();
    let conditions: Vec<Value> =
        current["status"]["conditions"].as_array().into_iter().chain(added.as_array()).flatten().cloned().collect();
    redefine(&cluster, "/status", json!({"status": {"conditions": conditions}})).await?;

    assert_eq!(admin_request(&cluster, "POST", SHIPS, ship("v1", "brig", 2)).await?.code, 201);
    let event = tokio::time::timeout(skiff_test_support::TIMEOUT, next_event(&mut first)).await?;
    assert!(matches!(&event, Some(Event::Added(ship)) if ship["metadata"]["name"] == "brig"), "{event:?}");

    redefine(&cluster, "", json!({"spec": {"versions": [version("v1", true)]}})).await?;
    until_closed(first).await?;

    let second = watch().await?;
    assert_eq!(
        admin_request(&cluster, "DELETE", &format!("{DEFINITIONS}/ships.sea.example.com"), Value::Null).await?.code,
        200
    );
    until_closed(second).await?;
    Ok(())
}

/// The final deletions cannot be watched again once the kind is gone.
#[tokio::test]
async fn slow_watch_receives_final_deletions() -> anyhow::Result<()> {
    let cluster = Cluster::start().await?;
    define_ships(&cluster).await?;
    for name in ["bark", "brig"] {
        assert_eq!(admin_request(&cluster, "POST", SHIPS, ship("v1", name, 1)).await?.code, 201);
    }

    let ships = skiff_api::Kind::new("sea.example.com", "v1", "Ship");
    let watch = cluster.admin().watch(&ships, &Select::all(), 0).await;
    let mut watch = watch.map_err(|status| anyhow::anyhow!(status.message))?;

    assert_eq!(
        admin_request(&cluster, "DELETE", &format!("{DEFINITIONS}/ships.sea.example.com"), Value::Null).await?.code,
        200
    );
    until(&cluster, SHIPS, |reply| reply.code == 404).await?;

    // Only now does it read.
    let mut events = Vec::new();
    let reading = async {
        while let Some(event) = next_event(&mut watch).await {
            let (change, ship) = match event {
                Event::Added(ship) => ("added", ship),
                Event::Deleted(ship) => ("deleted", ship),
                other => anyhow::bail!("{other:?}"),
            };
            events.push(format!("{change} {}", ship["metadata"]["name"].as_str().unwrap_or_default()));
        }
        Ok(())
    };
    tokio::time::timeout(skiff_test_support::TIMEOUT, reading).await??;

    assert_eq!(events, ["added bark", "added brig", "deleted bark", "deleted brig"]);
    Ok(())
}

/// A CRD update requires a resourceVersion.
#[tokio::test]
async fn crd_update_requires_resource_version() -> anyhow::Result<()> {
    let cluster = Cluster::start().await?;
    define_ships(&cluster).await?;
    let path = format!("{DEFINITIONS}/ships.sea.example.com");
    let rejected = admin_request(&cluster, "PUT", &path, definition("ships", "Ship")).await?;
    assert!(
        rejected.code == 422 && rejected.message().ends_with("must be specified for an update"),
        "{}",
        rejected.text
    );
    Ok(())
}
