//! CRD benchmark: memory, time until served and restart time with a thousand CRDs, as a cloud provider's operator
//! installs.

use super::folder;
use super::samples::{ResultTable, Samples};
use super::server::BenchServer;
use anyhow::bail;
use futures_util::future::try_join_all;
use skiff_client::Api;
use skiff_json::{Map, Value, json};
use std::time::{Duration, Instant};

const GROUP: &str = "bench.example.com";
const DEFINITIONS: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
/// Number of concurrent clients.
const CLIENTS: usize = 8;
/// Fields of each schema, in groups of ten.
const FIELDS: usize = 100;
const TIMEOUT: Duration = Duration::from_secs(30);

pub async fn measure(count: usize, rest: Duration, table: &mut ResultTable) -> anyhow::Result<()> {
    let mut server = BenchServer::start(&folder("definitions")).await?;
    tokio::time::sleep(rest).await;
    let before = server.used()?;
    table.once("no CRDs", format!("{:.0} MB", before.memory_mb));

    let start = Instant::now();
    let clients = (0..CLIENTS).map(|first| {
        let api = server.api.clone();
        async move {
            for n in (first..count).step_by(CLIENTS) {
                api.post(DEFINITIONS, &definition(n)).await?;
            }
            anyhow::Ok(())
        }
    });
    try_join_all(clients).await?;
    served(&server.api, count - 1).await?;
    let elapsed = start.elapsed();

    let mut serve_latencies = Samples::default();
    for n in count..count + 20 {
        server.api.post(DEFINITIONS, &definition(n)).await?;
        let responded_at = Instant::now();
        served(&server.api, n).await?;
        serve_latencies.add(responded_at.elapsed());
    }

    tokio::time::sleep(rest).await;
    let after = server.used()?;
    let growth_mb = after.memory_mb - before.memory_mb;
    table.once(
        &format!("{count} CRDs created and served"),
        format!("{:.1} s, {growth_mb:.0} MB more", elapsed.as_secs_f64()),
    );
    table.times("one more CRD: response to served", &serve_latencies);

    let start = Instant::now();
    server = server.restart().await?;
    served(&server.api, count - 1).await?;
    let elapsed = start.elapsed();

    tokio::time::sleep(rest).await;
    let growth_mb = server.used()?.memory_mb - before.memory_mb;
    table.once("restart with all CRDs", format!("{:.1} s, {growth_mb:.0} MB more", elapsed.as_secs_f64()));
    Ok(())
}

/// Waits until the custom resource can be listed.
async fn served(api: &Api, n: usize) -> anyhow::Result<()> {
    let path = format!("/apis/{GROUP}/v1/things{n}");
    let start = Instant::now();
    while api.get(&path).await.is_err() {
        if start.elapsed() > TIMEOUT {
            bail!("{path} is not served after {} s", TIMEOUT.as_secs());
        }
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    Ok(())
}

/// Builds a CRD with a hundred described spec fields, like a generated one.
fn definition(n: usize) -> Value {
    let field = |n: usize| {
        let text = format!(
            "Field {n} of the specification, which says how the provider is to set up this part of the resource."
        );
        (format!("field{n}"), json!({"type": "string", "description": text, "maxLength": 253}))
    };
    let group = |first: usize| {
        let fields: Map = (first..first + 10).map(field).collect();
        (format!("part{first}"), json!({"type": "object", "properties": fields}))
    };

    let spec: Map = (0..FIELDS).step_by(10).map(group).collect();
    let schema = json!({"type": "object", "properties": {
        "spec": {"type": "object", "properties": spec}, "status": {"type": "object", "x-kubernetes-preserve-unknown-fields": true}}});

    json!({
        "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
        "metadata": {"name": format!("things{n}.{GROUP}")},
        "spec": {
            "group": GROUP, "scope": "Cluster",
            "names": {"plural": format!("things{n}"), "singular": format!("thing{n}"), "kind": format!("Thing{n}"), "listKind": format!("Thing{n}List")},
            "versions": [{"name": "v1", "served": true, "storage": true, "subresources": {"status": {}}, "schema": {"openAPIV3Schema": schema}}],
        },
    })
}
