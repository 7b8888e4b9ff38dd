//! HorizontalPodAutoscalers: as many pods as their load asks for.
//!
//! ```text
//!   target    how large the workload is, and its pods          (the view)
//!   measure   what its pods use ─► how many they should be     (the figures that nodes tell)
//!   elsewhere the same by what other servers measure           (what they answer to `questions`)
//!   pace      how soon and by how much it may change           (the autoscaler's behavior, its memory)
//! ```
//!
//! Source of the rules: Kubernetes documentation, "Horizontal Pod Autoscaling". Conditions and events are worded as there.

mod behavior;
mod elsewhere;
mod measure;
mod memory;
mod pace;
mod questions;
mod report;
mod target;
#[cfg(test)]
mod tests;

use crate::action::{Action, Context, Plan};
use crate::clock::after;
use crate::{Controller, Reads};
use behavior::Way;
use jiff::SignedDuration;
use k8s_openapi::api::autoscaling::v2::{HorizontalPodAutoscaler, MetricSpec, MetricStatus};
use measure::{Found, Measure};
use memory::Memory;
use pace::{Pace, Settled};
pub use questions::questions;
use report::Report;
use skiff_view::{Change, Key, View};
use target::Target;

/// How often load is looked at (kube-controller-manager's `--horizontal-pod-autoscaler-sync-period`, by its default).
const EVERY: SignedDuration = SignedDuration::from_secs(15);

/// How soon it is looked again whether others have answered.
const ASKED: SignedDuration = SignedDuration::from_millis(500);

pub(crate) struct Autoscalers;

impl Controller for Autoscalers {
    fn name(&self) -> &'static str {
        "autoscaler"
    }

    fn reads(&self) -> Reads {
        Reads::Only(&[("autoscaling", "horizontalpodautoscalers")])
    }

    /// It is looked at when it comes, and then by the clock: what it writes itself must not wake it. What a user changes counts at the next look, as upstream.
    fn keys(&self, _: &View, change: &Change) -> Vec<Key> {
        if change.before.is_none() { vec![change.key.clone()] } else { Vec::new() }
    }

    fn all(&self, view: &View) -> Vec<Key> {
        view.autoscalers.iter().map(|(key, _)| key.clone()).collect()
    }

    fn plan(&self, c: &Context<'_>, key: &Key) -> Plan {
        let mut plan = Plan::default();
        let Some(autoscaler) = c.view.autoscalers.get(key) else { return plan };
        if autoscaler.metadata.deletion_timestamp.is_some() {
            return plan;
        }
        // What was measured before the last change says nothing of what that led to. Its time is kept in whole seconds.
        let scaled = autoscaler.status.as_ref().and_then(|status| status.last_scale_time.as_ref());
        let since = scaled.map(|time| after(time.0, SignedDuration::from_secs(1)));
        let mut needed = questions::of(c.view, c.usage, &key.namespace, autoscaler).into_iter();
        if needed.any(|question| !c.usage.is_answered(&question, since)) {
            plan.again(after(c.now, ASKED));
            return plan;
        }
        let mut report = Report::begin(autoscaler, c.now);
        match Target::find(c.view, c.usage, &key.namespace, &autoscaler.spec.scale_target_ref) {
            Ok(target) => scale(c, autoscaler, &target, &mut report, &mut plan),
            Err(why) => report.no_target(&why),
        }
        plan.actions.extend(report.end());
        plan.again(after(c.now, EVERY));
        plan
    }

    fn hears_of(&self, refused: &Action) -> bool {
        matches!(refused, Action::Update { subresource: Some("scale"), .. })
    }

    /// The target cannot be scaled.
    fn refused(&self, c: &Context<'_>, key: &Key, why: &str) -> Vec<Action> {
        let Some(autoscaler) = c.view.autoscalers.get(key) else { return Vec::new() };
        let mut report = Report::begin(autoscaler, c.now);
        report.cannot_resize(why);
        report.end()
    }
}

/// Finds out how many there should be, and asks for them.
fn scale(
    c: &Context<'_>,
    autoscaler: &HorizontalPodAutoscaler,
    target: &Target,
    report: &mut Report<'_>,
    plan: &mut Plan,
) {
    let spec = &autoscaler.spec;
    let (current, least, most) = (target.replicas, spec.min_replicas.unwrap_or(1), spec.max_replicas);
    report.found_target(current);
    if current == 0 && least != 0 {
        return report.is_off();
    }
    let mut memory = Memory::of(&autoscaler.metadata);
    let wanted = if current > most {
        Some((most, "Current number of replicas above Spec.MaxReplicas".to_owned()))
    } else if current < least {
        Some((least, "Current number of replicas below Spec.MinReplicas".to_owned()))
    } else {
        by_load(c, autoscaler, target, report).map(|(asked, metric)| {
            let pace = Pace { spec, now: c.now, current, least, most };
            let Settled { steady, wanted, limit } = pace.settle(asked, &mut memory);
            report.is_steady(asked, steady, current);
            report.is_limited(limit);
            let why =
                if wanted > current { format!("{metric} above target") } else { "All metrics below target".into() };
            (wanted, why)
        })
    };
    if let Some((wanted, why)) = wanted {
        if wanted != current {
            memory.scaled(c.now, wanted - current);
            plan.push(target.resize(wanted));
            report.resized(wanted, &why);
        }
        report.wants(wanted);
    }
    memory.forget(spec, c.now, report.desired());
    report.remember(&memory);
}

/// The most that any metric asks for, and which it is. None where that cannot be said: nothing shrinks on a part of what there is to know.
fn by_load(
    c: &Context<'_>,
    autoscaler: &HorizontalPodAutoscaler,
    target: &Target,
    report: &mut Report<'_>,
) -> Option<(i32, String)> {
    let own = autoscaler.metadata.name.as_deref().unwrap_or_default();
    let all = target.scaled_by(c.view, c.usage, own);
    if all.len() > 1 {
        // They would undo what each other does.
        report.is_ambiguous(&target.selector, &all);
        return None;
    }
    let specs: &[MetricSpec] = autoscaler.spec.metrics.as_deref().unwrap_or_default();
    let tolerance = [Way::Down, Way::Up].map(|way| behavior::tolerance(&autoscaler.spec, way));
    let measure = Measure { c, target, tolerance };
    let found: Vec<_> = specs.iter().map(|metric| measure.metric(metric)).collect();
    let failed = found.iter().filter(|one| one.is_err()).count();
    let first = found.iter().find_map(|one| one.as_ref().err());
    let most = found.iter().flatten().max_by_key(|one| one.replicas).map(|one| (one.replicas, one.name.clone()));
    if failed < found.len() {
        // Each stands in its metric's place.
        let unknown = |metric: &MetricSpec| MetricStatus { type_: metric.type_.clone(), ..Default::default() };
        let status = |(one, metric): (&Result<Found, _>, _)| {
            one.as_ref().map_or_else(|_| unknown(metric), |found| found.status.clone())
        };
        report.measured(found.iter().zip(specs).map(status).collect());
    }
    match (first, most) {
        (Some(why), most) if most.as_ref().is_none_or(|(replicas, _)| *replicas < target.replicas) => {
            report.cannot_measure(why, failed, specs.len());
            None
        }
        (_, most) => {
            let (replicas, name) = most?;
            report.can_measure(&name);
            Some((replicas, name))
        }
    }
}
