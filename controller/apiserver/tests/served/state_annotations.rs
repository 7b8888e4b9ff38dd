//! Tests that only Skiff's controllers change the annotations with their state.

use crate::support::Cluster;
use skiff_api::kinds;
use skiff_apiserver::UserInfo;
use skiff_json::{Value, json};
use skiff_objects::state_annotations::SCALE_HISTORY;
use skiff_types::meta;

#[tokio::test]
async fn a_tenant_cannot_write_state_under_either_key() -> anyhow::Result<()> {
    let cluster = Cluster::start().await?;
    let role = json!({"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": "cluster-admin"});
    let binding = json!({"metadata": {"name": "b"}, "roleRef": role, "subjects": [{"kind": "User", "name": "tenant"}]});
    cluster.create("rbac.authorization.k8s.io", "rolebindings", "default", binding).await?;
    let tenant = cluster.server.client(UserInfo::system("tenant"));
    let controller = cluster.server.client(UserInfo::apiserver());

    let kind = kinds::by_kind("autoscaling", "v2", "HorizontalPodAutoscaler").expect("a built-in kind");
    let annotated = |mut object: Value, annotations: Value| {
        meta::set(&mut object, "annotations", annotations);
        object
    };
    let forged = || json!({(SCALE_HISTORY.key): "forged", (SCALE_HISTORY.legacy_key): "forged"});
    let target = json!({"apiVersion": "apps/v1", "kind": "Deployment", "name": "web"});
    let new = json!({"metadata": {"name": "web"}, "spec": {"maxReplicas": 3, "scaleTargetRef": target}});

    let created = tenant.create(&kind, "default", annotated(new, forged())).await?;
    assert_eq!(SCALE_HISTORY.get(&created), None);

    let legacy = json!({(SCALE_HISTORY.legacy_key): "state"});
    let written = controller.update(&kind, "default", annotated(created, legacy.clone())).await?;
    let edited = tenant.update(&kind, "default", annotated(written, forged())).await?;
    assert_eq!(edited["metadata"]["annotations"], legacy);

    let emptied = tenant.update(&kind, "default", annotated(edited, json!({}))).await?;
    assert_eq!(emptied["metadata"]["annotations"], json!({(SCALE_HISTORY.key): "state"}));
    Ok(())
}
