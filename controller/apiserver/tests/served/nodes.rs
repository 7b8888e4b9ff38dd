//! Node authorization and NodeRestriction, for requests with a node certificate and for in-process ones.

use crate::support::Cluster;
use crate::support::request::TestRequest;
use skiff_api::kinds;
use skiff_apiserver::{PatchType, Select, UserInfo};
use skiff_identity::Subject;
use skiff_json::{Value, json};

/// Two nodes, a pod on each; the first one's pod `reader` uses a secret and its account's token.
async fn two_nodes() -> anyhow::Result<Cluster> {
    let cluster = Cluster::start().await?;
    cluster.running_pod("n1", "mine").await?;
    cluster.running_pod("n2", "other").await?;
    for name in ["free", "used"] {
        cluster.create("", "secrets", "default", json!({"metadata": {"name": name}})).await?;
    }
    let spec = json!({"containers": [{"name": "c", "image": "x", "envFrom": [{"secretRef": {"name": "used"}}]}]});
    cluster.create("", "pods", "default", json!({"metadata": {"name": "reader"}, "spec": spec})).await?;
    cluster.admin().bind("default", "reader", "", "n1").await.map_err(|s| anyhow::anyhow!(s.message))?;
    Ok(cluster)
}

async fn uid(cluster: &Cluster, resource: &str, namespace: &str, name: &str) -> anyhow::Result<String> {
    let kind = kinds::by_resource("", "v1", resource).ok_or_else(|| anyhow::anyhow!("no {resource}"))?;
    let found = cluster.admin().get(&kind, namespace, name).await.map_err(|s| anyhow::anyhow!(s.message))?;
    Ok(skiff_types::meta::uid(&found).to_string())
}

