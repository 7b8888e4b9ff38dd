//! Fetches custom metrics, external metrics and scale subresources for HPAs. The leader polls them while an HPA needs
//! them.

use crate::client::Client;
use crate::components::aggregate::Aggregator;
use crate::components::aggregate::backend;
use futures_util::StreamExt as _;
use futures_util::stream;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use skiff_api::Kind;
use skiff_api::aggregation::ApiService;
use skiff_objects::api_version::split_api_version;
use skiff_objects::hpa_queries::{
    HpaQuery, MetricSeries, QueryResponse, QueryResult, QueryResults, QueryTarget, Reference,
};
use skiff_objects::object::Resource;
use std::collections::BTreeSet;
use std::sync::Arc;

const CUSTOM: &str = "custom.metrics.k8s.io";
const EXTERNAL: &str = "external.metrics.k8s.io";
/// Maximum concurrent queries.
const CONCURRENCY: usize = 16;

/// All characters except the unreserved ones (RFC 3986, section 2.3).
const RESERVED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');

/// Runs all queries and stores each result as it arrives, so that one slow server does not delay the others. Results of
/// queries that are no longer needed are dropped.
pub async fn fetch_all(aggregator: &Arc<Aggregator>, client: &Client, queries: BTreeSet<HpaQuery>) {
    let update_results = |change: &mut dyn FnMut(&mut QueryResults)| {
        change(&mut aggregator.query_results.write());
    };
    update_results(&mut |results| {
        let retained = results.iter().filter(|(query, _)| queries.contains(query));
        *results = retained.map(|(query, outcome)| (query.clone(), outcome.clone())).collect();
    });

    let run_query = |query: HpaQuery| async move {
        let queried_at = aggregator.context.now();
        let response = resolve(aggregator, client, &query).await;
        (query, QueryResult { at: queried_at, response })
    };
    let mut outcomes = stream::iter(queries.clone()).map(run_query).buffer_unordered(CONCURRENCY);
    while let Some((query, outcome)) = outcomes.next().await {
        update_results(&mut |results| drop(results.insert(query.clone(), outcome.clone())));
    }
}

async fn resolve(aggregator: &Aggregator, client: &Client, query: &HpaQuery) -> Result<QueryResponse, String> {
    let namespace = query.namespace.as_str();
    match &query.target {
        QueryTarget::Scale { of: reference } => {
            let kind = kind_of(aggregator, reference)?;
            let (group, plural) = kind.store_resource();
            let resource = Resource::new(group, &kind.version, plural);
            let scale = client
                .get_subresource(&kind, namespace, &reference.name, "scale")
                .await
                .map_err(|status| status.message)?;
            Ok(QueryResponse::scale(resource, &scale))
        }
        QueryTarget::Pods { selector, series } => {
            let path = format!("/namespaces/{namespace}/pods/*/{}", escape(&series.name));
            let query = [("labelSelector", selector), ("metricLabelSelector", &series.selector)];
            fetch_metric(aggregator, CUSTOM, series, &path, &query).await
        }
        QueryTarget::Object { of: reference, series } => {
            let path = path_of(&*kind_of(aggregator, reference)?, namespace, &reference.name, series);
            fetch_metric(aggregator, CUSTOM, series, &path, &[("metricLabelSelector", &series.selector)]).await
        }
        QueryTarget::External { series } => {
            let path = format!("/namespaces/{namespace}/{}", escape(&series.name));
            fetch_metric(aggregator, EXTERNAL, series, &path, &[("labelSelector", &series.selector)]).await
        }
    }
}

fn kind_of(aggregator: &Aggregator, reference: &Reference) -> Result<Arc<Kind>, String> {
    let (group, version) = split_api_version(&reference.api_version);
    let kind =
        aggregator.context.kinds().by_kind(group, if version.is_empty() { "v1" } else { version }, &reference.kind);
    kind.ok_or_else(|| format!("no matches for kind {:?} in version {:?}", reference.kind, reference.api_version))
}

/// The metric path of one object, relative to the group version. For Namespaces, the HPA's own is always used.
fn path_of(kind: &Kind, namespace: &str, name: &str, series: &MetricSeries) -> String {
    let metric = escape(&series.name);
    let plural = if kind.group.is_empty() { kind.plural.clone() } else { format!("{}.{}", kind.plural, kind.group) };
    let name = escape(name);
    match (plural.as_str(), kind.namespaced) {
        ("namespaces", _) => format!("/namespaces/{namespace}/metrics/{metric}"),
        (_, true) => format!("/namespaces/{namespace}/{plural}/{name}/{metric}"),
        (_, false) => format!("/{plural}/{name}/{metric}"),
    }
}

fn escape(text: &str) -> String {
    utf8_percent_encode(text, RESERVED).to_string()
}

async fn fetch_metric(
    aggregator: &Aggregator,
    group: &str,
    series: &MetricSeries,
    path: &str,
    query: &[(&str, &String)],
) -> Result<QueryResponse, String> {
    let describe_error = |reason: String| format!("unable to get metric {}: {reason}", series.name);
    let services = aggregator.services.aggregated();
    let candidates = services.iter().filter(|service| service.group == group);
    // Prefer the newest available version.
    let service: &Arc<ApiService> = candidates
        .max_by_key(|service| (service.is_available, service.version_priority, service.version.clone()))
        .ok_or_else(|| describe_error(format!("no metrics API ({group}) registered")))?;
    if !service.is_available {
        return Err(describe_error(format!("the server behind {} is not available", service.name)));
    }

    let query = query.iter().filter(|(_, value)| !value.is_empty());
    let query: Vec<_> = query.map(|(name, value)| format!("{name}={}", escape(value))).collect();
    let separator = if query.is_empty() { "" } else { "?" };
    let path = format!("{}{path}{separator}{}", service.path(), query.join("&"));

    let bytes = backend::get(aggregator, service, &path, "application/json").await.map_err(describe_error)?;
    let list = skiff_json::from_slice(&bytes).map_err(|error| describe_error(format!("{path}: {error}")))?;
    QueryResponse::from_metrics(&list).map_err(|error| describe_error(error.0))
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_api::kinds;

    #[test]
    fn each_object_has_its_path() {
        for (group, plural, expected) in [
            ("", "services", "/namespaces/red/services/a/hits%2Fs"),
            ("networking.k8s.io", "ingresses", "/namespaces/red/ingresses.networking.k8s.io/a/hits%2Fs"),
            ("", "namespaces", "/namespaces/red/metrics/hits%2Fs"),
            ("", "nodes", "/nodes/a/hits%2Fs"),
        ] {
            let kind = kinds::by_resource(group, "v1", plural).unwrap_or_else(|| panic!("{plural}"));
            let series = MetricSeries { name: "hits/s".into(), selector: String::new() };
            assert_eq!(path_of(&kind, "red", "a", &series), expected);
        }
    }
}
