//! API Priority and Fairness on a real server: classification, limits, queueing and isolation between clients.

use crate::support::Cluster;
use crate::support::nodes::ScriptedNodes;
use crate::support::request::TestRequest;
use crate::support::wire::h2;
use axum::body::Body;
use futures_util::{StreamExt as _, stream};
use http::{Request, Response};
use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use hyper::client::conn::http2::SendRequest;
use skiff_apiserver::{ApiLimits, ApiServer, Client, Config, PatchType, TokenSigner};
use skiff_json::{Value, json};
use skiff_store::{KeyRange, Op, Txn};
use skiff_test_support::soon;
use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

async fn get(sender: &SendRequest<Body>, path: &str) -> anyhow::Result<Response<Incoming>> {
    let request = Request::builder().uri(format!("https://localhost{path}")).body(Body::empty())?;
    Ok(sender.clone().send_request(request).await?)
}

fn kind(resource: &str) -> Arc<skiff_api::Kind> {
    skiff_api::kinds::by_resource("flowcontrol.apiserver.k8s.io", "v1", resource).expect("a kind of this group")
}

async fn uid(client: &Client, resource: &str, name: &str) -> anyhow::Result<String> {
    let found = client.get(&kind(resource), "", name).await.map_err(anyhow::Error::msg)?;
    Ok(found["metadata"]["uid"].as_str().unwrap_or_default().to_owned())
}

/// Grants the users all permissions.
async fn allow(cluster: &Cluster, users: &[&str]) -> anyhow::Result<()> {
    let subjects: Vec<Value> = users
        .iter()
        .map(|name| json!({"kind": "User", "apiGroup": "rbac.authorization.k8s.io", "name": name}))
        .collect();
    let role = json!({"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": "cluster-admin"});
    let binding = json!({"metadata": {"name": "everything"}, "subjects": subjects, "roleRef": role});
    cluster.create("rbac.authorization.k8s.io", "clusterrolebindings", "", binding).await.map(drop)
}

#[tokio::test]
async fn responses_name_flow_schema_and_level() -> anyhow::Result<()> {
    let cluster = Cluster::start().await?;
    let admin = cluster.admin();
    allow(&cluster, &["ann"]).await?;

    for (user, group, path, schema, level) in [
        ("root", Some("system:masters"), "/api/v1/pods", "exempt", "exempt"),
        ("ann", None, "/api/v1/pods", "global-default", "global-default"),
        ("ann", None, "/readyz", "probes", "exempt"),
        ("ann", None, "/api/v1/made-up", "global-default", "global-default"),
        // Forbidden requests get the headers too.
        ("eve", None, "/api/v1/pods", "global-default", "global-default"),
    ] {
        let sender = h2(&cluster, Some(&cluster.user(user, group)?), None).await?;
        let response = get(&sender, path).await?;

        let header =
            |name: &str| response.headers().get(name).and_then(|v| v.to_str().ok()).unwrap_or_default().to_owned();
        let found = (header("X-Kubernetes-PF-FlowSchema-UID"), header("X-Kubernetes-PF-PriorityLevel-UID"));
        let expect =
            (uid(&admin, "flowschemas", schema).await?, uid(&admin, "prioritylevelconfigurations", level).await?);
        assert_eq!(found, expect, "{user} {path}");
        assert!(!found.0.is_empty());
    }
    Ok(())
}

