//! Authorization bypass tests: a request must mean the same to the authorizer and to the handler.

use crate::support::Cluster;
use crate::support::request::TestRequest;
use skiff_json::{Value, json};

const RBAC: &str = "rbac.authorization.k8s.io";

/// A role in `a` and its binding to the user `mallory`.
async fn grant(cluster: &Cluster, name: &str, rules: Value) -> anyhow::Result<()> {
    let role = json!({"metadata": {"name": name, "namespace": "a"}, "rules": rules});
    cluster.create(RBAC, "roles", "a", role).await?;
    let binding = json!({
        "metadata": {"name": name, "namespace": "a"},
        "roleRef": {"apiGroup": RBAC, "kind": "Role", "name": name},
        "subjects": [{"kind": "User", "apiGroup": RBAC, "name": "mallory"}],
    });
    cluster.create(RBAC, "rolebindings", "a", binding).await?;
    Ok(())
}

async fn cluster_of_two_secrets() -> anyhow::Result<Cluster> {
    let cluster = Cluster::start().await?;
    cluster.create("", "namespaces", "", json!({"metadata": {"name": "a"}})).await?;
    for name in ["mine", "other"] {
        let data = json!({"word": format!("the-word-of-{name}")});
        cluster.create("", "secrets", "a", json!({"metadata": {"name": name}, "stringData": data})).await?;
    }
    Ok(cluster)
}

#[tokio::test]
async fn resource_name_grant_covers_only_that_name() -> anyhow::Result<()> {
    let cluster = cluster_of_two_secrets().await?;
    let verbs = json!(["get", "list", "watch", "delete", "deletecollection", "patch", "update"]);
    let rules = json!([{"apiGroups": [""], "resources": ["secrets"], "resourceNames": ["mine"], "verbs": verbs}]);
    grant(&cluster, "one", rules).await?;
    let mallory = cluster.user("mallory", None)?;

    let ns = "/api/v1/namespaces/a/secrets";
    let old = "/api/v1/watch/namespaces/a/secrets";
    let named = "fieldSelector=metadata.name%3Dmine";
    // Method, path, code, and whether its own secret is seen. The other is never seen.
    let table: Vec<(&str, String, u16, bool)> = vec![
        ("GET", format!("{ns}/mine"), 200, true),
        ("GET", format!("{ns}/other"), 403, false),
        ("GET", format!("{ns}?{named}"), 200, true),
        ("GET", format!("{ns}?fieldSelector=metadata.name%3D%3Dmine,type%3DOpaque"), 200, true),
        ("GET", format!("{ns}?watch=1&{named}"), 200, true),
        ("GET", format!("{old}/mine"), 200, true),
        ("GET", format!("{old}/mine?{named}"), 200, true),
        ("GET", format!("{old}/mine?fieldSelector=metadata.name%3Dother"), 400, false),
        ("GET", format!("{old}/mine?fieldSelector=metadata.name!%3Dmine"), 400, false),
        ("GET", format!("{old}/mine?fieldSelector=type%3DOpaque"), 400, false),
        ("GET", format!("{old}/mine?sendInitialEvents=true&resourceVersionMatch=NotOlderThan"), 200, true),
        ("GET", old.to_string(), 403, false),
        ("GET", format!("{old}/other"), 403, false),
        ("GET", format!("{ns}?fieldSelector=metadata.name%3Dmine,metadata.name%3Dother"), 200, false),
        ("GET", format!("{ns}?fieldSelector=metadata.name%3Dother&{named}"), 403, false),
        ("GET", format!("{ns}?{named}&fieldSelector=metadata.name%3Dother"), 200, true),
        ("GET", format!("{ns}?fieldSelector=metadata.name!%3Dmine"), 403, false),
        ("GET", format!("{ns}?fieldSelector=metadata.name"), 403, false),
        ("GET", "/api/v1/namespaces/a%2Fsecrets%2Fother".into(), 403, false),
        ("GET", "/api/v1/namespaces/a/secrets%2Fmine/../other".into(), 400, false),
        ("GET", format!("{ns}/mine%2F..%2Fother"), 400, false),
        ("GET", "//api//v1//namespaces//a//secrets//other".into(), 403, false),
        ("GET", "//api/v1/namespaces/a/secrets/mine/".into(), 200, true),
        ("GET", format!("{ns}/mine/other"), 403, false),
        ("GET", format!("{ns}/mine//other/more"), 404, false),
        ("HEAD", format!("{ns}/other"), 403, false),
        ("LIST", format!("{ns}/mine"), 405, false),
        ("WATCH", format!("{ns}/mine"), 405, false),
        ("DELETECOLLECTION", format!("{ns}/mine"), 405, false),
        ("POST", format!("{old}/mine"), 405, false),
        ("POST", format!("{ns}?watch=1"), 403, false),
        ("POST", format!("{ns}/mine?watch=1"), 403, false),
        ("PATCH", format!("{ns}?{named}"), 403, false),
        // A collection delete cannot be authorized by name.
        ("DELETE", format!("{ns}?{named}"), 403, false),
        ("DELETE", ns.to_string(), 403, false),
    ];

    for (method, path, code, is_visible) in table {
        let request = TestRequest { pair: Some(&mallory), method, path: &path, ..Default::default() };
        let reply = request.execute(&cluster).await?;
        assert_eq!(reply.code, code, "{method} {path}: {}", reply.text);

        let shows_secret = |name: &str| {
            use base64::Engine as _;
            reply.text.contains(&base64::engine::general_purpose::STANDARD.encode(format!("the-word-of-{name}")))
        };
        assert!(!shows_secret("other"), "{method} {path} shows another secret: {}", reply.text);
        assert_eq!(shows_secret("mine"), is_visible, "{method} {path}: {}", reply.text);
    }
    Ok(())
}

