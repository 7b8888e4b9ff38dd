//! The optional admission plugins: AlwaysPullImages, ExtendedResourceToleration and PodNodeSelector.

use crate::support::Cluster;
use crate::support::nodes::ScriptedNodes;
use skiff_apiserver::{AdmissionOptions, PatchType};
use skiff_json::{Value, json};
use skiff_store::{KeyRange, Op, RangeRequest, Txn};
use std::sync::Arc;

fn pod(name: &str, selector: Value) -> Value {
    let limits = json!({"example.com/gpu": "1"});
    let container = json!({"name": "a", "image": "a:1", "imagePullPolicy": "Never", "resources": {"limits": limits}});
    json!({"metadata": {"name": name}, "spec": {"containers": [container], "nodeSelector": selector}})
}

/// A pod that predates AlwaysPullImages can be labelled, and keeps its pull policy.
async fn check_existing_pod_unchanged(cluster: &Cluster) -> anyhow::Result<()> {
    let key = "/registry/core/pods/default/web";
    let found =
        cluster.server.objects().range(RangeRequest { range: KeyRange::key(key), ..Default::default() }).await?;
    let stored = String::from_utf8(found.kvs[0].value.to_vec())?;
    let before = stored.replace(r#""imagePullPolicy":"Always""#, r#""imagePullPolicy":"Never""#);
    anyhow::ensure!(before != stored, "{stored}");
    cluster.server.objects().txn(Txn::of(Op::put(key, before))).await?;

    let pods = skiff_api::kinds::by_resource("", "v1", "pods").ok_or_else(|| anyhow::anyhow!("no pods"))?;
    let label = json!({"metadata": {"labels": {"tier": "front"}}});
    let changed = cluster.admin().patch(&pods, "default", "web", "", PatchType::Merge, &label).await;
    let changed = changed.map_err(|status| anyhow::anyhow!(status.message))?;
    assert_eq!(changed["metadata"]["labels"]["tier"], "front");
    assert_eq!(changed["spec"]["containers"][0]["imagePullPolicy"], "Never");
    Ok(())
}

#[tokio::test]
async fn enabled_plugins_take_effect() -> anyhow::Result<()> {
    let cluster = Cluster::with_plugins(Arc::new(ScriptedNodes), |options, folder| {
        let path = folder.join("admission.yaml");
        std::fs::write(
            &path,
            "apiVersion: apiserver.config.k8s.io/v1\nkind: AdmissionConfiguration\nplugins:\n- name: PodNodeSelector\n  configuration:\n    \
             podNodeSelectorPluginConfig: {clusterDefaultNodeSelector: disk=fast}\n",
        )?;
        let plugins = ["AlwaysPullImages", "ExtendedResourceToleration", "PodNodeSelector"].map(String::from).to_vec();
        options.admission = AdmissionOptions { plugins, configuration: Some(path) };
        Ok(())
    })
    .await?;

    cluster.create("", "serviceaccounts", "default", json!({"metadata": {"name": "default"}})).await?;
    let created = cluster.create("", "pods", "default", pod("web", json!({"zone": "a"}))).await?;
    assert_eq!(created["spec"]["containers"][0]["imagePullPolicy"], "Always");
    assert_eq!(created["spec"]["nodeSelector"], json!({"zone": "a", "disk": "fast"}));
    let tolerations = created["spec"]["tolerations"].as_array().cloned().unwrap_or_default();
    assert!(
        tolerations.contains(&json!({"key": "example.com/gpu", "operator": "Exists", "effect": "NoSchedule"})),
        "{tolerations:?}"
    );

    check_existing_pod_unchanged(&cluster).await?;
    let result = cluster.create("", "pods", "default", pod("other", json!({"disk": "slow"}))).await;
    let message = result.map(|created| created.to_string()).unwrap_err().to_string();
    assert!(message.contains("nodeSelector contradicts that of its namespace"), "{message}");
    Ok(())
}