#[tokio::test]
async fn recreates_mandatory_objects() -> anyhow::Result<()> {
    let cluster = Cluster::start().await?;
    let admin = cluster.admin();
    let schemas = kind("flowschemas");

    let dangling = async |name: &str| {
        // The condition is set shortly after the object is created.
        for _ in 0..500 {
            let found = admin.find(&schemas, "", name).await.map_err(anyhow::Error::msg)?.unwrap_or_default();
            if let Some(condition) = found["status"]["conditions"].get(0) {
                return anyhow::Ok((
                    condition["type"].clone(),
                    condition["status"].clone(),
                    condition["reason"].clone(),
                ));
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        anyhow::bail!("{name} has no condition after 10 s")
    };

    let expected = |status: &str, reason: &str| (json!("Dangling"), json!(status), json!(reason));
    assert_eq!(dangling("service-accounts").await?, expected("False", "Found"));

    let lost = json!({"metadata": {"name": "lost"}, "spec": {"priorityLevelConfiguration": {"name": "nowhere"}}});
    cluster.create("flowcontrol.apiserver.k8s.io", "flowschemas", "", lost).await?;
    assert_eq!(dangling("lost").await?, expected("True", "NotFound"));

    let change = json!({"spec": {"matchingPrecedence": 9999}});
    let error = admin.patch(&schemas, "", "catch-all", "", PatchType::Merge, &change).await.expect_err("it is fixed");
    assert!(error.message.contains("the spec of the built-in object 'catch-all' cannot change"), "{error}");

    // A deleted mandatory object is recreated; a suggested one is not.
    for name in ["catch-all", "service-accounts"] {
        admin.delete(&schemas, "", name, &Default::default()).await.map_err(anyhow::Error::msg)?;
    }

    for _ in 0..500 {
        if admin.find(&schemas, "", "catch-all").await.map_err(anyhow::Error::msg)?.is_some() {
            assert!(admin.find(&schemas, "", "service-accounts").await.map_err(anyhow::Error::msg)?.is_none());
            return Ok(());
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    anyhow::bail!("the mandatory FlowSchema did not come back within 10 s")
}

/// After an upgrade, a catch-all webhook rejects new objects until its pods run, which requires a ready server.
#[tokio::test]
async fn becomes_ready_despite_rejecting_webhook() -> anyhow::Result<()> {
    let cluster = Cluster::start().await?;

    let rule =
        json!({"apiGroups": ["*"], "apiVersions": ["*"], "resources": ["*"], "operations": ["CREATE", "UPDATE"]});
    let hook = json!({"name": "all.example.com", "clientConfig": {"url": "https://127.0.0.1:1/"}, "rules": [rule],
        "failurePolicy": "Fail", "sideEffects": "None", "admissionReviewVersions": ["v1"]});
    let hooks = json!({"metadata": {"name": "all"}, "webhooks": [hook]});
    cluster.create("admissionregistration.k8s.io", "validatingwebhookconfigurations", "", hooks).await?;

    let objects = cluster.server.objects();
    let new = KeyRange::prefix("/registry/flowcontrol.apiserver.k8s.io/");
    objects.txn(Txn::of(Op::delete_range(new))).await?;
    let mut config = Config::new(Arc::new(TokenSigner::generate("https://kubernetes.default.svc")));
    config.controllers = false;
    config.endpoints = vec![SocketAddr::from(([192, 0, 2, 1], cluster.address.port()))];
    let upgraded = ApiServer::new(config, objects.clone(), Arc::new(ScriptedNodes))?;
    tokio::time::timeout(skiff_test_support::TIMEOUT, upgraded.ready()).await?;

    let admin = cluster.admin();
    let schemas = kind("flowschemas");
    let find = async || admin.find(&schemas, "", "service-accounts").await.map_err(anyhow::Error::msg);
    assert_eq!(find().await?, None, "the webhook rejects it");

    let configurations =
        skiff_api::kinds::by_resource("admissionregistration.k8s.io", "v1", "validatingwebhookconfigurations");
    let configurations = configurations.expect("a kind");
    admin.delete(&configurations, "", "all", &Default::default()).await.map_err(anyhow::Error::msg)?;

    for _ in 0..500 {
        if find().await?.is_some() {
            return Ok(());
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    anyhow::bail!("the rejected object was not created within 10 s of the webhook's removal")
}

/// Requests that never send their body hold no seat.
#[tokio::test]
async fn stalled_body_holds_no_seat() -> anyhow::Result<()> {
    let cluster = Cluster::bounded(ApiLimits { requests: 10, ..ApiLimits::default() }).await?;
    allow(&cluster, &["ann"]).await?;
    let ann = h2(&cluster, Some(&cluster.user("ann", None)?), None).await?;

    let path = "/api/v1/namespaces/default/configmaps";
    let mut unsent = tokio::task::JoinSet::new();
    for _ in 0..100 {
        let body = Body::from_stream(stream::pending::<Result<&'static str, Infallible>>());
        let request = Request::post(format!("https://localhost{path}")).header("content-type", "application/json");
        let pending = ann.clone().send_request(request.body(body)?);
        unsent.spawn(pending);
    }

    for _ in 0..50 {
        let result = tokio::time::timeout(skiff_test_support::TIMEOUT, get(&ann, path)).await;
        assert_eq!(result.map_err(|_| anyhow::anyhow!("they have all seats"))??.status(), 200);
    }

    assert!(unsent.try_join_next().is_none(), "the requests are still in flight");
    Ok(())
}

/// Stalled bodies only use their sender's share of the memory budget.
#[tokio::test]
async fn slow_sender_does_not_block_other_users() -> anyhow::Result<()> {
    let cluster =
        Cluster::bounded(ApiLimits { memory_wait: Duration::from_millis(200), ..ApiLimits::default() }).await?;
    allow(&cluster, &["ann", "bob"]).await?;

    let path = "/api/v1/namespaces/default/configmaps";
    let post = |body: Body| {
        Request::post(format!("https://localhost{path}")).header("content-type", "application/json").body(body)
    };
    let ann = h2(&cluster, Some(&cluster.user("ann", None)?), None).await?;
    let bob = h2(&cluster, Some(&cluster.user("bob", None)?), None).await?;

    // Enough to fill the entire budget.
    let mut stalled = tokio::task::JoinSet::new();
    for _ in 0..17 {
        let partial_body = stream::once(async { Ok::<_, Infallible>("x".repeat(1_000_000)) }).chain(stream::pending());
        stalled.spawn(ann.clone().send_request(post(Body::from_stream(partial_body))?));
    }

    let is_rejected = async || {
        let request = post(Body::from("x".repeat(1_000_000)))?;
        Ok(ann.clone().send_request(request).await?.status() == 429)
    };
    skiff_test_support::until("the user's own quota to be exhausted", is_rejected).await?;

    for n in 0..5 {
        let map = json!({"metadata": {"name": format!("m-{n}")}, "data": {"large": "x".repeat(900_000)}});
        assert_eq!(bob.clone().send_request(post(Body::from(map.to_string()))?).await?.status(), 201);
    }
    Ok(())
}

/// A full level queues requests, and rejects them once its queue is full.
#[tokio::test]
async fn full_level_queues_then_rejects() -> anyhow::Result<()> {
    let cluster = Cluster::start().await?;
    let admin = cluster.admin();
    allow(&cluster, &["ann", "bob"]).await?;

    let response = json!({"type": "Queue", "queuing": {"queues": 1, "handSize": 1, "queueLengthLimit": 3}});
    let limited = json!({"nominalConcurrencyShares": 0, "borrowingLimitPercent": 0, "limitResponse": response});
    let level = json!({"metadata": {"name": "jail"}, "spec": {"type": "Limited", "limited": limited}});
    cluster.create("flowcontrol.apiserver.k8s.io", "prioritylevelconfigurations", "", level).await?;

    let rule = json!({"subjects": [{"kind": "User", "user": {"name": "ann"}}], "resourceRules": [
        {"verbs": ["*"], "apiGroups": ["*"], "resources": ["*"], "namespaces": ["*"], "clusterScope": true}]});
    let schema = json!({"metadata": {"name": "jail"}, "spec": {
        "priorityLevelConfiguration": {"name": "jail"}, "matchingPrecedence": 50, "rules": [rule]}});
    cluster.create("flowcontrol.apiserver.k8s.io", "flowschemas", "", schema).await?;
    let class = uid(&admin, "flowschemas", "jail").await?;
    let ann = h2(&cluster, Some(&cluster.user("ann", None)?), None).await?;

    // Requests succeed until the new configuration applies. After that they fill the queue.
    let mut waiting = tokio::task::JoinSet::new();
    let rejected = loop {
        while waiting.len() < 4 {
            let ann = ann.clone();
            waiting.spawn(async move { get(&ann, "/api/v1/pods").await });
        }

        let response = soon(waiting.join_next()).await.expect("four requests are in flight")??;
        if response.status() == 429 {
            break response;
        }
    };

    let header = |name: &str| rejected.headers().get(name).and_then(|v| v.to_str().ok()).unwrap_or_default().to_owned();
    assert_eq!((header("retry-after"), header("x-kubernetes-pf-flowschema-uid")), ("1".into(), class));
    let body: Value = skiff_json::from_slice(&rejected.into_body().collect().await?.to_bytes())?;
    assert_eq!(body["message"], "Too many requests, please try again later.");

    let other = TestRequest {
        pair: Some(&cluster.user("bob", None)?),
        method: "GET",
        path: "/api/v1/pods",
        ..Default::default()
    };
    assert_eq!(other.execute(&cluster).await?.code, 200, "other users are not blocked");
    assert!(waiting.try_join_next().is_none(), "the other three requests are queued");

    // Adding seats dispatches the queued requests, without any new request.
    let patch = json!({"spec": {"limited": {"nominalConcurrencyShares": 50}}});
    admin
        .patch(&kind("prioritylevelconfigurations"), "", "jail", "", PatchType::Merge, &patch)
        .await
        .map_err(anyhow::Error::msg)?;

    for response in soon(waiting.join_all()).await {
        assert_eq!(response?.status(), 200);
    }
    Ok(())
}

/// One client keeps hundreds of requests in flight, and another is barely delayed.
#[test]
fn a_noisy_client_does_not_slow_another() -> anyhow::Result<()> {
    const CONCURRENCY: usize = 400;

    // Separate runtimes, so that they only contend in the server.
    let runtime = || tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build();
    let server = runtime()?;
    let noisy = runtime()?;
    let quiet = runtime()?;

    // Few seats, to limit the noisy client's concurrency.
    let cluster = server.block_on(Cluster::bounded(ApiLimits { requests: 40, ..ApiLimits::default() }))?;
    server.block_on(async {
        allow(&cluster, &["noisy", "quiet"]).await?;
        for number in 0..300 {
            let object = json!({"metadata": {"name": format!("m{number}")}, "data": {"text": "x".repeat(500)}});
            cluster.create("", "configmaps", "default", object).await?;
        }
        anyhow::Ok(())
    })?;

    let completed = Arc::new(AtomicUsize::new(0));
    noisy.block_on(make_noise(&cluster, CONCURRENCY, &completed))?;

    // Count the lists served in the meantime, which does not depend on machine speed.
    let mut overtaken = quiet.block_on(async {
        let quiet = h2(&cluster, Some(&cluster.user("quiet", None)?), None).await?;
        let mut overtaken = Vec::new();
        for _ in 0..50 {
            let completed_at_start = completed.load(Ordering::Relaxed);
            let response = get(&quiet, "/api/v1/namespaces/default/configmaps/m7").await?;
            assert_eq!(response.status(), 200);
            response.into_body().collect().await?;
            overtaken.push(completed.load(Ordering::Relaxed) - completed_at_start);
        }
        anyhow::Ok(overtaken)
    })?;
    noisy.shutdown_background();

    overtaken.sort_unstable();
    println!("lists completed before a get, out of {CONCURRENCY} queued: {overtaken:?}");
    // With a single FIFO queue, it would be all of them.
    assert!(overtaken[25] < CONCURRENCY / 4, "{overtaken:?}");
    Ok(())
}

/// Runs `at_once` concurrent list loops. Returns after that many lists have completed.
async fn make_noise(cluster: &Cluster, concurrency: usize, completed: &Arc<AtomicUsize>) -> anyhow::Result<()> {
    let pair = cluster.user("noisy", None)?;
    for _ in 0..concurrency / 100 {
        let sender = h2(cluster, Some(&pair), None).await?;
        for _ in 0..100 {
            let sender = sender.clone();
            let completed = completed.clone();
            tokio::spawn(async move {
                while let Ok(response) = get(&sender, "/api/v1/namespaces/default/configmaps").await {
                    let _ = response.into_body().collect().await;
                    completed.fetch_add(1, Ordering::Relaxed);
                }
            });
        }
    }

    while completed.load(Ordering::Relaxed) < concurrency {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    Ok(())
}
