//! Admission and conversion webhook tests, against real webhook servers.

use crate::support::Cluster;
use crate::support::hook::{WebhookServer, patched};
use crate::support::nodes::LoopbackNodes;
use crate::support::request::{TestRequest, TestResponse};
use skiff_apiserver::ApiLimits;
use skiff_json::{Value, json};
use skiff_test_support::with_stopped_clock;
use std::sync::Arc;
use std::time::{Duration, Instant};

const MAPS: &str = "/api/v1/namespaces/default/configmaps";
const PODS: &str = "/api/v1/namespaces/default/pods";
const DEFINITIONS: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
const SHIPS: &str = "/apis/sea.example.com/v1/namespaces/default/ships";
const OLD_SHIPS: &str = "/apis/sea.example.com/v1beta1/namespaces/default/ships";

async fn admin_request(cluster: &Cluster, method: &str, path: &str, body: Value) -> anyhow::Result<TestResponse> {
    let pair = cluster.user("root", Some("system:masters"))?;
    let body = if body.is_null() { String::new() } else { body.to_string() };
    TestRequest { pair: Some(&pair), method, path, body, ..Default::default() }.execute(cluster).await
}

/// Sends a request and expects a status code.
async fn expect_status(
    cluster: &Cluster,
    method: &str,
    path: &str,
    body: Value,
    code: u16,
) -> anyhow::Result<TestResponse> {
    let reply = admin_request(cluster, method, path, body).await?;
    anyhow::ensure!(reply.code == code, "{method} {path}: {}", reply.text);
    Ok(reply)
}

/// Configures one webhook for all operations on a resource. `more` overrides its fields.
async fn configure(
    cluster: &Cluster,
    kind: &str,
    name: &str,
    hook: &WebhookServer,
    resource: &str,
    more: Value,
) -> anyhow::Result<()> {
    let rule = json!({"operations": ["*"], "apiGroups": ["*"], "apiVersions": ["*"], "resources": [resource]});
    let mut webhook = json!({
        "name": format!("{name}.example.com"), "clientConfig": hook.client_config(), "rules": [rule],
        "sideEffects": "None", "admissionReviewVersions": ["v1"],
    });
    more.as_object().into_iter().flatten().for_each(|(key, value)| webhook[key] = value.clone());

    let object = json!({
        "apiVersion": "admissionregistration.k8s.io/v1", "kind": format!("{kind}WebhookConfiguration"),
        "metadata": {"name": name}, "webhooks": [webhook],
    });

    let path = format!("/apis/admissionregistration.k8s.io/v1/{}webhookconfigurations", kind.to_lowercase());
    let reply = expect_status(cluster, "POST", &path, object, 201).await?;
    anyhow::ensure!(reply.warnings.is_empty(), "it is in force, and nothing is to be warned of: {:?}", reply.warnings);
    Ok(())
}

fn map(name: &str) -> Value {
    json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name}, "data": {"k": "v"}})
}

fn pod(name: &str) -> Value {
    let container = json!({"name": "main", "image": "made-up"});
    json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": {"containers": [container]}})
}

async fn account(cluster: &Cluster) -> anyhow::Result<()> {
    cluster.create("", "serviceaccounts", "default", json!({"metadata": {"name": "default"}})).await.map(drop)
}

/// An injected sidecar gets the same defaults as any other container.
#[tokio::test]
async fn a_sidecar_is_added() -> anyhow::Result<()> {
    let cluster = Cluster::start().await?;
    account(&cluster).await?;
    let hook = WebhookServer::start(|_| {
        patched(json!([{"op": "add", "path": "/spec/containers/-", "value": {"name": "side", "image": "made-up"}}]))
    })
    .await?;
    let only_new =
        json!({"rules": [{"operations": ["CREATE"], "apiGroups": [""], "apiVersions": ["v1"], "resources": ["pods"]}]});
    configure(&cluster, "Mutating", "side", &hook, "pods", only_new).await?;

    expect_status(&cluster, "POST", PODS, pod("p"), 201).await?;
    let found = admin_request(&cluster, "GET", &format!("{PODS}/p"), Value::Null).await?.json();
    let side = &found["spec"]["containers"][1];
    assert_eq!((&side["name"], &side["imagePullPolicy"]), (&json!("side"), &json!("Always")), "{found}");
    assert_eq!(side["volumeMounts"], found["spec"]["containers"][0]["volumeMounts"], "the token is mounted there, too");

    let review = &hook.requests()[0];
    assert_eq!((&review["operation"], &review["resource"]["resource"]), (&json!("CREATE"), &json!("pods")));
    assert_eq!((&review["userInfo"]["username"], &review["oldObject"]), (&json!("root"), &Value::Null));
    Ok(())
}

