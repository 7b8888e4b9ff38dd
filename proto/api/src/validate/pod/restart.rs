//! Validation of per-container restart policies and rules, and the restarts that they permit in a status.
//!
//! Source: Kubernetes API reference, "Pod".

use crate::common::check::{Errors, Path, list, one_of, one_of_if_set, some, text};
use crate::field_error::FieldError;
use skiff_json::Value;
use skiff_types::meta;

const RULES_MAX: usize = 20;
const CODES_MAX: usize = 255;
const RESTART_ALL: &str = "RestartAllContainers";

pub(crate) fn policy(errors: &mut Errors, container: &Value, path: &Path) {
    one_of_if_set(errors, container, "restartPolicy", path, &["Always", "Never", "OnFailure"]);
    let rules = list(container, "restartPolicyRules");
    if !rules.is_empty() && some(container, "restartPolicy").is_none() {
        let detail = "a container with restartPolicyRules needs it";
        errors.push(FieldError::required(path.child("restartPolicy"), detail));
    }
    if rules.len() > RULES_MAX {
        errors.push(FieldError::too_many(path.child("restartPolicyRules"), rules.len(), RULES_MAX));
    }

    for (i, rule) in rules.iter().enumerate() {
        let rule_path = path.child("restartPolicyRules").index(i);
        one_of(errors, rule, "action", &rule_path, &["Restart", RESTART_ALL]);

        let exit_codes_path = rule_path.child("exitCodes");
        let Some(codes) = some(rule, "exitCodes") else {
            errors.push(FieldError::required(exit_codes_path, "must be specified"));
            continue;
        };
        one_of(errors, codes, "operator", &exit_codes_path, &["In", "NotIn"]);
        let count = list(codes, "values").len();
        if count > CODES_MAX {
            errors.push(FieldError::too_many(exit_codes_path.child("values"), count, CODES_MAX));
        }
    }
}

/// Whether a rule may restart a container that exited with this code. `RestartAllContainers` always may, because the
/// triggering exit might never appear in a status.
pub(crate) fn may_restart_by_rule(pod: &Value, name: &str, code: i64) -> bool {
    let matches_code = |codes: &Value| {
        let is_listed = list(codes, "values").iter().any(|value| *value == code);
        text(codes, "operator") == if is_listed { "In" } else { "NotIn" }
    };
    let mut containers =
        ["containers", "initContainers"].into_iter().flat_map(|key| meta::list_at(pod, &["spec", key]));
    containers.any(|container| {
        let is_same_container = text(container, "name") == name;
        let mut rules = list(container, "restartPolicyRules").iter();
        rules.any(|rule| {
            text(rule, "action") == RESTART_ALL
                || (is_same_container && some(rule, "exitCodes").is_some_and(matches_code))
        })
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_json::json;

    fn rule(action: &str, operator: &str) -> Value {
        json!({"action": action, "exitCodes": {"operator": operator, "values": [7]}})
    }

    #[test]
    fn validates_restart_rules() {
        let check = |rules: &[Value], expected: &[&str]| {
            let mut errors = Errors::new();
            policy(&mut errors, &json!({"restartPolicy": "Never", "restartPolicyRules": rules}), &Path::new("c"));
            assert_eq!(errors.iter().map(|error| error.field.as_str()).collect::<Vec<_>>(), expected);
        };

        check(&[rule("Restart", "In"), rule(RESTART_ALL, "NotIn")], &[]);
        check(&[rule("Stop", "In")], &["c.restartPolicyRules[0].action"]);
        check(&[rule("Restart", "")], &["c.restartPolicyRules[0].exitCodes.operator"]);
        check(&[json!({"action": "Restart"})], &["c.restartPolicyRules[0].exitCodes"]);
        check(&vec![rule("Restart", "In"); 21], &["c.restartPolicyRules"]);
    }

    #[test]
    fn rules_determine_allowed_restarts() {
        let check = |rule: Value, name: &str, code: i64, expected: bool| {
            let pod = json!({"spec": {"containers": [{"name": "a", "restartPolicyRules": [rule]}, {"name": "b"}]}});
            assert_eq!(may_restart_by_rule(&pod, name, code), expected, "{pod} {name} {code}");
        };

        check(rule("Restart", "In"), "a", 7, true);
        check(rule("Restart", "In"), "a", 1, false);
        check(rule("Restart", "NotIn"), "a", 1, true);
        check(rule("Restart", "In"), "b", 7, false);
        check(rule(RESTART_ALL, "In"), "b", 0, true);
    }
}
