//! CEL admission policy tests: denials, warnings, mutations, and invalid or hostile policies.

use crate::support::Cluster;
use crate::support::request::{TestRequest, TestResponse};
use skiff_identity::CertPair;
use skiff_json::{Value, json};
use std::time::Duration;

const DEPLOYMENTS: &str = "/apis/apps/v1/namespaces/default/deployments";
const PODS: &str = "/api/v1/namespaces/default/pods";

struct AdminSession {
    cluster: Cluster,
    pair: CertPair,
}

impl AdminSession {
    async fn start() -> anyhow::Result<AdminSession> {
        let cluster = Cluster::start().await?;
        let pair = cluster.user("root", Some("system:masters"))?;
        let account = json!({"apiVersion": "v1", "kind": "ServiceAccount", "metadata": {"name": "default"}});
        let session = AdminSession { cluster, pair };
        session.create("/api/v1/namespaces/default/serviceaccounts", account).await?;
        Ok(session)
    }

    async fn send_request(&self, method: &str, path: &str, body: Value) -> anyhow::Result<TestResponse> {
        let body = if body.is_null() { String::new() } else { body.to_string() };
        TestRequest { pair: Some(&self.pair), method, path, body, ..Default::default() }.execute(&self.cluster).await
    }

    /// Creates an object and expects success.
    async fn create(&self, path: &str, body: Value) -> anyhow::Result<TestResponse> {
        let reply = self.send_request("POST", path, body).await?;
        anyhow::ensure!(reply.code == 201, "{path}: {}", reply.text);
        Ok(reply)
    }

    /// Creates a policy and its binding. `kind` is `ValidatingPolicy` or `MutatingPolicy`.
    async fn policy(&self, kind: &str, name: &str, spec: Value, binding: Value) -> anyhow::Result<()> {
        let path = path_of(kind);
        self.create(&path, named(&format!("{kind}AdmissionPolicy"), name, spec)).await?;
        self.bind(kind, name, name, binding).await
    }

    async fn bind(&self, kind: &str, name: &str, policy: &str, mut spec: Value) -> anyhow::Result<()> {
        spec["policyName"] = json!(policy);
        if kind == "Validating" && spec["validationActions"].is_null() {
            spec["validationActions"] = json!(["Deny"]);
        }
        let path = format!("/apis/admissionregistration.k8s.io/v1/{}admissionpolicybindings", kind.to_lowercase());
        let reply = self.create(&path, named(&format!("{kind}AdmissionPolicyBinding"), name, spec)).await?;
        anyhow::ensure!(reply.warnings.is_empty(), "{:?}", reply.warnings);
        Ok(())
    }
}

fn path_of(kind: &str) -> String {
    format!("/apis/admissionregistration.k8s.io/v1/{}admissionpolicies", kind.to_lowercase())
}

fn named(kind: &str, name: &str, spec: Value) -> Value {
    json!({"apiVersion": "admissionregistration.k8s.io/v1", "kind": kind, "metadata": {"name": name}, "spec": spec})
}

fn rules(group: &str, resource: &str) -> Value {
    let rule = json!({"apiGroups": [group], "apiVersions": ["v1"], "operations": ["CREATE", "UPDATE"], "resources": [resource]});
    json!({"resourceRules": [rule]})
}

fn deployment(name: &str, replicas: i64) -> Value {
    let template =
        json!({"metadata": {"labels": {"app": name}}, "spec": {"containers": [{"name": "c", "image": "nginx"}]}});
    json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": name},
        "spec": {"replicas": replicas, "selector": {"matchLabels": {"app": name}}, "template": template}})
}

fn pod(name: &str) -> Value {
    json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": {"containers": [{"name": "c", "image": "nginx"}]}})
}

