//! Other servers are asked what they have: which resources there are, and where their OpenAPI documents are. Now and then, so that clients need not wait for them.

use super::Aggregator;
use super::ask;
use super::documents::{Document, Elsewhere, Kept};
use crate::endpoints;
use futures_util::future::join_all;
use serde_json::{Value, json};
use skiff_api::aggregation::{self, ApiService};
use std::sync::Arc;
use std::time::Duration;

/// How often the others are asked again, as upstream does.
const EVERY: Duration = Duration::from_secs(60);
/// The same where one did not answer.
const AGAIN: Duration = Duration::from_secs(5);
/// How long a client waits for what is not known yet.
const WAIT_MAX: Duration = Duration::from_secs(2);

/// Asks whenever the APIServices change, and now and then, for as long as the process lives.
pub async fn keep_documents(aggregator: Arc<Aggregator>) {
    let mut changes = aggregator.services.changes();
    loop {
        changes.mark_unchanged();
        let available = aggregator.services.elsewhere().into_iter().filter(|service| service.is_available);
        let asked = available.map(|service| load(&aggregator, service));
        let fresh: Kept = join_all(asked).await.into_iter().collect();
        let is_idle = fresh.is_empty();
        let wait = if fresh.values().all(Option::is_some) { EVERY } else { AGAIN };
        aggregator.documents.replace(fresh);
        tokio::select! {
            changed = changes.changed() => if changed.is_err() { return },
            () = tokio::time::sleep(wait), if !is_idle => {}
        }
    }
}

/// All that others answer. Who was found to be available a moment ago, and not asked yet, is asked now: whoever saw that it is can use it. Who does not answer is
/// waited for once, and not for long.
pub async fn elsewhere(aggregator: &Aggregator) -> Vec<Elsewhere> {
    let one = |service: Arc<ApiService>| async move {
        let document = match aggregator.documents.known(&service) {
            Some(document) => document,
            None if !service.is_available => None,
            None => {
                let asked = tokio::time::timeout(WAIT_MAX, load(aggregator, service.clone())).await;
                aggregator.documents.learn(&service, asked.ok().and_then(|(_, document)| document))
            }
        };
        Elsewhere { service, document }
    };
    join_all(aggregator.services.elsewhere().into_iter().map(one)).await
}

async fn load(aggregator: &Aggregator, service: Arc<ApiService>) -> (String, Option<Arc<Document>>) {
    let document = match ask_for(aggregator, &service).await {
        Ok(document) => Some(Arc::new(document)),
        Err(why) => {
            tracing::debug!(service = service.name, "what it has is not known: {why}");
            None
        }
    };
    (service.name.clone(), document)
}

async fn json_of(aggregator: &Aggregator, service: &ApiService, path: &str) -> Result<Value, String> {
    let bytes = ask::get(aggregator, service, path, "application/json").await?;
    serde_json::from_slice(&bytes).map_err(|error| format!("{path}: {error}"))
}

async fn ask_for(aggregator: &Aggregator, service: &ApiService) -> Result<Document, String> {
    let path = service.path();
    let (listed, v3, v2) = tokio::join!(
        json_of(aggregator, service, &path),
        json_of(aggregator, service, "/openapi/v3"),
        json_of(aggregator, service, "/openapi/v2"),
    );
    let resources = aggregation::entries(&listed?, &service.group, &service.version);
    // An older server has no document of version 3, and a small one none at all.
    let (v3, v2) = (v3.unwrap_or_default(), v2.unwrap_or_default());
    let place = v3["paths"].get(path.trim_start_matches('/'));
    let openapi = place.and_then(|place| place["serverRelativeURL"].as_str()).map(str::to_owned);
    let openapi_v2 = part(v2, &path);
    let tag = endpoints::hash(openapi_v2.to_string().as_bytes());
    Ok(Document { resources, openapi, openapi_v2, tag })
}

/// What a document of version 2 has of what is at this path and below it.
fn part(mut document: Value, path: &str) -> Value {
    let mut take = |key: &str| document.get_mut(key).map(Value::take).unwrap_or_default();
    let (mut paths, definitions) = (take("paths"), take("definitions"));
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
        let expect = json!({"paths": {"/apis/sea/v1/": 1, "/apis/sea/v1/boats": 2}, "definitions": {"Boat": {}}});
        assert_eq!(part(document, "/apis/sea/v1"), expect);
        for odd in [json!(null), json!({}), json!([]), json!({"paths": []})] {
            assert!(!part(odd, "/apis/sea/v1")["paths"].is_object());
        }
    }
}