/// A running watch does not leak other names either.
#[tokio::test]
async fn named_watch_does_not_leak_other_objects() -> anyhow::Result<()> {
    let cluster = cluster_of_two_secrets().await?;
    let admin = cluster.user("root", Some("system:masters"))?;

    let watch = TestRequest {
        pair: Some(&admin),
        method: "GET",
        path: "/api/v1/watch/namespaces/a/secrets/mine?timeoutSeconds=2",
        ..Default::default()
    };
    let updates = async {
        for name in ["other", "mine"] {
            let path = format!("/api/v1/namespaces/a/secrets/{name}");
            let body = r#"{"metadata":{"labels":{"later":"yes"}}}"#.to_string();
            TestRequest { pair: Some(&admin), method: "PATCH", path: &path, body, ..Default::default() }
                .execute(&cluster)
                .await?;
        }
        anyhow::Ok(())
    };

    let (reply, updated) = tokio::join!(watch.execute(&cluster), updates);
    updated?;
    let reply = reply?;

    assert!(!reply.text.contains("\"name\":\"other\""), "{}", reply.text);
    assert!(reply.text.contains("\"name\":\"mine\""), "{}", reply.text);
    Ok(())
}

/// Privilege escalation is blocked through rules, aggregation labels and aggregation rules.
#[tokio::test]
async fn prevents_privilege_escalation() -> anyhow::Result<()> {
    let cluster = cluster_of_two_secrets().await?;
    let writer_role = json!({"metadata": {"name": "writer"}, "rules": [
        {"apiGroups": [RBAC], "resources": ["clusterroles"], "verbs": ["create", "get", "update", "patch"]},
        {"apiGroups": [""], "resources": ["pods"], "verbs": ["get"]},
    ]});
    cluster.create(RBAC, "clusterroles", "", writer_role).await?;

    let binding = json!({
        "metadata": {"name": "writer"}, "roleRef": {"apiGroup": RBAC, "kind": "ClusterRole", "name": "writer"},
        "subjects": [{"kind": "User", "apiGroup": RBAC, "name": "mallory"}],
    });
    cluster.create(RBAC, "clusterrolebindings", "", binding).await?;
    let mallory = cluster.user("mallory", None)?;

    let label = json!({"rbac.authorization.k8s.io/aggregate-to-view": "true"});
    let role = |name: &str, labels: &Value, resource: &str| {
        json!({
            "apiVersion": format!("{RBAC}/v1"), "kind": "ClusterRole", "metadata": {"name": name, "labels": labels},
            "rules": [{"apiGroups": [""], "resources": [resource], "verbs": ["get"]}],
        })
    };
    let mut aggregating = role("g", &json!({}), "pods");
    aggregating["aggregationRule"] = json!({"clusterRoleSelectors": [{"matchLabels": {"any": "thing"}}]});
    let path = format!("/apis/{RBAC}/v1/clusterroles");
    let role_path = |name: &str| format!("{path}/{name}");

    let table = [
        ("POST", path.clone(), role("own", &label, "pods"), 201, ""),
        ("POST", path.clone(), role("more", &label, "secrets"), 403, "not currently held"),
        ("POST", path.clone(), aggregating.clone(), 403, "only a cluster administrator may set one"),
        ("PATCH", role_path("own"), json!({"metadata": {"labels": {"a": "b"}}}), 200, ""),
        (
            "PATCH",
            role_path("own"),
            json!({"rules": [{"apiGroups": [""], "resources": ["secrets"], "verbs": ["get"]}]}),
            403,
            "not currently held",
        ),
        (
            "PATCH",
            role_path("own"),
            json!({"aggregationRule": aggregating["aggregationRule"]}),
            403,
            "only a cluster administrator",
        ),
        // The label alone would give all readers access to Secrets.
        ("PATCH", role_path("system:node"), json!({"metadata": {"labels": label}}), 403, "not currently held"),
        ("PATCH", role_path("view"), json!({"metadata": {"labels": {"a": "b"}}}), 403, "only a cluster administrator"),
        (
            "PATCH",
            role_path("view"),
            json!({"aggregationRule": {"clusterRoleSelectors": [{}]}}),
            403,
            "only a cluster administrator",
        ),
        ("PATCH", role_path("system:node"), json!({"metadata": {"finalizers": ["a.example/b"]}}), 200, ""),
    ];

    for (method, path, body, code, message) in table {
        let request =
            TestRequest { pair: Some(&mallory), method, path: &path, body: body.to_string(), ..Default::default() };
        let reply = request.execute(&cluster).await?;
        assert_eq!(reply.code, code, "{method} {path} {body}: {}", reply.text);
        assert!(reply.message().contains(message), "{method} {path}: {}", reply.text);
    }
    Ok(())
}