/// The replica limit example from upstream's documentation.
#[tokio::test]
async fn replicas_are_limited_by_parameters_of_the_namespace() -> anyhow::Result<()> {
    let server = AdminSession::start().await?;
    let spec = json!({"matchConstraints": rules("apps", "deployments"), "paramKind": {"apiVersion": "v1", "kind": "ConfigMap"},
        "variables": [{"name": "most", "expression": "int(params.data.maxReplicas)"}],
        "validations": [{"expression": "object.spec.replicas <= variables.most", "reason": "Forbidden",
            "messageExpression": "'object.spec.replicas must be no greater than ' + string(variables.most)"}]});
    let selector = json!({"matchLabels": {"environment": "test"}});
    let binding = json!({"paramRef": {"name": "limit", "parameterNotFoundAction": "Deny"},
        "matchResources": {"namespaceSelector": selector}});
    server.policy("Validating", "replicas", spec, binding).await?;

    for (name, environment, max_replicas) in [("test", "test", "3"), ("wide", "test", "9"), ("prod", "production", "0")]
    {
        let labels = json!({"environment": environment});
        let namespace = json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": name, "labels": labels}});
        server.create("/api/v1/namespaces", namespace).await?;
        let limit = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "limit"}, "data": {"maxReplicas": max_replicas}});
        server.create(&format!("/api/v1/namespaces/{name}/configmaps"), limit).await?;
    }

    let deploy = async |namespace: &str, replicas: i64| {
        let path = format!("/apis/apps/v1/namespaces/{namespace}/deployments");
        server.send_request("POST", &path, deployment(&format!("d{replicas}"), replicas)).await
    };

    // The policy applies immediately.
    let denied = deploy("test", 5).await?;
    assert_eq!((denied.code, denied.json()["reason"].as_str()), (403, Some("Forbidden")), "{}", denied.text);
    let expected = "deployments.apps \"d5\" is forbidden: ValidatingAdmissionPolicy 'replicas' with binding 'replicas' denied request: \
        object.spec.replicas must be no greater than 3";
    assert_eq!(denied.message(), expected);

    for (namespace, replicas) in [("test", 3), ("wide", 5), ("prod", 50)] {
        assert_eq!(deploy(namespace, replicas).await?.code, 201, "{namespace} {replicas}");
    }

    // Without its parameter, everything is denied.
    server.send_request("DELETE", "/api/v1/namespaces/test/configmaps/limit", Value::Null).await?;
    assert!(deploy("test", 1).await?.message().contains("no params found for policy binding with `Deny`"));
    Ok(())
}

#[tokio::test]
async fn a_failure_can_be_a_warning() -> anyhow::Result<()> {
    let server = AdminSession::start().await?;
    let spec = json!({"matchConstraints": rules("", "pods"), "validations": [{"expression": "'team' in object.metadata.?labels.orValue({})",
        "message": "pods should say whose they are"}]});
    server.policy("Validating", "team", spec, json!({"validationActions": ["Warn", "Audit"]})).await?;

    let created = server.create(PODS, pod("a")).await?;
    let expected =
        "Validation failed for ValidatingAdmissionPolicy 'team' with binding 'team': pods should say whose they are";
    assert!(created.warnings.iter().any(|warning| warning.contains(expected)), "{:?}", created.warnings);
    Ok(())
}

/// An expensive expression stops at the cost limit, and the write is rejected.
#[tokio::test]
async fn an_expression_that_loops_is_stopped() -> anyhow::Result<()> {
    let server = AdminSession::start().await?;
    let range = "lists.range(100000)";
    let hostile = format!("{range}.all(a, {range}.all(b, {range}.all(c, a + b + c >= 0)))");
    let spec = json!({"matchConstraints": rules("", "pods"), "validations": [{"expression": hostile}]});
    server.policy("Validating", "loops", spec, json!({})).await?;

    let denied = server.send_request("POST", PODS, pod("a")).await?;
    assert!(denied.message().contains("exceeded its cost limit"), "{}", denied.text);

    // The policy can be deleted, because policies never apply to policies.
    server.send_request("DELETE", &format!("{}/loops", path_of("Validating")), Value::Null).await?;
    server.create(PODS, pod("a")).await.map(drop)
}