#[tokio::test]
async fn denial_carries_message_and_code() -> anyhow::Result<()> {
    let cluster = Cluster::start().await?;
    let hook = WebhookServer::start(|request| {
        let status = json!({"code": 403, "reason": "Forbidden", "message": "no maps on Sundays"});
        json!({"allowed": request["operation"] == "DELETE", "status": status, "warnings": ["it is Sunday"]})
    })
    .await?;

    expect_status(&cluster, "POST", MAPS, map("old"), 201).await?;
    configure(&cluster, "Validating", "sundays", &hook, "configmaps", json!({})).await?;

    let denied = admin_request(&cluster, "POST", MAPS, map("m")).await?;
    let message = "admission webhook \"sundays.example.com\" denied the request: no maps on Sundays";
    assert_eq!((denied.code, denied.message().as_str()), (403, message));
    assert_eq!(denied.warnings, ["299 - \"it is Sunday\""]);
    assert_eq!(admin_request(&cluster, "GET", &format!("{MAPS}/m"), Value::Null).await?.code, 404);

    let changed = json!({"data": {"k": "w"}});
    assert_eq!(admin_request(&cluster, "PATCH", &format!("{MAPS}/old"), changed).await?.code, 403);
    let review = hook.requests().pop().unwrap_or_default();
    assert_eq!((&review["object"]["data"]["k"], &review["oldObject"]["data"]["k"]), (&json!("w"), &json!("v")));

    // The webhook is called for each object of a collection delete.
    expect_status(&cluster, "DELETE", MAPS, Value::Null, 200).await?;
    let review = hook.requests().pop().unwrap_or_default();
    assert_eq!((&review["operation"], &review["oldObject"]["metadata"]["name"]), (&json!("DELETE"), &json!("old")));
    assert_eq!(review["options"]["kind"], "DeleteOptions");
    assert_eq!(hook.connections(), 1, "one connection serves them all");
    Ok(())
}

/// An unreachable webhook rejects or allows the write, according to its failure policy.
#[tokio::test]
async fn failure_policy_applies_to_unreachable_webhook() -> anyhow::Result<()> {
    let cluster = Cluster::start().await?;
    let hook = WebhookServer::start(|_| json!({"allowed": true})).await?;
    configure(&cluster, "Validating", "closed", &hook, "configmaps", json!({"failurePolicy": "Fail"})).await?;
    configure(&cluster, "Mutating", "open", &hook, "secrets", json!({"failurePolicy": "Ignore"})).await?;

    let address = hook.address;
    drop(hook);

    let failed = admin_request(&cluster, "POST", MAPS, map("m")).await?;
    let expected = format!(
        "Internal error occurred: failed calling webhook \"closed.example.com\": failed to call webhook: Post \"https://{address}/?timeout=10s\": dial tcp {address}: connect: connection refused"
    );
    assert!(failed.code == 500 && failed.message() == expected, "{}", failed.text);

    let secret = json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "s"}});
    expect_status(&cluster, "POST", "/api/v1/namespaces/default/secrets", secret, 201).await?;

    let pair = cluster.user("root", Some("system:masters"))?;
    let metrics = TestRequest { pair: Some(&pair), method: "GET", path: "/metrics", ..Default::default() }
        .execute(&cluster)
        .await?;
    for line in [
        r#"apiserver_admission_webhook_fail_open_count{name="open.example.com",type="admit"} 1"#,
        r#"apiserver_admission_webhook_rejection_count{error_type="calling_webhook_error",name="closed.example.com",operation="CREATE",rejection_code="503",type="validating"} 1"#,
    ] {
        assert!(metrics.text.contains(line), "{line}\n{}", metrics.text);
    }

    // Webhooks never apply to webhook configurations.
    let path = "/apis/admissionregistration.k8s.io/v1/validatingwebhookconfigurations/closed";
    expect_status(&cluster, "DELETE", path, Value::Null, 200).await?;
    expect_status(&cluster, "POST", MAPS, map("m"), 201).await.map(drop)
}

#[tokio::test]
async fn hanging_webhook_times_out() -> anyhow::Result<()> {
    let cluster = Cluster::start().await?;
    let hook = WebhookServer::start(|_| Value::Null).await?;
    configure(&cluster, "Validating", "slow", &hook, "configmaps", json!({"timeoutSeconds": 1})).await?;

    let times_out = async || {
        let response = admin_request(&cluster, "POST", MAPS, map("m")).await?;
        let is_timeout = response.message().ends_with("?timeout=1s\": context deadline exceeded");
        anyhow::ensure!(response.code == 500 && is_timeout, "{}", response.text);
        Ok(())
    };

    let started = Instant::now();
    times_out().await?;
    assert!(started.elapsed() >= Duration::from_secs(1), "{:?}", started.elapsed());

    // Only the configured timeout passes on this clock.
    let earlier_calls = hook.requests().len();
    let pass_timeout = async {
        while hook.requests().len() == earlier_calls {
            tokio::task::yield_now().await;
        }
        tokio::time::advance(Duration::from_millis(1010)).await;
        Ok(())
    };
    with_stopped_clock(async { tokio::try_join!(times_out(), pass_timeout) }).await.map(drop)
}

