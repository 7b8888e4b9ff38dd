//! A ValidatingAdmissionPolicy: what it says of a write.
//!
//! Source: Kubernetes documentation, "Validating Admission Policy"; the words are those of the reference server's answers.

use super::conditions::{Sight, evaluated};
use super::policies::Head;
use crate::cel::{Program, Said};
use crate::meta;
use serde_json::Value;

/// The longest message that an expression may make (bytes), as upstream.
const MESSAGE_BYTES_MAX: usize = 5 * 1024;
/// The longest value of an audit annotation (bytes), as upstream.
const ANNOTATION_BYTES_MAX: usize = 10 * 1024;

/// A policy whose expressions are read.
#[derive(Debug)]
pub struct Validating {
    pub head: Head,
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

/// What a policy says of a write.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct Judgement {
    pub failures: Vec<Failure>,
    /// Errors that refuse the write whatever the binding's actions are.
    pub errors: Vec<String>,
    /// Keys and values for who reads the audit.
    pub annotations: Vec<(String, String)>,
}

/// A validation that failed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Failure {
    pub message: String,
    /// The reason of the answer: `Invalid`, `Forbidden`, `Unauthorized`, `RequestEntityTooLarge`.
    pub reason: String,
    /// The number of the validation.
    pub index: usize,
}

impl Failure {
    fn new(message: String, index: usize) -> Failure {
        Failure { message, reason: "Invalid".into(), index }
    }
}

impl Validating {
    pub fn read(policy: &Value) -> Validating {
        let head = Head::read(policy);
        let text = |value: &Value, key: &str| value[key].as_str().unwrap_or_default().to_string();
        let validation = |one: &Value| {
            let (expression, message) = (text(one, "expression"), text(one, "messageExpression"));
            Validation {
                program: head.compile(&expression),
                text: expression,
                message: text(one, "message").trim().to_string(),
                message_program: if message.is_empty() { None } else { head.compile(&message).ok() },
                reason: text(one, "reason"),
            }
        };
        let annotation = |one: &Value| {
            let expression = text(one, "valueExpression");
            Annotation { key: text(one, "key"), program: head.compile(&expression), text: expression }
        };
        let (validations, annotations) = (
            meta::list_at(policy, &["spec", "validations"]).iter().map(validation).collect(),
            meta::list_at(policy, &["spec", "auditAnnotations"]).iter().map(annotation).collect(),
        );
        Validating { head, validations, annotations }
    }

    /// Judges a write with one parameter, in its namespace; each is null where there is none.
    pub fn judge<'p>(&'p self, sight: &mut Sight<'p>, param: &Value, namespace: &Value) -> Judgement {
        let fails = |why: String| match self.head.fails {
            true => Judgement { failures: vec![Failure::new(why, 0)], ..Judgement::default() },
            false => Judgement::default(),
        };
        self.head.enter(sight, param, namespace);
        match self.head.applies(sight) {
            Ok(true) => {}
            Ok(false) => return Judgement::default(),
            Err(why) => return fails(why),
        }
        let mut judgement = Judgement::default();
        for (index, validation) in self.validations.iter().enumerate() {
            let said = evaluated(&validation.program, &validation.text, &sight.0);
            if sight.0.budget().is_spent() {
                return fails(crate::cel::SPENT.into());
            }
            match said {
                Ok(Said::Bool(true)) => {}
                Ok(_) => judgement.failures.push(validation.failure(index, sight)),
                Err(why) if self.head.fails => judgement.failures.push(Failure::new(why, index)),
                Err(_) => {}
            }
        }
        for annotation in &self.annotations {
            match annotation.value(sight) {
                Ok(Some(value)) => judgement.annotations.push((annotation.key.clone(), value)),
                Err(why) if self.head.fails => judgement.errors.push(why),
                Ok(None) | Err(_) => {}
            }
        }
        judgement
    }
}

impl Validation {
    fn failure(&self, index: usize, sight: &Sight<'_>) -> Failure {
        let made = self.message_program.as_ref().and_then(|program| match program.run(&sight.0) {
            Ok(Said::Text(text)) => Some(text.trim().to_string()),
            _ => None,
        });
        let made = made.filter(|text| !text.is_empty() && text.len() <= MESSAGE_BYTES_MAX && !text.contains('\n'));
        let message = made.unwrap_or_else(|| match self.message.as_str() {
            "" => format!("failed expression: {}", self.text.trim()),
            message => message.to_string(),
        });
        let reason = if self.reason.is_empty() { "Invalid".into() } else { self.reason.clone() };
        Failure { message, reason, index }
    }
}