#[tokio::test]
async fn invalid_policy_is_reported_and_fixable() -> anyhow::Result<()> {
    let server = AdminSession::start().await?;
    let spec = |expression: &str| json!({"matchConstraints": rules("apps", "deployments"), "validations": [{"expression": expression}]});
    let path = path_of("Validating");

    // Expressions that do not compile are rejected.
    for (expression, expect) in [
        ("object.spec.", "compilation failed: ERROR: <input>:1:"),
        ("obj.spec.replicas > 1", "undeclared reference to 'obj' (in container '')"),
        ("object.spec.replicas + 1", "must evaluate to bool but got int"),
        ("'a'", "must evaluate to bool but got string"),
        ("request.user == 'a'", "undefined field 'user'"),
    ] {
        let reply = server
            .send_request(
                "POST",
                &format!("{path}?dryRun=All"),
                named("ValidatingAdmissionPolicy", "p", spec(expression)),
            )
            .await?;
        let is_rejected = reply.code == 422 && reply.message().contains(expect);
        assert!(is_rejected || expect == "no such thing" && reply.code == 201, "{expression}: {}", reply.text);
    }

    // Type errors appear in the status, and the failure policy applies.
    server.policy("Validating", "p", spec("object.replicas < 5"), json!({})).await?;
    let denied = server.send_request("POST", DEPLOYMENTS, deployment("web", 2)).await?;
    assert!(
        denied.message().contains("expression 'object.replicas < 5' resulted in error: no such key: replicas"),
        "{}",
        denied.text
    );

    let mut policy = Value::Null;
    for _ in 0..500 {
        policy = server.send_request("GET", &format!("{path}/p"), Value::Null).await?.json();
        if policy["status"]["observedGeneration"] == 1 {
            break;
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    let warning = &policy["status"]["typeChecking"]["expressionWarnings"][0];
    assert_eq!(warning["fieldRef"], "spec.validations[0].expression", "{policy}");
    assert!(warning["warning"].as_str().is_some_and(|text| text.contains("undefined field 'replicas'")), "{policy}");

    let fixed = json!({"spec": {"validations": [{"expression": "object.spec.replicas < 5"}]}});
    assert_eq!(server.send_request("PATCH", &format!("{path}/p"), fixed).await?.code, 200);
    server.create(DEPLOYMENTS, deployment("web", 2)).await?;

    let changed = server.send_request("PATCH", &format!("{DEPLOYMENTS}/web"), json!({"spec": {"replicas": 7}})).await?;
    assert!(
        changed.message().ends_with("denied request: failed expression: object.spec.replicas < 5"),
        "{}",
        changed.text
    );
    Ok(())
}

/// Adds a label and a container by apply configuration, and an annotation by JSON patch. Additions are defaulted.
#[tokio::test]
async fn policies_add_a_label_and_a_sidecar() -> anyhow::Result<()> {
    let server = AdminSession::start().await?;

    let apply =
        |expression: &str| json!({"patchType": "ApplyConfiguration", "applyConfiguration": {"expression": expression}});
    let condition =
        json!([{"name": "no-sidecar", "expression": "!object.spec.containers.exists(c, c.name == 'mesh')"}]);
    let sidecar = "Object{spec: Object.spec{containers: [Object.spec.containers{name: 'mesh', image: 'mesh:1', args: ['--of', object.metadata.name]}]}}";
    let simple = "Object{spec: Object.spec{containers: [Object.spec.containers{name: 'mesh', image: 'mesh:1'}]}}";
    let label = "Object{metadata: Object.metadata{labels: {'team': request.userInfo.username}}}";
    let steps = "[JSONPatch{op: 'add', path: '/metadata/annotations', value: {'example.com/of': object.metadata.labels.team}}, \
        JSONPatch{op: 'add', path: '/metadata/annotations/' + jsonpatch.escapeKey('example.com/n'), value: string(object.spec.containers.size())}]";

    let spec = json!({"matchConstraints": rules("", "pods"), "matchConditions": condition, "reinvocationPolicy": "Never",
        "mutations": [apply(label), apply(simple), {"patchType": "JSONPatch", "jsonPatch": {"expression": steps}}]});
    server.policy("Mutating", "mesh", spec, json!({})).await?;

    let created = server.create(PODS, pod("a")).await?.json();
    assert_eq!(created["metadata"]["labels"], json!({"team": "root"}));
    assert_eq!(created["metadata"]["annotations"], json!({"example.com/of": "root", "example.com/n": "2"}));
    let added = &created["spec"]["containers"][1];
    assert_eq!((&added["name"], &added["imagePullPolicy"]), (&json!("mesh"), &json!("IfNotPresent")));
    assert!(
        added["volumeMounts"][0]["mountPath"].as_str().is_some_and(|path| path.contains("serviceaccount")),
        "{added}"
    );

    // An atomic list cannot be partially applied.
    let spec =
        json!({"matchConstraints": rules("", "pods"), "reinvocationPolicy": "Never", "mutations": [apply(sidecar)]});
    server.policy("Mutating", "atomic", spec, json!({})).await?;
    let denied = server.send_request("POST", PODS, pod("b")).await?;
    let expected = "policy 'atomic' with binding 'atomic' denied request: error applying patch: invalid ApplyConfiguration: \
        may not mutate atomic arrays, maps or structs: .spec.containers[0].args";
    assert_eq!(denied.message(), expected, "{}", denied.text);
    Ok(())
}

#[tokio::test]
async fn expressions_can_check_authorization() -> anyhow::Result<()> {
    let server = AdminSession::start().await?;
    let spec = json!({"matchConstraints": rules("", "configmaps"), "validations": [
        {"expression": "authorizer.group('').resource('secrets').namespace(request.namespace).check('get').allowed()",
            "message": "only who may read secrets"}]});
    server.policy("Validating", "trusted", spec, json!({})).await?;

    let role = json!({"apiVersion": "rbac.authorization.k8s.io/v1", "kind": "Role", "metadata": {"name": "maps"},
        "rules": [{"apiGroups": [""], "resources": ["configmaps"], "verbs": ["create"]}]});
    let binding = json!({"apiVersion": "rbac.authorization.k8s.io/v1", "kind": "RoleBinding", "metadata": {"name": "maps"},
        "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "Role", "name": "maps"},
        "subjects": [{"apiGroup": "rbac.authorization.k8s.io", "kind": "User", "name": "alice"}]});
    let rbac = "/apis/rbac.authorization.k8s.io/v1/namespaces/default";
    server.create(&format!("{rbac}/roles"), role).await?;
    server.create(&format!("{rbac}/rolebindings"), binding).await?;

    let map = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "m"}});
    let path = "/api/v1/namespaces/default/configmaps";
    let alice = server.cluster.user("alice", None)?;
    let request = TestRequest { pair: Some(&alice), method: "POST", path, body: map.to_string(), ..Default::default() };
    let denied = request.execute(&server.cluster).await?;
    assert!(denied.code == 422 && denied.message().ends_with("only who may read secrets"), "{}", denied.text);
    server.create(path, map).await.map(drop)
}

