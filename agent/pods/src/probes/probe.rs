//! Probe workers for one container: the startup probe first, then liveness and readiness concurrently.
//!
//! Each worker checks once per period and counts consecutive results. The pod actor receives only individual failures
//! (for events) and changes of result.

use crate::metrics;
use crate::probes::check::{CheckFailure, ProbeCheck};
use crate::probes::target::ProbeTarget;
use futures_util::future::join;
use k8s_openapi::api::core::v1::{Container, Probe};
use std::time::{Duration, Instant};
use tokio::sync::mpsc;

/// Initial retry delay after the first failed check.
const EAGER_RETRY_DELAY: Duration = Duration::from_millis(100);

/// The probe type.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ProbeKind {
    /// Delays the other probes.
    Startup,
    /// Restarts the container.
    Liveness,
    /// Removes the pod from Service endpoints.
    Readiness,
}

impl ProbeKind {
    /// As in `Liveness probe failed: ...`.
    pub fn label(self) -> &'static str {
        match self {
            ProbeKind::Startup => "Startup",
            ProbeKind::Liveness => "Liveness",
            ProbeKind::Readiness => "Readiness",
        }
    }
}

/// An update from a probe worker.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ProbeUpdate {
    /// The container counts as started.
    Started,
    /// Readiness changed.
    Ready(bool),
    /// One check failed.
    Failed(ProbeKind, CheckFailure),
    /// One check succeeded with a warning.
    Warning(ProbeKind, String),
    /// The failure threshold was reached and the container must restart, with the probe's grace period in seconds if
    /// set.
    RestartRequired(ProbeKind, Option<u64>),
}

/// Counts consecutive results.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Streak {
    successes: u32,
    failures: u32,
}

impl Streak {
    /// Records one result. Returns `Some` when a threshold is reached.
    pub fn count(&mut self, is_success: bool, success_threshold: u32, failure_threshold: u32) -> Option<bool> {
        if is_success {
            *self = Streak { successes: self.successes.saturating_add(1), failures: 0 };
            (self.successes >= success_threshold).then_some(true)
        } else {
            *self = Streak { successes: 0, failures: self.failures.saturating_add(1) };
            (self.failures >= failure_threshold).then_some(false)
        }
    }
}

/// Runs the probes until dropped. After an agent restart, `age` is the container's run time and `restored` its last
/// (started, ready) state.
pub async fn run(
    container: Container,
    target: ProbeTarget,
    age: Duration,
    restored: (bool, bool),
    updates: mpsc::Sender<ProbeUpdate>,
) {
    let (mut has_started, ready) = restored;
    if let Some(probe) = container.startup_probe.as_ref().filter(|_| !has_started) {
        match watch(ProbeKind::Startup, probe, &container, &target, age, None, &updates).await {
            Some(true) => has_started = true,
            _ => return,
        }
        let _ = updates.send(ProbeUpdate::Started).await;
    }
    if !has_started {
        let _ = updates.send(ProbeUpdate::Started).await;
    }

    let liveness = async {
        if let Some(probe) = &container.liveness_probe {
            watch(ProbeKind::Liveness, probe, &container, &target, age, None, &updates).await;
        }
    };
    let readiness = async {
        match &container.readiness_probe {
            Some(probe) => {
                let _ = watch(ProbeKind::Readiness, probe, &container, &target, age, Some(ready), &updates).await;
            }
            None => {
                let _ = updates.send(ProbeUpdate::Ready(true)).await;
            }
        }
    };

    join(liveness, readiness).await;
}

fn record_metric(kind: ProbeKind, container: &Container, target: &ProbeTarget, is_success: bool) {
    let spec = target.pod.spec();
    let (namespace, pod) = spec.name.split_once('/').unwrap_or_default();
    let labels = [
        ("container", container.name.as_str()),
        ("namespace", namespace),
        ("pod", pod),
        ("pod_uid", &spec.id),
        ("probe_type", kind.label()),
        ("result", if is_success { "successful" } else { "failed" }),
    ];
    metrics::PROBES.add(&labels, 1);
}