impl Annotation {
    /// None where there is nothing to say.
    fn value(&self, sight: &Sight<'_>) -> Result<Option<String>, String> {
        match evaluated(&self.program, &self.text, &sight.0)? {
            Said::Text(text) => {
                let text = text.trim();
                let end = text.floor_char_boundary(ANNOTATION_BYTES_MAX.min(text.len()));
                Ok(Some(text[..end].to_string()).filter(|text| !text.is_empty()))
            }
            Said::Null => Ok(None),
            Said::Bool(_) => Err(self.unsupported("bool")),
            Said::Other(kind) => Err(self.unsupported(&kind)),
        }
    }

    fn unsupported(&self, kind: &str) -> String {
        let text = &self.text;
        format!(
            "valueExpression '{text}' resulted in unsupported return type: {kind}. Return type must be either string or null."
        )
    }
}

#[cfg(test)]
mod tests {
    use super::super::conditions::{Authorizer, Check, Ruling, Seen, Subject};
    use super::*;
    use serde_json::json;
    use std::sync::Arc;

    #[derive(Debug)]
    struct Nobody;

    impl Authorizer for Nobody {
        fn rule(&self, _: &Subject, _: &Check) -> Ruling {
            Ruling::default()
        }
    }

    fn judge(spec: Value) -> Judgement {
        let policy = Validating::read(&json!({"metadata": {"name": "p"}, "spec": spec}));
        let (object, request) = (json!({"spec": {"replicas": 3}}), json!({"operation": "CREATE"}));
        let authorizer: Arc<dyn Authorizer> = Arc::new(Nobody);
        let seen = Seen { object: &object, old: &Value::Null, request: &request, authorizer: &authorizer };
        policy.judge(&mut Sight::of(&seen), &Value::Null, &Value::Null)
    }

    #[test]
    fn a_failure_has_the_best_message_that_there_is() {
        let check = |parts: Value, expect: &str| {
            let mut validation = json!({"expression": "object.spec.replicas > 3"});
            for (key, value) in parts.as_object().into_iter().flatten() {
                validation[key] = value.clone();
            }
            let found = judge(json!({"validations": [{"expression": "true"}, validation]})).failures;
            let expect = Failure { message: expect.into(), reason: "Invalid".into(), index: 1 };
            assert_eq!(found, [expect], "{parts}");
        };
        check(json!({}), "failed expression: object.spec.replicas > 3");
        check(json!({"message": " more! "}), "more!");
        check(json!({"message": "more!", "messageExpression": "'not ' + string(object.spec.replicas)"}), "not 3");
        for useless in ["object.none", "' '", "'a\\nb'"] {
            check(json!({"message": "more!", "messageExpression": useless}), "more!");
        }
    }

    #[test]
    fn what_cannot_be_answered_counts_where_it_should() {
        let spec = |policy: &str| json!({"failurePolicy": policy, "validations": [{"expression": "object.none"}, {"expression": "false"}]});
        let told = |policy: &str| judge(spec(policy)).failures.into_iter().map(|one| one.message).collect::<Vec<_>>();
        let unclear = "expression 'object.none' resulted in error: no such key: none";
        assert_eq!(told("Fail"), [unclear, "failed expression: false"]);
        assert_eq!(told("Ignore"), ["failed expression: false"]);
    }

    #[test]
    fn notes_for_the_audit_are_texts_or_nothing() {
        let notes = json!([{"key": "n", "valueExpression": "'has ' + string(object.spec.replicas)"},
            {"key": "none", "valueExpression": "object.spec.replicas > 3 ? 'many' : null"},
            {"key": "wrong", "valueExpression": "object.spec.replicas"}]);
        let found = judge(json!({"auditAnnotations": notes}));
        assert_eq!(found.annotations, [("n".to_string(), "has 3".to_string())]);
        let told = "valueExpression 'object.spec.replicas' resulted in unsupported return type: int. Return type must be either string or null.";
        assert_eq!(found.errors, [told]);
    }
}
