//! A namespace without a quota has a bounded size.

use crate::support::Cluster;
use crate::support::request::{TestRequest, as_admin};
use skiff_json::{Value, json};

#[tokio::test]
async fn an_editor_cannot_fill_the_server_unless_a_quota_allows_it() -> anyhow::Result<()> {
    const PODS: &str = "/api/v1/namespaces/default/pods";
    let cluster = Cluster::start().await?;
    let editor = cluster.user("editor", None)?;
    let binding = json!({
        "metadata": {"name": "editor"},
        "roleRef": {"kind": "ClusterRole", "name": "cluster-admin"},
        "subjects": [{"kind": "User", "name": "editor"}],
    });
    cluster.create("rbac.authorization.k8s.io", "rolebindings", "default", binding).await?;
    cluster.create("", "serviceaccounts", "default", json!({"metadata": {"name": "default"}})).await?;

    let pod = |name: &str| json!({"metadata": {"name": name}, "spec": {"containers": [{"name": "c", "image": "i"}]}});
    let create = async |object: Value| {
        let body = object.to_string();
        let request = TestRequest { pair: Some(&editor), method: "POST", path: PODS, body, ..Default::default() };
        request.execute(&cluster).await
    };

    for number in 0..1000 {
        assert_eq!(create(pod(&format!("new-{number}"))).await?.code, 201, "{number}");
    }
    let rejected = create(pod("last")).await?;
    assert!(rejected.message().contains("limit of 1000 pods"), "{}", rejected.message());

    let workload = json!({
        "metadata": {"name": "web"},
        "spec": {
            "replicas": 5000,
            "selector": {"app": "web"},
            "template": {"metadata": {"labels": {"app": "web"}}, "spec": pod("")["spec"]},
        },
    });
    let path = "/api/v1/namespaces/default/replicationcontrollers";
    assert!(as_admin(&cluster, "POST", path, workload.clone()).await?.message().contains("5000 pods"));

    let quota = json!({"metadata": {"name": "pods"}, "spec": {"hard": {"pods": "9000"}}});
    cluster.create("", "resourcequotas", "default", quota).await?;
    assert_eq!(as_admin(&cluster, "POST", path, workload).await?.code, 201);
    Ok(())
}
