//! HorizontalPodAutoscaler (HPA) controller.
//!
//! ```text
//!   target          the workload's scale and pods              (the view)
//!   measure         resource usage ─► desired replicas         (usage reports from nodes)
//!   custom_metrics  the same for custom and external metrics   (results of `queries`)
//!   stabilization   how soon and how far to scale              (the HPA's behavior and history)
//! ```
//!
//! Source of the rules: Kubernetes documentation, "Horizontal Pod Autoscaling". Conditions and events use the same
//! wording.

mod behavior;
mod custom_metrics;
mod history;
mod measure;
mod queries;
mod report;
mod stabilization;
mod target;
#[cfg(test)]
mod tests;

use crate::action::{Action, Context, Plan};
use crate::clock::after;
use crate::{Controller, Reads};
use behavior::Direction;
use history::ScaleHistory;
use jiff::SignedDuration;
use k8s_openapi::api::autoscaling::v2::{HorizontalPodAutoscaler, MetricSpec, MetricStatus};
use measure::{Measure, MetricResult};
pub use queries::queries;
use report::Report;
use skiff_view::{Change, Key, View};
use stabilization::{Recommendation, Stabilizer};
use target::Target;

/// The default of kube-controller-manager's `--horizontal-pod-autoscaler-sync-period`.
const SYNC_PERIOD: SignedDuration = SignedDuration::from_secs(15);

/// Requeue delay while query results are pending.
const QUERY_POLL: SignedDuration = SignedDuration::from_millis(500);

pub(crate) struct Autoscalers;

impl Controller for Autoscalers {
    fn name(&self) -> &'static str {
        "autoscaler"
    }

    fn reads(&self) -> Reads {
        Reads::Only(&[("autoscaling", "horizontalpodautoscalers")])
    }

    /// An HPA is reconciled on creation and then periodically, so its own writes do not trigger it. User changes apply
    /// at the next sync, as upstream.
    fn keys(&self, _: &View, change: &Change) -> Vec<Key> {
        if change.before.is_none() { vec![change.key.clone()] } else { Vec::new() }
    }

    fn all(&self, view: &View) -> Vec<Key> {
        view.autoscalers.iter().map(|(key, _)| key.clone()).collect()
    }

    fn plan(&self, context: &Context<'_>, key: &Key) -> Plan {
        let mut plan = Plan::default();
        let Some(autoscaler) = context.view.autoscalers.get(key) else { return plan };
        if autoscaler.metadata.deletion_timestamp.is_some() {
            return plan;
        }

        // Metrics from before the last scaling do not reflect its effect. The scale time has one-second resolution.
        let last_scaled_at = autoscaler.status.as_ref().and_then(|status| status.last_scale_time.as_ref());
        let since = last_scaled_at.map(|time| after(time.0, SignedDuration::from_secs(1)));
        let mut required_queries = queries::of(context.view, context.usage, &key.namespace, autoscaler).into_iter();
        if required_queries.any(|query| !context.usage.has_query_result(&query, since)) {
            plan.requeue_at(after(context.now, QUERY_POLL));
            return plan;
        }

        let mut report = Report::new(autoscaler, context.now);
        match Target::find(context.view, context.usage, &key.namespace, &autoscaler.spec.scale_target_ref) {
            Ok(target) => scale(context, autoscaler, &target, &mut report, &mut plan),
            Err(cause) => report.no_target(&cause),
        }

        plan.actions.extend(report.into_actions());
        plan.requeue_at(after(context.now, SYNC_PERIOD));
        plan
    }

    fn reports_rejection(&self, rejected: &Action) -> bool {
        matches!(rejected, Action::Update { subresource: Some("scale"), .. })
    }

    /// The target cannot be scaled.
    fn on_rejected(&self, context: &Context<'_>, key: &Key, cause: &str) -> Vec<Action> {
        let Some(autoscaler) = context.view.autoscalers.get(key) else { return Vec::new() };
        let mut report = Report::new(autoscaler, context.now);
        report.cannot_resize(cause);
        report.into_actions()
    }
}