#[tokio::test]
async fn webhook_is_informed_of_dry_run() -> anyhow::Result<()> {
    let cluster = Cluster::start().await?;
    let hook = WebhookServer::start(|_| patched(json!([{"op": "add", "path": "/data/seen", "value": "yes"}]))).await?;
    configure(&cluster, "Mutating", "dry", &hook, "configmaps", json!({"sideEffects": "NoneOnDryRun"})).await?;

    let tried = expect_status(&cluster, "POST", &format!("{MAPS}?dryRun=All&fieldManager=me"), map("m"), 201).await?;
    assert_eq!(tried.json()["data"]["seen"], "yes");

    let review = &hook.requests()[0];
    assert_eq!(review["dryRun"], true);
    assert_eq!(
        review["options"],
        json!({"kind": "CreateOptions", "apiVersion": "meta.k8s.io/v1", "dryRun": ["All"], "fieldManager": "me"})
    );
    assert_eq!(admin_request(&cluster, "GET", &format!("{MAPS}/m"), Value::Null).await?.code, 404);
    Ok(())
}

/// The first webhook counts the keys and the second adds one, so the first is reinvoked.
#[tokio::test]
async fn webhook_is_reinvoked_after_later_change() -> anyhow::Result<()> {
    let cluster = Cluster::start().await?;
    let counts = WebhookServer::start(|request| {
        let keys = request["object"]["data"].as_object().map_or(0, skiff_json::Map::len);
        patched(json!([{"op": "add", "path": "/metadata/labels", "value": {"keys": keys.to_string()}}]))
    })
    .await?;
    let adds = WebhookServer::start(|_| patched(json!([{"op": "add", "path": "/data/more", "value": "x"}]))).await?;
    configure(&cluster, "Mutating", "a-counts", &counts, "configmaps", json!({"reinvocationPolicy": "IfNeeded"}))
        .await?;
    configure(&cluster, "Mutating", "b-adds", &adds, "configmaps", json!({})).await?;

    let created = expect_status(&cluster, "POST", MAPS, map("m"), 201).await?.json();
    assert_eq!(created["metadata"]["labels"]["keys"], "2");
    assert_eq!((counts.requests().len(), adds.requests().len()), (2, 1));
    Ok(())
}

/// A policy is reinvoked too, and sees the key that a webhook added.
#[tokio::test]
async fn policy_is_reinvoked_after_webhook_change() -> anyhow::Result<()> {
    let cluster = Cluster::start().await?;
    let rule = json!({"operations": ["CREATE"], "apiGroups": [""], "apiVersions": ["v1"], "resources": ["configmaps"]});
    let counts = "Object{metadata: Object.metadata{labels: {'keys': string(size(object.data))}}}";
    let spec = json!({"matchConstraints": {"resourceRules": [rule]}, "reinvocationPolicy": "IfNeeded",
        "mutations": [{"patchType": "ApplyConfiguration", "applyConfiguration": {"expression": counts}}]});
    for (kind, path, spec) in [
        ("MutatingAdmissionPolicy", "mutatingadmissionpolicies", spec),
        ("MutatingAdmissionPolicyBinding", "mutatingadmissionpolicybindings", json!({"policyName": "counts"})),
    ] {
        let object = json!({"apiVersion": "admissionregistration.k8s.io/v1", "kind": kind, "metadata": {"name": "counts"}, "spec": spec});
        expect_status(&cluster, "POST", &format!("/apis/admissionregistration.k8s.io/v1/{path}"), object, 201).await?;
    }

    let created = expect_status(&cluster, "POST", MAPS, map("before"), 201).await?.json();
    assert_eq!(created["metadata"]["labels"]["keys"], "1");

    let adds = WebhookServer::start(|_| patched(json!([{"op": "add", "path": "/data/more", "value": "x"}]))).await?;
    configure(&cluster, "Mutating", "adds", &adds, "configmaps", json!({})).await?;
    let created = expect_status(&cluster, "POST", MAPS, map("after"), 201).await?.json();
    assert_eq!(created["metadata"]["labels"]["keys"], "2");
    Ok(())
}

