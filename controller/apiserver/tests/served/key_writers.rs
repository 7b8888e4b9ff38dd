//! Tests that only the declared writers change Skiff's annotations and labels, whichever way a change takes.

use crate::support::Cluster;
use crate::support::request::{TestRequest, as_admin};
use skiff_api::{Kind, kinds};
use skiff_apiserver::{Client, PatchType, UserInfo};
use skiff_compose_proto::annotations::HOST_NETWORK;
use skiff_failover::original;
use skiff_json::{Value, json};
use skiff_objects::keys::{Writer, declarations};
use skiff_objects::state_annotations::FORMER_CLAIM_CLASS;
use skiff_types::meta;
use std::sync::Arc;

fn kind(group: &str, name: &str) -> Arc<Kind> {
    kinds::by_kind(group, "v1", name).expect("a built-in kind")
}

/// A user with every right in the namespace `default`, which has the running pod `web` on the node `n1`.
async fn tenant(cluster: &Cluster) -> anyhow::Result<Client> {
    let role = json!({"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": "cluster-admin"});
    let binding = json!({"metadata": {"name": "b"}, "roleRef": role, "subjects": [{"kind": "User", "name": "tenant"}]});
    cluster.create("rbac.authorization.k8s.io", "rolebindings", "default", binding).await?;
    cluster.running_pod("n1", "web").await?;

    Ok(cluster.server.client(UserInfo::system("tenant")))
}

fn node(cluster: &Cluster) -> Client {
    cluster.server.client(UserInfo::new("system:node:n1", ["system:nodes", "system:authenticated"]))
}

/// Metadata with each key of pods that this writer may not write.
fn forged_by(writer: Writer) -> Value {
    let mut metadata = json!({"annotations": {"skiff.dev/unknown": "stays"}});
    for declared in declarations().filter(|declared| declared.applies_to("Pod") && !declared.allows(&[writer])) {
        metadata[declared.place.field()][declared.key.replace('*', "a").as_str()] = json!("forged");
    }
    metadata
}

/// The ways by which a forged key gets into a pod or a template.
async fn forgeable_paths() -> anyhow::Result<Vec<&'static str>> {
    let cluster = Cluster::start().await?;
    let tenant = tenant(&cluster).await?;
    let pods = kind("", "Pod");
    let spec = json!({"restartPolicy": "Never", "containers": [{"name": "c", "image": "i"}]});
    let patch = json!({"metadata": forged_by(Writer::Users)});
    let mut pod = json!({"metadata": forged_by(Writer::Users), "spec": spec});
    meta::set(&mut pod, "name", "new");

    let job = json!({"metadata": {"name": "job"}, "spec": {"template": pod}});
    let cron_job = json!({"metadata": {"name": "job"}, "spec": {"schedule": "@daily", "jobTemplate": job}});
    let binding = json!({"metadata": pod["metadata"], "target": {"name": "n1"}}).to_string();
    let mut results = vec![
        ("create", tenant.create(&pods, "default", pod).await?),
        ("patch", tenant.patch(&pods, "default", "web", "", PatchType::Merge, &patch).await?),
        ("template", tenant.create(&kind("batch", "Job"), "default", job).await?),
        ("nested template", tenant.create(&kind("batch", "CronJob"), "default", cron_job).await?),
        ("status", tenant.patch(&pods, "default", "web", "status", PatchType::Merge, &patch).await?),
    ];

    let patch = json!({"metadata": {"annotations": forged_by(Writer::Node)["annotations"]}});
    results.push(("node", node(&cluster).patch(&pods, "default", "web", "status", PatchType::Merge, &patch).await?));

    let pair = cluster.user("tenant", None)?;
    let path = "/api/v1/namespaces/default/bindings";
    let request = TestRequest { pair: Some(&pair), method: "POST", path, body: binding, ..Default::default() };
    let response = request.execute(&cluster).await?;
    assert!(response.warnings.iter().any(|text| text.contains(original::IMAGES)), "{}", response.text);
    results.push(("binding", tenant.get(&pods, "default", "new").await?));

    assert!(results.iter().all(|(_, stored)| stored.to_string().contains("stays")));
    Ok(results
        .into_iter()
        .filter(|(_, stored)| stored.to_string().contains("forged"))
        .map(|(route, _)| route)
        .collect())
}

