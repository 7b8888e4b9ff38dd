//! Periodically fetches the discovery and OpenAPI documents of aggregated API servers, so that clients do not wait for
//! them.

use super::Aggregator;
use super::backend;
use super::documents;
use super::documents::{AggregatedGroup, DocumentMap, GroupDocuments};
use futures_util::future::join_all;
use skiff_api::aggregation::{self, ApiService};
use skiff_daemon::tasks::TaskResult;
use skiff_json::{Value, json};
use std::sync::Arc;
use std::time::Duration;

/// Refresh interval, as upstream.
const REFRESH_INTERVAL: Duration = Duration::from_secs(60);
/// Refresh interval after a failure.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);
/// How long a client waits for a document that is not cached yet.
const WAIT_MAX: Duration = Duration::from_secs(2);

/// Refreshes the documents periodically and whenever the APIServices change.
pub async fn refresh_documents(aggregator: Arc<Aggregator>) -> TaskResult {
    let mut changes = aggregator.services.changes();
    loop {
        changes.mark_unchanged();
        let available = aggregator.services.aggregated().into_iter().filter(|service| service.is_available);
        let pending = available.map(|service| load(&aggregator, service));
        let fresh: DocumentMap = join_all(pending).await.into_iter().collect();
        let is_idle = fresh.is_empty();
        let interval = if fresh.values().all(Option::is_some) { REFRESH_INTERVAL } else { RETRY_INTERVAL };
        aggregator.documents.replace(fresh);
        tokio::select! {
            changed = changes.changed() => changed?,
            () = tokio::time::sleep(interval), if !is_idle => {}
        }
    }
}

/// All aggregated groups with their documents. A server that has just become available is queried on demand, once and
/// with a short timeout.
pub async fn aggregated_groups(aggregator: &Aggregator) -> Vec<AggregatedGroup> {
    let discover = |service: Arc<ApiService>| async move {
        let document = match aggregator.documents.get(&service) {
            Some(document) => document,
            None if !service.is_available => None,
            None => {
                let pending = tokio::time::timeout(WAIT_MAX, load(aggregator, service.clone())).await;
                aggregator.documents.get_or_insert(&service, pending.ok().and_then(|(_, document)| document))
            }
        };
        AggregatedGroup { service, document }
    };
    join_all(aggregator.services.aggregated().into_iter().map(discover)).await
}

async fn load(aggregator: &Aggregator, service: Arc<ApiService>) -> (String, Option<Arc<GroupDocuments>>) {
    let document = match fetch_documents(aggregator, &service).await {
        Ok(document) => Some(Arc::new(document)),
        Err(error) => {
            tracing::debug!(service = service.name, "discovery failed: {error}");
            None
        }
    };
    (service.name.clone(), document)
}

async fn fetch_json(aggregator: &Aggregator, service: &ApiService, path: &str) -> Result<Value, String> {
    let bytes = backend::get(aggregator, service, path, "application/json").await?;
    skiff_json::from_slice(&bytes).map_err(|error| format!("{path}: {error}"))
}

async fn fetch_documents(aggregator: &Aggregator, service: &ApiService) -> Result<GroupDocuments, String> {
    let path = service.path();
    let (discovery, v3, v2) = tokio::join!(
        fetch_json(aggregator, service, &path),
        fetch_json(aggregator, service, "/openapi/v3"),
        fetch_json(aggregator, service, "/openapi/v2"),
    );

    let resources = aggregation::entries(&discovery?, &service.group, &service.version);

    // An older server has no OpenAPI v3 document, and a minimal one has no OpenAPI at all.
    let v3 = v3.unwrap_or_default();
    let v2 = v2.unwrap_or_default();
    let entry = v3["paths"].get(path.trim_start_matches('/'));
    let openapi = entry.and_then(|entry| entry["serverRelativeURL"].as_str()).map(str::to_owned);
    let openapi_v2 = extract_group(v2, &path);
    let tag = documents::hash(openapi_v2.to_string().as_bytes());

    Ok(GroupDocuments { resources, openapi, openapi_v2, tag })
}

/// Extracts the paths under `path` from an OpenAPI v2 document.
fn extract_group(mut document: Value, path: &str) -> Value {
    let mut take = |key: &str| document.get_mut(key).map(Value::take).unwrap_or_default();
    let mut paths = take("paths");
    let definitions = take("definitions");
    if let Some(paths) = paths.as_object_mut() {
        paths.retain(|other, _| other.strip_prefix(path).is_some_and(|rest| rest.is_empty() || rest.starts_with('/')));
    }
    json!({"paths": paths, "definitions": definitions})
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_groups_own_paths_are_taken() {
        let document = json!({"paths": {"/apis/sea/v1/": 1, "/apis/sea/v1/boats": 2, "/apis/sea/v1beta1/": 3, "/version": 4}, "definitions": {"Boat": {}}});
        let expected = json!({"paths": {"/apis/sea/v1/": 1, "/apis/sea/v1/boats": 2}, "definitions": {"Boat": {}}});
        assert_eq!(extract_group(document, "/apis/sea/v1"), expected);

        for malformed in [json!(null), json!({}), json!([]), json!({"paths": []})] {
            assert!(!extract_group(malformed, "/apis/sea/v1")["paths"].is_object());
        }
    }
}
