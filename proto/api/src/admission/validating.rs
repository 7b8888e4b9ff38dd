//! ValidatingAdmissionPolicy evaluation.
//!
//! Source: Kubernetes documentation, "Validating Admission Policy". Messages match the reference server's.

use super::conditions::{AdmissionScope, evaluate_expression};
use super::policies::PolicyCommon;
use crate::cel::{EvalResult, Program};
use skiff_json::Value;
use skiff_types::meta;

/// Maximum length in bytes of a `messageExpression` result, as upstream.
const MESSAGE_BYTES_MAX: usize = 5 * 1024;
/// The longest value of an audit annotation (bytes), as upstream.
const ANNOTATION_BYTES_MAX: usize = 10 * 1024;

/// A compiled validating policy.
#[derive(Debug)]
pub struct ValidatingPolicy {
    pub head: PolicyCommon,
    validations: Vec<Validation>,
    annotations: Vec<Annotation>,
}

#[derive(Debug)]
struct Validation {
    text: String,
    program: Result<Program, String>,
    message: String,
    message_program: Option<Program>,
    reason: String,
}

#[derive(Debug)]
struct Annotation {
    key: String,
    text: String,
    program: Result<Program, String>,
}

/// The result of evaluating a policy.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct PolicyResult {
    pub failures: Vec<ValidationFailure>,
    /// Errors that reject the write regardless of the binding's actions.
    pub errors: Vec<String>,
    /// Audit annotations.
    pub annotations: Vec<(String, String)>,
}

/// A validation that failed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ValidationFailure {
    pub message: String,
    /// The status reason: `Invalid`, `Forbidden`, `Unauthorized` or `RequestEntityTooLarge`.
    pub reason: String,
    /// The index of the validation.
    pub index: usize,
}

impl ValidationFailure {
    fn new(message: String, index: usize) -> ValidationFailure {
        ValidationFailure { message, reason: "Invalid".into(), index }
    }
}

impl ValidatingPolicy {
    pub fn read(policy: &Value) -> ValidatingPolicy {
        let head = PolicyCommon::read(policy);
        let text = |value: &Value, key: &str| value[key].as_str().unwrap_or_default().to_string();
        let read_validation = |entry: &Value| {
            let expression = text(entry, "expression");
            let message = text(entry, "messageExpression");
            Validation {
                program: head.compile(&expression),
                text: expression,
                message: text(entry, "message").trim().to_string(),
                message_program: if message.is_empty() { None } else { head.compile(&message).ok() },
                reason: text(entry, "reason"),
            }
        };
        let read_annotation = |entry: &Value| {
            let expression = text(entry, "valueExpression");
            Annotation { key: text(entry, "key"), program: head.compile(&expression), text: expression }
        };

        let validations = meta::list_at(policy, &["spec", "validations"]).iter().map(read_validation).collect();
        let annotations = meta::list_at(policy, &["spec", "auditAnnotations"]).iter().map(read_annotation).collect();
        ValidatingPolicy { head, validations, annotations }
    }

    /// Evaluates a write, given one parameter and the namespace, each null if absent.
    pub fn evaluate<'p>(&'p self, scope: &mut AdmissionScope<'p>, param: &Value, namespace: &Value) -> PolicyResult {
        let error_result = |cause: String| {
            if self.head.fails_closed {
                PolicyResult { failures: vec![ValidationFailure::new(cause, 0)], ..PolicyResult::default() }
            } else {
                PolicyResult::default()
            }
        };

        self.head.enter(scope, param, namespace);
        match self.head.applies(scope) {
            Ok(true) => {}
            Ok(false) => return PolicyResult::default(),
            Err(cause) => return error_result(cause),
        }

        let mut result = PolicyResult::default();
        for (index, validation) in self.validations.iter().enumerate() {
            let outcome = evaluate_expression(&validation.program, &validation.text, &scope.0);
            if scope.0.budget().is_exhausted() {
                return error_result(crate::cel::BUDGET_EXHAUSTED.into());
            }
            match outcome {
                Ok(EvalResult::Bool(true)) => {}
                Ok(_) => result.failures.push(validation.failure(index, scope)),
                Err(cause) if self.head.fails_closed => result.failures.push(ValidationFailure::new(cause, index)),
                Err(_) => {}
            }
        }

        for annotation in &self.annotations {
            match annotation.value(scope) {
                Ok(Some(value)) => result.annotations.push((annotation.key.clone(), value)),
                Err(cause) if self.head.fails_closed => result.errors.push(cause),
                Ok(None) | Err(_) => {}
            }
        }

        result
    }
}