/// An update that creates an object requires the `create` permission.
#[tokio::test]
async fn create_by_update_requires_create_permission() -> anyhow::Result<()> {
    let cluster = cluster_of_two_secrets().await?;
    let rule = |resource: &str, verbs: Value| json!([{"apiGroups": [""], "resources": [resource], "verbs": verbs}]);
    grant(&cluster, "maps", rule("configmaps", json!(["get", "patch", "update"]))).await?;
    grant(&cluster, "services", rule("services", json!(["get", "patch", "update"]))).await?;
    let mallory = cluster.user("mallory", None)?;

    let map = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "m"}, "data": {"a": "b"}});
    let service =
        json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": "s"}, "spec": {"ports": [{"port": 80}]}});
    let maps = "/api/v1/namespaces/a/configmaps/m?fieldManager=me";
    let services = "/api/v1/namespaces/a/services/s";
    let apply = "application/apply-patch+yaml";

    let check = async |method: &str, path: &str, media: &str, body: &Value, code: u16| {
        let body = body.to_string();
        let reply = TestRequest { pair: Some(&mallory), method, path, media, body, ..Default::default() }
            .execute(&cluster)
            .await?;
        assert_eq!(reply.code, code, "{method} {path}: {}", reply.text);
        assert!(code != 403 || reply.message().contains("cannot create resource"), "{}", reply.text);
        anyhow::Ok(())
    };

    check("PATCH", maps, apply, &map, 403).await?;
    check("PUT", services, "", &service, 403).await?;

    grant(&cluster, "makes", rule("configmaps", json!(["create"]))).await?;
    grant(&cluster, "makes-services", rule("services", json!(["create"]))).await?;
    check("PATCH", maps, apply, &map, 201).await?;
    check("PUT", services, "", &service, 201).await?;
    check("PATCH", maps, apply, &map, 200).await
}
