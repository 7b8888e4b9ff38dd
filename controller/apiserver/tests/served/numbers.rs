//! The numbers of a custom resource, through each way of writing it.

use crate::support::Cluster;
use crate::support::request::{TestRequest, as_admin};
use skiff_json::{Value, json};

const SAMPLES: &str = "/apis/example.com/v1/samples";

async fn cluster_with(spec_schema: Value) -> anyhow::Result<Cluster> {
    let cluster = Cluster::start().await?;
    let schema = json!({"openAPIV3Schema": {"type": "object", "properties": {"spec": spec_schema}}});
    let spec = json!({"group": "example.com", "scope": "Cluster", "names": {"kind": "Sample", "plural": "samples"},
        "versions": [{"name": "v1", "served": true, "storage": true, "schema": schema}]});
    let definition = json!({"metadata": {"name": "samples.example.com"}, "spec": spec});
    cluster.create("apiextensions.k8s.io", "customresourcedefinitions", "", definition).await?;

    let is_served = || async { Ok(as_admin(&cluster, "GET", SAMPLES, Value::Null).await?.code == 200) };
    skiff_test_support::until("the kind is served", is_served).await?;
    Ok(cluster)
}

/// Writes `spec` in each way, and compares the stored text.
async fn check(cluster: &Cluster, spec: Value, expected: &str) -> anyhow::Result<()> {
    let pair = cluster.user("root", Some("system:masters"))?;
    let object = json!({"apiVersion": "example.com/v1", "kind": "Sample", "metadata": {"name": "a"}, "spec": spec});
    let path = format!("{SAMPLES}/a?fieldManager=test");

    for (method, target, media, body) in [
        ("POST", SAMPLES, "application/json", object.to_string()),
        ("PATCH", &path, "application/apply-patch+yaml", format!("---\n{object}")),
        ("PATCH", &path, "application/merge-patch+json", object.to_string()),
        (
            "PATCH",
            &path,
            "application/json-patch+json",
            json!([{"op": "add", "path": "/spec", "value": spec}]).to_string(),
        ),
    ] {
        let request = TestRequest { pair: Some(&pair), method, path: target, media, body, ..Default::default() };
        let reply = request.execute(cluster).await?;
        assert!(reply.code < 300, "{media}: {}", reply.text);

        let stored = as_admin(cluster, "GET", &path, Value::Null).await?;
        assert!(stored.text.contains(expected), "{media}: {}", stored.text);
        assert_eq!(stored.json()["metadata"]["generation"], 1, "{media}");
    }
    Ok(())
}

#[tokio::test]
async fn floats_keep_every_bit_in_patches_and_cel() -> anyhow::Result<()> {
    let values: Value = (1..100).map(|step| 1000.0 / (f64::from(step) + 0.1)).collect();
    let rules = json!([{"rule": format!("self == {values}")}]);
    let schema =
        json!({"type": "array", "maxItems": 100, "items": {"type": "number"}, "x-kubernetes-validations": rules});

    check(&cluster_with(schema).await?, values.clone(), &values.to_string()).await
}

#[tokio::test]
async fn whole_floats_become_integers_with_or_without_a_schema() -> anyhow::Result<()> {
    let properties = json!({"a": {"type": "integer"}, "b": {"x-kubernetes-preserve-unknown-fields": true}});
    let schema = json!({"type": "object", "properties": properties, "x-kubernetes-preserve-unknown-fields": true});
    let spec = json!({"a": 3.0, "b": [1e16, 0.5], "c": {"d": -2.0}});

    check(&cluster_with(schema).await?, spec, r#"{"a":3,"b":[10000000000000000,0.5],"c":{"d":-2}}"#).await
}