/// An invalid response gives upstream's error, and `failurePolicy` does not apply to it.
#[tokio::test]
async fn reports_invalid_webhook_response() -> anyhow::Result<()> {
    let cluster = Cluster::start().await?;
    let hook = WebhookServer::start(|request| match request["name"].as_str() {
        Some("nowhere") => patched(json!([{"op": "add", "path": "/metadata/labels/a", "value": "b"}])),
        _ => json!({"allowed": true, "patch": "W10="}),
    })
    .await?;
    configure(&cluster, "Mutating", "odd", &hook, "configmaps", json!({"failurePolicy": "Ignore"})).await?;

    let failed = admin_request(&cluster, "POST", MAPS, map("nowhere")).await?;
    let cause = "add failed, because the object has nothing at \"/metadata/labels/a\"";
    assert_eq!((failed.code, failed.message()), (500, format!("Internal error occurred: {cause}")));

    expect_status(&cluster, "POST", MAPS, map("untyped"), 201).await?;
    let strict = json!({"failurePolicy": "Fail"});
    configure(&cluster, "Validating", "strict", &hook, "configmaps", strict).await?;
    let failed = admin_request(&cluster, "POST", MAPS, map("m")).await?;
    let cause = "received invalid webhook response: the response has a patch, which only a mutating webhook can send";
    let expected = format!("Internal error occurred: failed calling webhook \"strict.example.com\": {cause}");
    assert_eq!((failed.code, failed.message()), (500, expected));
    Ok(())
}

/// Matching by rules, selectors and kinds.
#[tokio::test]
async fn webhook_is_called_only_when_it_matches() -> anyhow::Result<()> {
    let cluster = Cluster::start().await?;
    account(&cluster).await?;
    let hook = WebhookServer::start(|_| json!({"allowed": true})).await?;
    let chosen = json!({
        "objectSelector": {"matchLabels": {"tier": "web"}},
        "namespaceSelector": {"matchExpressions": [{"key": "kubernetes.io/metadata.name", "operator": "NotIn", "values": ["kube-system"]}]},
    });
    configure(&cluster, "Validating", "chosen", &hook, "configmaps", chosen).await?;

    let labelled = |name: &str| {
        let mut map = map(name);
        map["metadata"]["labels"] = json!({"tier": "web"});
        map
    };

    expect_status(&cluster, "POST", MAPS, map("plain"), 201).await?;
    expect_status(&cluster, "POST", "/api/v1/namespaces/kube-system/configmaps", labelled("system"), 201).await?;
    assert_eq!(hook.requests().len(), 0);
    expect_status(&cluster, "POST", MAPS, labelled("web"), 201).await?;
    assert_eq!(hook.requests().len(), 1);

    // For a subresource, the webhook sees the subresource's kind.
    let subresource_hook = WebhookServer::start(|request| match request["subResource"].as_str() {
        Some("scale") => patched(json!([{"op": "replace", "path": "/spec/replicas", "value": 3}])),
        Some("exec") => json!({"allowed": true, "warnings": ["it is in production"]}),
        _ => json!({"allowed": true}),
    })
    .await?;
    configure(&cluster, "Mutating", "below", &subresource_hook, "*/*", json!({})).await?;

    let template = json!({"metadata": {"labels": {"a": "b"}}, "spec": {"containers": [{"name": "c", "image": "i"}]}});
    let deployment =
        json!({"metadata": {"name": "d"}, "spec": {"selector": {"matchLabels": {"a": "b"}}, "template": template}});
    cluster.create("apps", "deployments", "default", deployment).await?;
    let path = "/apis/apps/v1/namespaces/default/deployments/d/scale";
    let scaled = expect_status(&cluster, "PATCH", path, json!({"spec": {"replicas": 9}}), 200).await?.json();
    assert_eq!(scaled["spec"]["replicas"], 3);

    cluster.running_pod("n1", "p").await?;
    let opened =
        expect_status(&cluster, "GET", &format!("{PODS}/p/exec?command=cat&stdout=true"), Value::Null, 400).await?;
    assert_eq!(opened.warnings, ["299 - \"it is in production\""]);

    let eviction = json!({"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": "p"}});
    expect_status(&cluster, "POST", &format!("{PODS}/p/eviction"), eviction, 201).await?;

    let reviews = subresource_hook.requests();
    let summaries: Vec<String> = reviews
        .iter()
        // Ignore the server's own FlowSchema status updates.
        .filter(|review| !review["subResource"].is_null() && review["object"]["kind"] != "FlowSchema")
        .map(|review| {
            format!("{} {} {}", review["operation"], review["subResource"], review["object"]["kind"]).replace('"', "")
        })
        .collect();
    let expect = [
        "UPDATE scale Scale",
        "CREATE binding Binding",
        "UPDATE status Pod",
        "CONNECT exec PodExecOptions",
        "CREATE eviction Eviction",
    ];
    assert_eq!(summaries, expect);

    // Webhook configurations and review kinds are exempt.
    let path = "/apis/admissionregistration.k8s.io/v1/mutatingwebhookconfigurations/below";
    expect_status(&cluster, "PATCH", path, json!({"metadata": {"labels": {"a": "b"}}}), 200).await?;
    let review = json!({"apiVersion": "authentication.k8s.io/v1", "kind": "SelfSubjectReview"});
    expect_status(&cluster, "POST", "/apis/authentication.k8s.io/v1/selfsubjectreviews", review, 201).await?;
    let count_client_requests =
        |reviews: &[Value]| reviews.iter().filter(|review| review["object"]["kind"] != "FlowSchema").count();
    assert_eq!(count_client_requests(&subresource_hook.requests()), count_client_requests(&reviews));
    Ok(())
}