fn config_map(name: &str, labels: Value, data: Value) -> Value {
    json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name, "labels": labels}, "data": data})
}

/// The policy runs once per parameter. Without any, the binding decides.
#[tokio::test]
async fn parameters_can_be_selected() -> anyhow::Result<()> {
    let server = AdminSession::start().await?;
    let spec = json!({"matchConstraints": rules("", "configmaps"), "paramKind": {"apiVersion": "v1", "kind": "ConfigMap"},
        "validations": [{"expression": "!object.metadata.name.startsWith(params.data.prefix)"}]});
    let selector = json!({"matchLabels": {"forbids": "names"}});
    let binding = json!({"paramRef": {"selector": selector, "parameterNotFoundAction": "Allow"}});
    server.policy("Validating", "names", spec, binding).await?;

    let path = "/api/v1/namespaces/default/configmaps";
    server.create(path, config_map("a-1", json!({}), json!({}))).await?;
    for (name, prefix) in [("one", "a-"), ("two", "b-")] {
        server.create(path, config_map(name, json!({"forbids": "names"}), json!({"prefix": prefix}))).await?;
    }

    for (name, expect) in [("a-2", 422), ("b-2", 422), ("c-2", 201)] {
        let reply = server.send_request("POST", path, config_map(name, json!({}), json!({}))).await?;
        assert_eq!(reply.code, expect, "{name}: {}", reply.text);
    }
    Ok(())
}

