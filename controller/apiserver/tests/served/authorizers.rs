//! Who decides what users may do: a webhook before the roles and after them, asked over real HTTPS, kept, passed over, and silent.

use crate::support::Cluster;
use crate::support::ask::{Question, Reply};
use crate::support::nodes::Scripted;
use crate::support::site::Site;
use serde_json::{Value, json};
use std::sync::Arc;
use std::time::Duration;

/// Allows ann pods, denies eve everything, and knows nothing of others; says nothing of secrets.
async fn judge() -> anyhow::Result<Site> {
    Site::start(|_, review| {
        let spec = &review["spec"];
        let status = match (spec["user"].as_str(), spec["resourceAttributes"]["resource"].as_str()) {
            (_, Some("secrets")) => return json!(503),
            (Some("ann"), Some("pods")) => json!({"allowed": true, "reason": "ann has pods"}),
            (Some("eve"), _) => json!({"allowed": false, "denied": true, "reason": "eve has nothing"}),
            _ => json!({"allowed": false}),
        };
        json!({"kind": "SubjectAccessReview", "apiVersion": "authorization.k8s.io/v1", "status": status})
    })
    .await
}

fn configuration(order: &[&str], policy: &str, kubeconfig: &std::path::Path) -> String {
    let webhook = json!({
        "timeout": "2s", "subjectAccessReviewVersion": "v1", "matchConditionSubjectAccessReviewVersion": "v1", "failurePolicy": policy,
        "connectionInfo": {"type": "KubeConfigFile", "kubeConfigFile": kubeconfig},
        "matchConditions": [{"expression": "has(request.resourceAttributes) && !('system:serviceaccounts' in request.groups)"}],
    });
    let authorizers = order.iter().map(|kind| match *kind {
        "Webhook" => json!({"type": kind, "name": "judge", "webhook": webhook}),
        kind => json!({"type": kind, "name": kind.to_lowercase()}),
    });
    let authorizers: Vec<Value> = authorizers.collect();
    json!({"apiVersion": "apiserver.config.k8s.io/v1", "kind": "AuthorizationConfiguration", "authorizers": authorizers}).to_string()
}

async fn start(site: &Site, order: &[&str], policy: &str) -> anyhow::Result<Cluster> {
    Cluster::configured(Arc::new(Scripted), |config, folder| {
        let (kubeconfig, path) = (folder.join("judge.kubeconfig"), folder.join("authorization.yaml"));
        std::fs::write(&kubeconfig, site.kubeconfig("/authorize"))?;
        std::fs::write(&path, configuration(order, policy, &kubeconfig))?;
        config.authorizers.configuration = Some(path);
        Ok(())
    })
    .await
}

async fn get(cluster: &Cluster, user: &str, path: &str) -> anyhow::Result<Reply> {
    let pair = cluster.user(user, None)?;
    Question { pair: Some(&pair), method: "GET", path, ..Default::default() }.ask(cluster).await
}

const PODS: &str = "/api/v1/namespaces/default/pods";

#[tokio::test]
async fn a_webhook_decides_before_roles_or_after_them() -> anyhow::Result<()> {
    let site = judge().await?;
    let cluster = start(&site, &["Webhook", "Node", "RBAC"], "Deny").await?;
    // Everybody may see what there is: by a role, and by none where the webhook says no first.
    for _ in 0..3 {
        assert_eq!(get(&cluster, "ann", PODS).await?.code, 200);
    }
    let of_ann = site.requests().into_iter().filter(|(_, review)| review["spec"]["user"] == "ann").collect::<Vec<_>>();
    let spec = json!({
        "resourceAttributes": {"namespace": "default", "verb": "list", "version": "v1", "resource": "pods"},
        "user": "ann", "groups": ["system:authenticated"],
    });
    assert_eq!((of_ann.len(), of_ann[0].0.as_str(), &of_ann[0].1["spec"]), (1, "/authorize", &spec));
    let refused = get(&cluster, "eve", PODS).await?;
    assert!(refused.code == 403 && refused.message().ends_with(": eve has nothing"), "{}", refused.text);
    assert_eq!(get(&cluster, "bob", PODS).await?.code, 403);
    // It does not answer for secrets, and the policy says no then; it is not asked about paths.
    let refused = get(&cluster, "ann", "/api/v1/namespaces/default/secrets").await?;
    assert!(refused.code == 403 && refused.message().contains("judge gave no answer"), "{}", refused.text);
    assert_eq!(get(&cluster, "eve", "/version").await?.code, 200);

    // The review of somebody's rights has the same answers.
    let root = cluster.user("root", Some("system:masters"))?;
    let review = json!({
        "kind": "SubjectAccessReview", "apiVersion": "authorization.k8s.io/v1",
        "spec": {"user": "eve", "groups": ["system:authenticated"], "resourceAttributes": {"verb": "get", "resource": "pods"}},
    });
    let path = "/apis/authorization.k8s.io/v1/subjectaccessreviews";
    let question = Question { pair: Some(&root), method: "POST", path, body: review.to_string(), ..Default::default() };
    let status = question.ask(&cluster).await?.json()["status"].clone();
    assert_eq!(status, json!({"allowed": false, "denied": true, "reason": "eve has nothing"}));
    Ok(())
}

#[tokio::test]
async fn a_configuration_that_changes_is_in_force() -> anyhow::Result<()> {
    let site = judge().await?;
    let cluster = start(&site, &["RBAC", "Webhook"], "NoOpinion").await?;
    assert_eq!(get(&cluster, "ann", PODS).await?.code, 200);
    assert_eq!(get(&cluster, "ann", "/api/v1/namespaces/default/secrets").await?.code, 403);
    std::fs::write(cluster.folder.join("authorization.yaml"), configuration(&["RBAC"], "Deny", "/".as_ref()))?;
    let changed = async {
        while get(&cluster, "ann", PODS).await?.code != 403 {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        anyhow::Ok(())
    };
    tokio::time::timeout(Duration::from_secs(20), changed).await?
}