#[tokio::test]
async fn node_is_restricted_to_its_own_objects() -> anyhow::Result<()> {
    let cluster = two_nodes().await?;
    let node = cluster.ca.issue(&Subject::Node { name: "n1".into() })?;

    let node_uid = uid(&cluster, "nodes", "", "n1").await?;
    let own_pod_uid = uid(&cluster, "pods", "default", "mine").await?;
    let other_pod_uid = uid(&cluster, "pods", "default", "other").await?;

    let pods = "/api/v1/namespaces/default/pods";
    let leases = "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases";
    let token = |pod: &str, uid: &str| json!({"spec": {"boundObjectRef": {"apiVersion": "v1", "kind": "Pod", "name": pod, "uid": uid}}});
    let mirror = |spec: Value| {
        let mut pod = json!({
            "metadata": {
                "name": "mirror", "annotations": {"kubernetes.io/config.mirror": "x"},
                "ownerReferences": [{"apiVersion": "v1", "kind": "Node", "name": "n1", "uid": node_uid, "controller": true}],
            },
            "spec": {"nodeName": "n1", "containers": [{"name": "c", "image": "x"}]},
        });
        for (key, value) in spec.as_object().into_iter().flatten() {
            pod["spec"][key] = value.clone();
        }
        pod
    };

    let lease = |name: &str| json!({"metadata": {"name": name}, "spec": {"holderIdentity": name}});
    let eviction = |name: &str| json!({"metadata": {"name": name}});
    let none = Value::Null;
    let get = |path: &str, code: u16, message: &'static str| ("GET", path.to_string(), Value::Null, code, message);

    let table: Vec<(&str, String, Value, u16, &str)> = vec![
        get("/api/v1/nodes/n1", 200, ""),
        get("/api/v1/nodes/n2", 403, "node 'n1' may read only itself, not 'n2'"),
        get("/api/v1/nodes", 403, "node 'n1' may read only itself, so the request must have its name"),
        get("/api/v1/nodes?fieldSelector=metadata.name%3Dn1", 200, ""),
        get("/api/v1/pods", 403, "field selector spec.nodeName"),
        get("/api/v1/pods?fieldSelector=spec.nodeName%3Dn1", 200, ""),
        get("/api/v1/pods?fieldSelector=spec.nodeName%3Dn2", 403, "field selector spec.nodeName"),
        get(&format!("{pods}/mine"), 200, ""),
        get(&format!("{pods}/other"), 403, "node 'n1' runs no pod that uses this object"),
        get("/api/v1/services", 200, ""),
        get("/api/v1/namespaces/default/secrets/used", 200, ""),
        get("/api/v1/namespaces/default/secrets?fieldSelector=metadata.name%3Dused", 200, ""),
        get("/api/v1/namespaces/default/secrets/free", 403, "runs no pod that uses"),
        get("/api/v1/namespaces/default/secrets", 403, "No Object name found"),
        get("/apis/apps/v1/deployments", 403, "cannot list resource"),
        ("PATCH", format!("{pods}/mine/status"), json!({"status": {"message": "hello"}}), 200, ""),
        (
            "PATCH",
            format!("{pods}/other/status"),
            json!({"status": {"message": "hello"}}),
            403,
            "may write the status of pods only if",
        ),
        (
            "PATCH",
            format!("{pods}/mine/status"),
            json!({"metadata": {"labels": {"app": "x"}}}),
            403,
            "may not change the pod's labels",
        ),
        ("PATCH", format!("{pods}/mine"), json!({"metadata": {"labels": {"app": "x"}}}), 403, "cannot patch resource"),
        (
            "PATCH",
            "/api/v1/nodes/n2/status".into(),
            json!({"status": {}}),
            403,
            "may change only itself, not node \"n2\"",
        ),
        (
            "PATCH",
            "/api/v1/nodes/n1".into(),
            json!({"spec": {"taints": [{"key": "a", "effect": "NoSchedule"}]}}),
            403,
            "may not change its own taints",
        ),
        (
            "PATCH",
            "/api/v1/nodes/n1".into(),
            json!({"metadata": {"labels": {"node-restriction.kubernetes.io/a": "b"}}}),
            403,
            "a node may not change these labels: node-restriction.kubernetes.io/a",
        ),
        (
            "PATCH",
            "/api/v1/nodes/n1/status".into(),
            json!({"metadata": {"labels": {"node-role.kubernetes.io/a": "b"}}}),
            403,
            "a node may not change these labels",
        ),
        (
            "PATCH",
            "/api/v1/nodes/n1".into(),
            json!({"metadata": {"labels": {"topology.kubernetes.io/zone": "b", "own": "label"}}}),
            200,
            "",
        ),
        (
            "POST",
            "/api/v1/nodes".into(),
            json!({"metadata": {"name": "n3"}}),
            403,
            "may change only itself, not node \"n3\"",
        ),
        ("DELETE", "/api/v1/nodes/n1".into(), none.clone(), 403, "cannot delete resource"),
        ("POST", leases.into(), lease("n1"), 201, ""),
        ("POST", leases.into(), lease("n2"), 403, "a node has access only to the Lease of its own name"),
        ("PUT", format!("{leases}/n2"), lease("n2"), 403, "only to the Lease of its own name"),
        (
            "POST",
            "/apis/coordination.k8s.io/v1/namespaces/kube-system/leases".into(),
            lease("n1"),
            403,
            "only to the Leases in \"kube-node-lease\"",
        ),
        (
            "POST",
            "/api/v1/namespaces/default/serviceaccounts/default/token".into(),
            token("mine", &own_pod_uid),
            201,
            "",
        ),
        (
            "POST",
            "/api/v1/namespaces/default/serviceaccounts/default/token".into(),
            token("other", &other_pod_uid),
            403,
            "assigned to another node",
        ),
        (
            "POST",
            "/api/v1/namespaces/default/serviceaccounts/default/token".into(),
            json!({"spec": {}}),
            403,
            "must be bound to a pod",
        ),
        (
            "POST",
            "/api/v1/namespaces/default/serviceaccounts/robot/token".into(),
            token("mine", &own_pod_uid),
            403,
            "runs no pod that uses",
        ),
        (
            "POST",
            pods.into(),
            json!({"metadata": {"name": "x"}, "spec": {"nodeName": "n1", "containers": [{"name": "c", "image": "x"}]}}),
            403,
            "may create only mirror pods",
        ),
        (
            "POST",
            pods.into(),
            mirror(json!({"serviceAccountName": "default"})),
            403,
            "creates may not use a service account",
        ),
        (
            "POST",
            pods.into(),
            mirror(json!({"volumes": [{"name": "s", "secret": {"secretName": "free"}}]})),
            403,
            "creates may not use secrets",
        ),
        (
            "POST",
            pods.into(),
            mirror(json!({"nodeName": "n2"})),
            403,
            "may create pods only if they are assigned to it",
        ),
        ("POST", pods.into(), mirror(json!({})), 201, ""),
        (
            "POST",
            format!("{pods}/other/eviction"),
            eviction("other"),
            403,
            "may evict only the pods that are assigned to it",
        ),
        ("DELETE", format!("{pods}/other"), none.clone(), 403, "may delete pods only if they are assigned to it"),
        ("DELETE", format!("{pods}/mine"), none.clone(), 200, ""),
        ("POST", format!("{pods}/reader/eviction"), eviction("reader"), 201, ""),
    ];

    for (method, path, mut body, code, message) in table {
        if path.ends_with("/token") {
            body["kind"] = json!("TokenRequest");
            body["apiVersion"] = json!("authentication.k8s.io/v1");
        }
        if path.ends_with("/eviction") {
            body["kind"] = json!("Eviction");
            body["apiVersion"] = json!("policy/v1");
        }

        let body = if body.is_null() { String::new() } else { body.to_string() };
        let reply = TestRequest { pair: Some(&node), method, path: &path, body, ..Default::default() }
            .execute(&cluster)
            .await?;
        assert_eq!(reply.code, code, "{method} {path}: {}", reply.text);
        assert!(reply.message().contains(message), "{method} {path}: {}", reply.text);
    }
    Ok(())
}

