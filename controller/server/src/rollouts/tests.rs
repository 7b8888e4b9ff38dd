//! The task against an API server with an in-memory store.

use super::*;
use skiff_apiserver::node::NoNodes;
use skiff_apiserver::{ApiServer, Config, PatchType, TokenSigner};
use skiff_daemon::tasks::Tasks;
use skiff_objects::state_annotations::CONFIG_HASHES;
use skiff_reconcile::Settings;
use std::sync::Arc;

async fn lead() -> LeaderContext {
    skiff_identity::install_crypto();
    let config = Config::new(Arc::new(TokenSigner::generate("https://kubernetes.default.svc")));
    let api = ApiServer::new(config, skiff_store::Store::in_memory().await, Arc::new(NoNodes)).unwrap();
    api.ready().await;

    let (view, changes) = skiff_manager::follow(api.objects().clone(), Default::default());
    let term = api.store().leadership().borrow().term;
    let settings = Settings {
        ca: String::new(),
        eviction_grace_ms: 60_000,
        stateful_failover: Default::default(),
        event_ttl_seconds: 3600,
        balancer_pool: Vec::new(),
        virtual_ip: None,
        pod_ranges: Vec::new(),
    };
    LeaderContext {
        api,
        term,
        from_revision: 0,
        view,
        changes,
        liveness: tokio::sync::watch::channel(Arc::default()).1,
        settings: Arc::new(settings),
        reached: Arc::new(|_| true),
        events: Arc::default(),
    }
}

async fn create(client: &Client, (group, kind): (&str, &str), namespace: &str, object: Value) {
    client.create(&kinds::by_kind(group, "v1", kind).unwrap(), namespace, object).await.unwrap();
}

async fn create_tenant(client: &Client, namespace: &str, config_maps: Vec<String>) {
    let sources: Vec<_> = config_maps.iter().map(|name| json!({"configMapRef": {"name": name}})).collect();
    let containers = json!([{"name": "c", "image": "web", "envFrom": sources}]);
    let template = json!({"metadata": {"labels": {"a": "b"}}, "spec": {"containers": containers}});
    let deployment = json!({
        "apiVersion": "apps/v1", "kind": "Deployment",
        "metadata": {"name": "web", "annotations": {reload::ANNOTATION: "true"}},
        "spec": {"selector": {"matchLabels": {"a": "b"}}, "template": template},
    });

    let object = |kind, name| json!({"apiVersion": "v1", "kind": kind, "metadata": {"name": name}});
    create(client, ("", "Namespace"), "", object("Namespace", namespace)).await;
    create(client, ("", "ConfigMap"), namespace, object("ConfigMap", "settings")).await;
    create(client, ("apps", "Deployment"), namespace, deployment).await;
}

async fn events(client: &Client, namespace: &str) -> Vec<Value> {
    list(client, "", "events", &Select::labels(namespace, "")).await.unwrap()
}

/// The record of `big` exceeds the limit of annotations, and the writes of `hung` wait for a webhook.
#[tokio::test]
async fn a_tenants_workload_neither_fails_the_task_nor_delays_another_tenant() {
    let leading = lead().await;
    let client = leading.api.client(UserInfo::apiserver());
    let mut revisions = leading.view.revision.clone();

    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let webhook = json!({
        "name": "silent.skiff.example", "sideEffects": "None", "admissionReviewVersions": ["v1"], "timeoutSeconds": 30,
        "clientConfig": {"url": format!("https://{}/", listener.local_addr().unwrap())},
        "namespaceSelector": {"matchLabels": {"kubernetes.io/metadata.name": "hung"}},
        "rules": [{"operations": ["UPDATE"], "apiGroups": ["apps"], "apiVersions": ["v1"], "resources": ["*"]}],
    });
    let kind = ("admissionregistration.k8s.io", "ValidatingWebhookConfiguration");
    let webhooks = json!({
        "apiVersion": format!("{}/v1", kind.0), "kind": kind.1, "metadata": {"name": "silent"}, "webhooks": [webhook],
    });
    create(&client, kind, "", webhooks).await;

    create_tenant(&client, "big", (0..1100).map(|number| format!("c{number}{}", "x".repeat(240))).collect()).await;
    create_tenant(&client, "hung", vec!["settings".into()]).await;
    create_tenant(&client, "shop", vec!["settings".into()]).await;
    let tasks = Tasks::new(leading.clone());
    tasks.spawn("rollouts", run);
    let _waiting = listener.accept().await.unwrap();

    let deployments = kinds::by_kind("apps", "v1", "Deployment").unwrap();
    while CONFIG_HASHES.get(&client.get(&deployments, "shop", "web").await.unwrap()).is_none() {
        revisions.changed().await.unwrap();
    }
    let config_maps = kinds::by_kind("", "v1", "ConfigMap").unwrap();
    client.patch(&config_maps, "shop", "settings", "", PatchType::Merge, &json!({"data": {"a": "1"}})).await.unwrap();
    while events(&client, "shop").await.is_empty() {
        revisions.changed().await.unwrap();
    }
    assert_eq!(events(&client, "shop").await[0]["reason"], "ConfigChanged");
    assert_eq!(events(&client, "hung").await, [] as [Value; 0], "its write is still waiting");

    while events(&client, "big").await.is_empty() {
        revisions.changed().await.unwrap();
    }
    let event = &events(&client, "big").await[0];
    assert_eq!(
        (event["reason"].as_str(), event["involvedObject"]["name"].as_str()),
        (Some("FailedUpdate"), Some("web"))
    );
    assert_eq!(tasks::statuses().iter().find(|task| task.name == "rollouts").unwrap().errors, 0);
}