/// Computes the desired replica count and scales the target.
fn scale(
    context: &Context<'_>,
    autoscaler: &HorizontalPodAutoscaler,
    target: &Target,
    report: &mut Report<'_>,
    plan: &mut Plan,
) {
    let spec = &autoscaler.spec;
    let current = target.replicas;
    let min_replicas = spec.min_replicas.unwrap_or(1);
    let max_replicas = spec.max_replicas;

    report.found_target(current);
    if current == 0 && min_replicas != 0 {
        return report.set_disabled();
    }

    let mut history = ScaleHistory::of(&autoscaler.metadata);
    let decision = if current > max_replicas {
        Some((max_replicas, "Current number of replicas above Spec.MaxReplicas".to_owned()))
    } else if current < min_replicas {
        Some((min_replicas, "Current number of replicas below Spec.MinReplicas".to_owned()))
    } else {
        replicas_from_metrics(context, autoscaler, target, report).map(|(proposed, metric)| {
            let stabilizer = Stabilizer { spec, now: context.now, current, min_replicas, max_replicas };
            let Recommendation { stabilized, desired, limit } = stabilizer.settle(proposed, &mut history);
            report.set_stabilized(proposed, stabilized, current);
            report.set_limited(limit);
            let cause =
                if desired > current { format!("{metric} above target") } else { "All metrics below target".into() };
            (desired, cause)
        })
    };

    if let Some((desired, cause)) = decision {
        if desired != current {
            history.scaled(context.now, desired - current);
            plan.push(target.resize(desired));
            report.resized(desired, &cause);
        }
        report.set_desired(desired);
    }

    history.prune(spec, context.now, report.desired());
    report.save_history(&history);
}

/// The highest replica count that any metric proposes, and that metric's name. None if it is unknown: incomplete
/// metrics never scale down.
fn replicas_from_metrics(
    context: &Context<'_>,
    autoscaler: &HorizontalPodAutoscaler,
    target: &Target,
    report: &mut Report<'_>,
) -> Option<(i32, String)> {
    let own_name = autoscaler.metadata.name.as_deref().unwrap_or_default();
    let autoscalers = target.scaled_by(context.view, context.usage, own_name);
    if autoscalers.len() > 1 {
        // Several HPAs on the same pods would conflict.
        report.set_ambiguous(&target.selector, &autoscalers);
        return None;
    }

    let specs: &[MetricSpec] = autoscaler.spec.metrics.as_deref().unwrap_or_default();
    let tolerance = [Direction::Down, Direction::Up].map(|direction| behavior::tolerance(&autoscaler.spec, direction));
    let measure = Measure { context, target, tolerance };
    let results: Vec<_> = specs.iter().map(|metric| measure.metric(metric)).collect();
    let failed = results.iter().filter(|result| result.is_err()).count();
    let first_error = results.iter().find_map(|result| result.as_ref().err());
    let highest = results
        .iter()
        .flatten()
        .max_by_key(|result| result.replicas)
        .map(|result| (result.replicas, result.name.clone()));

    if failed < results.len() {
        // Statuses are in the same order as the metric specs.
        let empty_status = |metric: &MetricSpec| MetricStatus { type_: metric.type_.clone(), ..Default::default() };
        let status = |(result, metric): (&Result<MetricResult, _>, _)| {
            result.as_ref().map_or_else(|_| empty_status(metric), |result| result.status.clone())
        };
        report.measured(results.iter().zip(specs).map(status).collect());
    }

    match (first_error, highest) {
        (Some(cause), highest) if highest.as_ref().is_none_or(|(replicas, _)| *replicas < target.replicas) => {
            report.cannot_measure(cause, failed, specs.len());
            None
        }
        (_, highest) => {
            let (replicas, name) = highest?;
            report.can_measure(&name);
            Some((replicas, name))
        }
    }
}