#[tokio::test]
async fn deletions_are_validated_against_old_object() -> anyhow::Result<()> {
    let server = AdminSession::start().await?;
    let rule = json!({"apiGroups": [""], "apiVersions": ["v1"], "operations": ["DELETE"], "resources": ["configmaps"]});
    let spec = json!({"matchConstraints": {"resourceRules": [rule]},
        "matchConditions": [{"name": "kept", "expression": "oldObject.metadata.?labels[?'keep'].orValue('') == 'yes'"}],
        "validations": [{"expression": "object != null || namespaceObject.metadata.name != 'default'", "message": "it is kept"}]});
    server.policy("Validating", "keep", spec, json!({})).await?;

    let path = "/api/v1/namespaces/default/configmaps";
    server.create(path, config_map("kept", json!({"keep": "yes"}), json!({}))).await?;
    server.create(path, config_map("other", json!({"keep": "no"}), json!({}))).await?;

    let denied = server.send_request("DELETE", &format!("{path}/kept"), Value::Null).await?;
    assert!(denied.code == 422 && denied.message().ends_with("it is kept"), "{}", denied.text);
    assert_eq!(server.send_request("DELETE", &format!("{path}/other"), Value::Null).await?.code, 200);
    Ok(())
}

/// A policy that counts containers runs before one that adds a container, and is reinvoked if it requests that.
#[tokio::test]
async fn policies_are_reinvoked_after_a_change() -> anyhow::Result<()> {
    let server = AdminSession::start().await?;
    let spec = |reinvocation: &str, expression: &str| {
        let mutation = json!({"patchType": "ApplyConfiguration", "applyConfiguration": {"expression": expression}});
        json!({"matchConstraints": rules("", "pods"), "reinvocationPolicy": reinvocation, "mutations": [mutation]})
    };

    for (name, reinvocation) in [("a-again", "IfNeeded"), ("a-once", "Never")] {
        let count = format!(
            "Object{{metadata: Object.metadata{{annotations: {{'{name}': string(object.spec.containers.size())}}}}}}"
        );
        server.policy("Mutating", name, spec(reinvocation, &count), json!({})).await?;
    }

    let sidecar = "Object{spec: Object.spec{containers: [Object.spec.containers{name: 'mesh', image: 'mesh:1'}]}}";
    server.policy("Mutating", "b", spec("Never", sidecar), json!({})).await?;

    let created = server.create(PODS, pod("a")).await?.json();
    assert_eq!(created["metadata"]["annotations"], json!({"a-again": "2", "a-once": "1"}), "{created}");
    Ok(())
}

