//! HPA replica calculation from pod resource usage.
//!
//! Unready pods and pods without metrics dampen scaling: they count as idle when scaling up, and as at target when
//! scaling down.

use super::target::Target;
use crate::action::Context;
use crate::clock::after;
use jiff::SignedDuration;
use k8s_openapi::api::autoscaling::v2::{
    ContainerResourceMetricStatus, MetricSpec, MetricStatus, MetricTarget, MetricValueStatus, ResourceMetricStatus,
};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity as Typed;
use skiff_objects::usage::{NodeReport, PodReport, ResourceUsage};
use skiff_types::quantity::Quantity;
use skiff_view::{Container, Pod};
use std::collections::BTreeMap;

/// CPU usage is unreliable during this startup period (kube-controller-manager's
/// `--horizontal-pod-autoscaler-cpu-initialization-period`).
const CPU_INITIALIZATION_PERIOD: SignedDuration = SignedDuration::from_mins(5);
/// An unready pod whose readiness last changed within this time of its start counts as never ready
/// (`--horizontal-pod-autoscaler-initial-readiness-delay`).
const INITIAL_READINESS_DELAY: SignedDuration = SignedDuration::from_secs(30);

/// The result of evaluating one metric.
pub struct MetricResult {
    pub replicas: i32,
    /// The metric's name in events.
    pub name: String,
    pub status: MetricStatus,
}

/// The reason that a metric could not be evaluated.
#[derive(Clone, Debug, PartialEq)]
pub struct MetricError {
    pub reason: &'static str,
    /// A description of the metric.
    pub description: String,
    pub cause: String,
}

pub struct Measure<'a> {
    pub context: &'a Context<'a>,
    pub target: &'a Target,
    /// The tolerance for scaling down and for scaling up.
    pub tolerance: [f64; 2],
}

/// One resource, for the entire pod or for one container.
#[derive(Clone, Copy)]
struct ResourceRef<'a> {
    resource: &'a str,
    container: Option<&'a str>,
}

/// The target's pods by readiness, as indexes into its pod list.
#[derive(Default)]
pub struct PodGroups {
    pub ready: BTreeMap<usize, f64>,
    unready: Vec<usize>,
    missing: Vec<usize>,
}

fn average(values: &BTreeMap<usize, f64>) -> f64 {
    values.values().sum::<f64>() / values.len().max(1) as f64
}

impl ResourceRef<'_> {
    /// Usage in millicores or millibytes, as Kubernetes compares it.
    fn used(self, pod: &PodReport) -> Option<f64> {
        let containers = pod
            .containers
            .iter()
            .filter(|(name, _)| self.container.is_none_or(|container_name| container_name == name));
        let amount = |used: &ResourceUsage| match self.resource {
            "cpu" => Some(used.cpu_nano as f64 / 1e6),
            "memory" => Some(used.memory_bytes as f64 * 1e3),
            _ => None,
        };
        let amounts: Vec<f64> = containers.map(|(_, used)| amount(used)).collect::<Option<_>>()?;
        (!amounts.is_empty()).then(|| amounts.iter().sum())
    }

    /// Builds the entry for the HPA's status.
    fn status(self, current: MetricValueStatus) -> MetricStatus {
        let name = self.resource.to_owned();
        let Some(container) = self.container.map(str::to_owned) else {
            let resource = Some(ResourceMetricStatus { name, current });
            return MetricStatus { type_: "Resource".into(), resource, ..Default::default() };
        };
        let container_resource = Some(ContainerResourceMetricStatus { container, name, current });
        MetricStatus { type_: "ContainerResource".into(), container_resource, ..Default::default() }
    }

    fn requested(self, pod: &Pod) -> Result<f64, String> {
        let is_sidecar = |candidate: &&Container| candidate.restart_policy.as_deref() == Some("Always");
        let containers = pod.spec.containers.iter().chain(pod.spec.init_containers.iter().filter(is_sidecar));

        let mut sum = 0.0;
        for container in
            containers.filter(|candidate| self.container.is_none_or(|container_name| container_name == candidate.name))
        {
            let requests = container.resources.as_ref().and_then(|resources| resources.requests.as_ref());
            let amount = requests.and_then(|requests| Quantity::parse(&requests.get(self.resource)?.0).ok());
            let pod = &pod.identity.key.name;
            let missing =
                || format!("missing request for {} in container {} of Pod {pod}", self.resource, container.name);
            sum += amount.ok_or_else(missing)?.milli_value() as f64;
        }
        Ok(sum)
    }
}

