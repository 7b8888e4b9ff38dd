//! Workload of the scale benchmark: Deployments of identical pods, created through the API.

use anyhow::Context as _;
use skiff_client::{Api, ApiConnection};
use skiff_json::{Value, json};

pub const NAMESPACE: &str = "/apis/apps/v1/namespaces/default";
const STRATEGIC: &str = "application/strategic-merge-patch+json";
/// Approximate number of pods per Deployment.
const PODS_PER_DEPLOYMENT: usize = 500;

/// Splits `pods` into replica counts of about [`PODS_PER_DEPLOYMENT`].
pub fn shares(pods: usize) -> Vec<usize> {
    let count = pods.div_ceil(PODS_PER_DEPLOYMENT).max(1);
    (0..count).map(|n| pods / count + usize::from(n < pods % count)).collect()
}

pub fn deployment(number: usize, replicas: usize) -> Value {
    let name = format!("d{number:03}");
    json!({
        "apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": name, "labels": {"app": name}},
        "spec": {
            "replicas": replicas, "selector": {"matchLabels": {"app": name}},
            "template": {
                "metadata": {"labels": {"app": name}},
                "spec": {"containers": [{
                    "name": "web", "image": "example.com/web:1",
                    "resources": {"requests": {"cpu": "100m", "memory": "64Mi"}},
                }]},
            },
        },
    })
}

/// The sums of all Deployments' statuses.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct DeploymentTotals {
    pub replicas: u64,
    pub updated: u64,
    pub ready: u64,
    /// Deployments whose latest generation the controller has not observed.
    pub unobserved: usize,
}

pub fn sums<'a>(deployments: impl Iterator<Item = &'a Value>) -> DeploymentTotals {
    let mut sums = DeploymentTotals::default();
    for deployment in deployments {
        let status = &deployment["status"];
        let number = |field: &str| status[field].as_u64().unwrap_or(0);
        sums.replicas += number("replicas");
        sums.updated += number("updatedReplicas");
        sums.ready += number("readyReplicas");
        sums.unobserved += usize::from(status["observedGeneration"] != deployment["metadata"]["generation"]);
    }
    sums
}

/// Sends one request per item over `connections` parallel connections. `request` returns the method, path and body.
pub async fn each<T: Send + Sync>(
    api: &Api,
    connections: usize,
    items: &[T],
    request: impl Fn(&T) -> (&'static str, String, Value) + Sync,
) -> anyhow::Result<()> {
    let per_connection = items.len().div_ceil(connections.max(1)).max(1);
    let request = &request;
    let workers = items.chunks(per_connection).map(|items| async move {
        let mut connection = api.open_connection().await?;
        for item in items {
            let (method, path, body) = request(item);
            let response = send(&mut connection, method, &path, &body).await;
            response.with_context(|| format!("{method} {path}"))?;
        }
        anyhow::Ok(())
    });

    futures_util::future::try_join_all(workers).await.map(drop)
}

async fn send(connection: &mut ApiConnection, method: &str, path: &str, body: &Value) -> anyhow::Result<Value> {
    let media = if method == "PATCH" { STRATEGIC } else { "application/json" };
    Ok(connection.call(method, path, media, body.to_string().into()).await?)
}

/// Sends a strategic merge patch on an open connection.
pub async fn patch(connection: &mut ApiConnection, path: &str, body: &Value) -> anyhow::Result<Value> {
    send(connection, "PATCH", path, body).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn deployments_share_the_pods() {
        let check = |pods: usize, count: usize, max: usize, min: usize| {
            let shares = shares(pods);
            let actual =
                (shares.iter().sum(), shares.len(), shares.iter().max().copied(), shares.iter().min().copied());
            assert_eq!(actual, (pods, count, Some(max), Some(min)), "{pods}");
        };
        check(1, 1, 1, 1);
        check(200, 1, 200, 200);
        check(501, 2, 251, 250);
        check(100_000, 200, 500, 500);
    }

    #[test]
    fn statuses_add_up() {
        let observed = json!({"metadata": {"generation": 1}, "status": {"observedGeneration": 1, "replicas": 3, "updatedReplicas": 2, "readyReplicas": 1}});
        let unobserved = json!({"metadata": {"generation": 2}, "status": {"observedGeneration": 1, "replicas": 4}});
        let check =
            |deployments: &[&Value], expect: DeploymentTotals| assert_eq!(sums(deployments.iter().copied()), expect);
        check(&[], DeploymentTotals::default());
        check(&[&observed, &unobserved], DeploymentTotals { replicas: 7, updated: 2, ready: 1, unobserved: 1 });
    }
}
