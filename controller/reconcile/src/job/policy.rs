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
    let termination = pod.end.as_deref().unwrap_or(&no_termination);
    let rules = job.spec.pod_failure_policy.iter().flat_map(|policy| &policy.rules);
    for (index, rule) in rules.enumerate() {
        let exit_code_match = rule.on_exit_codes.as_ref().and_then(|pattern| match_exit_code(pattern, termination));
        let condition_match =
            || rule.on_pod_conditions.iter().flatten().find(|pattern| matches_condition(pattern, termination));
        let pod = &pod.identity.key;

        let cause = match (exit_code_match, condition_match()) {
            (Some((container, code)), _) => {
                format!(
                    "Container {container} for pod {pod} failed with exit code {code} matching {} rule at index {index}",
                    rule.action
                )
            }
            (None, Some(pattern)) => {
                format!("Pod {pod} has condition {} matching {} rule at index {index}", pattern.type_, rule.action)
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
fn match_exit_code<'e>(
    requirement: &PodFailurePolicyOnExitCodesRequirement,
    termination: &'e Termination,
) -> Option<(&'e str, i32)> {
    let is_selected = |name: &str| requirement.container_name.as_deref().is_none_or(|selected| selected == name);
    let matches = |code: i32| code != 0 && requirement.values.contains(&code) == (requirement.operator == "In");
    let exit = termination.exits.iter().find(|(name, code)| is_selected(name) && matches(*code))?;
    Some((&exit.0, exit.1))
}

fn matches_condition(pattern: &PodFailurePolicyOnPodConditionsPattern, termination: &Termination) -> bool {
    let status = pattern.status.as_deref().unwrap_or("True");
    termination.conditions.iter().any(|(kind, actual)| *kind == pattern.type_ && actual == status)
}
