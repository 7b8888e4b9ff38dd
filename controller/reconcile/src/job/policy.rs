//! Evaluates a Job's `podFailurePolicy` for a failed pod. The first matching rule applies.

use super::JobState;
use k8s_openapi::api::batch::v1::{PodFailurePolicyOnExitCodesRequirement, PodFailurePolicyOnPodConditionsPattern};
use skiff_view::{Pod, Termination};

/// The effect of a pod failure on its Job.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FailureAction {
    Counts,
    Ignored,
    FailsIndex,
    /// Holds the condition message.
    FailsJob(String),
}

pub fn failure_action(job: &JobState<'_>, pod: &Pod) -> FailureAction {
    let no_termination = Termination::default();
    let end = pod.end.as_deref().unwrap_or(&no_termination);
    let rules = job.spec.pod_failure_policy.iter().flat_map(|policy| &policy.rules);
    for (index, rule) in rules.enumerate() {
        let of_code = rule.on_exit_codes.as_ref().and_then(|wanted| by_code(wanted, end));
        let of_condition = || rule.on_pod_conditions.iter().flatten().find(|wanted| by_condition(wanted, end));
        let pod = &pod.identity.key;

        let cause = match (of_code, of_condition()) {
            (Some((container, code)), _) => {
                format!(
                    "Container {container} for pod {pod} failed with exit code {code} matching {} rule at index {index}",
                    rule.action
                )
            }
            (None, Some(wanted)) => {
                format!("Pod {pod} has condition {} matching {} rule at index {index}", wanted.type_, rule.action)
            }
            (None, None) => continue,
        };

        return match &*rule.action {
            "Ignore" => FailureAction::Ignored,
            "FailIndex" if job.spec.backoff_limit_per_index.is_some() => FailureAction::FailsIndex,
            "FailJob" => FailureAction::FailsJob(cause),
            _ => FailureAction::Counts,
        };
    }
    FailureAction::Counts
}

/// The first container with a matching exit code. Exit code 0 never matches.
fn by_code<'e>(wanted: &PodFailurePolicyOnExitCodesRequirement, end: &'e Termination) -> Option<(&'e str, i32)> {
    let is_selected = |name: &str| wanted.container_name.as_deref().is_none_or(|selected| selected == name);
    let matches = |code: i32| code != 0 && wanted.values.contains(&code) == (wanted.operator == "In");
    let found = end.exits.iter().find(|(name, code)| is_selected(name) && matches(*code))?;
    Some((&found.0, found.1))
}

fn by_condition(wanted: &PodFailurePolicyOnPodConditionsPattern, end: &Termination) -> bool {
    let status = wanted.status.as_deref().unwrap_or("True");
    end.conditions.iter().any(|(kind, actual)| *kind == wanted.type_ && actual == status)
}