/// Requests over a node's stream run as that node, with the same checks.
#[tokio::test]
async fn restrictions_apply_to_in_process_requests() -> anyhow::Result<()> {
    let cluster = two_nodes().await?;
    let node = cluster.server.client(UserInfo::new("system:node:n1", ["system:nodes", "system:authenticated"]));

    let kind = |resource: &str| kinds::by_resource("", "v1", resource).ok_or_else(|| anyhow::anyhow!("no {resource}"));
    let pods = kind("pods")?;
    let nodes = kind("nodes")?;
    let secrets = kind("secrets")?;
    let code = |result: Result<(), skiff_api::status::Status>| result.err().map_or(200, |s| s.code());
    let status = json!({"status": {"message": "hello"}});
    let patch = async |kind, namespace: &str, name: &str, body: &Value| {
        code(node.patch(kind, namespace, name, "status", PatchType::Merge, body).await.map(|_| ()))
    };

    assert_eq!(patch(&pods, "default", "mine", &status).await, 200);
    assert_eq!(patch(&pods, "default", "other", &status).await, 403);
    assert_eq!(patch(&nodes, "", "n2", &status).await, 403);
    assert_eq!(
        patch(&nodes, "", "n1", &json!({"metadata": {"labels": {"node-restriction.kubernetes.io/a": "b"}}})).await,
        403
    );

    assert_eq!(code(node.get(&secrets, "default", "used").await.map(|_| ())), 200);
    assert_eq!(code(node.get(&secrets, "default", "free").await.map(|_| ())), 403);
    assert_eq!(code(node.list(&pods, &Select::all()).await.map(|_| ())), 403);
    assert_eq!(code(node.list(&pods, &Select::fields("spec.nodeName=n1")).await.map(|_| ())), 200);
    assert_eq!(code(node.list(&nodes, &Select::fields("metadata.name=n1")).await.map(|_| ())), 200);

    let options = skiff_apiserver::DeleteOptions::default();
    assert_eq!(code(node.delete(&pods, "default", "other", &options).await.map(|_| ())), 403);
    assert_eq!(code(node.evict("default", "other", &options).await), 403);
    assert_eq!(code(node.token("default", "default", json!({"spec": {}})).await.map(|_| ())), 403);
    Ok(())
}