#[tokio::test]
async fn no_request_forges_a_key_of_a_pod() -> anyhow::Result<()> {
    assert_eq!(forgeable_paths().await?, [""; 0]);
    Ok(())
}

#[cfg(simulation)]
#[tokio::test]
async fn a_planted_gap_is_found() -> anyhow::Result<()> {
    skiff_types::planted::plant(Some("subresources_write_any_key"));
    assert_eq!(forgeable_paths().await?, ["status", "node"]);
    Ok(())
}

#[tokio::test]
async fn a_node_writes_only_its_own_keys_and_an_administrator_all() -> anyhow::Result<()> {
    let cluster = Cluster::start().await?;
    cluster.running_pod("n1", "web").await?;
    let administrator = cluster.server.client(UserInfo::new("root", ["system:masters"]));
    let nodes = kind("", "Node");

    for (name, expected) in [
        ("storage-excluded", Some(403)),
        ("storage-fault", Some(403)),
        ("suspicion-timeout", Some(403)),
        ("lease-withheld", Some(403)),
        ("node-key-hash", Some(403)),
        ("encryption", Some(403)),
        ("wireguard-key", None),
    ] {
        let key = format!("skiff.dev/{name}");
        for (subresource, value) in [("", json!("10s")), ("status", json!("20s")), ("", Value::Null)] {
            let patch = json!({"metadata": {"annotations": {&key: value}}});
            let by_node = node(&cluster).patch(&nodes, "", "n1", subresource, PatchType::Merge, &patch).await;
            assert_eq!(by_node.err().map(|status| status.code()), expected, "{patch} in {subresource:?}");

            let stored = administrator.patch(&nodes, "", "n1", "", PatchType::Merge, &patch).await?;
            assert_eq!(meta::annotation(&stored, &key), value.as_str());
        }
    }
    Ok(())
}

#[tokio::test]
async fn only_a_namespace_with_the_hosts_network_moves_dns() -> anyhow::Result<()> {
    let cluster = Cluster::start().await?;
    let tenant = tenant(&cluster).await?;

    for (level, expected) in [("privileged", Some("true")), ("baseline", None), ("restricted", None)] {
        let patch = json!({"metadata": {"labels": {"pod-security.kubernetes.io/enforce": level}}});
        cluster.admin().patch(&kind("", "Namespace"), "", "default", "", PatchType::Merge, &patch).await?;

        let metadata = json!({"name": level, "annotations": {HOST_NETWORK: "true"}});
        let service = json!({"metadata": metadata, "spec": {"clusterIP": "None"}});
        let stored = tenant.create(&kind("", "Service"), "default", service).await?;
        assert_eq!(meta::annotation(&stored, HOST_NETWORK), expected, "{level}");
        assert_eq!(stored["metadata"]["managedFields"].to_string().contains(HOST_NETWORK), expected.is_some());
    }
    Ok(())
}

#[tokio::test]
async fn a_claim_gets_state_from_a_restore_and_not_from_a_template() -> anyhow::Result<()> {
    let cluster = Cluster::start().await?;
    let metadata = json!({"generateName": "data-", "annotations": {(FORMER_CLAIM_CLASS.key): "fast"}});
    let spec = json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}});
    let claim = json!({"metadata": metadata, "spec": spec});

    let restored =
        as_admin(&cluster, "POST", "/api/v1/namespaces/default/persistentvolumeclaims", claim.clone()).await?;
    assert_eq!(FORMER_CLAIM_CLASS.get(&restored.json()), Some("fast"));

    let controller = cluster.server.client(UserInfo::service_account("kube-system", "statefulset-controller", ""));
    let created = controller.create(&kind("", "PersistentVolumeClaim"), "default", claim).await?;
    assert_eq!(FORMER_CLAIM_CLASS.get(&created), None);
    Ok(())
}
