//! The record of a rollback on a workload. While it applies, the workload's status reports the failed rollout.

use crate::state_annotations::ROLLBACK;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use serde::{Deserialize, Serialize};
use skiff_json::Value;
use skiff_types::meta;

/// The annotation with which a workload opts in.
pub const ON_FAILURE: &str = "skiff.dev/rollback-on-failure";

/// The revisions are names of ReplicaSets or ControllerRevisions.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Rollback {
    pub failed: String,
    /// The revision that the pods return to.
    pub target: String,
    /// The spec still has the failed template. Otherwise it has the target's.
    pub keeps_template: bool,
    pub message: String,
}

impl Rollback {
    pub fn of(workload: &Value) -> Option<Rollback> {
        let is_enabled = meta::annotation(workload, ON_FAILURE) == Some("true");
        skiff_json::from_str(ROLLBACK.get(workload).filter(|_| is_enabled)?).ok()
    }

    pub fn in_metadata(metadata: &ObjectMeta) -> Option<Rollback> {
        let is_enabled = metadata.annotations.as_ref()?.get(ON_FAILURE)? == "true";
        skiff_json::from_str(ROLLBACK.in_metadata(metadata).filter(|_| is_enabled)?).ok()
    }

    /// Whether it still applies to a workload whose template is that of this revision.
    pub fn applies_to(&self, revision: &str) -> bool {
        revision == if self.keeps_template { &self.failed } else { &self.target }
    }

    /// Removes the record if a client's update is a new deploy.
    ///
    /// Once the template is reverted, a deploy of the working version changes nothing else, so any update counts.
    pub fn end_on_update(new: &mut Value, old: &Value) {
        let is_same_template = new["spec"]["template"] == old["spec"]["template"];
        if !Rollback::of(new).is_some_and(|rollback| rollback.keeps_template && is_same_template) {
            ROLLBACK.remove(new);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_json::json;

    #[test]
    fn only_a_kept_template_outlasts_an_update() {
        let workload = |keeps_template: bool, template: &str, opt_in: &str| {
            let record = json!({"failed": "b", "target": "a", "keepsTemplate": keeps_template, "message": ""});
            let annotations = json!({ON_FAILURE: opt_in, ROLLBACK.key: record.to_string()});
            json!({"metadata": {"annotations": annotations}, "spec": {"template": template}})
        };

        for (keeps_template, template, opt_in, remains) in [
            (true, "same", "true", true),
            (true, "other", "true", false),
            (true, "same", "false", false),
            (false, "same", "true", false),
        ] {
            let mut new = workload(keeps_template, template, opt_in);
            Rollback::end_on_update(&mut new, &workload(keeps_template, "same", "true"));
            assert_eq!(ROLLBACK.get(&new).is_some(), remains, "{keeps_template} {template} {opt_in}");
        }
    }
}
