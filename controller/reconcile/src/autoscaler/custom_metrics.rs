//! HPA replica calculation for Pods, Object and External metrics.

use super::measure::{Measure, MetricError, MetricResult};
use super::queries;
use k8s_openapi::api::autoscaling::v2::{
    ExternalMetricStatus, MetricIdentifier, MetricSpec, MetricStatus, MetricTarget, MetricValueStatus,
    ObjectMetricStatus, PodsMetricStatus,
};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity as Typed;
use skiff_objects::hpa_queries::{HpaQuery, MetricValue, QueryResponse};
use skiff_types::quantity::Quantity;

/// The quantity in milli-units, at least 1.
fn milli(quantity: &Typed) -> f64 {
    Quantity::parse(&quantity.0).map_or(1.0, |quantity| quantity.milli_value() as f64).max(1.0)
}

fn amount(milli: f64) -> Typed {
    Typed(Quantity::from_millis(milli.ceil() as i64, Default::default()).to_string())
}

/// The reason and description of a failed metric, for conditions and events.
fn failure_reason(metric: &MetricSpec) -> (&'static str, String) {
    match (&metric.object, &metric.external) {
        (Some(_), _) => ("FailedGetObjectMetric", "object metric value".into()),
        (_, Some(source)) => ("FailedGetExternalMetric", format!("{} external metric value", source.metric.name)),
        _ => ("FailedGetPodsMetric", "pods metric value".into()),
    }
}

impl Measure<'_> {
    /// Evaluates a metric from the custom or external metrics API.
    ///
    /// # Errors
    /// The metric is unavailable or its type is unknown.
    pub fn custom_metric(&self, metric: &MetricSpec) -> Result<MetricResult, MetricError> {
        let (reason, description) = failure_reason(metric);
        let metric_error = |cause: String| MetricError { reason, description: description.clone(), cause };
        let Some(query_target) = queries::about(metric, &self.target.selector) else {
            return Err(metric_error(format!("unknown metric type {:?}", metric.type_)));
        };

        let query = HpaQuery { namespace: self.target.namespace().to_owned(), target: query_target };
        let samples = match self.context.usage.query_result(&query) {
            Some(Ok(QueryResponse::Metrics(samples))) if !samples.is_empty() => samples,
            Some(Ok(_)) => return Err(metric_error("no metrics returned from the metrics API".into())),
            Some(Err(cause)) => return Err(metric_error(cause.to_owned())),
            None => return Err(metric_error("the metric has not been fetched yet".into())),
        };

        let sum = samples.iter().map(|sample| sample.milli as f64).sum();
        if let Some(source) = &metric.pods {
            return self.replicas_for_pod_values(&source.metric, &source.target, samples).map_err(metric_error);
        }

        let (replicas, current, name) = match (&metric.object, &metric.external) {
            (Some(source), _) => {
                let (replicas, current) = self.replicas_for_single_value(&source.target, sum).map_err(metric_error)?;
                (replicas, current, format!("{} metric {}", source.described_object.kind, source.metric.name))
            }
            (_, Some(source)) => {
                let (replicas, current) = self.replicas_for_single_value(&source.target, sum).map_err(metric_error)?;
                (replicas, current, format!("external metric {}", source.metric.name))
            }
            _ => return Err(metric_error("the metric has no source".into())),
        };

        let object = metric.object.clone().map(|source| ObjectMetricStatus {
            current: current.clone(),
            described_object: source.described_object,
            metric: source.metric,
        });
        let external = metric.external.clone().map(|source| ExternalMetricStatus { current, metric: source.metric });
        let status = MetricStatus { type_: metric.type_.clone(), object, external, ..Default::default() };
        Ok(MetricResult { replicas, name, status })
    }

    fn replicas_for_pod_values(
        &self,
        metric: &MetricIdentifier,
        target: &MetricTarget,
        samples: &[MetricValue],
    ) -> Result<MetricResult, String> {
        let target_per_pod = milli(target.average_value.as_ref().ok_or("the target has no averageValue")?);
        let groups = self.groups(|pod| {
            let sample = samples.iter().find(|sample| sample.name == pod.identity.key.name)?;
            Some((sample.milli as f64, true))
        });
        if groups.ready.is_empty() {
            return Err("did not receive metrics for targeted pods (pods might be unready)".into());
        }

        let (replicas, average) = self.by_average(&groups, target_per_pod);
        let current = MetricValueStatus { average_value: Some(amount(average)), ..Default::default() };
        let pods = Some(PodsMetricStatus { current, metric: metric.clone() });
        let status = MetricStatus { type_: "Pods".into(), pods, ..Default::default() };
        Ok(MetricResult { replicas, name: format!("pods metric {}", metric.name), status })
    }

    /// Evaluates a single value against a total or per-pod average target.
    fn replicas_for_single_value(&self, target: &MetricTarget, value: f64) -> Result<(i32, MetricValueStatus), String> {
        let current_replicas = self.target.replicas;
        let ceil = |replicas: f64| replicas.ceil().min(f64::from(i32::MAX)) as i32;
        match (&target.value, &target.average_value) {
            (Some(target_value), _) => {
                let usage_ratio = value / milli(target_value);
                let ready = self.target.pods.iter().filter(|pod| pod.is_ready() && !pod.is_deleting()).count();
                let replicas = match current_replicas {
                    0 => ceil(usage_ratio),
                    _ if self.is_within_tolerance(usage_ratio) => current_replicas,
                    _ => ceil(usage_ratio * ready as f64),
                };
                Ok((replicas, MetricValueStatus { value: Some(amount(value)), ..Default::default() }))
            }
            (None, Some(target_per_pod)) => {
                let target_per_pod = milli(target_per_pod);
                let average = value / f64::from(current_replicas.max(1));
                let replicas = if current_replicas > 0 && self.is_within_tolerance(average / target_per_pod) {
                    current_replicas
                } else {
                    ceil(value / target_per_pod)
                };
                Ok((replicas, MetricValueStatus { average_value: Some(amount(average)), ..Default::default() }))
            }
            (None, None) => Err("the target has neither value nor averageValue".into()),
        }
    }
}