/// Match conditions refine the rules.
#[tokio::test]
async fn match_conditions_filter_requests() -> anyhow::Result<()> {
    let cluster = Cluster::start().await?;
    let hook = WebhookServer::start(|_| json!({"allowed": true})).await?;
    let when = |expression: &str| json!({"matchConditions": [{"name": "when", "expression": expression}]});
    let condition = "request.userInfo.username == 'root' && object.data.k == 'v'";
    configure(&cluster, "Validating", "mine", &hook, "configmaps", when(condition)).await?;

    expect_status(&cluster, "POST", MAPS, map("m"), 201).await?;
    assert_eq!(hook.requests().len(), 1);

    let mut other = map("other");
    other["data"]["k"] = json!("w");
    expect_status(&cluster, "POST", MAPS, other, 201).await?;
    assert_eq!(hook.requests().len(), 1);

    // The failure policy applies to a condition that cannot be evaluated.
    let empty = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "empty"}});
    let denied = admin_request(&cluster, "POST", MAPS, empty).await?;
    let expected =
        format!("configmaps \"empty\" is forbidden: expression '{condition}' resulted in error: no such key: data");
    assert_eq!((denied.code, denied.message()), (403, expected));
    assert_eq!(hook.requests().len(), 1);
    Ok(())
}

/// The server is not on the pod network, so it reaches the webhook through the pod's agent.
#[tokio::test]
async fn a_service_is_reached_through_its_node() -> anyhow::Result<()> {
    let cluster = Cluster::with(ApiLimits::default(), Arc::new(LoopbackNodes)).await?;
    let hook = WebhookServer::start(|_| patched(json!([{"op": "add", "path": "/data/by", "value": "a pod"}]))).await?;
    cluster.running_pod("n1", "hook").await?;

    let ports = json!([{"port": 443, "targetPort": hook.address.port()}]);
    cluster
        .create(
            "",
            "services",
            "default",
            json!({"metadata": {"name": "hook"}, "spec": {"selector": {"app": "hook"}, "ports": ports}}),
        )
        .await?;

    let slice = json!({
        "metadata": {"name": "hook-1", "labels": {"kubernetes.io/service-name": "hook"}}, "addressType": "IPv4",
        "ports": [{"name": "", "port": hook.address.port(), "protocol": "TCP"}],
        "endpoints": [{"addresses": ["10.42.0.7"], "conditions": {"ready": true}, "targetRef": {"kind": "Pod", "name": "hook", "namespace": "default"}}],
    });
    cluster.create("discovery.k8s.io", "endpointslices", "default", slice).await?;

    let config = json!({"service": {"name": "hook", "namespace": "default"}, "caBundle": hook.bundle});
    configure(&cluster, "Mutating", "service", &hook, "configmaps", json!({"clientConfig": config})).await?;

    let created = expect_status(&cluster, "POST", MAPS, map("m"), 201).await?.json();
    assert_eq!(created["data"]["by"], "a pod");
    Ok(())
}

/// A webhook with an untrusted certificate receives no request.
#[tokio::test]
async fn rejects_untrusted_webhook_certificate() -> anyhow::Result<()> {
    let cluster = Cluster::start().await?;
    let hook = WebhookServer::start(|_| json!({"allowed": true})).await?;
    let other = WebhookServer::start(|_| json!({"allowed": true})).await?;
    let config = json!({"url": format!("https://{}/", hook.address), "caBundle": other.bundle});
    configure(&cluster, "Validating", "stranger", &hook, "configmaps", json!({"clientConfig": config})).await?;
    let failed = admin_request(&cluster, "POST", MAPS, map("m")).await?;
    let cause = "tls: failed to verify certificate: x509: certificate signed by unknown authority";
    assert!(failed.message().ends_with(cause), "{}", failed.text);
    assert!(hook.requests().is_empty());
    Ok(())
}