/// The policy reports the operation, the kinds of the request and the object, and whether it is a dry run.
#[tokio::test]
async fn policies_see_subresources_as_webhooks_do() -> anyhow::Result<()> {
    let server = AdminSession::start().await?;
    server.create(PODS, pod("a")).await?;
    server.create(DEPLOYMENTS, deployment("d", 1)).await?;
    let rule = json!({"apiGroups": ["*"], "apiVersions": ["*"], "operations": ["*"], "resources": ["*/*"]});
    let message_expression = "'saw ' + request.operation + ' ' + request.kind.kind + ' ' + \
        string((object == null ? oldObject : object).kind) + ' ' + (request.dryRun ? 'dry' : 'real')";
    let validation = json!({"expression": "false", "messageExpression": message_expression});
    let spec = json!({"matchConstraints": {"resourceRules": [rule]}, "validations": [validation]});
    server.policy("Validating", "all", spec, json!({})).await?;

    let binding = json!({"apiVersion": "v1", "kind": "Binding", "metadata": {"name": "a"}, "target": {"name": "n"}});
    let eviction = json!({"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": "a"}});
    let token = json!({"apiVersion": "authentication.k8s.io/v1", "kind": "TokenRequest", "spec": {}});
    for (method, path, body, expected) in [
        ("POST", "pods/a/binding", binding.clone(), "CREATE Binding Binding real"),
        ("POST", "bindings", binding, "CREATE Binding Binding real"),
        ("POST", "pods/a/eviction", eviction, "CREATE Eviction Eviction real"),
        ("POST", "serviceaccounts/default/token", token, "CREATE TokenRequest TokenRequest real"),
        ("POST", "pods/a/exec?command=sh&stdout=true", Value::Null, "CONNECT PodExecOptions PodExecOptions real"),
        ("GET", "pods/a/proxy/", Value::Null, "CONNECT PodProxyOptions PodProxyOptions real"),
        ("PATCH", "pods/a/status", json!({"status": {"message": "m"}}), "UPDATE Pod Pod real"),
        ("PATCH", "deployments/d/scale", json!({"spec": {"replicas": 2}}), "UPDATE Scale Scale real"),
        ("DELETE", "pods/a", json!({"dryRun": ["All"]}), "DELETE Pod Pod dry"),
        ("DELETE", "pods", Value::Null, "DELETE Pod Pod real"),
    ] {
        let api = if path.starts_with("deployments") { "/apis/apps/v1" } else { "/api/v1" };
        let reply = server.send_request(method, &format!("{api}/namespaces/default/{path}"), body).await?;
        assert!(reply.message().ends_with(&format!("saw {expected}")), "{method} {path}: {}", reply.text);
    }
    Ok(())
}

#[tokio::test]
async fn an_eviction_is_not_also_a_deletion() -> anyhow::Result<()> {
    let server = AdminSession::start().await?;
    server.create(PODS, pod("a")).await?;
    let rule = json!({"apiGroups": [""], "apiVersions": ["v1"], "operations": ["DELETE"], "resources": ["pods/*"]});
    let spec = json!({"matchConstraints": {"resourceRules": [rule]}, "validations": [{"expression": "false"}]});
    server.policy("Validating", "deletions", spec, json!({})).await?;

    let eviction = json!({"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": "a"}});
    server.create(&format!("{PODS}/a/eviction"), eviction).await.map(drop)
}

#[tokio::test]
async fn mutating_policies_change_the_objects_of_subresources() -> anyhow::Result<()> {
    let server = AdminSession::start().await?;
    server.create(DEPLOYMENTS, deployment("d", 1)).await?;
    for (name, group, resource, expression) in [
        ("scale", "apps", "deployments/scale", "Object{spec: Object.spec{replicas: object.kind == 'Scale' ? 3 : 0}}"),
        ("token", "", "serviceaccounts/token", "Object{spec: Object.spec{expirationSeconds: 600}}"),
    ] {
        let mutation = json!({"patchType": "ApplyConfiguration", "applyConfiguration": {"expression": expression}});
        let spec =
            json!({"matchConstraints": rules(group, resource), "reinvocationPolicy": "Never", "mutations": [mutation]});
        server.policy("Mutating", name, spec, json!({})).await?;
    }

    let scaled =
        server.send_request("PATCH", &format!("{DEPLOYMENTS}/d/scale"), json!({"spec": {"replicas": 9}})).await?;
    assert_eq!(scaled.json()["spec"]["replicas"], 3, "{}", scaled.text);

    let token = json!({"apiVersion": "authentication.k8s.io/v1", "kind": "TokenRequest", "spec": {}});
    let issued = server.create("/api/v1/namespaces/default/serviceaccounts/default/token", token).await?;
    assert_eq!(issued.json()["spec"]["expirationSeconds"], 600, "{}", issued.text);
    Ok(())
}
