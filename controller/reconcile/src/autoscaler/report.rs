//! Builds an HPA's status, conditions and events. The status is written only if it changed.

use super::history::ScaleHistory;
use super::measure::MetricError;
use super::stabilization::Limit;
use crate::action::{Action, EventNote, time, value};
use jiff::Timestamp;
use k8s_openapi::api::autoscaling::v2::{
    HorizontalPodAutoscaler, HorizontalPodAutoscalerCondition, HorizontalPodAutoscalerStatus, MetricStatus,
};
use skiff_objects::selector::LabelSelector;
use skiff_objects::state_annotations::SCALE_HISTORY;
use skiff_view::{Key, Resource};

pub(super) fn resource() -> Resource {
    Resource::new("autoscaling", "v2", "horizontalpodautoscalers")
}

pub struct Report<'a> {
    observed: &'a HorizontalPodAutoscaler,
    updated_hpa: HorizontalPodAutoscaler,
    status: HorizontalPodAutoscalerStatus,
    now: Timestamp,
    events: Vec<Action>,
}

impl<'a> Report<'a> {
    pub fn new(observed: &'a HorizontalPodAutoscaler, now: Timestamp) -> Report<'a> {
        let mut status = observed.status.clone().unwrap_or_default();
        status.observed_generation = observed.metadata.generation;
        Report { observed, updated_hpa: observed.clone(), status, now, events: Vec::new() }
    }

    /// Sets a condition. Returns true if it changed.
    fn condition(&mut self, kind: &str, is_true: bool, reason: &str, message: String) -> bool {
        let conditions = self.status.conditions.get_or_insert_default();
        let status = if is_true { "True" } else { "False" };
        let unchanged = conditions.iter().find(|existing| existing.type_ == kind && existing.status == status);
        let updated = HorizontalPodAutoscalerCondition {
            type_: kind.into(),
            status: status.into(),
            reason: Some(reason.into()),
            message: Some(message),
            last_transition_time: unchanged
                .and_then(|existing| existing.last_transition_time.clone())
                .or_else(|| Some(time(self.now))),
        };

        match conditions.iter_mut().find(|existing| existing.type_ == kind) {
            Some(existing) if *existing == updated => false,
            Some(existing) => {
                *existing = updated;
                true
            }
            None => {
                conditions.push(updated);
                true
            }
        }
    }

    fn event(&mut self, is_warning: bool, reason: &'static str, message: String) {
        let metadata = &self.observed.metadata;
        let name = |text: &Option<String>| text.clone().unwrap_or_default();
        self.events.push(Action::Event(EventNote {
            resource: resource(),
            kind: "HorizontalPodAutoscaler".into(),
            key: Key::new(name(&metadata.namespace), name(&metadata.name)),
            uid: name(&metadata.uid),
            warning: is_warning,
            reason,
            message,
        }));
    }

    pub fn no_target(&mut self, cause: &str) {
        let message = format!("the HPA controller was unable to get the target's current scale: {cause}");
        let is_changed = self.condition("AbleToScale", false, "FailedGetScale", message);
        if is_changed {
            self.event(true, "FailedGetScale", cause.to_owned());
        }
    }

    pub fn found_target(&mut self, replicas: i32) {
        self.status.current_replicas = Some(replicas);
        self.status.current_metrics = None;
        self.status.desired_replicas = replicas;
    }

    /// The target was scaled to zero, which disables autoscaling.
    pub fn set_disabled(&mut self) {
        let message = "scaling is disabled since the replica count of the target is zero";
        self.condition("AbleToScale", true, "SucceededGetScale", GOT_SCALE.into());
        self.condition("ScalingActive", false, "ScalingDisabled", message.into());
    }

    pub fn measured(&mut self, metrics: Vec<MetricStatus>) {
        self.status.current_metrics = Some(metrics);
    }

    pub fn can_measure(&mut self, metric: &str) {
        let message = format!("the HPA was able to successfully calculate a replica count from {metric}");
        self.condition("ScalingActive", true, "ValidMetricFound", message);
    }

    pub fn cannot_measure(&mut self, first: &MetricError, failed: usize, total: usize) {
        self.condition("AbleToScale", true, "SucceededGetScale", GOT_SCALE.into());

        let MetricError { reason, description, cause } = first;
        let message = format!("the HPA was unable to compute the replica count: {cause}");
        let is_changed = self.condition("ScalingActive", false, reason, message);
        if is_changed {
            self.event(true, reason, cause.clone());
            let summary = format!(
                "invalid metrics ({failed} invalid out of {total}), first error is: \
                 failed to get {description}: {cause}"
            );
            self.event(true, "FailedComputeMetricsReplicas", summary);
        }
    }

    pub fn set_ambiguous(&mut self, selector: &LabelSelector, autoscalers: &[&str]) {
        let names = autoscalers.join(", ");
        let message = format!("pods by selector {selector} are controlled by multiple HPAs: {names}");
        let is_changed = self.condition("ScalingActive", false, "AmbiguousSelector", message.clone());
        if is_changed {
            self.event(true, "AmbiguousSelector", message);
        }
    }

    pub fn set_stabilized(&mut self, proposed: i32, steady: i32, current: i32) {
        let (reason, message) = match proposed {
            _ if proposed == steady => ("ReadyForNewScale", "recommended size matches current size"),
            _ if proposed >= current => (
                "ScaleUpStabilized",
                "recent recommendations were lower than current one, applying the lowest recent recommendation",
            ),
            _ => (
                "ScaleDownStabilized",
                "recent recommendations were higher than current one, applying the highest recent recommendation",
            ),
        };
        self.condition("AbleToScale", true, reason, message.into());
    }

    pub fn set_limited(&mut self, limit: Option<Limit>) {
        let (reason, message) = match limit {
            None => ("DesiredWithinRange", "the desired count is within the acceptable range"),
            Some(Limit::Up) => {
                ("ScaleUpLimit", "the desired replica count is increasing faster than the maximum scale rate")
            }
            Some(Limit::Down) => {
                ("ScaleDownLimit", "the desired replica count is decreasing faster than the maximum scale rate")
            }
            Some(Limit::MaxReplicas) => {
                ("TooManyReplicas", "the desired replica count is more than the maximum replica count")
            }
            Some(Limit::MinReplicas) => {
                ("TooFewReplicas", "the desired replica count is less than the minimum replica count")
            }
        };
        self.condition("ScalingLimited", limit.is_some(), reason, message.into());
    }

    pub fn resized(&mut self, replicas: i32, cause: &str) {
        let message = format!("the HPA controller was able to update the target scale to {replicas}");
        self.condition("AbleToScale", true, "SucceededRescale", message);
        self.status.last_scale_time = Some(time(self.now));
        self.event(false, "SuccessfulRescale", format!("New size: {replicas}; reason: {cause}"));
    }

    pub fn cannot_resize(&mut self, cause: &str) {
        let message = format!("the HPA controller was unable to update the target scale: {cause}");
        let is_changed = self.condition("AbleToScale", false, "FailedUpdateScale", message);
        if is_changed {
            self.event(true, "FailedRescale", cause.to_owned());
        }
    }

    pub fn set_desired(&mut self, replicas: i32) {
        self.status.desired_replicas = replicas;
    }

    pub fn desired(&self) -> i32 {
        self.status.desired_replicas
    }

    pub fn save_history(&mut self, history: &ScaleHistory) {
        let annotations = self.updated_hpa.metadata.annotations.get_or_insert_default();
        // COMPAT(0.3): those leaders wrote this key, which readers prefer.
        annotations.remove(SCALE_HISTORY.legacy_key);
        match history.text() {
            Some(text) => {
                annotations.insert(SCALE_HISTORY.key.into(), text);
            }
            None => {
                annotations.remove(SCALE_HISTORY.key);
            }
        }
    }

    /// Returns the status update and events.
    pub fn into_actions(self) -> Vec<Action> {
        let Report { observed, mut updated_hpa, status, events, .. } = self;
        updated_hpa.status = Some(status);
        let annotations = |object: &HorizontalPodAutoscaler| object.metadata.annotations.clone().unwrap_or_default();
        let has_changed = updated_hpa.status != observed.status || annotations(&updated_hpa) != annotations(observed);
        let write =
            || Action::Update { resource: resource(), object: value(&updated_hpa), subresource: Some("status") };
        has_changed.then(write).into_iter().chain(events).collect()
    }
}

const GOT_SCALE: &str = "the HPA controller was able to get the target's current scale";