/// Ships have masts in v1beta1 (`spec.masts`), and rigs in v1 (`spec.rig.masts`), in which they are stored.
fn converted(request: &Value) -> Value {
    let wanted = request["desiredAPIVersion"].clone();
    let convert = |object: &Value| {
        let mut object = object.clone();
        let masts =
            if wanted == "sea.example.com/v1" { &object["spec"]["masts"] } else { &object["spec"]["rig"]["masts"] }
                .clone();
        object["spec"] =
            if wanted == "sea.example.com/v1" { json!({"rig": {"masts": masts}}) } else { json!({"masts": masts}) };
        object["apiVersion"] = wanted.clone();
        object
    };
    let objects: Vec<Value> = request["objects"].as_array().into_iter().flatten().map(convert).collect();
    json!({"result": {"status": "Success"}, "convertedObjects": objects})
}

async fn define(cluster: &Cluster, hook: &WebhookServer) -> anyhow::Result<()> {
    let version = |name: &str, storage: bool, spec: Value| {
        let schema = json!({"type": "object", "properties": {"spec": {"type": "object", "properties": spec}}});
        json!({"name": name, "served": true, "storage": storage, "schema": {"openAPIV3Schema": schema}})
    };

    let masts = json!({"masts": {"type": "integer"}});
    let mut old = version("v1beta1", false, masts.clone());
    old["selectableFields"] = json!([{"jsonPath": ".spec.masts"}]);
    let versions = [old, version("v1", true, json!({"rig": {"type": "object", "properties": masts}}))];
    let webhook = json!({"clientConfig": hook.client_config(), "conversionReviewVersions": ["v1"]});
    let definition = json!({
        "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition", "metadata": {"name": "ships.sea.example.com"},
        "spec": {"group": "sea.example.com", "scope": "Namespaced", "names": {"plural": "ships", "kind": "Ship"}, "versions": versions,
            "conversion": {"strategy": "Webhook", "webhook": webhook}},
    });

    let created = expect_status(cluster, "POST", DEFINITIONS, definition, 201).await?;
    anyhow::ensure!(created.warnings.is_empty(), "{:?}", created.warnings);

    for _ in 0..500 {
        if admin_request(cluster, "GET", SHIPS, Value::Null).await?.code == 200 {
            return Ok(());
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    anyhow::bail!("ships are not served within 10 s")
}

fn ship(version: &str, name: &str, spec: Value) -> Value {
    json!({"apiVersion": format!("sea.example.com/{version}"), "kind": "Ship", "metadata": {"name": name}, "spec": spec})
}

#[tokio::test]
async fn conversion_webhook_serves_each_version() -> anyhow::Result<()> {
    let cluster = Cluster::start().await?;
    let hook = WebhookServer::start(converted).await?;
    define(&cluster, &hook).await?;

    let created =
        expect_status(&cluster, "POST", OLD_SHIPS, ship("v1beta1", "brig", json!({"masts": 2})), 201).await?.json();
    assert_eq!((&created["apiVersion"], &created["spec"]), (&json!("sea.example.com/v1beta1"), &json!({"masts": 2})));

    let earlier_calls = hook.requests().len();
    let stored = admin_request(&cluster, "GET", &format!("{SHIPS}/brig"), Value::Null).await?.json();
    assert_eq!(stored["spec"], json!({"rig": {"masts": 2}}));
    assert_eq!(hook.requests().len(), earlier_calls, "stored in this version, so the webhook was not called");

    // A change through one version is visible in the other, and a watch reports it in the watched version.
    let changed = expect_status(&cluster, "PATCH", &format!("{OLD_SHIPS}/brig"), json!({"spec": {"masts": 3}}), 200)
        .await?
        .json();
    assert_eq!((&changed["spec"], &changed["metadata"]["generation"]), (&json!({"masts": 3}), &json!(2)));
    let watched =
        admin_request(&cluster, "GET", &format!("{OLD_SHIPS}?watch=true&timeoutSeconds=1"), Value::Null).await?;
    assert!(watched.text.contains(r#""spec":{"masts":3}"#), "{}", watched.text);
    expect_status(&cluster, "DELETE", &format!("{OLD_SHIPS}/brig"), Value::Null, 200).await.map(drop)
}

/// With `matchPolicy: Equivalent`, the webhook sees and mutates the version in its rule.
#[tokio::test]
async fn a_webhook_sees_the_version_that_it_knows() -> anyhow::Result<()> {
    let cluster = Cluster::start().await?;
    let converter = WebhookServer::start(converted).await?;
    define(&cluster, &converter).await?;

    let mutator =
        WebhookServer::start(|_| patched(json!([{"op": "replace", "path": "/spec/rig/masts", "value": 4}]))).await?;
    let only = |operation: &str, policy: &str| {
        let rule = json!({"operations": [operation], "apiGroups": ["sea.example.com"], "apiVersions": ["v1"], "resources": ["ships"]});
        json!({"rules": [rule], "matchPolicy": policy})
    };
    configure(&cluster, "Mutating", "adds", &mutator, "ships", only("CREATE", "Equivalent")).await?;

    let validator = WebhookServer::start(|_| json!({"allowed": true})).await?;
    configure(&cluster, "Validating", "sees", &validator, "ships", only("*", "Equivalent")).await?;
    let exact = WebhookServer::start(|_| json!({"allowed": false})).await?;
    configure(&cluster, "Validating", "exact", &exact, "ships", only("*", "Exact")).await?;

    let created =
        expect_status(&cluster, "POST", OLD_SHIPS, ship("v1beta1", "brig", json!({"masts": 2})), 201).await?.json();
    assert_eq!(created["spec"], json!({"masts": 4}));
    expect_status(&cluster, "PATCH", &format!("{OLD_SHIPS}/brig"), json!({"spec": {"masts": 3}}), 200).await?;
    expect_status(&cluster, "DELETE", &format!("{OLD_SHIPS}/brig"), Value::Null, 200).await?;

    let reviews = validator.requests();
    let summaries: Vec<String> = reviews
        .iter()
        .map(|review| {
            let masts = |object: &str| review[object]["spec"]["rig"]["masts"].clone();
            let seen_version = &review["resource"]["version"];
            let written = &review["requestResource"]["version"];
            let summary = format!(
                "{} {written} as {seen_version}: {}, {}",
                review["operation"],
                masts("oldObject"),
                masts("object")
            );
            summary.replace('"', "")
        })
        .collect();

    assert_eq!(
        summaries,
        ["CREATE v1beta1 as v1: null, 4", "UPDATE v1beta1 as v1: 4, 3", "DELETE v1beta1 as v1: 3, null"]
    );
    assert!(exact.requests().is_empty());
    Ok(())
}

/// A policy evaluates the version in its rule, whichever version was sent.
#[tokio::test]
async fn a_policy_sees_the_version_that_it_is_for() -> anyhow::Result<()> {
    let cluster = Cluster::start().await?;
    let converter = WebhookServer::start(converted).await?;
    define(&cluster, &converter).await?;
    let rule = json!({"operations": ["CREATE"], "apiGroups": ["sea.example.com"], "apiVersions": ["v1"], "resources": ["ships"]});
    let spec = json!({"matchConstraints": {"resourceRules": [rule]}, "validations": [{"expression": "object.spec.rig.masts < 4"}]});
    let binding = json!({"policyName": "masts", "validationActions": ["Deny"]});

    for (kind, path, spec) in [
        ("ValidatingAdmissionPolicy", "validatingadmissionpolicies", spec),
        ("ValidatingAdmissionPolicyBinding", "validatingadmissionpolicybindings", binding),
    ] {
        let object = json!({"apiVersion": "admissionregistration.k8s.io/v1", "kind": kind, "metadata": {"name": "masts"}, "spec": spec});
        expect_status(&cluster, "POST", &format!("/apis/admissionregistration.k8s.io/v1/{path}"), object, 201).await?;
    }

    expect_status(&cluster, "POST", OLD_SHIPS, ship("v1beta1", "brig", json!({"masts": 2})), 201).await?;
    let denied = admin_request(&cluster, "POST", OLD_SHIPS, ship("v1beta1", "wide", json!({"masts": 5}))).await?;
    assert!(denied.message().ends_with("failed expression: object.spec.rig.masts < 4"), "{}", denied.text);
    Ok(())
}

/// The operator is gone, and so is the webhook that would validate the deletions.
#[tokio::test]
async fn crd_deletion_skips_webhooks() -> anyhow::Result<()> {
    let cluster = Cluster::start().await?;
    let converter = WebhookServer::start(converted).await?;
    define(&cluster, &converter).await?;
    expect_status(&cluster, "POST", SHIPS, ship("v1", "brig", json!({})), 201).await?;
    let validator = WebhookServer::start(|_| json!({"allowed": true})).await?;
    configure(&cluster, "Validating", "agrees", &validator, "ships", json!({"failurePolicy": "Fail"})).await?;

    drop((validator, converter));
    assert_eq!(admin_request(&cluster, "DELETE", &format!("{SHIPS}/brig"), Value::Null).await?.code, 500);

    let path = format!("{DEFINITIONS}/ships.sea.example.com");
    expect_status(&cluster, "DELETE", &path, Value::Null, 200).await?;
    for _ in 0..500 {
        if admin_request(&cluster, "GET", &path, Value::Null).await?.code == 404 {
            return Ok(());
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    anyhow::bail!("the definition is still there after 10 s")
}

#[tokio::test]
async fn a_watch_selects_by_a_converted_field() -> anyhow::Result<()> {
    let cluster = Cluster::start().await?;
    let hook = WebhookServer::start(converted).await?;
    define(&cluster, &hook).await?;
    let other =
        expect_status(&cluster, "POST", SHIPS, ship("v1", "other", json!({"rig": {"masts": 1}})), 201).await?.json();
    expect_status(&cluster, "POST", SHIPS, ship("v1", "brig", json!({"rig": {"masts": 2}})), 201).await?;

    let brig = format!("{SHIPS}/brig");
    let masts = |masts: i32| json!({"spec": {"rig": {"masts": masts}}});
    for patch in [json!({"metadata": {"labels": {"a": "b"}}}), masts(3), masts(4), masts(2)] {
        expect_status(&cluster, "PATCH", &brig, patch, 200).await?;
    }

    let since = other["metadata"]["resourceVersion"].as_str().unwrap_or_default();
    for (version, expect) in [(since, &["ADDED", "MODIFIED", "DELETED", "ADDED"][..]), ("", &["ADDED"])] {
        let path =
            format!("{OLD_SHIPS}?watch=1&timeoutSeconds=1&fieldSelector=spec.masts%3D2&resourceVersion={version}");
        let text = admin_request(&cluster, "GET", &path, Value::Null).await?.text;
        let events = text.lines().map(skiff_json::from_str).collect::<Result<Vec<Value>, _>>()?;
        assert_eq!(events.iter().map(|event| &event["type"]).collect::<Vec<_>>(), expect, "{text}");
        assert!(events.iter().all(|event| event["object"]["spec"] == json!({"masts": 2})), "{text}");
    }
    Ok(())
}

#[tokio::test]
async fn converts_large_list_in_one_call() -> anyhow::Result<()> {
    let cluster = Cluster::start().await?;
    let hook = WebhookServer::start(converted).await?;
    define(&cluster, &hook).await?;

    let kinds = cluster.server.kinds().now();
    let kind = kinds.by_resource("sea.example.com", "v1", "ships").ok_or_else(|| anyhow::anyhow!("no ships"))?;
    for number in 0..500 {
        let object = ship("v1", &format!("s{number}"), json!({"rig": {"masts": number}}));
        cluster.admin().create(&kind, "default", object).await.map_err(|status| anyhow::anyhow!(status.message))?;
    }

    assert_eq!(hook.requests().len(), 0);
    let list = expect_status(&cluster, "GET", OLD_SHIPS, Value::Null, 200).await?.json();
    let items = list["items"].as_array().cloned().unwrap_or_default();
    assert_eq!((items.len(), hook.requests().len()), (500, 1));
    assert!(items.iter().all(|item| item["apiVersion"] == "sea.example.com/v1beta1" && item["spec"]["masts"].is_i64()));

    // A field that the stored version does not have.
    let found =
        expect_status(&cluster, "GET", &format!("{OLD_SHIPS}?fieldSelector=spec.masts%3D7"), Value::Null, 200).await?;
    let names = found.json()["items"]
        .as_array()
        .into_iter()
        .flatten()
        .map(|item| item["metadata"]["name"].clone())
        .collect::<Vec<_>>();
    assert_eq!(names, ["s7"]);
    Ok(())
}

/// Requests that need no conversion are unaffected.
#[tokio::test]
async fn failed_conversion_does_not_block_others() -> anyhow::Result<()> {
    let cluster = Cluster::start().await?;
    let hook = WebhookServer::start(|request| match request["objects"][0]["metadata"]["name"].as_str() {
        Some("ghost") => Value::Null,
        _ => json!({"result": {"status": "Failure", "message": "no such rig"}}),
    })
    .await?;
    define(&cluster, &hook).await?;

    for name in ["bark", "ghost"] {
        let mut object = ship("v1", name, json!({}));
        object["metadata"]["finalizers"] = json!(["example.com/anchor"]);
        expect_status(&cluster, "POST", SHIPS, object, 201).await?;
    }

    let failed = admin_request(&cluster, "GET", &format!("{OLD_SHIPS}/bark"), Value::Null).await?;
    let expected = "conversion webhook for sea.example.com/v1, Kind=Ship failed: no such rig";
    assert_eq!((failed.code, failed.message().as_str()), (500, expected));

    let hanging = async { admin_request(&cluster, "GET", &format!("{OLD_SHIPS}/ghost"), Value::Null).await };
    let others = async {
        expect_status(&cluster, "GET", SHIPS, Value::Null, 200).await?;
        expect_status(&cluster, "POST", MAPS, map("m"), 201).await?;
        expect_status(&cluster, "DELETE", &format!("{OLD_SHIPS}/bark"), Value::Null, 200).await
    };

    tokio::select! {
        response = hanging => anyhow::bail!("the request for the ghost should hang: {response:?}"),
        done = others => done.map(drop),
    }
}
