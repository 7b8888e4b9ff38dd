//! The scale and metrics queries that HPAs depend on. They are polled for as long as an HPA needs them.

use super::target::{self, Target};
use k8s_openapi::api::autoscaling::v2::{HorizontalPodAutoscaler, MetricIdentifier, MetricSpec};
use skiff_json::json;
use skiff_objects::hpa_queries::{HpaQuery, MetricSeries, QueryTarget, Reference};
use skiff_objects::selector::LabelSelector;
use skiff_objects::usage::ClusterUsage;
use skiff_view::View;

fn series(metric: &MetricIdentifier) -> MetricSeries {
    let selector = metric.selector.as_ref().and_then(|selector| LabelSelector::from_json(&json!(selector)).ok());
    MetricSeries {
        name: metric.name.clone(),
        selector: selector.map(|selector| selector.to_string()).unwrap_or_default(),
    }
}

/// The query for a metric, or None for resource metrics, which nodes report.
pub fn about(metric: &MetricSpec, pods: &LabelSelector) -> Option<QueryTarget> {
    if let Some(source) = &metric.pods {
        return Some(QueryTarget::Pods { selector: pods.to_string(), series: series(&source.metric) });
    }
    if let Some(source) = &metric.object {
        let object = &source.described_object;
        let api_version = object.api_version.clone().unwrap_or_default();
        let reference = Reference { api_version, kind: object.kind.clone(), name: object.name.clone() };
        return Some(QueryTarget::Object { of: reference, series: series(&source.metric) });
    }
    metric.external.as_ref().map(|source| QueryTarget::External { series: series(&source.metric) })
}

/// The queries of one HPA. The target's scale comes first, because it provides the pod selector.
pub fn of(view: &View, usage: &ClusterUsage, namespace: &str, autoscaler: &HorizontalPodAutoscaler) -> Vec<HpaQuery> {
    let reference = &autoscaler.spec.scale_target_ref;
    let mut queries: Vec<_> = target::scale_query(namespace, reference).into_iter().collect();

    let metrics = autoscaler.spec.metrics.iter().flatten();
    if metrics.clone().all(|metric| metric.resource.is_some() || metric.container_resource.is_some()) {
        return queries;
    }

    if let Ok(target) = Target::find(view, usage, namespace, reference) {
        let query_targets = metrics.filter_map(|metric| about(metric, &target.selector));
        queries.extend(query_targets.map(|target| HpaQuery { namespace: namespace.to_owned(), target }));
    }

    queries
}

/// The queries of all HPAs.
pub fn queries(view: &View, usage: &ClusterUsage) -> impl Iterator<Item = HpaQuery> {
    view.autoscalers.iter().flat_map(|(key, autoscaler)| of(view, usage, &key.namespace, autoscaler))
}