/// One probe's loop. A startup probe returns on its result, a liveness probe on failure, and a readiness probe (`ready`
/// is set) never.
async fn watch(
    kind: ProbeKind,
    probe: &Probe,
    container: &Container,
    target: &ProbeTarget,
    age: Duration,
    mut ready: Option<bool>,
    updates: &mpsc::Sender<ProbeUpdate>,
) -> Option<bool> {
    let positive_or = |value: Option<i32>, default: i32| {
        u64::from(value.filter(|value| *value > 0).unwrap_or(default).unsigned_abs())
    };
    let period = Duration::from_secs(positive_or(probe.period_seconds, 10));
    let timeout = Duration::from_secs(positive_or(probe.timeout_seconds, 1));
    let success_threshold = positive_or(probe.success_threshold, 1) as u32;
    let failure_threshold = positive_or(probe.failure_threshold, 3) as u32;
    let grace = probe.termination_grace_period_seconds.map(i64::unsigned_abs);

    let delay = Duration::from_secs(probe.initial_delay_seconds.unwrap_or(0).max(0) as u64).saturating_sub(age);
    tokio::time::sleep(delay).await;

    let check = ProbeCheck::from_probe(probe, container);
    let mut streak = Streak::default();
    // Extra checks with increasing delays run during the first period, so that readiness is detected quickly. Their
    // failures are ignored.
    let is_eager = kind != ProbeKind::Liveness;
    let mut delay = if is_eager { period.min(EAGER_RETRY_DELAY) } else { period };
    let mut next_counted_at = Instant::now();
    loop {
        let result = match &check {
            Ok(check) => check.run(target, timeout).await,
            Err(reason) => Err(CheckFailure::Other(reason.clone())),
        };

        let is_success = result.is_ok();
        let should_count = is_success || Instant::now() >= next_counted_at;
        if should_count {
            next_counted_at = Instant::now() + period;
            record_metric(kind, container, target, is_success);
            match result {
                Err(reason) => updates.send(ProbeUpdate::Failed(kind, reason)).await.ok()?,
                Ok(Some(warning)) => updates.send(ProbeUpdate::Warning(kind, warning)).await.ok()?,
                Ok(None) => {}
            }
            match (kind, streak.count(is_success, success_threshold, failure_threshold)) {
                (ProbeKind::Startup, Some(true)) => return Some(true),
                (ProbeKind::Startup | ProbeKind::Liveness, Some(false)) => {
                    updates.send(ProbeUpdate::RestartRequired(kind, grace)).await.ok()?;
                    return Some(false);
                }
                (ProbeKind::Readiness, Some(is_ready)) if ready != Some(is_ready) => {
                    ready = Some(is_ready);
                    updates.send(ProbeUpdate::Ready(is_ready)).await.ok()?;
                }
                _ => {}
            }
        }

        if is_success || delay >= period {
            delay = period;
            tokio::time::sleep(delay).await;
        } else {
            tokio::time::sleep(delay.min(next_counted_at.saturating_duration_since(Instant::now()))).await;
            delay = (delay * 2).min(period);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn result_is_reported_once_a_streak_reaches_its_threshold() {
        let check = |results: &str, thresholds: (u32, u32), expected: &[Option<bool>]| {
            let mut streak = Streak::default();
            let actual: Vec<_> =
                results.chars().map(|result| streak.count(result == '+', thresholds.0, thresholds.1)).collect();
            assert_eq!(actual, expected, "{results}");
        };

        check("+-+", (1, 2), &[Some(true), None, Some(true)]);
        check("---", (1, 3), &[None, None, Some(false)]);
        check("--+--", (1, 3), &[None, None, Some(true), None, None]);
        check("+++", (2, 1), &[None, Some(true), Some(true)]);
    }
}