impl Measure<'_> {
    /// # Errors
    /// The metric is unavailable.
    pub fn metric(&self, metric: &MetricSpec) -> Result<MetricResult, MetricError> {
        let (resource_ref, target) = match (&metric.resource, &metric.container_resource) {
            (Some(source), _) => (ResourceRef { resource: &source.name, container: None }, &source.target),
            (_, Some(source)) => {
                (ResourceRef { resource: &source.name, container: Some(&source.container) }, &source.target)
            }
            _ => return self.custom_metric(metric),
        };
        self.resource(resource_ref, target)
    }

    fn resource(&self, resource_ref: ResourceRef<'_>, target: &MetricTarget) -> Result<MetricResult, MetricError> {
        let resource = resource_ref.resource;
        let kind = if resource_ref.container.is_some() { "container resource" } else { "resource" };
        let metric_error = |cause: String| MetricError {
            reason: if resource_ref.container.is_some() {
                "FailedGetContainerResourceMetric"
            } else {
                "FailedGetResourceMetric"
            },
            description: format!("{resource} {kind} metric value"),
            cause: match target.average_utilization {
                Some(_) => format!("failed to get {resource} utilization: {cause}"),
                None => format!("failed to get {resource} usage: {cause}"),
            },
        };

        let groups = self.group_by_usage(resource_ref).map_err(metric_error)?;
        let used = average(&groups.ready);
        let amount = match resource {
            "memory" => format!("{:.0}", used / 1e3),
            _ => format!("{used:.0}m"),
        };
        let mut current = MetricValueStatus { average_value: Some(Typed(amount)), ..Default::default() };

        let (replicas, name) = match (target.average_utilization, &target.average_value) {
            (Some(percent), _) => {
                let requested =
                    self.target.pods.iter().map(|pod| resource_ref.requested(pod)).collect::<Result<Vec<_>, _>>();
                let requested = requested.map_err(metric_error)?;
                if groups.ready.keys().all(|index| requested[*index] == 0.0) {
                    return Err(metric_error("no metrics returned matched known pods".into()));
                }

                let utilization = |used: &BTreeMap<usize, f64>| {
                    let total_requested: f64 = used.keys().map(|index| requested[*index]).sum();
                    used.values().sum::<f64>() * 100.0 / total_requested.max(1.0)
                };

                let percent = f64::from(percent.max(1));
                current.average_utilization = Some(utilization(&groups.ready) as i32);
                let fallback = |index: usize| requested[index] * percent.max(100.0) / 100.0;
                let replicas = self.replicas(&groups, |used| utilization(used).trunc() / percent, fallback);
                (replicas, format!("{resource} {kind} utilization (percentage of request)"))
            }
            (None, Some(quantity)) => {
                let target_per_pod =
                    Quantity::parse(&quantity.0).map_or(1.0, |quantity| quantity.milli_value() as f64).max(1.0);
                (self.by_average(&groups, target_per_pod).0, format!("{resource} {kind}"))
            }
            (None, None) => {
                return Err(metric_error("the target has neither averageUtilization nor averageValue".into()));
            }
        };
        Ok(MetricResult { replicas, name, status: resource_ref.status(current) })
    }

    /// The desired replica count for `target_per_pod`, and the current average.
    pub fn by_average(&self, groups: &PodGroups, target_per_pod: f64) -> (i32, f64) {
        (self.replicas(groups, |used| average(used) / target_per_pod, |_| target_per_pod), average(&groups.ready))
    }

    /// `measured` returns a pod's value and whether it is representative, or None if it is missing.
    pub fn groups(&self, mut measured: impl FnMut(&Pod) -> Option<(f64, bool)>) -> PodGroups {
        let mut groups = PodGroups::default();
        for (index, pod) in self.target.pods.iter().enumerate() {
            if pod.is_deleting() || &*pod.phase == "Failed" {
                continue;
            }
            match measured(pod) {
                _ if &*pod.phase == "Pending" => groups.unready.push(index),
                None => groups.missing.push(index),
                Some((_, false)) => groups.unready.push(index),
                Some((used, true)) => {
                    groups.ready.insert(index, used);
                }
            }
        }
        groups
    }

    fn group_by_usage(&self, resource_ref: ResourceRef<'_>) -> Result<PodGroups, String> {
        let mut is_measured = false;
        let groups = self.groups(|pod| {
            let (node, report) = self.context.usage.pod(&pod.identity.key, &pod.identity.uid, self.context.now)?;
            let used = resource_ref.used(report)?;
            is_measured = true;
            Some((used, resource_ref.resource != "cpu" || self.is_cpu_representative(pod, node)))
        });

        if !is_measured {
            let resource = resource_ref.resource;
            return Err(format!(
                "unable to get metrics for resource {resource}: no metrics returned from resource metrics API"
            ));
        }
        if groups.ready.is_empty() {
            return Err("did not receive metrics for targeted pods (pods might be unready)".into());
        }
        Ok(groups)
    }

    /// Whether a pod's CPU usage reflects its workload and not its startup.
    fn is_cpu_representative(&self, pod: &Pod, report: &NodeReport) -> bool {
        let (Some(ready), Some(created)) = (&pod.ready, pod.created) else { return false };
        let since = ready.since.unwrap_or(created);
        if self.context.now < after(created, CPU_INITIALIZATION_PERIOD) {
            return ready.holds && report.at >= after(since, report.window);
        }
        ready.holds || since > after(created, INITIAL_READINESS_DELAY)
    }

    pub fn is_within_tolerance(&self, load: f64) -> bool {
        load >= 1.0 - self.tolerance[0] && load <= 1.0 + self.tolerance[1]
    }

    /// `load` returns the usage ratio of a set of pods, where 1 is on target. `fallback` is the usage assumed for a
    /// pod without metrics when scaling down.
    fn replicas(
        &self,
        groups: &PodGroups,
        load: impl Fn(&BTreeMap<usize, f64>) -> f64,
        fallback: impl Fn(usize) -> f64,
    ) -> i32 {
        let current = self.target.replicas;
        let ceil = |load: f64, pods: usize| (load * pods as f64).ceil().min(f64::from(i32::MAX)) as i32;
        let measured_load = load(&groups.ready);
        let includes_unready = !groups.unready.is_empty() && measured_load > 1.0;
        if !includes_unready && groups.missing.is_empty() {
            return if self.is_within_tolerance(measured_load) {
                current
            } else {
                ceil(measured_load, groups.ready.len())
            };
        }

        let mut usages = groups.ready.clone();
        if measured_load < 1.0 {
            usages.extend(groups.missing.iter().map(|index| (*index, fallback(*index))));
        } else if measured_load > 1.0 {
            usages.extend(groups.missing.iter().map(|index| (*index, 0.0)));
        }
        if includes_unready {
            usages.extend(groups.unready.iter().map(|index| (*index, 0.0)));
        }

        let adjusted_load = load(&usages);
        let crosses_target = measured_load < 1.0 && adjusted_load > 1.0 || measured_load > 1.0 && adjusted_load < 1.0;
        if self.is_within_tolerance(adjusted_load) || crosses_target {
            return current;
        }

        let desired = ceil(adjusted_load, usages.len());
        // Missing metrics must not reverse the direction.
        let is_reversed = adjusted_load < 1.0 && desired > current || adjusted_load > 1.0 && desired < current;
        if is_reversed { current } else { desired }
    }
}
