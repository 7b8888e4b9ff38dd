//! Reads and writes a pod's request to move, and evaluates its replacement.

use crate::action::Action;
use crate::pods;
use jiff::{SignedDuration, Timestamp};
use skiff_failover::pod_moves::{Cause, MOVE, Move, Stage, is_cordoned, is_shutting_down};
use skiff_json::json;
use skiff_view::{Key, Pod, Trouble, View};

/// Requeue interval during a move, most of whose limits are times.
pub(crate) const POLL: SignedDuration = SignedDuration::from_millis(500);
/// How long a replacement may crash or lack its image. It exceeds the 30 s after which a spare falls back to the tag.
const TROUBLE_MAX: SignedDuration = SignedDuration::from_secs(45);

/// The pod's request, while its cause lasts.
pub fn current<'a>(view: &View, pod: &'a Pod) -> Option<&'a Move> {
    let request = pod.moving.as_deref()?;
    let node = view.nodes.get(&Key::new("", pod.node.as_deref()?))?;
    let lasts = match request.cause {
        Cause::Drain => is_cordoned(node),
        Cause::Shutdown => is_shutting_down(node),
        Cause::Rebalance => true,
    };
    lasts.then_some(request)
}

/// Stores a request, or removes it. The precondition keeps a move that was called off from returning.
pub(crate) fn write(pod: &Pod, request: Option<&Move>) -> Action {
    let annotations = json!({MOVE: request.map(Move::annotation)});
    let patch = json!({"metadata": {"resourceVersion": pod.identity.resource_version, "annotations": annotations}});
    Action::Patch { resource: pods::resource(), key: Key::clone(&pod.identity.key), subresource: None, patch }
}

/// Records a stage, unless the pod shows it already.
pub(crate) fn report(pod: &Pod, stage: Stage, message: &str, now: Timestamp) -> Option<Action> {
    let old = pod.moving.as_deref()?;
    let since_ms = if old.stage == stage { old.since_ms } else { now.as_millisecond() };
    let new = Move { cause: old.cause, stage, since_ms, message: message.into() };
    (new != *old).then(|| write(pod, Some(&new)))
}

pub(crate) fn age(pod: &Pod, now: Timestamp) -> SignedDuration {
    pod.created.map_or(SignedDuration::ZERO, |created| now.duration_since(created).abs())
}

/// Why a replacement that does not serve is no longer expected to, as the predicate of a sentence.
pub fn failure(pod: &Pod, now: Timestamp, start_max: SignedDuration) -> Option<String> {
    let age = age(pod, now);
    match pod.trouble.as_deref().filter(|trouble| age >= TROUBLE_MAX && !trouble.is_over(now)) {
        Some(Trouble::Blocked { message, .. } | Trouble::Crashing { start_error: Some(message), .. }) => {
            Some(format!("cannot start: {message}"))
        }
        Some(Trouble::Crashing { container, exit_code, .. }) => {
            Some(format!("crashes: the container {container} exits with {exit_code}"))
        }
        _ => (age >= start_max).then(|| format!("is not ready after {} s", start_max.as_secs())),
    }
}

/// Why the scheduler finds no node for the pod, without its remarks on preemption.
pub fn why_unschedulable(pod: &Pod) -> Option<&str> {
    let Trouble::Unschedulable { message } = pod.trouble.as_deref()? else { return None };
    Some(message.split_once(". ").map_or(message, |(first_sentence, _)| first_sentence))
}