impl Validation {
    fn failure(&self, index: usize, scope: &AdmissionScope<'_>) -> ValidationFailure {
        let custom_message = self.message_program.as_ref().and_then(|program| match program.run(&scope.0) {
            Ok(EvalResult::Text(text)) => Some(text.trim().to_string()),
            _ => None,
        });
        let custom_message =
            custom_message.filter(|text| !text.is_empty() && text.len() <= MESSAGE_BYTES_MAX && !text.contains('\n'));

        let message = custom_message.unwrap_or_else(|| match self.message.as_str() {
            "" => format!("failed expression: {}", self.text.trim()),
            message => message.to_string(),
        });
        let reason = if self.reason.is_empty() { "Invalid".into() } else { self.reason.clone() };
        ValidationFailure { message, reason, index }
    }
}

impl Annotation {
    /// `None` if the value is null or empty.
    fn value(&self, scope: &AdmissionScope<'_>) -> Result<Option<String>, String> {
        match evaluate_expression(&self.program, &self.text, &scope.0)? {
            EvalResult::Text(text) => {
                let text = text.trim();
                let end = text.floor_char_boundary(ANNOTATION_BYTES_MAX.min(text.len()));
                Ok(Some(text[..end].to_string()).filter(|text| !text.is_empty()))
            }
            EvalResult::Null => Ok(None),
            EvalResult::Bool(_) => Err(self.unsupported("bool")),
            EvalResult::Other(kind) => Err(self.unsupported(&kind)),
        }
    }

    fn unsupported(&self, kind: &str) -> String {
        let text = &self.text;
        format!("valueExpression '{text}' must return a string or null, not {kind}")
    }
}

#[cfg(test)]
mod tests {
    use super::super::conditions::{AccessCheck, AdmissionInput, AuthorizationDecision, Authorizer, Subject};
    use super::*;
    use skiff_json::json;
    use std::sync::Arc;

    #[derive(Debug)]
    struct DenyAll;

    impl Authorizer for DenyAll {
        fn authorize(&self, _: &Subject, _: &AccessCheck) -> AuthorizationDecision {
            AuthorizationDecision::default()
        }
    }

    fn evaluate(spec: Value) -> PolicyResult {
        let policy = ValidatingPolicy::read(&json!({"metadata": {"name": "p"}, "spec": spec}));
        let object = json!({"spec": {"replicas": 3}});
        let request = json!({"operation": "CREATE"});
        let authorizer: Arc<dyn Authorizer> = Arc::new(DenyAll);
        let input = AdmissionInput { object: &object, old: &Value::Null, request: &request, authorizer: &authorizer };
        policy.evaluate(&mut AdmissionScope::of(&input), &Value::Null, &Value::Null)
    }

    #[test]
    fn failure_uses_best_available_message() {
        let check = |overrides: Value, expected: &str| {
            let mut validation = json!({"expression": "object.spec.replicas > 3"});
            for (key, value) in overrides.as_object().into_iter().flatten() {
                validation[key] = value.clone();
            }
            let found = evaluate(json!({"validations": [{"expression": "true"}, validation]})).failures;
            let expected = ValidationFailure { message: expected.into(), reason: "Invalid".into(), index: 1 };
            assert_eq!(found, [expected], "{overrides}");
        };

        check(json!({}), "failed expression: object.spec.replicas > 3");
        check(json!({"message": " more! "}), "more!");
        check(json!({"message": "more!", "messageExpression": "'not ' + string(object.spec.replicas)"}), "not 3");

        for unusable in ["object.none", "' '", "'a\\nb'"] {
            check(json!({"message": "more!", "messageExpression": unusable}), "more!");
        }
    }

    #[test]
    fn evaluation_errors_follow_failure_policy() {
        let spec = |policy: &str| json!({"failurePolicy": policy, "validations": [{"expression": "object.none"}, {"expression": "false"}]});
        let messages = |policy: &str| {
            evaluate(spec(policy)).failures.into_iter().map(|failure| failure.message).collect::<Vec<_>>()
        };
        let evaluation_error = "expression 'object.none' resulted in error: no such key: none";

        assert_eq!(messages("Fail"), [evaluation_error, "failed expression: false"]);
        assert_eq!(messages("Ignore"), ["failed expression: false"]);
    }

    #[test]
    fn audit_annotations_are_strings_or_null() {
        let annotations = json!([{"key": "n", "valueExpression": "'has ' + string(object.spec.replicas)"},
            {"key": "none", "valueExpression": "object.spec.replicas > 3 ? 'many' : null"},
            {"key": "wrong", "valueExpression": "object.spec.replicas"}]);
        let found = evaluate(json!({"auditAnnotations": annotations}));

        assert_eq!(found.annotations, [("n".to_string(), "has 3".to_string())]);
        let expected_error = "valueExpression 'object.spec.replicas' must return a string or null, not int";
        assert_eq!(found.errors, [expected_error]);
    }
}
